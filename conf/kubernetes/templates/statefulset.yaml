{{- $name := include "kvcore.name" . }}
{{- $architecture := .Values.architecture }}
{{- $scheme := ternary "HTTPS" "HTTP" .Values.tls.enabled }}
{{- $security := dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault") }}
{{- range $key, $value := .Values.podSecurityContext }}
  {{- if not (or (kindIs "invalid" $value) (hasKey $security $key)) }}{{ $_ := set $security $key $value }}{{ end }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kvcore.metadata" (list . "") | nindent 2 }}
  annotations:
    kvcore/layout: {{ include "kvcore.layout" . | quote }}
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
      annotations: {{ merge (dict "kvcore/files" (include "kvcore.files" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext: {{ toJson $security }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- range list "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" "priorityClassName" }}
      {{- if get $.Values . }}
      {{ . }}: {{ get $.Values . | toJson }}
      {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "kvcore.selector" . | nindent 20 }}
      {{- end }}
      containers:
        - name: kvcore
          image: {{ print .Values.image.repository ":" (.Values.image.tag | default .Chart.AppVersion) | quote }}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            {{- with .Values.seccompProfile }}
            seccompProfile: {type: Localhost, localhostProfile: {{ quote . }}}
            {{- end }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: files, mountPath: /etc/kvcore, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/kvcore-tls, readOnly: true}
            {{- end }}
      volumes:
        - name: files
          configMap: {name: {{ quote $name }}}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "kvcore.tlsSecret" . | quote }}}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ toJson .Values.persistence.size }}
  {{- end }}
