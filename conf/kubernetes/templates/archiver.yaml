{{- if (.Values.archive).url }}
{{- $archive := .Values.archive }}
{{- $authorities := include "kvcore.storeAuthorities" . | fromYaml }}
{{- $name := include "kvcore.name" . }}
{{- $selector := include "kvcore.archiverSelector" . }}
{{- $metadata := include "kvcore.metadata" (list . "-archiver" (fromYaml $selector)) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- $metadata | nindent 2 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (fromYaml $metadata).labels (dict (print $name "-client") "true") .Values.podLabels | toJson }}
      annotations: {{ merge (dict "kvcore/files" (include "kvcore.usersData" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      {{- with include "kvcore.serviceAccount" . }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      automountServiceAccountToken: false
      {{- include "kvcore.commonPodFields" . | nindent 6 }}
      containers:
        - name: archiver
          image: {{ include "kvcore.image" (list . .Values.image .Chart.AppVersion) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - sh
            - -c
            # [::] takes IPv4 too, but a kernel may lack IPv6.
            - 'any=0.0.0.0; [ ! -e /proc/net/if_inet6 ] || any="[::]"; exec "$0" "$@" --archive-metrics="$any:9121"'
            - kvcore
            - --archive
            - {{ replace "$" "$$" $archive.url | quote }}
            - --keep={{ $archive.keep }}
            - --base-every={{ $archive.baseEvery }}
            {{- if ne .Values.architecture "standalone" }}
            - --group={{ include "kvcore.domain" . }}
            {{- end }}
            {{- if $archive.takeOver }}
            - --take-over
            {{- end }}
            {{- if $archive.instanceCredentials }}
            - --instance-credentials
            {{- end }}
            {{- if .Values.tls.enabled }}
            - --archive-ca-cert-file={{ include "kvcore.authorityFile" . }}
            - --archive-cert-file=/etc/kvcore-tls/{{ .Values.tls.serverPublicKey }}
            - --archive-key-file=/etc/kvcore-tls/{{ .Values.tls.serverKey }}
            {{- end }}
            - --from
            {{- range until (min (include "kvcore.pods" .) 5 | int) }}
            - {{ ternary "rediss" "redis" $.Values.tls.enabled }}://{{ $name }}-{{ . }}.{{ include "kvcore.domain" $ }}:{{ ternary 26379 6379 (eq $.Values.architecture "replication") }}
            {{- end }}
          {{- if or .Values.auth.enabled $authorities }}
          env:
            {{- if .Values.auth.enabled }}
            - name: REDISCLI_AUTH
              valueFrom:
                secretKeyRef:
                  {{- include "kvcore.passwordKey" . | nindent 18 }}
            {{- end }}
            {{- with $authorities }}
            - {{ toJson .variable }}
            {{- end }}
          {{- end }}
          {{- with $archive.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          ports:
            - {name: metrics, containerPort: 9121}
          livenessProbe:
            httpGet: {path: /metrics, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          resources: {{ toJson $archive.resources }}
          securityContext: {{ include "kvcore.confinement" . }}
          volumeMounts:
            - {name: scratch, mountPath: /tmp}
            {{- range include "kvcore.mounts" . | fromYamlArray }}
            {{- if has .name (list "tls" "ca") }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            {{- if $archive.existingClaim }}
            - {name: archive, mountPath: /archive}
            {{- end }}
            {{- with $authorities }}
            - {{ toJson .mount }}
            {{- end }}
      volumes:
        {{- with $authorities }}
        - {{ toJson .volume }}
        {{- end }}
        - name: scratch
          emptyDir: {}
        {{- include "kvcore.tlsVolumes" . | nindent 8 }}
        {{- with $archive.existingClaim }}
        - name: archive
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
{{- if .Values.serviceMonitor.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- $metadata | nindent 2 }}
spec:
  selector:
    {{- $selector | nindent 4 }}
  ports:
    - {name: metrics, port: 9121, targetPort: metrics}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-archiver
  namespace: {{ .Release.Namespace | quote }}
  labels: {{ merge (fromYaml $metadata).labels .Values.serviceMonitor.labels | toJson }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  endpoints:
    - {port: metrics, path: /metrics, interval: {{ .Values.serviceMonitor.interval }}}
{{- end }}
{{- end }}
