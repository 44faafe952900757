# Only a pod with an empty volume depends on these settings. They are not in the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "quorate.name" . }}-members
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # The claims outlive `helm uninstall`. The next installation counts the seeds to learn how many of them belong to members.
    helm.sh/resource-policy: keep
data:
  # A new cluster forms only if every seed responds and is empty, so a single surviving volume prevents it.
  QUORATE_SEEDS: {{ include "quorate.peers" . | quote }}
  QUORATE_BOOTSTRAP_EXPECT: {{ ternary (int .Values.replicas) 0 .Values.bootstrap | quote }}
