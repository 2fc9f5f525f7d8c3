{{- $name := include "kvcore.name" . }}
{{- $architecture := .Values.architecture }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
{{- $persistence := .Values.persistence }}
{{- $restore := .Values.restore | default dict }}
{{- $global := .Values.global | default dict }}
{{- $security := include "kvcore.confinement" . | fromJson }}
{{- range $key, $value := .Values.securityContext }}{{ $_ := set $security $key $value }}{{ end }}
{{- with .Values.seccompProfile }}{{ $_ := set $security "seccompProfile" (dict "type" "Localhost" "localhostProfile" .) }}{{ end }}
{{- $files := print (include "kvcore.files" .) (include "kvcore.usersData" .) | sha256sum -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kvcore.metadata" (list . "") | nindent 2 }}
  annotations: {{ merge (dict "kvcore/layout" (include "kvcore.layout" .) "kvcore/members" (include "kvcore.members" .) "kvcore/chart" .Chart.Name) .Values.workloadAnnotations | toJson }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ include "kvcore.pods" . }}
  # After an outage any pod may have the newest data, and none is ready without the others.
  podManagementPolicy: Parallel
  {{- if ne $architecture "standalone" }}
  minReadySeconds: {{ int .Values.minReadySeconds }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "kvcore.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (include "kvcore.labels" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ merge (dict "kvcore/files" $files) .Values.podAnnotations | toJson }}
    spec:
      {{- with include "kvcore.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: {{ .Values.serviceAccount.automount }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      {{- include "kvcore.commonPodFields" . | nindent 6 }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      affinity: {{ .Values.affinity | default (include "kvcore.apart" (include "kvcore.selector" .) | fromYaml) | toJson }}
      {{- if or $restore.from .Values.extraInitContainers }}
      initContainers:
        {{- range .Values.extraInitContainers }}
        - {{ toJson . }}
        {{- end }}
        {{- if $restore.from }}
        - name: restore
          image: {{ include "kvcore.image" (list . .Values.image .Chart.AppVersion) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, /etc/kvcore/from-archive.sh, --restore, {{ replace "$" "$$" $restore.from | quote }}, --to, {{ ternary $restore.to (int64 $restore.to) (kindIs "string" $restore.to) | quote }}
            {{- if .Values.archive.instanceCredentials }}, --instance-credentials{{ end }}]
          env:
            {{- include "kvcore.environment" . | nindent 12 }}
            {{- with include "kvcore.storeAuthorities" . | fromYaml }}
            - {{ toJson .variable }}
            {{- end }}
          {{- with .Values.archive.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          resources: {{ .Values.resources | default dict | toJson }}
          securityContext: {{ include "kvcore.confinement" . }}
          volumeMounts:
            {{- include "kvcore.mounts" . | nindent 12 }}
            {{- with include "kvcore.storeAuthorities" . | fromYaml }}
            - {{ toJson .mount }}
            {{- end }}
            {{- if .Values.archive.existingClaim }}
            - {name: archive, mountPath: /archive, readOnly: true}
            {{- end }}
        {{- end }}
      {{- end }}
      containers:
        - name: kvcore
          image: {{ include "kvcore.image" (list . .Values.image .Chart.AppVersion) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, /etc/kvcore/{{ $architecture }}-start.sh]
          workingDir: /data
          {{- if ne $architecture "standalone" }}
          lifecycle:
            preStop:
              exec:
                command: [sh, /etc/kvcore/{{ $architecture }}-stop.sh]
          {{- end }}
          env:
            {{- include "kvcore.environment" . | nindent 12 }}
            {{- range $variable, $value := .Values.env }}
            {{- if kindIs "map" $value }}
            - {{ merge (dict "name" $variable) $value | toJson }}
            {{- else }}
            - {name: {{ quote $variable }}, value: {{ ternary $value (toJson $value) (kindIs "string" $value) | toJson }}}
            {{- end }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: metrics, containerPort: 9121}
            {{- if eq $architecture "replication" }}
            - {name: sentinel, containerPort: 26379}
            {{- else if eq $architecture "cluster" }}
            - {name: bus, containerPort: 16379}
            {{- end }}
          # A former primary may wait for the other pods before it starts its node.
          startupProbe:
            httpGet: {path: /healthz, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 450
          livenessProbe:
            httpGet: {path: /healthz, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          resources: {{ .Values.resources | default dict | toJson }}
          securityContext: {{ toJson $security }}
          volumeMounts:
            {{- include "kvcore.mounts" . | nindent 12 }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      volumes:
        - name: files
          configMap: {name: {{ quote $name }}}
        - name: run
          emptyDir: {medium: Memory}
        {{- include "kvcore.tlsVolumes" . | nindent 8 }}
        {{- with and $restore.from (include "kvcore.storeAuthorities" . | fromYaml) }}
        - {{ toJson .volume }}
        {{- end }}
        {{- if and $restore.from (.Values.archive).existingClaim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote .Values.archive.existingClaim }}, readOnly: true}
        {{- end }}
        {{- if include "kvcore.configPart" (list . true) }}
        - name: users
          secret: {secretName: {{ $name }}-users}
        {{- end }}
        {{- if not $persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- else if $persistence.existingClaim }}
        - name: data
          persistentVolumeClaim: {claimName: {{ tpl $persistence.existingClaim . | quote }}}
        {{- end }}
        {{- if (.Values.tiering).enabled }}
        {{- $size := printf "%dMi" (mul .Values.tiering.maxGibibytes 1127) }}
        - name: tiering
          {{- with .Values.tiering.storageClass }}
          ephemeral:
            volumeClaimTemplate:
              spec: {accessModes: [ReadWriteOnce], storageClassName: {{ quote . }}, resources: {requests: {storage: {{ $size }}}}}
          {{- else }}
          emptyDir: {sizeLimit: {{ $size }}}
          {{- end }}
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  {{- if and $persistence.enabled (not $persistence.existingClaim) }}
  # These cannot change after the installation, so they lack the common labels.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- range list "labels" "annotations" }}
        {{- if get $persistence . }}
        {{ . }}: {{ get $persistence . | toJson }}
        {{- end }}
        {{- end }}
      spec:
        accessModes: {{ toJson $persistence.accessModes }}
        {{- with coalesce $persistence.storageClass $global.storageClass $global.defaultStorageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ toJson $persistence.size }}
  {{- end }}
