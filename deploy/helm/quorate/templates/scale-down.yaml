{{- /* The surplus nodes are drained, then stop as members, so that their clients leave gracefully, and are removed last. A preStop
hook could not distinguish scaling down from a restart.

A rollback runs the hooks that were rendered for the earlier revision, and the chart cannot refuse it. Where the chart sees the
cluster, every revision therefore has the jobs as rollback hooks, even if no pod goes away or scaleDown.drain is false. */}}
{{- $isVisible := (include "quorate.running" . | fromJson).isVisible }}
{{- $drains := eq (include "quorate.scaleDown" .) "drained" }}
{{- if or $isVisible .Values.scaleDown.drain }}
{{- range $step, $phase := dict "drain" "pre" "remove" "post" }}
{{- /* The jobs need a running cluster, so they must not be part of an upgrade that only repairs one. */}}
{{- $hooks := list (printf "%s-rollback" $phase) }}
{{- if or $drains (not (or $isVisible $.Values.maintenance)) }}
{{- $hooks = append $hooks (printf "%s-upgrade" $phase) }}
{{- end }}
{{- $args := list "node" "scale-down" "--step" $step "--keep" (include "quorate.peers" $) "--yes" "--timeout" "10m" }}
---
{{ include "quorate.job" (dict "root" $ "name" $step "hooks" (join "," $hooks) "retries" 2 "args" $args) }}
{{- end }}
{{- end }}
