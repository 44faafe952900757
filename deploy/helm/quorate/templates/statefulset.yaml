{{- if not (or .Values.allowInsecure (and .Values.tls.enabled .Values.auth.enabled)) }}
{{- fail "tls.enabled or auth.enabled is false, which exposes the data to other pods; set allowInsecure=true to accept that" }}
{{- end }}
{{- $name := include "quorate.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "quorate.podDomain" .) }}
{{- $scheme := include "quorate.scheme" . }}
{{- $hosts := append (include "quorate.serviceHosts" . | fromJsonArray) (get .Values.settings "allowed-hosts") | compact }}
{{- $settings := mergeOverwrite (dict "log-format" "json") .Values.settings (dict "allowed-hosts" (join "," $hosts)) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ int .Values.replicas }}
  # A new cluster forms once all its nodes run, so none may wait for another to be ready. Updates still go one by one.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: {{ ternary "Delete" "Retain" .Values.scaleDown.deleteVolumes }}
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      {{- with .Values.placement.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: 30
      {{- if .Values.placement.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quorate.selector" . | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ .Values.placement.zoneSpread }}
          labelSelector:
            matchLabels: {{- include "quorate.selector" . | nindent 14 }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args: [serve]
          envFrom:
            - configMapRef: {name: {{ $name }}-members}
            {{- with .Values.backup.secretName }}
            - secretRef: {name: {{ quote . }}}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            {{- if not (hasKey .Values.settings "zone") }}
            # Kubernetes 1.35 and newer copy this label from the machine to the pod. Otherwise the zone is empty.
            - name: QUORATE_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            # An id belongs to a volume, not to a pod.
            - {name: QUORATE_AUTO_ID, value: "yes"}
            - {name: QUORATE_DATA_DIR, value: /var/lib/quorate/data}
            - {name: QUORATE_HTTP, value: "0.0.0.0:7070"}
            - {name: QUORATE_PEER, value: "0.0.0.0:7170"}
            - {name: QUORATE_RESP, value: "0.0.0.0:7270"}
            - {name: QUORATE_RESP_CLUSTER, value: none}
            - {name: QUORATE_ADVERTISE_HTTP, value: "{{ $host }}:7070"}
            - {name: QUORATE_ADVERTISE_PEER, value: "{{ $host }}:7170"}
            - {name: QUORATE_ADVERTISE_RESP, value: "{{ $host }}:7270"}
            {{- if .Values.tls.enabled }}
            - {name: QUORATE_TLS_CERT, value: /etc/quorate/tls/tls.crt}
            - {name: QUORATE_TLS_KEY, value: /etc/quorate/tls/tls.key}
            - {name: QUORATE_TLS_CA, value: /etc/quorate/tls/ca.crt}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - {name: QUORATE_AUTH, value: "yes"}
            - {name: QUORATE_ROOT_TOKEN_FILE, value: /etc/quorate/root-token/root-token}
            - {name: QUORATE_METRICS_OPEN, value: {{ ternary "yes" "no" (empty .Values.metrics.tokenSecretName) | quote }}}
            {{- end }}
            {{- if .Values.allowInsecure }}
            - {name: QUORATE_ALLOW_INSECURE, value: "yes"}
            {{- end }}
            {{- range $setting, $value := $settings }}
            - name: QUORATE_{{ $setting | upper | replace "-" "_" }}
              {{- /* toJson keeps a large integer from being printed with an exponent. */}}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
            {{- end }}
            # For the CLI under `kubectl exec`.
            - {name: QUORATE_ENDPOINT, value: "{{ $scheme }}://{{ $host }}:7070"}
            {{- include "quorate.clientEnv" . | trim | nindent 12 }}
          ports:
            - {name: http, containerPort: 7070}
            - {name: peer, containerPort: 7170}
            - {name: resp, containerPort: 7270}
          # Checks only that the async runtime responds. It must not depend on quorum, which a restart would not restore.
          livenessProbe:
            httpGet: {path: /livez, port: http, scheme: {{ upper $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Startup replays the log after the snapshots, which may take minutes. /livez responds from the start.
          startupProbe:
            httpGet: {path: /livez, port: http, scheme: {{ upper $scheme }}}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ upper $scheme }}}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            {{- include "quorate.mounts" . | nindent 12 }}
            {{- if .Values.backup.claimName }}
            - {name: backups, mountPath: {{ include "quorate.backupLocation" . }}}
            {{- end }}
      volumes:
        {{- include "quorate.volumes" . | nindent 8 }}
        {{- with .Values.backup.claimName }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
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
