{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "kvcore.name" . }}
{{- if .Values.auth.enabled }}
# A ServiceMonitor takes the user's name only from a Secret.
apiVersion: v1
kind: Secret
metadata:
  {{- include "kvcore.metadata" (list . "-metrics") | nindent 2 }}
data:
  username: {{ b64enc "default" }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (include "kvcore.labels" . | fromYaml) .Values.serviceMonitor.labels | toJson }}
spec:
  # The job is "kvcore" whatever the release is called. The shipped alerts select it by that name.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "kvcore.selector" . | nindent 6 }}
      app.kubernetes.io/component: metrics
  endpoints:
    - port: metrics
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      scheme: {{ ternary "https" "http" .Values.tls.enabled }}
      {{- if .Values.auth.enabled }}
      basicAuth:
        username: {name: {{ $name }}-metrics, key: username}
        password:
          {{- include "kvcore.passwordKey" . | nindent 10 }}
      {{- end }}
      {{- if .Values.tls.enabled }}
      {{- $secret := include "kvcore.tlsSecret" . | quote }}
      tlsConfig:
        serverName: {{ .Values.serviceMonitor.serverName | default (printf "%s.%s.svc" $name .Release.Namespace) | quote }}
        {{- if .Values.tls.caConfigMap }}
        ca:
          configMap: {name: {{ quote .Values.tls.caConfigMap }}, key: {{ quote .Values.tls.caPublicKey }}}
        {{- else if .Values.tls.caPublicKey }}
        ca:
          secret: {name: {{ with .Values.tls.caSecret }}{{ quote . }}{{ else }}{{ $secret }}{{ end }}, key: {{ quote .Values.tls.caPublicKey }}}
        {{- end }}
        {{- if .Values.tls.authClients }}
        cert:
          secret: {name: {{ $secret }}, key: {{ quote .Values.tls.serverPublicKey }}}
        keySecret: {name: {{ $secret }}, key: {{ quote .Values.tls.serverKey }}}
        {{- end }}
      {{- end }}
{{- end }}
