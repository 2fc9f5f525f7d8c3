{{/* The variables that the scripts read. scripts/pod.sh describes those of all architectures. */}}
{{- define "kvcore.environment" -}}
{{- $limits := .Values.resources | default dict | dig "limits" dict -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
- name: REPAIR
  valueFrom: {fieldRef: {fieldPath: "metadata.annotations['kvcore/repair']"}}
- {name: DOMAIN, value: {{ include "kvcore.domain" . | quote }}}
- {name: PODS, value: {{ include "kvcore.pods" . | quote }}}
- {name: TLS, value: {{ ternary "yes" "no" .Values.tls.enabled | quote }}}
{{- if .Values.tls.enabled }}
- {name: TLS_CERT, value: /etc/kvcore-tls/{{ .Values.tls.serverPublicKey }}}
- {name: TLS_KEY, value: /etc/kvcore-tls/{{ .Values.tls.serverKey }}}
- {name: TLS_CA, value: {{ include "kvcore.authorityFile" . | quote }}}
- {name: TLS_NEEDS_CA, value: {{ include "kvcore.needsAuthority" . | quote }}}
{{- end }}
- {name: KVCORE_IMAGE, value: "no"}
- {name: TMPDIR, value: /run/kvcore}
{{- $appends := include "kvcore.configValue" (list . "appendonly" (ternary "yes" "no" .Values.persistence.enabled)) | lower | eq "yes" }}
- {name: APPEND_FILE, value: {{ ternary (include "kvcore.configValue" (list . "appendfilename" "appendonly.aof")) "" $appends | quote }}}
- {name: PERSISTENT, value: {{ ternary "yes" "no" .Values.persistence.enabled | quote }}}
- {name: HANDOVER_SECONDS, value: {{ div .Values.terminationGracePeriodSeconds 2 | quote }}}
{{- if ne .Values.architecture "standalone" }}
- {name: GROUP, value: {{ include "kvcore.domain" . | quote }}}
{{- end }}
{{- if .Values.auth.enabled }}
- name: REDISCLI_AUTH
  valueFrom:
    secretKeyRef:
      {{- include "kvcore.passwordKey" . | nindent 6 }}
{{- end }}
{{- with include "kvcore.additionalPasswordKey" . }}
- name: ADDITIONAL_PASSWORD
  valueFrom:
    secretKeyRef:
      {{- . | nindent 6 }}
{{- end }}
{{- include "kvcore.userVariables" . }}
- name: CORES
{{- if or .Values.cores $limits.cpu }}
  value: {{ int .Values.cores | quote }}
{{- else }}
  valueFrom: {resourceFieldRef: {resource: requests.cpu, divisor: "1"}}
{{- end }}
{{- if and $limits.memory .Values.maxmemoryPercent }}
- name: MEMORY_LIMIT
  valueFrom: {resourceFieldRef: {resource: limits.memory, divisor: "1"}}
- {name: MAXMEMORY_PERCENT, value: {{ int .Values.maxmemoryPercent | quote }}}
{{- end }}
{{- if eq .Values.architecture "replication" }}
- {name: PRIMARY_NAME, value: {{ .Values.replication.primaryName | quote }}}
- {name: DOWN_AFTER_MS, value: {{ int .Values.replication.downAfterMilliseconds | quote }}}
- {name: FAILOVER_TIMEOUT_MS, value: {{ int .Values.replication.failoverTimeoutMilliseconds | quote }}}
{{- else if eq .Values.architecture "cluster" }}
- {name: SHARD_PODS, value: {{ add1 .Values.cluster.replicasPerShard | quote }}}
- {name: NODE_TIMEOUT_MS, value: {{ int .Values.cluster.nodeTimeoutMilliseconds | quote }}}
{{- end }}
{{- end }}
