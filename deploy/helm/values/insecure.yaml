# A test cluster on one machine. It violates policy.py on purpose.
allowInsecure: true
tls: {enabled: false}
auth: {enabled: false}
scaleDown: {deleteVolumes: true}
metrics: {serviceMonitor: true}
networkPolicy: {enabled: false}
placement: {onePodPerMachine: false}
resources: {requests: {memory: 1Gi}, limits: {cpu: 4, memory: 1Gi}}
