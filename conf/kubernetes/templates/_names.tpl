{{/* Names, labels and numbers that several templates use. */}}

{{/* Not empty if this chart is a dependency of another. */}}
{{- define "kvcore.isDependency" -}}
{{ if contains "/charts/" .Template.BasePath }}yes{{ end }}
{{- end }}

{{/* As a dependency, the chart leaves the release's bare name to the application. `.Chart.Name` is the alias, if there is one. */}}
{{- define "kvcore.name" -}}
{{- $suffix := .Values.nameOverride | default (and (include "kvcore.isDependency" .) .Chart.Name) }}
{{- .Values.fullnameOverride | default (list .Release.Name $suffix | compact | join "-") }}
{{- end }}

{{/* A pod's host name is its name, a dot, and this. */}}
{{- define "kvcore.domain" -}}
{{ include "kvcore.name" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Tells apart the aliases of this chart in one release. An installed StatefulSet keeps its label, as its selector cannot change. */}}
{{- define "kvcore.instance" -}}
{{- if eq .Chart.Name "kvcore" }}
  {{- .Release.Name }}
{{- else }}
  {{- $name := include "kvcore.name" . }}
  {{- lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "selector" "matchLabels" "app.kubernetes.io/instance" $name }}
{{- end }}
{{- end }}

{{- define "kvcore.selector" -}}
app.kubernetes.io/name: kvcore
app.kubernetes.io/instance: {{ include "kvcore.instance" . | quote }}
{{- end }}

{{- define "kvcore.proxySelector" -}}
app.kubernetes.io/name: kvcore-primary
app.kubernetes.io/instance: {{ include "kvcore.instance" . | quote }}
{{- end }}

{{- define "kvcore.archiverSelector" -}}
app.kubernetes.io/name: kvcore-archiver
app.kubernetes.io/instance: {{ include "kvcore.instance" . | quote }}
{{- end }}

{{- define "kvcore.labels" -}}
{{- $own := dict "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service }}
{{- merge (include "kvcore.selector" . | fromYaml) $own .Values.commonLabels | toYaml }}
{{- end }}

{{/* Takes the context, the suffix of the object's name and, optionally, labels that prevail over the common ones. */}}
{{- define "kvcore.metadata" -}}
{{- $ := index . 0 -}}
name: {{ print (include "kvcore.name" $) (index . 1) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels: {{ merge (dict) (slice . 2 | first | default dict) (include "kvcore.labels" $ | fromYaml) | toJson }}
{{- end }}

{{- define "kvcore.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (ternary (include "kvcore.name" .) "" .Values.serviceAccount.create) }}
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

{{/* The number of members of each group that commits by majority. Empty with asynchronous replication. */}}
{{- define "kvcore.members" -}}
{{- if eq (.Values.replicationCommit | default "async") "majority" }}
  {{- ternary (add1 .Values.cluster.replicasPerShard) (include "kvcore.pods" .) (eq .Values.architecture "cluster") }}
{{- end }}
{{- end }}

{{/* What the data on the volumes depends on, so that no upgrade may change it. */}}
{{- define "kvcore.layout" -}}
{{ .Values.architecture }}
{{- if eq .Values.architecture "cluster" }} with replicasPerShard={{ int .Values.cluster.replicasPerShard }}{{ end }}
{{- end }}

{{/* Not empty if the Service for the primary needs proxies. */}}
{{- define "kvcore.hasProxy" -}}
{{ if and .Values.primaryService.enabled (eq .Values.architecture "replication") }}yes{{ end }}
{{- end }}
