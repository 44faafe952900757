# Every optional object and field.
replicas: 5
bootstrap: false
clusterName: sessions-eu
clusterVersionMax: 4
image: {repository: registry.example/quorate, tag: "0.1"}
imagePullSecrets: [{name: registry}]
storage: {className: ssd}
settings: {threads: 2, resp-connections: 1000000, ordered-pipelines: false, log: "info,openraft=warn"}
tls: {issuerRef: {kind: Issuer, name: quorate-ca}}
auth: {secretName: credentials}
backup: {s3: "s3://bucket/quorate", secretName: s3}
metrics: {tokenSecretName: metrics, serviceMonitor: true, alerts: true, labels: {release: prometheus}}
networkPolicy:
  clients: [{namespaceSelector: {matchLabels: {team: web}}}]
  monitoring: []
placement: {zoneSpread: DoNotSchedule}
nodeSelector: {disk: ssd}
tolerations: [{key: dedicated, operator: Exists}]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: spot, operator: DoesNotExist}]}]
priorityClassName: high
fullnameOverride: sessions
service: {type: LoadBalancer, annotations: {internal: "true"}}
podSecurityContext: {runAsUser: 1000, runAsGroup: null}
securityContext: {runAsGroup: 2000}
extraEnv: [{name: TZ, value: UTC}]
extraVolumes: [{name: extra, emptyDir: {}}]
extraVolumeMounts: [{name: extra, mountPath: /extra}]
podLabels: {team: platform}
podAnnotations: {owner: platform}
serviceAccountName: backups
clusterDomain: cluster.example
