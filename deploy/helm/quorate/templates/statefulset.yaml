{{- if not (or .Values.allowInsecure (and .Values.tls.enabled .Values.auth.enabled)) }}
{{- fail "tls.enabled or auth.enabled is false, which exposes the data to other pods; set allowInsecure=true to accept that" }}
{{- end }}
{{- if eq (int .Values.replicas) 2 }}
{{- fail "replicas is 2, but two nodes stop when either fails; use 1, or 3 or more" }}
{{- end }}
{{- $isForced := eq (include "quorate.scaleDown" .) "forced" }}
{{- include "quorate.checkRollout" . }}
{{- include "quorate.checkClusterName" . }}
{{- $name := include "quorate.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # The next upgrade compares these (_rollout.tpl).
    quorate/pod-checksum: {{ include "quorate.nodePod" . | sha256sum }}
    quorate/maintenance: {{ quote .Values.maintenance }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ int .Values.replicas }}
  # A new cluster forms once all its nodes run, so none may wait for another to be ready. Updates still go one by one.
  podManagementPolicy: Parallel
  # The Sentinel master moves to the pod that has run longest, which is two pods back in a rolling update. By then, DNS
  # caches with the usual TTL of 30 s have its new address.
  minReadySeconds: 15
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    # The volume of a node that was not drained may be needed for a majority, so only a revision that drains deletes volumes.
    whenScaled: {{ if and .Values.scaleDown.deleteVolumes .Values.scaleDown.drain (not $isForced) }}Delete{{ else }}Retain{{ end }}
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template: {{- include "quorate.nodePod" . | nindent 4 }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "quorate.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
