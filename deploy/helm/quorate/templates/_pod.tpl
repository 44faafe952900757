{{/* The pod template of the nodes. */}}
{{- define "quorate.nodePod" -}}
{{- $name := include "quorate.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "quorate.podDomain" .) }}
{{- $scheme := include "quorate.scheme" . }}
{{- $hosts := append (include "quorate.serviceHosts" . | fromJsonArray) (get .Values.settings "allowed-hosts") | compact }}
{{- $settings := mergeOverwrite (dict "log-format" "json") .Values.settings (dict "allowed-hosts" (join "," $hosts)) -}}
metadata:
  labels: {{- merge (include "quorate.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  {{- with .Values.priorityClassName }}
  priorityClassName: {{ quote . }}
  {{- end }}
  terminationGracePeriodSeconds: 30
  {{- $affinity := deepCopy .Values.affinity }}
  {{- if and .Values.placement.onePodPerMachine (not $affinity.podAntiAffinity) }}
  {{- $selector := dict "matchLabels" (include "quorate.selector" . | fromYaml) }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector }}
  {{- $_ := set $affinity "podAntiAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
  {{- end }}
  affinity: {{ toJson $affinity }}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: {{ .Values.placement.zoneSpread }}
      labelSelector:
        matchLabels: {{- include "quorate.selector" . | nindent 10 }}
  containers:
    - name: quorate
      {{- include "quorate.container" . | nindent 6 }}
      {{- if .Values.maintenance }}
      # Without ports, the pod is in no Service. Process 1 ignores SIGTERM unless it has a handler.
      command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
      {{- else }}
      {{- /* The entry point of the image takes the arguments of Redis. */}}
      command: [/usr/bin/quorate]
      args: [serve]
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
      {{- end }}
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
        # The members compare their name with that of a new node, so a change must restart them.
        - {name: QUORATE_CLUSTER_NAME, value: {{ include "quorate.clusterName" . | quote }}}
        {{- with .Values.clusterVersionMax }}
        # A build without this setting ignores the variable, whereas it would refuse a flag.
        - {name: QUORATE_CLUSTER_VERSION_MAX, value: {{ int . | quote }}}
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
        {{- include "quorate.clientEnv" . | trim | nindent 8 }}
        {{- range .Values.extraEnv }}
        - {{ toJson . }}
        {{- end }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/quorate}
        {{- include "quorate.mounts" . | nindent 8 }}
        {{- if .Values.backup.claimName }}
        - {name: backups, mountPath: {{ include "quorate.backupLocation" . }}}
        {{- end }}
        {{- range .Values.extraVolumeMounts }}
        - {{ toJson . }}
        {{- end }}
  volumes:
    {{- include "quorate.volumes" . | nindent 4 }}
    {{- range .Values.extraVolumes }}
    - {{ toJson . }}
    {{- end }}
    {{- with .Values.backup.claimName }}
    - name: backups
      persistentVolumeClaim: {claimName: {{ quote . }}}
    {{- end }}
{{- end -}}
