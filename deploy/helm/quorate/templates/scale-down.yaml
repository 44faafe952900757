{{- /* Not a preStop hook, which could not distinguish scaling down from a restart. The job is rendered even if no pod
goes away, because a rollback runs the hooks that were rendered for the earlier revision. */}}
{{- if .Values.scaleDown.drain }}
{{- $args := list "node" "scale-down" "--keep" (include "quorate.peers" .) "--yes" "--timeout" "10m" }}
{{- include "quorate.job" (dict "root" . "name" "scale-down" "hooks" "pre-upgrade,pre-rollback" "retries" 2 "args" $args) }}
{{- end }}
