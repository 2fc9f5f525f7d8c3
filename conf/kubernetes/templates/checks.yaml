{{- /* Refuses what values.schema.json cannot see, or could not explain. Renders nothing. */}}
{{- $name := include "kvcore.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,50}[a-z0-9])?$" $name) }}
  {{- fail (printf "%q cannot name the pods: use up to 52 lower-case letters, digits and hyphens, a letter first. Set fullnameOverride." $name) }}
{{- end }}
{{- if not .Values.enabled }}
  {{- fail (printf "enabled is false, but nothing acts on it. Give the dependency \"condition: %s.enabled\" in Chart.yaml." .Chart.Name) }}
{{- end }}
{{- include "kvcore.checkAccess" . }}
{{- include "kvcore.checkConfig" . }}
{{- include "kvcore.checkPod" . }}

{{- if .Values.persistence.existingClaim }}
  {{- if not .Values.persistence.enabled }}
    {{- fail "persistence.existingClaim is given, but persistence.enabled is false." }}
  {{- else if ne .Values.architecture "standalone" }}
    {{- fail (printf "Pods cannot share persistence.existingClaim. Pod N takes an existing claim that is named data-%s-N." $name) }}
  {{- end }}
{{- end }}
{{- if and .Values.primaryService.enabled (eq .Values.architecture "cluster") }}
  {{- fail "A cluster has several primaries, so it can have no primaryService." }}
{{- end }}

{{- $archive := .Values.archive | default dict }}
{{- range list $archive.url (.Values.restore).from | compact }}
  {{- if and (hasPrefix "file:" .) (not (and $archive.existingClaim (regexMatch "^file:///archive(/|$)" .))) }}
    {{- fail "An archive in a directory needs archive.existingClaim, which is mounted at file:///archive." }}
  {{- end }}
{{- end }}
{{- if and $archive.caSecret $archive.caConfigMap }}
  {{- fail "Give archive.caSecret or archive.caConfigMap, not both." }}
{{- end }}
{{- if and $archive.url .Values.tls.enabled (not .Values.tls.caPublicKey) }}
  {{- fail "The archiver checks the node's certificate, so it needs tls.caPublicKey." }}
{{- end }}
{{- if (.Values.restore).from }}
  {{- $appends := include "kvcore.configValue" (list . "appendonly" "yes") | lower | eq "yes" }}
  {{- if not (and .Values.persistence.enabled $appends (eq (include "kvcore.configValue" (list . "appendfilename" "appendonly.aof")) "appendonly.aof")) }}
    {{- fail "restore.from needs persistence.enabled, and the append-only file under its usual name." }}
  {{- end }}
{{- end }}

{{- with include "kvcore.members" . }}
  {{- if not (has . (list "3" "5")) }}
    {{- fail (print "replicationCommit majority needs " (get (dict
      "standalone" "the architecture replication or cluster."
      "replication" "replication.pods 3 or 5."
      "cluster" "cluster.replicasPerShard 2 or 4.") $.Values.architecture)) }}
  {{- end }}
  {{- $seats := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name | dig "metadata" "annotations" "kvcore/members" "" | default . }}
  {{- if ne $seats . }}
    {{- fail (printf "This release's group has %s members. Change replication.pods only while replicationCommit is async." $seats) }}
  {{- end }}
{{- end }}

{{- $layout := include "kvcore.layout" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "kvcore/layout" $layout }}
{{- if ne $installed $layout }}
  {{- fail (printf "This release is %s, and cannot become %s. Install another one and move the data." $installed $layout) }}
{{- end }}

{{- /* A StatefulSet with another name would start with new volumes and a new password. */}}
{{- if and .Release.IsUpgrade (ne $name .Release.Name) (not .Values.fullnameOverride) }}
  {{- $bare := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "metadata" "annotations" dict }}
  {{- if and (hasKey $bare "kvcore/layout") (eq (dig "kvcore/chart" .Chart.Name $bare) .Chart.Name) }}
    {{- fail (printf "The data is in the StatefulSet %s. Set fullnameOverride to that name to keep it." .Release.Name) }}
  {{- end }}
{{- end }}
