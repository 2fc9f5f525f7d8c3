{{/* Names, labels and numbers that several templates use. */}}

{{- define "kvcore.name" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* A pod's host name is its name, a dot, and this. */}}
{{- define "kvcore.domain" -}}
{{ include "kvcore.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "kvcore.selector" -}}
app.kubernetes.io/name: kvcore
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "kvcore.labels" -}}
{{ include "kvcore.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* Takes the context, and the suffix of the object's name. */}}
{{- define "kvcore.metadata" -}}
{{- $ := index . 0 -}}
name: {{ print (include "kvcore.name" $) (index . 1) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "kvcore.labels" $ | nindent 2 }}
{{- end }}

{{- define "kvcore.pods" -}}
{{- if eq .Values.architecture "replication" -}}
{{ int .Values.replication.pods }}
{{- else if eq .Values.architecture "cluster" -}}
{{ mul .Values.cluster.shards (add1 .Values.cluster.replicasPerShard) }}
{{- else -}}
1
{{- end }}
{{- end }}

{{/* What the data on the volumes depends on, so that no upgrade may change it. */}}
{{- define "kvcore.layout" -}}
{{ .Values.architecture }}
{{- if eq .Values.architecture "cluster" }} with replicasPerShard={{ int .Values.cluster.replicasPerShard }}{{ end }}
{{- end }}

{{- define "kvcore.passwordKey" -}}
{{- if .Values.auth.existingSecret -}}
name: {{ .Values.auth.existingSecret | quote }}
key: {{ .Values.auth.existingSecretPasswordKey | quote }}
{{- else -}}
name: {{ include "kvcore.name" . | quote }}
key: redis-password
{{- end }}
{{- end }}

{{- define "kvcore.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print (include "kvcore.name" .) "-tls") }}
{{- end }}
