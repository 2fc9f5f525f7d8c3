{{- /*
A Service selects pods by their labels, and a pod without access to the Kubernetes API cannot label itself as the primary. So the
Service for the primary leads to HAProxy, which asks each pod for its role and passes bytes on. It sees no password and no key.
*/}}
{{- define "kvcore.haproxy" -}}
global
    maxconn {{ int .Values.primaryService.maxConnections }}
    # A lower limit on open files is no reason not to start.
    no strict-limits

resolvers pods
    parse-resolv-conf
    hold valid 1s

defaults
    mode tcp
    timeout connect 2s
    timeout check 2s
    # Subscribers and blocked clients may be silent for long.
    timeout client 24d
    timeout server 24d
    option tcpka

frontend clients
    bind "${POD_IP}:6379"
    bind 127.0.0.1:6379
    # A primary that was replaced may not know it yet.
    tcp-request connection reject unless { nbsrv(primary) eq 1 }
    default_backend primary

backend primary
    option httpchk
    # A cached address may by now belong to a pod of another release.
    http-check send meth GET uri /readyz?role=primary hdr Replication-Group {{ include "kvcore.domain" . }}
    # A check may take as long as inter to connect.
    default-server check port 9121 inter 2s fastinter 500ms downinter 500ms rise 1 fall 2 on-marked-down shutdown-sessions resolvers pods init-addr none
    {{- if .Values.tls.enabled }} check-ssl verify none{{ end }}
    {{- range until (int .Values.replication.pods) }}
    server pod{{ . }} {{ include "kvcore.name" $ }}-{{ . }}.{{ include "kvcore.domain" $ }}:6379
    {{- end }}
{{ end }}

{{- if include "kvcore.hasProxy" . }}
{{- $proxy := .Values.primaryService }}
{{- $selector := include "kvcore.proxySelector" . }}
{{- $metadata := include "kvcore.metadata" (list . "-primary" (fromYaml $selector)) }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $metadata | nindent 2 }}
data:
  haproxy.cfg: {{ include "kvcore.haproxy" . | toJson }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- $metadata | nindent 2 }}
spec:
  replicas: {{ int $proxy.proxies }}
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (fromYaml $metadata).labels .Values.podLabels | toJson }}
      annotations: {{ merge (dict "kvcore/files" (include "kvcore.haproxy" . | sha256sum)) .Values.podAnnotations | toJson }}
    spec:
      automountServiceAccountToken: false
      {{- include "kvcore.commonPodFields" . | nindent 6 }}
      affinity:
        {{- include "kvcore.apart" $selector | nindent 8 }}
        {{- with (.Values.affinity | default dict).nodeAffinity }}
        nodeAffinity: {{ toJson . }}
        {{- end }}
      containers:
        - name: haproxy
          image: {{ include "kvcore.image" (list . $proxy.image "") }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [haproxy, -W, -db, -f, /etc/kvcore/haproxy.cfg]
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: redis, containerPort: 6379}
          readinessProbe:
            tcpSocket: {port: redis}
            initialDelaySeconds: 2
          resources: {{ toJson $proxy.resources }}
          securityContext: {{ include "kvcore.confinement" . }}
          volumeMounts:
            - {name: files, mountPath: /etc/kvcore, readOnly: true}
      volumes:
        - name: files
          configMap: {name: {{ include "kvcore.name" . }}-primary}
{{- end }}
