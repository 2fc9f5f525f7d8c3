{{- define "kvcore.sentinelPort" -}}
{{- if eq .Values.architecture "replication" }}
- {name: sentinel, port: 26379, targetPort: sentinel}
{{- end }}
{{- end -}}

{{- /* Takes the values of a Service for clients. Ends with its first port. */}}
{{- define "kvcore.exposure" -}}
{{- range $key, $value := pick . "type" "clusterIP" "loadBalancerClass" "loadBalancerSourceRanges" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
ports:
  - name: redis
    port: {{ int .port }}
    targetPort: redis
    {{- with .nodePort }}
    nodePort: {{ int . }}
    {{- end }}
    {{- with .appProtocol }}
    appProtocol: {{ quote . }}
    {{- end }}
{{- end -}}

apiVersion: v1
kind: Service
metadata:
  {{- include "kvcore.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector:
    {{- include "kvcore.selector" . | nindent 4 }}
  {{- include "kvcore.exposure" .Values.service | indent 2 }}
    {{- include "kvcore.sentinelPort" . | indent 4 }}
{{- if .Values.primaryService.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kvcore.metadata" (list . "-primary") | nindent 2 }}
  {{- with .Values.primaryService.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  selector:
    {{- include (ternary "kvcore.selector" "kvcore.proxySelector" (empty (include "kvcore.hasProxy" .))) . | nindent 4 }}
  {{- include "kvcore.exposure" .Values.primaryService | indent 2 }}
{{- end }}
---
# Gives each pod a name. The pods must find each other before they can be ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "kvcore.metadata" (list . "-headless") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kvcore.selector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
    {{- include "kvcore.sentinelPort" . | indent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kvcore.metadata" (list . "-metrics" (dict "app.kubernetes.io/component" "metrics")) | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "kvcore.selector" . | nindent 4 }}
  ports:
    - {name: metrics, port: 9121, targetPort: metrics}
