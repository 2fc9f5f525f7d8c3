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
{{- else if and .Values.networkPolicy.closeBus (eq .Values.architecture "cluster") .Values.auth.enabled (not .Values.tls.enabled) }}
# The password does not protect the cluster bus, port 16379. All other ports stay open, those of further containers too.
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
    # The node's own ports stand apart, for network plugins that do not know endPort.
    - ports:
        - port: 6379
        - port: 9121
    - ports:
        - {port: 1, endPort: 16378}
        - {port: 16380, endPort: 65535}
        - {protocol: UDP}
{{- end }}
