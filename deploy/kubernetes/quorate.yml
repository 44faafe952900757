# Three nodes as a StatefulSet. Needs Kubernetes 1.31 or newer (ordinals, and the pod-index label that gives a node its id).
#
#   kubectl create namespace quorate
#   kubectl label namespace quorate pod-security.kubernetes.io/enforce=restricted
#   kubectl apply -n quorate -f deploy/kubernetes/quorate.yml
#
# Pods address each other by DNS names, resolved on every connection attempt, so pod IPs may change freely.
# A node's id is its pod's ordinal, and its disk is part of its identity: a pod that lost its volume cannot rejoin under
# the same id. Scale up by one, add the new node to the groups, then remove the lost node (docs/operations/runbook.md).
# All traffic uses TLS, with tls.crt, tls.key and ca.crt from the secret quorate-tls. Create it with cert-manager (usages
# "server auth" and "client auth", for the names below, localhost and 127.0.0.1), or manually:
#
#   quorate tls init certs --nodes 1 --host quorate --host quorate-1.quorate-peers --host quorate-2.quorate-peers \
#           --host quorate-3.quorate-peers
#   kubectl create secret generic quorate-tls -n quorate --from-file=tls.crt=certs/node-1.pem \
#           --from-file=tls.key=certs/node-1.key --from-file=ca.crt=certs/ca.pem
#
# An updated certificate is reloaded without a restart. Clients need tokens (docs/operations/security.md). Create the root token:
#
#   kubectl create secret generic quorate-root-token -n quorate \
#           --from-literal=root-token="$(head -c 32 /dev/urandom | base64)"
#
# The network policy below keeps others out.
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
  labels: {app.kubernetes.io/name: quorate}
spec:
  clusterIP: None
  # Nodes find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - {name: peer, port: 7170}
    - {name: http, port: 7070}
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - {name: http, port: 7070}
    - {name: resp, port: 7270}
---
# One node at a time: three voters tolerate one failure.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: quorate}
  policyTypes: [Ingress]
  ingress:
    # Peers among themselves.
    - from: [{podSelector: {matchLabels: {app.kubernetes.io/name: quorate}}}]
      ports: [{port: 7070}, {port: 7170}]
    # Clients: pods in this namespace with the client label.
    - from: [{podSelector: {matchLabels: {quorate.dev/client: "true"}}}]
      ports: [{port: 7070}, {port: 7270}]
    # Prometheus, wherever it runs, by the usual name of its namespace.
    - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
      ports: [{port: 7070}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  serviceName: quorate-peers
  replicas: 3
  ordinals: {start: 1}
  # A new cluster forms once all its nodes run, so none may wait for another to be ready. Updates still go one by one.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorate}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/scheme: https
        prometheus.io/port: "7070"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: quorate}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: quorate}
      containers:
        - name: quorate
          image: quorate:0.1.0
          args: [serve]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: QUORATE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: QUORATE_DATA_DIR, value: /var/lib/quorate/data}
            - {name: QUORATE_HTTP, value: "0.0.0.0:7070"}
            - {name: QUORATE_PEER, value: "0.0.0.0:7170"}
            - {name: QUORATE_RESP, value: "0.0.0.0:7270"}
            - {name: QUORATE_RESP_CLUSTER, value: none}
            - {name: QUORATE_ADVERTISE_HTTP, value: "$(POD_NAME).quorate-peers:7070"}
            - {name: QUORATE_ADVERTISE_PEER, value: "$(POD_NAME).quorate-peers:7170"}
            - {name: QUORATE_ADVERTISE_RESP, value: "$(POD_NAME).quorate-peers:7270"}
            - {name: QUORATE_SEEDS, value: "quorate-1.quorate-peers:7170,quorate-2.quorate-peers:7170,quorate-3.quorate-peers:7170"}
            - {name: QUORATE_BOOTSTRAP_EXPECT, value: "3"}
            - {name: QUORATE_TLS_CERT, value: /etc/quorate/tls/tls.crt}
            - {name: QUORATE_TLS_KEY, value: /etc/quorate/tls/tls.key}
            - {name: QUORATE_TLS_CA, value: /etc/quorate/tls/ca.crt}
            - {name: QUORATE_AUTH, value: "yes"}
            - {name: QUORATE_ROOT_TOKEN_FILE, value: /etc/quorate/root-token/root-token}
            # Prometheus finds the pods by annotations, which cannot carry a token; the network policy keeps others out.
            - {name: QUORATE_METRICS_OPEN, value: "yes"}
            # Half of the container's memory limit, leaving headroom for snapshots and process overhead.
            - {name: QUORATE_MEMORY_MAX, value: 1GiB}
            - {name: QUORATE_LOG_FORMAT, value: json}
          ports:
            - {name: http, containerPort: 7070}
            - {name: peer, containerPort: 7170}
            - {name: resp, containerPort: 7270}
          # Checks only that the async runtime responds. It must not depend on quorum, which a restart would not restore.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Startup replays the log after the snapshots, which may take minutes. /livez responds from the start.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          resources:
            requests: {cpu: "1", memory: 2Gi}
            # No CPU limit: a throttled leader misses heartbeats.
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: tmp, mountPath: /tmp}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            - {name: root-token, mountPath: /etc/quorate/root-token, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: quorate-tls, defaultMode: 0440}
        # The group of the pod may read it, others may not.
        - name: root-token
          secret: {secretName: quorate-root-token, defaultMode: 0440}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: quorate}
      spec:
        accessModes: [ReadWriteOnce]
        # A local SSD is best: every write waits for a sync.
        resources: {requests: {storage: 20Gi}}
