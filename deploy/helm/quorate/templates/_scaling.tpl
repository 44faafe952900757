{{/* The ordinals of the data volume claims that exist, as a JSON array of strings. */}}
{{- define "quorate.claims" -}}
{{- $prefix := printf "data-%s-" (include "quorate.name" .) }}
{{- $ordinals := list }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $ordinal := trimPrefix $prefix .metadata.name }}
{{- if and (hasPrefix $prefix .metadata.name) (regexMatch "^[0-9]+$" $ordinal) (not .metadata.deletionTimestamp) }}
{{- $ordinals = append $ordinals $ordinal }}
{{- end }}
{{- end }}
{{- toJson $ordinals }}
{{- end -}}

{{/* The number of pods whose nodes may be members of the cluster, or 0 if the chart sees no cluster.

The StatefulSet does not show that number after `helm uninstall` or `kubectl scale`. The claims do not show it either, because
the claim of a drained node looks like that of a member. The seeds in the ConfigMap are therefore counted too, as long as one of
their claims exists. */}}
{{- define "quorate.size" -}}
{{- $size := (include "quorate.running" . | fromJson).replicas | int }}
{{- $members := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" (include "quorate.name" .)) }}
{{- $seeds := dig "data" "QUORATE_SEEDS" "" $members | splitList "," | compact | len }}
{{- if gt $seeds $size }}
{{- range include "quorate.claims" . | fromJsonArray }}
{{- if lt (atoi .) $seeds }}
{{- $size = $seeds }}
{{- end }}
{{- end }}
{{- end }}
{{- $size }}
{{- end -}}

{{/* Decides how this revision takes pods away, and refuses it if their nodes would remain voters. The result is one of these:

  none     `replicas` is not lowered, or the chart sees no cluster
  drained  the jobs in scale-down.yaml drain and remove the surplus nodes
  forced   no pod is ready, so no job can run, and the operator has set forceRevision
*/}}
{{- define "quorate.scaleDown" -}}
{{- $running := include "quorate.running" . | fromJson }}
{{- $size := include "quorate.size" . | atoi }}
{{- $replicas := int .Values.replicas }}
{{- $refusal := printf "the nodes cannot be drained from replicas=%d to replicas=%d" $size $replicas }}
{{- $risk := "Without a drain, groups can lose their majority" }}
{{- $override := printf "If the cluster has never formed, add --set forceRevision=%d, which skips the drain and deletes no volume" .Release.Revision }}

{{- if le $size $replicas -}}
none
{{- else if and (empty $running.ready) (eq (int .Values.forceRevision) .Release.Revision) -}}
forced
{{- else if eq (int $running.replicas) 0 }}
{{- $reason := printf "the claims data-%s-N belong to a cluster of %d nodes that is not running" (include "quorate.name" .) $size }}
{{- $remedy := printf "Start it with --set replicas=%d, and lower replicas when the pods are ready. To discard its data instead, delete all of its claims" $size }}
{{- fail (printf "%s, because %s. %s. %s. %s" $refusal $reason $risk $remedy $override) }}
{{- else if empty $running.ready }}
{{- fail (printf "%s, because no pod is ready. %s. Repair the cluster with replicas=%d first. %s" $refusal $risk $size $override) }}
{{- else if or .Values.maintenance $running.restartsAll }}
{{- fail (printf "%s, because maintenance stops them. %s. Lower replicas in an upgrade of its own, while maintenance is false" $refusal $risk) }}
{{- else if eq $replicas 1 }}
{{- fail (printf "%s, because the meta group keeps three voters. Keep replicas at 3 or more" $refusal) }}
{{- else if not .Values.scaleDown.drain }}
{{- fail (printf "%s, because scaleDown.drain is false. %s. Add --set scaleDown.drain=true" $refusal $risk) }}
{{- else -}}
drained
{{- end }}
{{- end -}}
