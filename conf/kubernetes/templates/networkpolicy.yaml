{{- define "kvcore.clients" -}}
- podSelector:
    matchLabels:
      {{ include "kvcore.name" . }}-client: "true"
{{- range .Values.networkPolicy.clients }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvcore.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvcore.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              {{- include "kvcore.selector" . | nindent 14 }}
    - from:
        {{- include "kvcore.clients" . | nindent 8 }}
      ports:
        - port: 6379
        {{- if eq .Values.architecture "replication" }}
        - port: 26379
        {{- end }}
    {{- with .Values.networkPolicy.scrapers }}
    - from: {{ toJson . }}
      ports:
        - port: 9121
    {{- end }}
{{- if include "kvcore.hasProxy" . }}
    - from:
        - podSelector:
            matchLabels:
              {{- include "kvcore.proxySelector" . | nindent 14 }}
      ports:
        - port: 6379
        - port: 9121
---
# Whoever reaches a proxy reaches the primary.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kvcore.metadata" (list . "-primary") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kvcore.proxySelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        {{- include "kvcore.clients" . | nindent 8 }}
      ports:
        - port: 6379
{{- end }}
{{- end }}
