{{- /* A rolling update waits for each pod to become ready, which no pod of a stopped cluster can do alone. In that case, this
hook deletes the StatefulSet with its pods, and the upgrade creates it again. The volumes stay. Helm deletes whatever has the
name of a hook, before and after it, so the chart needs neither kubectl nor a service account with permissions. */}}
{{- if (include "quorate.running" . | fromJson).restartsAll }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  replicas: 0
  selector:
    matchLabels: {app.kubernetes.io/component: restart-all}
  template:
    metadata:
      labels: {app.kubernetes.io/component: restart-all}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      containers:
        - name: none
          {{- include "quorate.container" . | nindent 10 }}
{{- end }}
