# A test cluster on one small machine, such as kind, k3d or minikube. It has neither TLS nor tokens, so it needs no secrets.
allowInsecure: true
tls: {enabled: false}
auth: {enabled: false}
networkPolicy: {enabled: false}
placement: {onePodPerMachine: false}
resources: {requests: {cpu: 100m, memory: 512Mi}, limits: {memory: 512Mi}}
storage: {size: 1Gi}
