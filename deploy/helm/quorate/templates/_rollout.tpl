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

{{/* The value of QUORATE_CLUSTER_NAME in a pod's spec, or nothing if it has none. */}}
{{- define "quorate.clusterNameOf" -}}
{{- range .containers }}
{{- range .env }}
{{- if eq .name "QUORATE_CLUSTER_NAME" }}{{ .value }}{{ end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Refuses an upgrade in which a pod with a new cluster name would have to join members that still have the old one. The
members would refuse that pod, and Kubernetes would wait for it to become ready before it restarts them with the new name. */}}
{{- define "quorate.checkClusterName" -}}
{{- $name := include "quorate.name" . }}
{{- $running := include "quorate.running" . | fromJson }}
{{- $new := include "quorate.clusterName" . }}
{{- if not (or $running.restartsAll .Values.maintenance) }}
{{- $down := list }}
{{- range $ordinal := until (int .Values.replicas) }}
{{- if not (has (toString $ordinal) $running.ready) }}
{{- $down = append $down (printf "%s-%d" $name $ordinal) }}
{{- end }}
{{- end }}

{{- /* A change that has begun already must not block the upgrade that repairs it, such as one that corrects the image. */}}
{{- $template := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "template" "spec" (dict) }}
{{- $beginsChange := ne (include "quorate.clusterNameOf" $template) $new }}

{{- range $running.ready }}
{{- $pod := printf "%s-%s" $name . }}
{{- $old := lookup "v1" "Pod" $.Release.Namespace $pod | dig "spec" (dict) | include "quorate.clusterNameOf" }}
{{- $oldText := ternary "no name" (printf "the name %q" $old) (empty $old) }}
{{- $reason := printf "clusterName is %q, but %s still has %s and would refuse a new node, which would block the rollout" $new $pod $oldText }}
{{- if eq $old $new }}
{{- else if gt (int $.Values.replicas) (int $running.replicas) }}
{{- fail (printf "%s; upgrade with replicas=%d first, and add pods when `kubectl rollout status` has finished" $reason (int $running.replicas)) }}
{{- else if and $beginsChange $down (ne (int $.Values.forceRevision) $.Release.Revision) }}
{{- fail (printf "%s; wait until %s is ready, or add --set forceRevision=%d if it has joined the cluster before" $reason (join " and " $down) $.Release.Revision) }}
{{- end }}
{{- end }}
{{- end }}
{{- end -}}
