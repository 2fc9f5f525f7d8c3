{{- /* The directives for a node and for a Sentinel that runs alone: who may connect, and how. */}}
{{- define "kvcore.access" -}}
protected-mode {{ ternary "yes" "no" .Values.auth.enabled }}
{{- if .Values.tls.enabled }}
port 0
tls-cert-file /etc/kvcore-tls/{{ .Values.tls.serverPublicKey }}
tls-key-file /etc/kvcore-tls/{{ .Values.tls.serverKey }}
tls-auth-clients {{ ternary "yes" "no" .Values.tls.authClients }}
tls-auto-reload-interval 60
{{- end }}
{{ end }}

{{- define "kvcore.node" -}}
{{ ternary "tls-port" "port" .Values.tls.enabled }} 6379
metrics-port 9121
metrics-bind * -::*
dir /data
appendonly {{ ternary "yes" "no" .Values.persistence.enabled }}
save ""
{{- if (.Values.tiering).enabled }}
tiering-dir /tiering
tiering-max-bytes {{ int .Values.tiering.maxGibibytes }}gb
{{- end }}
{{- if ne .Values.architecture "standalone" }}
repl-backlog-size 16mb
repl-diskless-sync-delay 0
{{- end }}
{{- with include "kvcore.members" . }}
replication-commit majority
replication-members {{ . }}
{{- /* Only so does a member keep its vote over a crash, and the group return by itself after all pods were down. */}}
appendfsync always
{{- end }}
{{- if eq .Values.architecture "replication" }}
sentinel-port 26379
sentinel-fencing {{ ternary "yes" "no" .Values.replication.fencing }}
{{- else if eq .Values.architecture "cluster" }}
cluster-enabled yes
cluster-node-timeout {{ int .Values.cluster.nodeTimeoutMilliseconds }}
cluster-allow-replica-migration no
{{- if .Values.tls.enabled }}
tls-cluster yes
cluster-preferred-endpoint-type hostname
{{- end }}
{{- end }}
{{ end }}

{{- define "kvcore.files" -}}
access.conf: {{ include "kvcore.access" . | toJson }}
node.conf: {{ include "kvcore.node" . | toJson }}
values.conf: {{ include "kvcore.configPart" (list . false) | toJson }}
users: {{ include "kvcore.users" . | toJson }}
{{ (.Files.Glob (printf "scripts/{pod,backup,restore,from-archive,%s*}.sh" .Values.architecture)).AsConfig }}
{{- end -}}

apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kvcore.metadata" (list . "") | nindent 2 }}
data:
  {{- include "kvcore.files" . | nindent 2 }}
