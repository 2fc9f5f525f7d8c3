{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "kvcore.serviceAccount" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ include "kvcore.labels" . | fromYaml | toJson }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: {{ .Values.serviceAccount.automount }}
{{- end }}
