# docs/kubernetes.md explains how these work together. values.schema.json refuses unknown names and impossible values.

# standalone, replication or cluster. It cannot change after the installation.
architecture: standalone

# The name of the StatefulSet, the Service and the Secret. Empty: the release's name.
fullnameOverride: ""
clusterDomain: cluster.local

image:
  repository: kvcore
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

replication:
  # Each pod is a node with a Sentinel inside. The quorum is a majority of them.
  pods: 3
  # The name under which clients ask the Sentinels for the primary.
  primaryName: mymaster
  downAfterMilliseconds: 5000
  failoverTimeoutMilliseconds: 10000
  # A primary that is cut off refuses writes before the Sentinels can replace it.
  fencing: false

cluster:
  shards: 3
  # It cannot change after the installation.
  replicasPerShard: 1
  nodeTimeoutMilliseconds: 5000

auth:
  enabled: true
  # Empty: a password is generated, and kept across upgrades.
  password: ""
  existingSecret: ""
  existingSecretPasswordKey: redis-password

tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. Empty: an authority and a certificate are generated, and kept across upgrades.
  existingSecret: ""
  # Whether clients must show a certificate.
  authClients: true

# Further directives, one on each line, as in redis.conf.
config: ""

# 0: as many as the CPU limit allows or, without a limit, as the CPU request.
cores: 0
# maxmemory as a share of the memory limit. 0: do not set it.
maxmemoryPercent: 75
resources:
  requests:
    cpu: 1
    memory: 1Gi
  limits:
    memory: 1Gi

persistence:
  # true: a volume for each pod, with an append-only file. false: a restarted node has no data of its own.
  enabled: true
  size: 8Gi
  # Empty: the default class.
  storageClass: ""

service:
  type: ClusterIP
  annotations: {}

serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

networkPolicy:
  # Lets in only the release's own pods, pods of the namespace with the label NAME-client=true, and the peers below.
  enabled: false
  clients: []
  # Who may reach the metrics port, such as Prometheus.
  scrapers: []

disruptionBudget:
  # One pod may be evicted at a time. A standalone node has no budget.
  enabled: true

# Set the ids to null where the platform assigns them. Any user but root will do.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch

# A profile that allows io_uring, as a path in the kubelet's seccomp directory. Empty: the runtime's default, and so epoll.
seccompProfile: ""

# A rolling update waits this long after each pod. Keep it at or above the time for which your DNS caches a pod's address.
minReadySeconds: 30
# A primary tries to hand over for half of this time. The rest is for the shutdown.
terminationGracePeriodSeconds: 90

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Empty: the pods prefer different hosts.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
