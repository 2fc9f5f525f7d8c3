{{- define "kvcore.clientPorts" -}}
- {name: redis, port: 6379, targetPort: redis}
{{- if eq .Values.architecture "replication" }}
- {name: sentinel, port: 26379, targetPort: sentinel}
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
  type: {{ .Values.service.type }}
  selector:
    {{- include "kvcore.selector" . | nindent 4 }}
  ports:
    {{- include "kvcore.clientPorts" . | nindent 4 }}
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
    {{- include "kvcore.clientPorts" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kvcore.metadata" (list . "-metrics") | nindent 2 }}
    app.kubernetes.io/component: metrics
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "kvcore.selector" . | nindent 4 }}
  ports:
    - {name: metrics, port: 9121, targetPort: metrics}
