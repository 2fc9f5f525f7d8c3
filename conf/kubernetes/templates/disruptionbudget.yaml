{{- if and .Values.disruptionBudget.enabled (ne .Values.architecture "standalone") }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "kvcore.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "kvcore.selector" . | nindent 6 }}
{{- end }}
