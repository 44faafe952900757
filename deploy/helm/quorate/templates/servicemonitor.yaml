{{- if .Values.metrics.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- merge (include "quorate.labels" . | fromYaml) .Values.metrics.labels | toYaml | nindent 4 }}
spec:
  # The alerts and the dashboard expect the job "quorate".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "quorate.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .Values.metrics.interval }}
      scheme: {{ include "quorate.scheme" . }}
      # A pod keeps its name when it restarts, but not its address.
      relabelings:
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
      {{- if .Values.tls.enabled }}
      tlsConfig:
        serverName: {{ include "quorate.name" . }}.{{ include "quorate.domain" . }}
        ca:
          secret: {name: {{ include "quorate.tlsSecret" . | quote }}, key: ca.crt}
      {{- end }}
      {{- with .Values.metrics.tokenSecretName }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
{{- end }}
