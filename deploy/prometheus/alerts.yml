# Alert rules for Quorate. Every alert has a section of its name in docs/operations/runbook.md and a test in alerts_test.yml.
# `promtool check rules alerts.yml` reads them, `promtool test rules alerts_test.yml` tests them.
#
# Expressions rely on the names in docs/reference/metrics.md and on a scrape job called "quorate" that lists every node.
# Severity "page" needs immediate attention; "ticket" can wait for working hours.
groups:
  - name: quorate-requests
    rules:
      # Combines HTTP and RESP. "or" unions series with different labels, so a node that serves only one protocol is included.
      - record: quorate:request_seconds:mean5m
        expr: |
          sum by (instance) (
            rate(quorate_http_request_seconds_sum{operation=~"read|write|delete|batch"}[5m])
            or rate(quorate_resp_command_seconds_sum[5m]))
          /
          sum by (instance) (
            rate(quorate_http_request_seconds_count{operation=~"read|write|delete|batch"}[5m])
            or rate(quorate_resp_command_seconds_count[5m]))
      - record: quorate:request_seconds_bucket:rate5m
        expr: |
          sum by (instance, le) (
            rate(quorate_http_request_seconds_bucket{operation=~"read|write|delete|batch"}[5m])
            or rate(quorate_resp_command_seconds_bucket[5m]))

      - alert: QuorateMeanLatencyHigh
        expr: quorate:request_seconds:mean5m > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "Requests to {{ $labels.instance }} take {{ $value | humanizeDuration }} on average (threshold 50 ms)"
          runbook_url: docs/operations/runbook.md#quoratemeanlatencyhigh
      - alert: QuorateP95LatencyHigh
        expr: histogram_quantile(0.95, quorate:request_seconds_bucket:rate5m) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "One request in 20 to {{ $labels.instance }} takes over {{ $value | humanizeDuration }} (threshold 100 ms)"
          runbook_url: docs/operations/runbook.md#quoratep95latencyhigh
      - alert: QuorateP99LatencyHigh
        expr: histogram_quantile(0.99, quorate:request_seconds_bucket:rate5m) > 0.2
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "One request in 100 to {{ $labels.instance }} takes over {{ $value | humanizeDuration }} (threshold 200 ms)"
          runbook_url: docs/operations/runbook.md#quoratep99latencyhigh
      - alert: QuorateHitRateLow
        # Ignore clusters with almost no reads.
        expr: |
          sum(rate(quorate_reads_total{found="hit"}[15m])) / sum(rate(quorate_reads_total[15m])) < 0.8
          and sum(rate(quorate_reads_total[15m])) > 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of reads were cache hits (threshold 80 %)"
          runbook_url: docs/operations/runbook.md#quoratehitratelow
      - alert: QuorateErrorRateHigh
        expr: |
          sum(increase(quorate_http_requests_total{operation=~"read|write|delete|batch|cluster|other",class="5xx"}[1m]))
          + (sum(increase(quorate_resp_commands_total{outcome="error"}[1m])) or vector(0))
          > 100
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanize }} requests failed within a minute (threshold 100)"
          runbook_url: docs/operations/runbook.md#quorateerrorratehigh

  - name: quorate-cluster
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          runbook_url: docs/operations/runbook.md#quoratenodedown
      - alert: QuorateTargetsMissing
        # Every other alert needs a target, so none would fire.
        expr: absent(up{job="quorate"})
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Prometheus knows no node of the cluster"
          runbook_url: docs/operations/runbook.md#quoratetargetsmissing
      - alert: QuorateGroupWithoutLeader
        # A leader without a quorum reports itself as leader until it learns of a new one, but cannot serve requests.
        expr: |
          max by (group) (quorate_group_leads) == 0
          or min by (group) (quorate_group_health) == 2
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "Group {{ $labels.group }} has no leader: its keys can be neither read nor written"
          runbook_url: docs/operations/runbook.md#quorategroupwithoutleader
      - alert: QuorateQuorumAtRisk
        # A group that is meant to have one or two voters is not degraded.
        expr: max by (group) (quorate_group_voters_essential and quorate_group_health == 1) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Group {{ $labels.group }} stops when it loses one more voter"
          runbook_url: docs/operations/runbook.md#quoratequorumatrisk
      - alert: QuorateGroupDegraded
        expr: min by (group) (quorate_group_health) == 1
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "Group {{ $labels.group }} has been degraded for 15 minutes"
          runbook_url: docs/operations/runbook.md#quorategroupdegraded
      - alert: QuorateGroupInconsistent
        expr: max(quorate_groups_inconsistent) > 0
        labels: {severity: page}
        annotations:
          summary: "The replicas of {{ $value }} groups have different states"
          runbook_url: docs/operations/runbook.md#quorategroupinconsistent
      - alert: QuorateLeaderFlapping
        # Every election has a new term.
        expr: max by (group) (max_over_time(quorate_group_term[10m]) - min_over_time(quorate_group_term[10m])) > 4
        labels: {severity: page}
        annotations:
          summary: "Group {{ $labels.group }} went through {{ $value }} terms within 10 minutes"
          runbook_url: docs/operations/runbook.md#quorateleaderflapping
      - alert: QuorateReplicationQueueLong
        expr: |
          label_replace(sum by (instance) (quorate_peer_queued), "queue", "frames to peers", "", "") > 1000
          or label_replace(sum by (instance) (quorate_group_proposals_queued), "queue", "commands to propose", "", "") > 1000
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} {{ $labels.queue }} are queued at {{ $labels.instance }} (threshold 1000)"
          runbook_url: docs/operations/runbook.md#quoratereplicationqueuelong
      - alert: QuorateReplicationSlow
        # A replica that has acknowledged nothing in the current term has a lag metric but no acknowledgement age.
        expr: |
          max by (group, peer) (quorate_group_replica_ack_age_seconds) > 1
          or max by (group, peer) (quorate_group_replica_lag_entries unless quorate_group_replica_ack_age_seconds)
        for: 30s
        labels: {severity: ticket}
        annotations:
          summary: "Node {{ $labels.peer }} has not acknowledged the leader of group {{ $labels.group }} for over a second"
          runbook_url: docs/operations/runbook.md#quoratereplicationslow

  - name: quorate-resources
    rules:
      - alert: QuorateMemoryHigh
        expr: >-
          quorate_memory_bytes / quorate_memory_max_bytes > 0.98
          or (quorate_memory_bytes / quorate_memory_max_bytes > 0.8 unless on (instance) quorate_eviction_enabled == 1)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Data and log of {{ $labels.instance }} use {{ $value | humanizePercentage }} of the memory limit and eviction is not freeing memory; writes are rejected at the limit"
          runbook_url: docs/operations/runbook.md#quoratememoryhigh
      - alert: QuorateLittleToEvict
        # Only a group's leader reports the gauge, so the labels of the node are dropped.
        expr: min by (group, namespace) (quorate_full_quota_evictable_ratio) < 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ if $labels.namespace }}The quota of namespace {{ $labels.namespace }}{{ else }}The share of memory{{ end }} is full in group {{ $labels.group }}, and only {{ $value | humanizePercentage }} of it can be evicted; new keys are soon evicted or refused"
          runbook_url: docs/operations/runbook.md#quoratelittletoevict
      - alert: QuorateIdempotencyBudgetHigh
        # The budget can fill within minutes, so this alert waits less than the one for memory.
        expr: max by (group) (quorate_idempotency_used_ratio) >= 0.8
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A user's idempotency records take {{ $value | humanizePercentage }} of its share in group {{ $labels.group }}; at 100% its new requests with an idempotency key are refused, so raise idempotency-memory or shorten their validity"
          runbook_url: docs/operations/runbook.md#quorateidempotencybudgethigh
      - alert: QuorateInvalidationsHigh
        # Normal purging keeps the ratio below about 0.3, and a slot migration may briefly take it to 0.5. Each purge
        # lowers it, even if the table keeps filling up, so the peaks count.
        expr: max by (group) (max_over_time(quorate_invalidations_used_ratio[1m])) >= 0.7
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "The table of invalidations in group {{ $labels.group }} is up to {{ $value | humanizePercentage }} full; at 100% new invalidations are refused and the old values stay, so invalidate fewer distinct tags and prefixes"
          runbook_url: docs/operations/runbook.md#quorateinvalidationshigh
      - alert: QuorateSlowFsync
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(quorate_log_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "One fsync in 100 of {{ $labels.instance }}'s log takes over {{ $value | humanizeDuration }} (threshold 100 ms)"
          runbook_url: docs/operations/runbook.md#quorateslowfsync
      - alert: QuorateEventLoopLagHigh
        # The highest bucket that has grown; its upper bound is shown.
        expr: histogram_quantile(1, sum by (instance, le) (rate(quorate_event_loop_lag_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} stalls repeatedly, with event-loop lag of up to {{ $value | humanizeDuration }} (threshold 67 ms); longer stalls cost it its leaderships"
          runbook_url: docs/operations/runbook.md#quorateeventlooplaghigh
      - alert: QuorateSnapshotTooOld
        # Age alone is not a problem, since an idle group needs no new snapshot. Also require many changes since the snapshot.
        expr: |
          quorate_group_snapshot_failures > 3
          or
          (quorate_group_snapshot_age_seconds > 3600
            and quorate_group_snapshot_changes_behind > 1e6
            and quorate_group_snapshot_changes_behind > quorate_group_keys * 2)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is not taking snapshots of group {{ $labels.group }}: its log grows, and restarts take longer"
          runbook_url: docs/operations/runbook.md#quoratesnapshottooold
      - alert: QuorateDiskLow
        expr: quorate_disk_full == 1 or quorate_disk_free_bytes < 4 * quorate_disk_reserve_bytes
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full; below its reserve writes are refused"
          runbook_url: docs/operations/runbook.md#quoratedisklow
      - alert: QuorateCertificateExpiring
        # A node without certificates exports none of these.
        expr: quorate_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }} (threshold 14 days)"
          runbook_url: docs/operations/runbook.md#quoratecertificateexpiring
      - alert: QuorateCertificateAlmostExpired
        expr: quorate_tls_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }} (threshold 3 days)"
          runbook_url: docs/operations/runbook.md#quoratecertificatealmostexpired
      - alert: QuorateClockSkew
        # If the leader's clock is the wrong one, this fires for its followers.
        expr: max by (instance) (abs(quorate_group_clock_skew_seconds)) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from that of a leader by {{ $value | humanizeDuration }} (threshold 1 s)"
          runbook_url: docs/operations/runbook.md#quorateclockskew
      - alert: QuorateMirrorBehind
        expr: quorate_mirror_lag_seconds > 60
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The mirror {{ $labels.instance }} is {{ $value | humanizeDuration }} behind (threshold 1 minute)"
          runbook_url: docs/operations/runbook.md#quoratemirrorbehind
      - alert: QuorateBackupFailing
        expr: max(quorate_backup_failing) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Scheduled backups are failing"
          runbook_url: docs/operations/runbook.md#quoratebackupfailing
      - alert: QuorateBackupLate
        expr: max(quorate_backup_interval_seconds) > 0 and max(quorate_backup_interval_seconds) * 2 < time() - max(quorate_backup_last_timestamp_seconds)
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "No backup was taken for more than twice the {{ $value | humanizeDuration }} backup interval"
          runbook_url: docs/operations/runbook.md#quoratebackuplate
      - alert: QuorateWritesMayBeLost
        # The reporting node has usually just restarted, so its first sample is already above 0.
        expr: quorate_majority_power_losses_total > 0 unless (quorate_majority_power_losses_total == quorate_majority_power_losses_total offset 1h and min_over_time(up[1h]) == 1)
        labels: {severity: ticket}
        annotations:
          summary: "A majority lost power: groups that {{ $labels.instance }} leads may lack their last semi-sync writes"
          runbook_url: docs/operations/runbook.md#quoratewritesmaybelost
      - alert: QuorateReplicaDiverged
        # After a power loss, a replica is closed for a moment before it is rebuilt.
        expr: quorate_replicas_diverged > 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} may have the last copy of acknowledged writes that the cluster has lost"
          runbook_url: docs/operations/runbook.md#quoratereplicadiverged
