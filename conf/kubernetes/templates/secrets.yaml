{{- $name := include "kvcore.name" . }}
{{- if include "kvcore.ownsPassword" . }}
{{- $kept := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "redis-password" "" }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kvcore.metadata" (list . "") | nindent 2 }}
data:
  redis-password: {{ include "kvcore.password" . | b64enc | default $kept | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}

{{- with include "kvcore.usersData" . | fromJson }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kvcore.metadata" (list $ "-users") | nindent 2 }}
data: {{ toJson . }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $files := lookup "v1" "Secret" .Release.Namespace (include "kvcore.tlsSecret" .) | dig "data" dict }}
{{- if not $files }}
  {{- $hosts := list "localhost" (print "*." (include "kvcore.domain" .)) }}
  {{- range list $name (print $name "-headless") (print $name "-metrics") (print $name "-primary") }}
    {{- $inside := printf "%s.%s.svc" . $.Release.Namespace }}
    {{- $hosts = concat $hosts (list . (print . "." $.Release.Namespace) $inside (print $inside "." $.Values.clusterDomain)) }}
  {{- end }}
  {{- $authority := genCA (print $name " authority") 3650 }}
  {{- $own := genSignedCert $name (list "127.0.0.1") $hosts 3650 $authority }}
  {{- $files = dict "ca.crt" (b64enc $authority.Cert) "tls.crt" (b64enc $own.Cert) "tls.key" (b64enc $own.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "kvcore.metadata" (list . "-tls") | nindent 2 }}
type: kubernetes.io/tls
data:
  {{- toYaml $files | nindent 2 }}
{{- end }}
