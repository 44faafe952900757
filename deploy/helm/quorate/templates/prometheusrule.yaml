{{- if .Values.metrics.alerts }}
{{- if not .Values.metrics.serviceMonitor }}
{{- fail "metrics.alerts needs the labels that the ServiceMonitor adds; set metrics.serviceMonitor=true" }}
{{- end }}
{{- /* The rules aggregate over all nodes, so restrict every series to this release. */}}
{{- $service := printf "%s-peers" (include "quorate.name" .) }}
{{- $scope := printf "{namespace=%q,service=%q}" .Release.Namespace $service }}
{{- $rules := .Files.Get "files/alerts.yml" | fromYaml }}
{{- range $rules.groups }}
{{- range .rules }}
{{- $expr := regexReplaceAll "\\b(up|quorate[_:][a-z0-9_:]+)\\b" .expr (printf "${1}%s" $scope) | replace "}{" "," }}
{{- $_ := set . "expr" $expr }}
{{- $_ := set . "labels" (merge (dict "namespace" $.Release.Namespace "service" $service) (.labels | default dict)) }}
{{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- merge (include "quorate.labels" . | fromYaml) .Values.metrics.labels | toYaml | nindent 4 }}
spec:
  groups: {{- required "files/alerts.yml has no rules; it must be a link to deploy/prometheus/alerts.yml" $rules.groups | toYaml | nindent 4 }}
{{- end }}
