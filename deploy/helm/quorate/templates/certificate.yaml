{{- if and .Values.tls.enabled .Values.tls.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  secretName: {{ include "quorate.tlsSecret" . | quote }}
  issuerRef: {{ toJson .Values.tls.issuerRef }}
  # Nodes also connect to each other.
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    # The wildcard covers pods that are added later.
    - "*.{{ include "quorate.podDomain" . }}"
    - localhost
    {{- include "quorate.serviceHosts" . | fromJsonArray | toYaml | nindent 4 }}
  ipAddresses: [127.0.0.1]
{{- end }}
