# docs/operations/kubernetes.md is the guide to these values. NAME is the name of the release if that contains
# "quorate", and otherwise RELEASE-quorate.

# Number of nodes, at least 3. Change it with `helm upgrade`, not with `kubectl scale`.
replicas: 3

# Whether the pods form a new cluster if all of their volumes are empty. Set it to false after the installation, so
# that the loss of every volume causes an outage instead of an empty cluster. Changing it restarts no pod.
bootstrap: true

scaleDown:
  # Before each upgrade or rollback, a job drains and removes the nodes that exceed `replicas`. It needs a running cluster.
  drain: true
  # Whether Kubernetes deletes the volumes of removed pods. If true, `kubectl scale --replicas=0` deletes all data.
  deleteVolumes: false

image:
  # No image is published. Build deploy/Containerfile, and push it to your registry.
  repository: quorate
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# By default, memory-max is half of the memory limit, and threads is half of the CPU limit or else of the machine's cores.
# There is no CPU limit, because a throttled leader misses heartbeats.
resources:
  requests: {cpu: 1, memory: 2Gi}
  limits: {memory: 2Gi}

# Kubernetes does not allow changing these after the installation.
storage:
  size: 20Gi
  # Prefer an SSD, because every write waits for a sync. Default: the cluster's default class.
  className: ""

# Settings of `quorate serve` (docs/reference/configuration.md), such as {threads: 4, slow-log: 50ms}.
settings: {}

tls:
  enabled: true
  # Secret with tls.crt, tls.key and ca.crt. Default: NAME-tls.
  secretName: ""
  # A cert-manager issuer that fills the secret, such as {kind: ClusterIssuer, name: internal-ca}.
  issuerRef: {}

auth:
  enabled: true
  # Secret with the key root-token. Default: NAME-root-token.
  secretName: ""

# Required to disable TLS or authentication.
allowInsecure: false

backup:
  # Scheduled backups need either an S3 location, such as s3://bucket/path, or a ReadWriteMany volume claim.
  s3: ""
  claimName: ""
  # Secret with environment variables for S3, such as AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  secretName: ""
  every: 1h
  fullEvery: 1d
  keep: 7d

metrics:
  # Secret whose key "token" has a token with the metrics permission. Without it, /metrics needs no token.
  tokenSecretName: ""
  # These two need the Prometheus Operator, and the alerts need the ServiceMonitor.
  serviceMonitor: false
  alerts: false
  interval: 15s
  # Labels by which Prometheus selects both objects, such as {release: prometheus}.
  labels: {}

networkPolicy:
  enabled: true
  # Sources that may connect to the Redis and HTTP ports. Default: pods of this namespace with the label NAME-client=true.
  clients: []
  # Sources that may connect to the HTTP port.
  monitoring:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: monitoring}

placement:
  # Disable this only for a test cluster with fewer machines than pods.
  onePodPerMachine: true
  # DoNotSchedule enforces an even spread over zones, and needs a zone label on every machine.
  zoneSpread: ScheduleAnyway
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

podAnnotations: {}
# An existing service account, for example one with access to the S3 bucket.
serviceAccountName: ""
clusterDomain: cluster.local
