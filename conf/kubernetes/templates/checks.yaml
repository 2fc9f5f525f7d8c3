{{- /* Refuses what values.schema.json cannot see, or could not explain. Renders nothing. */}}
{{- $name := include "kvcore.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
  {{- fail (printf "%q cannot name the pods: use up to 52 lower-case letters, digits and hyphens, a letter first. Set fullnameOverride." $name) }}
{{- end }}
{{- if and .Values.auth.password .Values.auth.existingSecret }}
  {{- fail "Set auth.password or auth.existingSecret, not both." }}
{{- end }}
{{- if and (not .Values.auth.enabled) (or .Values.auth.password .Values.auth.existingSecret) }}
  {{- fail "A password is given, but auth.enabled is false." }}
{{- end }}
{{- if and (not .Values.tls.enabled) .Values.tls.existingSecret }}
  {{- fail "tls.existingSecret is given, but tls.enabled is false." }}
{{- end }}

{{- $owned := list "port" "tls-port" "bind" "dir" "daemonize" "appenddirname" "dbfilename" "metrics-port" "metrics-bind"
  "requirepass" "masterauth" "primaryauth" "replicaof" "slaveof" "replica-priority" "slave-priority" "sentinel" "sentinel-port"
  "cluster-enabled" "cluster-port" "cluster-config-file" "cluster-announce-ip" "cluster-announce-hostname"
  "cluster-replica-no-failover" "cluster-slave-no-failover" }}
{{- range splitList "\n" .Values.config }}
  {{- $directive := regexFind "\\S+" . | lower }}
  {{- if has $directive $owned }}
    {{- fail (printf "config may not have the directive %s: the chart sets it." $directive) }}
  {{- end }}
{{- end }}

{{- $layout := include "kvcore.layout" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "kvcore/layout" $layout }}
{{- if ne $installed $layout }}
  {{- fail (printf "This release is %s, and cannot become %s. Install another one and move the data." $installed $layout) }}
{{- end }}
