{{- /* The cluster takes the backups itself. This job only sets the schedule, which also tests the location.
It fails, and is retried, while the pods are still starting. */}}
{{- with and (not .Values.maintenance) (include "quorate.backupLocation" .) }}
{{- $backup := $.Values.backup }}
{{- if and $backup.s3 $backup.claimName }}
{{- fail "backup.s3 and backup.claimName are both set; choose one location" }}
{{- end }}
{{- $args := list "backup" "schedule" . "--every" $backup.every "--full-every" $backup.fullEvery "--keep" $backup.keep }}
{{- include "quorate.job" (dict "root" $ "name" "backup-schedule" "hooks" "post-install,post-upgrade,post-rollback" "retries" 6 "args" $args) }}
{{- end }}
