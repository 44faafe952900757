{{/* Describes the running release, as a JSON object:

  isVisible   false if the chart is rendered without a cluster, as by `helm template` and Argo CD
  replicas    the number of pods that the StatefulSet has now, or 0 if it does not exist
  ready       the ordinals of the ready pods
  restarts    whether these values change the pod template
  restartsAll whether all pods must restart at once (restart-all.yaml)
*/}}
{{- define "quorate.running" -}}
{{- $name := include "quorate.name" . }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $replicas := dig "spec" "replicas" 0 $set | int }}
{{- $ready := list }}
{{- range $ordinal := until $replicas }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $name $ordinal) }}
{{- range dig "status" "conditions" (list) $pod }}
{{- if and (eq .type "Ready") (eq .status "True") (not $pod.metadata.deletionTimestamp) }}
{{- $ready = append $ready (toString $ordinal) }}
{{- end }}
{{- end }}
{{- end }}
{{- $annotations := dig "metadata" "annotations" (dict) $set }}
{{- $restarts := ne (get $annotations "quorate/pod-checksum") (include "quorate.nodePod" . | sha256sum) }}
{{- $togglesMaintenance := ne (eq (get $annotations "quorate/maintenance") "true") .Values.maintenance }}
{{- $restartsAll := and (gt $replicas 0) (or (empty $ready) $togglesMaintenance) }}
{{- /* Every namespace has this ConfigMap. With --create-namespace, the namespace of the release does not exist yet. */}}
{{- $isVisible := not (empty (or (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") (lookup "v1" "ConfigMap" "default" "kube-root-ca.crt"))) }}
{{- toJson (dict "isVisible" $isVisible "replicas" $replicas "ready" $ready "restarts" $restarts "restartsAll" $restartsAll) }}
{{- end -}}

{{/* Refuses an upgrade that would take a second pod down. Kubernetes replaces the pods in descending order, and waits only
for those that it has replaced. A pod that is down is therefore harmless only if no ready pod has a higher ordinal. */}}
{{- define "quorate.checkRollout" -}}
{{- $name := include "quorate.name" . }}
{{- $running := include "quorate.running" . | fromJson }}
{{- if and $running.restarts (not $running.restartsAll) (not .Values.maintenance) (ne (int .Values.forceRevision) .Release.Revision) }}
{{- $down := list }}
{{- range $ordinal := until (min $running.replicas .Values.replicas | int) }}
{{- if not (has (toString $ordinal) $running.ready) }}
{{- $down = append $down (printf "%s-%d" $name $ordinal) }}
{{- else if $down }}
{{- $reason := printf "this upgrade would restart %s-%d while %s is not ready, which can cost the cluster its quorum" $name $ordinal (join " and " $down) }}
{{- fail (printf "%s; repair that first, or accept an outage with --set forceRevision=%d" $reason $.Release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
