{{/* A StatefulSet's name has at most 52 characters, and the suffixes of the other objects need some too. */}}
{{- define "quorate.name" -}}
{{- $chart := .Values.nameOverride | default "quorate" -}}
{{- $name := ternary .Release.Name (printf "%s-%s" .Release.Name $chart) (contains $chart .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if gt (len $name) 47 -}}
{{- fail (printf "the name %s is longer than 47 characters; use a shorter release name, or set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* The value of QUORATE_CLUSTER_NAME. Kubernetes would expand $(VARIABLE) in it, and reads $$ as one dollar sign. */}}
{{- define "quorate.clusterName" -}}
{{ .Values.clusterName | default (printf "%s/%s" .Release.Namespace .Release.Name) | replace "$" "$$" }}
{{- end -}}

{{- define "quorate.releaseLabels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Selects the nodes, but not the pods of jobs. */}}
{{- define "quorate.selector" -}}
{{ include "quorate.releaseLabels" . }}
app.kubernetes.io/component: node
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.releaseLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

{{/* The DNS suffix of the Services. */}}
{{- define "quorate.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The DNS suffix of the pods. */}}
{{- define "quorate.podDomain" -}}
{{ include "quorate.name" . }}-peers.{{ include "quorate.domain" . }}
{{- end -}}

{{/* The peer addresses of all pods, spelled as the pods advertise them. */}}
{{- define "quorate.peers" -}}
{{- range $ordinal := until (int .Values.replicas) -}}
{{ if $ordinal }},{{ end }}{{ include "quorate.name" $ }}-{{ $ordinal }}.{{ include "quorate.podDomain" $ }}:7170
{{- end -}}
{{- end -}}

{{/* The names of the client Services, as a JSON array. */}}
{{- define "quorate.serviceHosts" -}}
{{- $hosts := list -}}
{{- range list (include "quorate.name" .) (printf "%s-sentinel" (include "quorate.name" .)) -}}
{{- $short := printf "%s.%s" . $.Release.Namespace -}}
{{- $hosts = concat $hosts (list . $short (printf "%s.svc" $short) (printf "%s.%s" . (include "quorate.domain" $))) -}}
{{- end -}}
{{- toJson $hosts -}}
{{- end -}}

{{- define "quorate.scheme" -}}
{{ ternary "https" "http" .Values.tls.enabled }}
{{- end -}}

{{- define "quorate.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "quorate.name" .)) }}
{{- end -}}

{{- define "quorate.tokenSecret" -}}
{{ .Values.auth.secretName | default (printf "%s-root-token" (include "quorate.name" .)) }}
{{- end -}}

{{- define "quorate.backupLocation" -}}
{{ if .Values.backup.claimName }}/var/backups/quorate{{ else }}{{ .Values.backup.s3 }}{{ end }}
{{- end -}}

{{/* Fields that all pods share. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end -}}

{{/* Fields that all containers share. */}}
{{- define "quorate.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
{{- end -}}

{{/* The credentials of the CLI. */}}
{{- define "quorate.clientEnv" -}}
{{- if .Values.tls.enabled }}
- {name: QUORATE_CA_FILE, value: /etc/quorate/tls/ca.crt}
{{- end }}
{{- if .Values.auth.enabled }}
- {name: QUORATE_TOKEN_FILE, value: /etc/quorate/root-token/root-token}
{{- end }}
{{- end -}}

{{- define "quorate.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tls.enabled }}
- {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
{{- end }}
{{- if .Values.auth.enabled }}
- {name: root-token, mountPath: /etc/quorate/root-token, readOnly: true}
{{- end }}
{{- end -}}

{{/* Mode 288 is 0440: the pod's group may read the secrets, and others may not. */}}
{{- define "quorate.volumes" -}}
- name: tmp
  emptyDir: {medium: Memory, sizeLimit: 16Mi}
{{- if .Values.tls.enabled }}
- name: tls
  secret: {secretName: {{ include "quorate.tlsSecret" . | quote }}, defaultMode: 288}
{{- end }}
{{- if .Values.auth.enabled }}
- name: root-token
  secret: {secretName: {{ include "quorate.tokenSecret" . | quote }}, defaultMode: 288}
{{- end }}
{{- end -}}

{{/* A hook that runs one CLI command against the cluster. Takes a dict with root, name, hooks, retries and args. */}}
{{- define "quorate.job" -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" .root }}-{{ .name }}
  labels: {{- include "quorate.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: {{ .retries }}
  template:
    metadata:
      labels:
        {{- $labels := include "quorate.releaseLabels" .root | fromYaml }}
        {{- merge $labels (dict "app.kubernetes.io/component" "job") .root.Values.podLabels | toYaml | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "quorate.pod" .root | nindent 6 }}
      containers:
        - name: {{ .name }}
          {{- include "quorate.container" .root | nindent 10 }}
          command: [/usr/bin/quorate]
          args: {{ toJson .args }}
          env:
            # Not the Service, which could choose a pod that is being removed.
            {{- $endpoints := list }}
            {{- range $ordinal := until (min 3 $.root.Values.replicas | int) }}
            {{- $host := printf "%s-%d.%s" (include "quorate.name" $.root) $ordinal (include "quorate.podDomain" $.root) }}
            {{- $endpoints = append $endpoints (printf "%s://%s:7070" (include "quorate.scheme" $.root) $host) }}
            {{- end }}
            - {name: QUORATE_ENDPOINT, value: {{ join "," $endpoints | quote }}}
            {{- include "quorate.clientEnv" .root | trim | nindent 12 }}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 128Mi}
          volumeMounts: {{- include "quorate.mounts" .root | nindent 12 }}
      volumes: {{- include "quorate.volumes" .root | nindent 8 }}
{{- end -}}
