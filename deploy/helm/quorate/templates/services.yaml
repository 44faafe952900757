# Gives each pod its DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-peers
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  # Nodes find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 7170, targetPort: peer}
    - {name: http, port: 7070, targetPort: http}
    - {name: resp, port: 7270, targetPort: resp}
---
# For standalone Redis clients and HTTP clients. Any node serves any key.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: http, port: 7070, targetPort: http}
    - {name: resp, port: 7270, targetPort: resp}
---
# For Sentinel clients, on Sentinel's usual port. They then connect to the master by its pod's DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-sentinel
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  selector: {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: sentinel, port: 26379, targetPort: resp}
