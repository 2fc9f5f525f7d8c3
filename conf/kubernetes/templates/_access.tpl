{{/* Passwords, users and certificates: where each comes from. */}}

{{/* The default user's password if the values give it, from whichever place. */}}
{{- define "kvcore.password" -}}
{{- $given := list .Values.auth.password (dig "default" "password" "" .Values.auth.aclUsers) }}
{{- range list "redis" "valkey" }}
  {{- $global := get ($.Values.global | default dict) . }}
  {{- if kindIs "map" $global }}{{ $given = append $given ($global.password | default "" | toString) }}{{ end }}
{{- end }}
{{- $given = compact $given | uniq }}
{{- if gt (len $given) 1 }}
  {{- fail "auth.password, auth.aclUsers.default.password, global.redis.password and global.valkey.password differ. Set only one." }}
{{- end }}
{{- first $given | default "" }}
{{- end }}

{{/* The name and key of the Secret with the default user's password. */}}
{{- define "kvcore.passwordKey" -}}
{{- if .Values.auth.existingSecret -}}
name: {{ tpl .Values.auth.existingSecret . | quote }}
key: {{ .Values.auth.existingSecretPasswordKey | quote }}
{{- else if and .Values.auth.usersExistingSecret (hasKey .Values.auth.aclUsers "default") (not (include "kvcore.password" .)) -}}
name: {{ tpl .Values.auth.usersExistingSecret . | quote }}
key: {{ .Values.auth.aclUsers.default.passwordKey | default "default" | quote }}
{{- else -}}
name: {{ include "kvcore.name" . | quote }}
key: redis-password
{{- end }}
{{- end }}

{{/* The same for the default user's second password, or nothing. */}}
{{- define "kvcore.additionalPasswordKey" -}}
{{- if .Values.auth.additionalPassword -}}
name: {{ include "kvcore.name" . }}-users
key: additional-password
{{- else if .Values.auth.additionalPasswordKey -}}
name: {{ (include "kvcore.passwordKey" . | fromYaml).name | quote }}
key: {{ .Values.auth.additionalPasswordKey | quote }}
{{- end }}
{{- end }}

{{/* Not empty if the chart makes the Secret with the default user's password. */}}
{{- define "kvcore.ownsPassword" -}}
{{- $isUsers := and .Values.auth.usersExistingSecret (hasKey .Values.auth.aclUsers "default") (not (include "kvcore.password" .)) }}
{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) (not $isUsers) }}yes{{ end }}
{{- end }}

{{/* The data of the Secret NAME-users: the lines of `config` that may hold passwords, and the further passwords in `auth`. */}}
{{- define "kvcore.usersData" -}}
{{- $data := dict }}
{{- with include "kvcore.configPart" (list . true) }}{{ $_ := set $data "values.conf" (b64enc .) }}{{ end }}
{{- with .Values.auth.additionalPassword }}{{ $_ := set $data "additional-password" (b64enc .) }}{{ end }}
{{- range $name, $user := omit .Values.auth.aclUsers "default" }}
  {{- if $user.password }}{{ $_ := set $data (print "user-" (sha1sum $name)) (b64enc $user.password) }}{{ end }}
{{- end }}
{{- toJson $data }}
{{- end }}

{{/* A line for each user: the variable with its password, its name and its permissions. */}}
{{- define "kvcore.users" -}}
{{- range $name, $user := .Values.auth.aclUsers }}
  {{- $variable := ternary "REDISCLI_AUTH" (print "PASSWORD_" (sha1sum $name)) (eq $name "default") }}
  {{- printf "%s %s %s\n" $variable $name (regexReplaceAll `\s+` (trim $user.permissions) " ") }}
{{- end }}
{{- end }}

{{- define "kvcore.userVariables" -}}
{{- range $name, $user := omit .Values.auth.aclUsers "default" }}
- name: PASSWORD_{{ sha1sum $name }}
  valueFrom:
    secretKeyRef:
      {{- if $user.password }}
      name: {{ include "kvcore.name" $ }}-users
      key: user-{{ sha1sum $name }}
      {{- else }}
      name: {{ tpl $.Values.auth.usersExistingSecret $ | quote }}
      key: {{ $user.passwordKey | default $name | quote }}
      {{- end }}
{{- end }}
{{- end }}

{{- define "kvcore.checkAccess" -}}
{{- $auth := .Values.auth }}
{{- $password := include "kvcore.password" . }}
{{- if and $password $auth.existingSecret }}
  {{- fail "Set a password or auth.existingSecret, not both." }}
{{- end }}
{{- if and (not $auth.enabled) (or $password $auth.existingSecret $auth.aclUsers $auth.usersExistingSecret $auth.additionalPassword $auth.additionalPasswordKey) }}
  {{- fail "A password or a user is given, but auth.enabled is false." }}
{{- end }}
{{- if and $auth.additionalPasswordKey (or $auth.additionalPassword (include "kvcore.ownsPassword" .)) }}
  {{- fail "auth.additionalPasswordKey is for a password in a Secret of your own, and excludes auth.additionalPassword." }}
{{- end }}
{{- if and $auth.usersExistingSecret (not $auth.aclUsers) }}
  {{- fail "auth.usersExistingSecret is given, but auth.aclUsers names no user." }}
{{- end }}
{{- range $name, $user := $auth.aclUsers }}
  {{- $rules := regexSplit `\s+` (trim $user.permissions | lower) -1 }}
  {{- if regexMatch `(?i)(^|\s)([<>#!]|(nopass|resetpass)(\s|$))|["']` $user.permissions }}
    {{- fail (printf "auth.aclUsers.%s.permissions may have neither passwords nor quotes. Set password or passwordKey." $name) }}
  {{- else if and $user.password $auth.usersExistingSecret (or $user.passwordKey (lookup "v1" "Secret" $.Release.Namespace (tpl $auth.usersExistingSecret $) | dig "data" $name "")) }}
    {{- fail (printf "auth.aclUsers.%s has a password in the values and in auth.usersExistingSecret. Keep one." $name) }}
  {{- else if ne $name "default" }}
    {{- if not (or $user.password $auth.usersExistingSecret) }}
      {{- fail (printf "auth.aclUsers.%s needs a password, or auth.usersExistingSecret." $name) }}
    {{- end }}
  {{- else if ne $.Values.architecture "standalone" }}
    {{- $plain := without $rules "on" | join " " | replace "allkeys" "~*" | replace "allchannels" "&*" | replace "allcommands" "+@all" }}
    {{- if ne (splitList " " $plain | sortAlpha | join " ") "&* +@all ~*" }}
      {{- fail "auth.aclUsers.default must have the permissions \"~* &* +@all\", because the pods log in as that user." }}
    {{- end }}
  {{- end }}
{{- end }}
{{- $tls := .Values.tls }}
{{- if and (not $tls.enabled) (or $tls.existingSecret $tls.caSecret $tls.caConfigMap) }}
  {{- fail "A Secret or an authority for TLS is given, but tls.enabled is false." }}
{{- end }}
{{- if and $tls.caSecret $tls.caConfigMap }}
  {{- fail "Set tls.caSecret or tls.caConfigMap, not both." }}
{{- end }}
{{- if and (not $tls.existingSecret) (or $tls.caSecret $tls.caConfigMap (ne (print $tls.serverPublicKey " " $tls.serverKey " " $tls.caPublicKey) "tls.crt tls.key ca.crt")) }}
  {{- fail "The names of the TLS keys, and another authority, need tls.existingSecret." }}
{{- end }}
{{- if and (not $tls.caPublicKey) (or (include "kvcore.needsAuthority" .) $tls.caSecret $tls.caConfigMap) }}
  {{- fail "tls.caPublicKey may be empty only for a standalone node with tls.authClients false. Others check certificates with it." }}
{{- end }}
{{- end }}

{{- define "kvcore.tlsSecret" -}}
{{ tpl .Values.tls.existingSecret . | default (print (include "kvcore.name" .) "-tls") }}
{{- end }}

{{/* Not empty if the node checks certificates of clients or of other pods. */}}
{{- define "kvcore.needsAuthority" -}}
{{ if or .Values.tls.authClients (ne .Values.architecture "standalone") }}yes{{ end }}
{{- end }}

{{/* The path of the authority's certificate in a pod, or nothing. */}}
{{- define "kvcore.authorityFile" -}}
{{- with .Values.tls.caPublicKey }}/etc/kvcore-{{ if or $.Values.tls.caSecret $.Values.tls.caConfigMap }}ca{{ else }}tls{{ end }}/{{ . }}{{ end }}
{{- end }}
