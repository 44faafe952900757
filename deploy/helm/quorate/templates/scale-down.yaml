{{- /* The surplus nodes are drained, then stop as members, so that their clients leave gracefully, and are removed last. A preStop
hook could not distinguish scaling down from a restart. The jobs are rendered even if no pod goes away, because a rollback runs
the hooks that were rendered for the earlier revision. */}}
{{- if .Values.scaleDown.drain }}
{{- $running := include "quorate.running" . | fromJson }}
{{- $shrinks := gt (int $running.replicas) (int .Values.replicas) }}
{{- if and $shrinks (or $running.restartsAll .Values.maintenance (eq (int .Values.replicas) 1)) }}
{{- $remedy := "keep replicas at 3 or more, and lower it only while the cluster runs, and not in maintenance. If it has never started, set scaleDown.drain=false" }}
{{- fail (printf "the nodes cannot be drained from %d to %d; %s" (int $running.replicas) (int .Values.replicas) $remedy) }}
{{- end }}
{{- range $step, $phase := dict "drain" "pre" "remove" "post" }}
{{- /* The jobs need a running cluster, so they must not be part of an upgrade that only repairs one. */}}
{{- $hooks := list (printf "%s-rollback" $phase) }}
{{- if or $shrinks (not (or $running.isVisible $.Values.maintenance)) }}
{{- $hooks = append $hooks (printf "%s-upgrade" $phase) }}
{{- end }}
{{- $args := list "node" "scale-down" "--step" $step "--keep" (include "quorate.peers" $) "--yes" "--timeout" "10m" }}
---
{{ include "quorate.job" (dict "root" $ "name" $step "hooks" (join "," $hooks) "retries" 2 "args" $args) }}
{{- end }}
{{- end }}
