{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The nodes and the chart's jobs.
    - from:
        - podSelector:
            matchLabels: {{- include "quorate.releaseLabels" . | nindent 14 }}
      ports: [{port: 7070}, {port: 7170}]
    - from:
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - podSelector:
            matchLabels:
              {{ include "quorate.name" . }}-client: "true"
        {{- end }}
      ports: [{port: 7070}, {port: 7270}]
    {{- /* An empty list of sources would admit everyone. */}}
    {{- with .Values.networkPolicy.monitoring }}
    - from: {{ toJson . }}
      ports: [{port: 7070}]
    {{- end }}
{{- end }}
