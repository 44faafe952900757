{{- /* Not a preStop hook, which could not distinguish scaling down from a restart. The job is rendered even if no pod
goes away, because a rollback runs the hooks that were rendered for the earlier revision. */}}
{{- if .Values.scaleDown.drain }}
{{- /* The job needs a running cluster, so it must not precede an upgrade that only repairs one. Every namespace has this
ConfigMap. If it is not found, the chart is rendered without a cluster, and any pod might go away. */}}
{{- $seesCluster := lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt" }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) | dig "spec" "replicas" 0 }}
{{- $mayShrink := or (not $seesCluster) (gt (int $running) (int .Values.replicas)) }}
{{- $hooks := ternary "pre-upgrade,pre-rollback" "pre-rollback" $mayShrink }}
{{- $args := list "node" "scale-down" "--keep" (include "quorate.peers" .) "--yes" "--timeout" "10m" }}
{{- include "quorate.job" (dict "root" . "name" "scale-down" "hooks" $hooks "retries" 2 "args" $args) }}
{{- end }}
