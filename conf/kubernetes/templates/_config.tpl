{{/* The lines of the value `config`: reading them, and refusing those with which the pods cannot work. */}}

{{/* A JSON object whose `lines` each have the `text`, and the `words` without their quotes. Comments have no words. */}}
{{- define "kvcore.configLines" -}}
{{- $lines := list }}
{{- range regexSplit "\r\n|\r|\n" (trimPrefix "\ufeff" .Values.config) -1 }}
  {{- $words := list }}
  {{- if not (hasPrefix "#" (trim .)) }}
    {{- range regexFindAll `(?:"(?:\\.|[^"\\])*"|'(?:\\'|[^'])*'|\S)+` . -1 }}
      {{- $words = append $words (regexReplaceAll `^"(.*)"$|^'(.*)'$` . "${1}${2}") }}
    {{- end }}
  {{- end }}
  {{- $lines = append $lines (dict "text" . "words" $words "name" (first $words | default "" | lower)) }}
{{- end }}
{{- dict "lines" $lines | toJson }}
{{- end }}

{{/* Takes the context, and whether to give the lines that may hold a password or the others. */}}
{{- define "kvcore.configPart" -}}
{{- $wantsSecrets := index . 1 }}
{{- range (include "kvcore.configLines" (first .) | fromJson).lines }}
{{- if eq $wantsSecrets (regexMatch "^user$|-pass$|-auth$" .name) }}{{ .text }}{{ "\n" }}{{ end }}
{{- end }}
{{- end }}

{{/* Takes the context, a directive's name and its default. Gives the directive's last value. */}}
{{- define "kvcore.configValue" -}}
{{- $name := index . 1 }}
{{- $value := index . 2 }}
{{- range (include "kvcore.configLines" (first .) | fromJson).lines }}
  {{- if eq .name $name }}{{ $value = last .words }}{{ end }}
{{- end }}
{{- $value }}
{{- end }}

{{- define "kvcore.checkConfig" -}}
{{- $forms := dict }}
{{- range splitList "\n" (.Files.Get "directives.txt") }}
  {{- $words := splitList " " (trim .) }}
  {{- $_ := set $forms (first $words) (rest $words) }}
{{- end }}
{{- $seen := dict }}
{{- range (include "kvcore.configLines" . | fromJson).lines }}
  {{- if .words }}
    {{- $line := dict "name" .name "values" (rest .words) "form" (get $forms .name) }}
    {{- $why := include "kvcore.badForm" $line | default (include "kvcore.badMeaning" (list $ $line)) }}
    {{- if and (not $why) (has .name (list "user" "rename-command")) }}
      {{- $subject := index .words 1 }}
      {{- $key := print .name " " (ternary $subject (lower $subject) (eq .name "user")) }}
      {{- if hasKey $seen $key }}{{ $why = printf "%s stands there twice" $subject }}{{ end }}
      {{- $_ := set $seen $key true }}
    {{- end }}
    {{- if $why }}{{ fail (printf "config may not have this directive %s: %s." .name $why) }}{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Why the node could not read a line, or nothing. */}}
{{- define "kvcore.badForm" -}}
{{- $kind := .form | default list | first }}
{{- $value := first .values | default "" | lower }}
{{- if not $kind -}}
  kvcore has no such directive
{{- else if not .values -}}
  it lacks a value
{{- else if or (and (ne $kind "words") (gt (len .values) 1)) (and (eq .name "rename-command") (ne (len .values) 2))
  (and (eq $kind "words") (ne .name "user") (contains " #" (print " " (join " " .values)))) -}}
  it has the wrong number of values (a comment needs a line of its own)
{{- else if and (eq $kind "choice") (not (has $value (rest .form | join " " | lower | splitList " "))) -}}
  its value must be one of {{ rest .form | join ", " }}
{{- else if and (eq $kind "size") (not (regexMatch "^[0-9]+([kmg]?b?)$" $value)) -}}
  its value must be a size such as 100mb
{{- else if eq $kind "number" }}
  {{- if or (not (regexMatch "^-?[0-9]+$" $value)) (lt (float64 $value) (float64 (index .form 1))) (gt (float64 $value) (float64 (last .form))) -}}
    its value must be a number from {{ rest .form | join " to " }}
  {{- end }}
{{- else if and (eq .name "save") (not (regexMatch `^([0-9]+\s+[0-9]+(\s+|$))*$` (join " " .values))) -}}
  its value must be pairs of seconds and changes
{{- end }}
{{- end }}

{{/* Takes the context and a line. Gives why the pods could not work with the line, or would lose a protection, or nothing. */}}
{{- define "kvcore.badMeaning" -}}
{{- $ := index . 0 }}
{{- $name := (last .).name }}
{{- $value := first (last .).values }}
{{- $is := print $name " " (lower $value) }}
{{- $architecture := $.Values.architecture }}
{{- $isAlone := eq $architecture "standalone" }}
{{- $owned := list "port" "tls-port" "bind" "dir" "daemonize" "appenddirname" "dbfilename" "metrics-port" "metrics-bind"
  "requirepass" "masterauth" "primaryauth" "replicaof" "slaveof" "replica-priority" "slave-priority" "sentinel" "sentinel-port"
  "cluster-enabled" "cluster-port" "cluster-config-file" "cluster-announce-ip" "cluster-announce-hostname"
  "cluster-replica-no-failover" "cluster-slave-no-failover" }}
{{- $ofPeers := list "replication-group" "masteruser" "primaryuser" "replica-announce-ip" "slave-announce-ip" "replica-announce-port"
  "slave-announce-port" "cluster-announce-port" "cluster-announce-tls-port" "cluster-announce-bus-port" }}
{{- /* What the scripts, the Sentinels and the replicas send. */}}
{{- $needed := get (dict
  "standalone" (list)
  "replication" (list "config" "info" "ping" "psync" "replconf" "slaveof" "failover" "multi" "exec" "client" "publish" "subscribe")
  "cluster" (list "config" "info" "ping" "psync" "replconf" "cluster")) $architecture }}
{{- if $.Values.auth.enabled }}{{ $needed = append $needed "auth" }}{{ end }}
{{- $replicas := ternary (sub $.Values.replication.pods 1) $.Values.cluster.replicasPerShard (eq $architecture "replication") }}
{{- $isMounted := regexMatch "^(/data/|/run/kvcore/|/dev/|/proc/|[^/]|$)" $value }}
{{- range $.Values.extraVolumeMounts }}
  {{- $isMounted = or $isMounted (hasPrefix (print (trimSuffix "/" .mountPath) "/") (print $value "/")) }}
{{- end }}
{{- $mayHaveDefault := and $isAlone (not $.Values.auth.enabled) }}
{{- if or (has $name $owned) (and (not $isAlone) (has $name $ofPeers) (not (has (lower $value) (list "default" "6379" "16379")))) -}}
  the chart sets it
{{- else if has $name (list "replication-commit" "replication-members") -}}
  set replicationCommit instead
{{- else if and (include "kvcore.members" $) (regexMatch "^(replica|slave)-(read-only|ignore-maxmemory) no$" $is) -}}
  it contradicts replicationCommit majority
{{- else if and (eq $name "rename-command") (has (lower $value) $needed) -}}
  the pods need {{ upper $value }}. Deny it to your applications' users with auth.aclUsers instead
{{- else if and (eq $name "user") (eq $value "default") (not $mayHaveDefault) -}}
  the default user has the Secret's password, and the pods log in with it
{{- else if and (eq $name "user") (hasKey $.Values.auth.aclUsers $value) -}}
  auth.aclUsers has {{ $value }} too
{{- else if and (eq $name "aclfile") $value (not $mayHaveDefault) -}}
  it would replace the default user, who has the Secret's password. Use auth.aclUsers, or include a file of user lines
{{- else if or (eq $name "loadmodule") (and (eq $name "rdma-port") (ne $value "0")) -}}
  kvcore lacks this feature
{{- else if and (not $isMounted) (or (has $name (list "include" "aclfile" "logfile" "unixsocket")) (regexMatch "^tls-.*-(file|dir)$" $name)) (not (hasPrefix "/etc/kvcore" $value)) -}}
  no volume is mounted at {{ $value }}; see extraVolumeMounts
{{- else if and (not $.Values.tls.enabled) (or (has $name (list "tls-cert-file" "tls-key-file")) (has $is (list "tls-auth-clients yes" "tls-cluster yes"))) -}}
  tls.enabled is false, so the pods would serve plain text
{{- else if and (not $isAlone) (eq $is (ternary "tls-replication no" "tls-replication yes" $.Values.tls.enabled)) -}}
  it contradicts tls.enabled
{{- else if and (eq $architecture "cluster") $.Values.tls.enabled (eq $is "tls-cluster no") -}}
  it contradicts tls.enabled
{{- else if and (eq $is "protected-mode yes") (not $.Values.auth.enabled) (not $isAlone) -}}
  without auth.enabled the pods could not reach each other
{{- else if and (eq $is "io-backend io_uring") (not (include "kvcore.hasOwnSeccompProfile" $)) -}}
  the default seccomp profile may forbid io_uring; set seccompProfile
{{- else if and (has $is (list "core-ports yes" "cluster-single-node yes")) (ne $architecture "cluster") -}}
  it needs the architecture cluster
{{- else if and (regexMatch "^min-(replicas|slaves)-to-write$" $name) (gt (int $value) (ternary 0 (int $replicas) $isAlone)) -}}
  a primary never has that many replicas, so it would refuse all writes
{{- end }}
{{- end }}
