# docs/kubernetes.md explains how these work together. values.schema.json refuses unknown names and impossible values.

# For "condition: kvcore.enabled" in a chart that depends on this one.
enabled: true

# standalone, replication or cluster. It cannot change after the installation.
architecture: standalone

# async or majority. With majority a failover loses no acknowledged write. It needs replication.pods 3 or 5, or
# cluster.replicasPerShard 2 or 4. Read docs/kubernetes.md before you change it in a running release.
replicationCommit: async

# The name of the StatefulSet, the Service and the Secret. Empty: the release's name, followed by nameOverride or, in a dependency,
# by the chart's name or alias.
fullnameOverride: ""
nameOverride: ""
clusterDomain: cluster.local
# Labels for all objects but the volumes' claims.
commonLabels: {}

image:
  # Replaces the registry in the repository's name. global.imageRegistry prevails over it.
  registry: ""
  repository: kvcore
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []
# Added to image.pullSecrets, as is global.imagePullSecrets.
imagePullSecrets: []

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
  # While the password changes: a second one that clients may use, or its key in your Secret with the first.
  additionalPassword: ""
  additionalPasswordKey: ""
  # Users by name, each with `permissions` and a `password`. Without the latter it is in usersExistingSecret, under `passwordKey` or
  # the user's name.
  aclUsers: {}
  usersExistingSecret: ""

tls:
  enabled: false
  # Empty: an authority and a certificate are generated, and kept across upgrades.
  existingSecret: ""
  # The keys in that Secret. A standalone node needs no authority if authClients is false.
  serverPublicKey: tls.crt
  serverKey: tls.key
  caPublicKey: ca.crt
  # Another Secret, or a ConfigMap, that has caPublicKey.
  caSecret: ""
  caConfigMap: ""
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
  # Empty: global.storageClass, global.defaultStorageClass or the default class.
  storageClass: ""
  accessModes: [ReadWriteOnce]
  labels: {}
  annotations: {}
  # For a standalone node: a claim to use instead of a new one.
  existingClaim: ""
  # The data's directory within the volume.
  subPath: ""

tiering:
  # true: near maxmemory, cold values go to a scratch volume instead of being evicted.
  enabled: false
  # The file's limit in GiB. The volume is a tenth larger.
  maxGibibytes: 10
  # A class of local SSDs, for a volume that ends with its pod. Empty: an emptyDir on the node's disk.
  storageClass: ""

# Continuous backup; see docs/archive.md.
archive:
  # s3://BUCKET/PREFIX, or file:///archive with existingClaim. Empty: there is no archiver.
  url: ""
  keep: 7d
  baseEvery: 1d
  # Go on with an archive that a release of another name has begun.
  takeOver: false
  # Down to existingClaim, these are for restore.from too. The variables AWS_…, such as [{secretRef: {name: s3}}]:
  envFrom: []
  instanceCredentials: false
  # The authorities of a store with a private certificate: a Secret or a ConfigMap, and its key.
  caSecret: ""
  caConfigMap: ""
  caKey: ca.crt
  existingClaim: ""
  resources:
    requests:
      cpu: 100m
      memory: 128Mi

# A new release starts with the data of an archive. Clear `from` once it runs.
restore:
  from: ""
  # What `kvcore --restore` takes for --to: a time, a point or latest.
  to: latest

service:
  type: ClusterIP
  port: 6379
  annotations: {}
  # Also nodePort, clusterIP, loadBalancerClass, loadBalancerSourceRanges and appProtocol.

# The Service NAME-primary, for clients without Sentinel support. It takes the same values as `service`.
primaryService:
  enabled: false
  type: ClusterIP
  port: 6379
  annotations: {}
  # With replication it leads to this many pods of HAProxy, 2.2 or later.
  proxies: 2
  maxConnections: 10000
  image:
    registry: ""
    repository: haproxy
    tag: "3.2"
  resources:
    requests:
      cpu: 100m
      memory: 128Mi

serviceAccount:
  create: false
  # Empty: the chart's name if it creates the account, else the namespace's default account.
  name: ""
  annotations: {}
  # kvcore needs no token. A sidecar may.
  automount: false

serviceMonitor:
  enabled: false
  interval: 30s
  # With TLS, a name in the certificate. Empty: NAME.NAMESPACE.svc.
  serverName: ""
  labels: {}

networkPolicy:
  # Lets in only the release's own pods, pods of the namespace with the label NAME-client=true, and the peers below.
  enabled: false
  clients: []
  # Who may reach the metrics port, such as Prometheus.
  scrapers: []
  # Without `enabled`, a cluster with a password and without TLS gets a policy that keeps other pods from its bus port, and allows all
  # else. Set this to false if policies of your own select the pods: Kubernetes lets in what any one of them allows.
  closeBus: true

disruptionBudget:
  # One pod may be evicted at a time. A standalone node has no budget.
  enabled: true

# Set the ids to null where the platform assigns them. Any user but root will do.
podSecurityContext:
  runAsUser: 1001
  runAsGroup: 1001
  fsGroup: 1001
  fsGroupChangePolicy: OnRootMismatch
# Fields that replace those of the node's container: no privileges, no capabilities and a read-only root.
securityContext: {}

# A profile that allows io_uring, as a path in the kubelet's seccomp directory. Empty: the runtime's default, which may mean epoll.
seccompProfile: ""

# A rolling update waits this long after each pod. Keep it at or above the time for which your DNS caches a pod's address.
minReadySeconds: 30
# A primary tries to hand over for half of this time. The rest is for the shutdown.
terminationGracePeriodSeconds: 90

# Further parts of the nodes' pods, in the form of Kubernetes. Their containers may mount the volume `data`.
extraContainers: []
extraInitContainers: []
extraVolumes: []
# These three are for the node's container. A value in `env` is a text, or an object with valueFrom.
extraVolumeMounts: []
env: {}
envFrom: []

workloadAnnotations: {}
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
# Empty: the pods prefer different hosts.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
runtimeClassName: ""
