{{/* Parts of a pod that the nodes and the proxy share, and the checks of what the values add to the nodes' pods. */}}

{{/* Takes the context, the values of an image, and its default tag. */}}
{{- define "kvcore.image" -}}
{{- $image := index . 1 }}
{{- $repository := $image.repository }}
{{- with ((first .).Values.global | default dict).imageRegistry | default $image.registry }}
  {{- $repository = print (trimSuffix "/" .) "/" (regexReplaceAll "^([^/]*[.:][^/]*|localhost)/" $repository "") }}
{{- end }}
{{- print $repository ":" ($image.tag | default (last .)) | quote }}
{{- end }}

{{- define "kvcore.commonPodFields" -}}
{{- $security := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- range $key, $value := .Values.podSecurityContext }}
  {{- if not (kindIs "invalid" $value) }}{{ $_ := set $security $key $value }}{{ end }}
{{- end -}}
enableServiceLinks: false
securityContext: {{ toJson $security }}
{{- with concat .Values.image.pullSecrets .Values.imagePullSecrets ((.Values.global | default dict).imagePullSecrets | default list) }}
imagePullSecrets:
  {{- range . }}
  - name: {{ if kindIs "map" . }}{{ quote .name }}{{ else }}{{ quote . }}{{ end }}
  {{- end }}
{{- end }}
{{- range list "nodeSelector" "tolerations" "priorityClassName" "runtimeClassName" }}
{{- if get $.Values . }}
{{ . }}: {{ get $.Values . | toJson }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes the labels of pods that should be on different hosts. */}}
{{- define "kvcore.apart" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- . | nindent 12 }}
{{- end }}

{{- define "kvcore.confinement" -}}
{"allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}}
{{- end }}

{{- define "kvcore.hasOwnSeccompProfile" -}}
{{- $type := dig "seccompProfile" "type" "RuntimeDefault" (.Values.podSecurityContext | default dict) }}
{{- if or .Values.seccompProfile (ne (dig "seccompProfile" "type" $type .Values.securityContext) "RuntimeDefault") }}yes{{ end }}
{{- end }}

{{/* What a container needs to trust the authorities of the archive's store. Empty: it trusts the image's. */}}
{{- define "kvcore.storeAuthorities" -}}
{{- $archive := .Values.archive | default dict }}
{{- if or $archive.caSecret $archive.caConfigMap }}
{{- $items := list (dict "key" ($archive.caKey | default "ca.crt") "path" "ca.crt") | toJson }}
variable: {name: AWS_CA_BUNDLE, value: /etc/kvcore-store-ca/ca.crt}
mount: {name: store-ca, mountPath: /etc/kvcore-store-ca, readOnly: true}
{{- if $archive.caSecret }}
volume: {name: store-ca, secret: {secretName: {{ quote $archive.caSecret }}, items: {{ $items }}}}
{{- else }}
volume: {name: store-ca, configMap: {name: {{ quote $archive.caConfigMap }}, items: {{ $items }}}}
{{- end }}
{{- end }}
{{- end }}

{{- define "kvcore.checkPod" -}}
{{- $volumes := list "data" "files" "run" "tls" "ca" "users" (and (.Values.restore).from "archive") (and (.Values.restore).from "store-ca") }}
{{- range .Values.extraVolumes }}
  {{- if has .name $volumes }}{{ fail (printf "extraVolumes: the name %s is taken." .name) }}{{ end }}
  {{- $volumes = append $volumes .name }}
{{- end }}
{{- $volumes = list }}
{{- range concat (include "kvcore.mounts" . | fromYamlArray) .Values.extraVolumes }}{{ $volumes = append $volumes .name }}{{ end }}
{{- $mounts := .Values.extraVolumeMounts }}
{{- range $mounts }}
  {{- if regexMatch "^(/data/?$|/run/kvcore(/|$)|/etc/kvcore(-tls|-ca|-users)?(/|$))" .mountPath }}
    {{- fail (printf "extraVolumeMounts: the chart uses %s." .mountPath) }}
  {{- end }}
{{- end }}
{{- $containers := list "kvcore" }}
{{- $ports := list 6379 9121 (get (dict "standalone" 6379 "replication" 26379 "cluster" 16379) .Values.architecture) }}
{{- range concat .Values.extraInitContainers .Values.extraContainers }}
  {{- if has .name $containers }}{{ fail (printf "The container name %s is taken." .name) }}{{ end }}
  {{- $containers = append $containers .name }}
  {{- $mounts = concat $mounts (.volumeMounts | default list) }}
  {{- range .ports }}
    {{- if has (int .containerPort) $ports }}
      {{- fail (printf "A further container has the port %d, on which the node listens. It serves its own metrics on 9121." (int .containerPort)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $mounts }}
  {{- if not (has .name $volumes) }}{{ fail (printf "A container mounts %s, which is none of the volumes %s." .name (join ", " $volumes)) }}{{ end }}
{{- end }}
{{- range concat (include "kvcore.environment" . | fromYamlArray) (list (dict "name" "REDISCLI_AUTH")) }}
  {{- if hasKey $.Values.env .name }}{{ fail (printf "env may not have %s: the chart sets it." .name) }}{{ end }}
{{- end }}
{{- end }}

{{- define "kvcore.mounts" -}}
- {name: data, mountPath: /data{{ with .Values.persistence.subPath }}, subPath: {{ quote . }}{{ end }}}
- {name: files, mountPath: /etc/kvcore, readOnly: true}
- {name: run, mountPath: /run/kvcore}
{{- if (.Values.tiering).enabled }}
- {name: tiering, mountPath: /tiering}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/kvcore-tls, readOnly: true}
{{- end }}
{{- if or .Values.tls.caSecret .Values.tls.caConfigMap }}
- {name: ca, mountPath: /etc/kvcore-ca, readOnly: true}
{{- end }}
{{- if include "kvcore.configPart" (list . true) }}
- {name: users, mountPath: /etc/kvcore-users, readOnly: true}
{{- end }}
{{- end }}

{{- define "kvcore.tlsVolumes" -}}
{{- if .Values.tls.enabled }}
- name: tls
  secret: {secretName: {{ include "kvcore.tlsSecret" . | quote }}}
{{- end }}
{{- with .Values.tls.caSecret }}
- name: ca
  secret: {secretName: {{ quote . }}, items: [{key: {{ quote $.Values.tls.caPublicKey }}, path: {{ quote $.Values.tls.caPublicKey }}}]}
{{- end }}
{{- with .Values.tls.caConfigMap }}
- name: ca
  configMap: {name: {{ quote . }}}
{{- end }}
{{- end }}
