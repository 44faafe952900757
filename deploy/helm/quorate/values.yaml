# docs/operations/kubernetes.md is the guide to these values. NAME is the name of the release if that contains
# "quorate", and otherwise RELEASE-quorate. nameOverride replaces "quorate" in that rule, and fullnameOverride replaces NAME.
nameOverride: ""
fullnameOverride: ""

# Number of nodes: 3 or more, or 1 without fault tolerance. Change it with `helm upgrade`, not with `kubectl scale`.
replicas: 3

# Whether the pods form a new cluster if all of their volumes are empty. Set it to false after the installation, so
# that the loss of every volume causes an outage instead of an empty cluster. Changing it restarts no pod.
bootstrap: true

# A pod with an empty volume joins only a cluster of this name. It has at most 253 printable ASCII characters, and no
# spaces. Changing it restarts the pods, and cannot be combined with adding pods. Default: NAMESPACE/RELEASE.
clusterName: ""

# The highest cluster version to which the cluster may rise. Set it to the present version during an upgrade, so that the
# image can be rolled back after the last pod too. Changing it restarts the pods. 5 opts in to the unreleased version,
# whose data is covered by no promise. Default: the image's latest released version, which is 4.
clusterVersionMax: null

# Stops all nodes at once, and keeps their pods running with the volumes mounted, for `quorate repair` or for an upgrade
# with a full stop.
maintenance: false

# Helm refuses an upgrade that would restart a ready pod while another is down, or that lowers `replicas` while no pod is
# ready. It names the number to set here if you accept an outage. That is the number of the revision, so that --reuse-values
# does not disable the checks for good. Pass it with --set, and do not keep it in a file.
forceRevision: 0

scaleDown:
  # Whether jobs drain the nodes that exceed `replicas` before their pods stop, and remove them afterwards. Set it to
  # false only for the first sync of a tool such as Argo CD. Helm then refuses to lower `replicas`, and a rollback still drains.
  drain: true
  # Whether Kubernetes deletes the volumes of removed pods. If true, `kubectl scale --replicas=0` deletes all data.
  # It has no effect while `drain` is false, or when forceRevision skips the drain.
  deleteVolumes: false

image:
  # No image is published. Build deploy/Containerfile, and push it to your registry.
  repository: quorate
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The Service for standalone Redis clients and HTTP clients. Clients outside Kubernetes also need an entry in
# networkPolicy.clients, and their host name in the certificate and in settings.allowed-hosts.
service:
  type: ClusterIP
  annotations: {}

# By default, memory-max is 63 % of the memory limit, and threads is half of the CPU limit or else of the machine's cores.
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
  # A cert-manager issuer that fills the secret, such as {kind: Issuer, name: quorate-ca}. Its CA must serve only this release,
  # because any server certificate of that CA can act as a node. To change the issuer of an existing release, follow
  # "Changing the CA" in docs/operations/kubernetes.md.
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
# A podAntiAffinity here replaces the one of placement.onePodPerMachine.
affinity: {}
priorityClassName: ""

# These meet the Pod Security Standard `restricted`. Where the platform assigns the ids, set them to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

podAnnotations: {}
podLabels: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
# An existing service account, for example one with access to the S3 bucket.
serviceAccountName: ""
clusterDomain: cluster.local
