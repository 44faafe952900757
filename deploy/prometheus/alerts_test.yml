# Tests of alerts.yml: promtool test rules alerts_test.yml. Each alert must fire after its `for` duration, and must not fire
# earlier or just below its threshold.
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: an average of 60 ms fires after its time, one of 40 ms does not
    interval: 1m
    input_series:
      - series: 'quorate_http_request_seconds_sum{instance="a:7070",operation="read"}'
        values: '0+6x20'
      - series: 'quorate_http_request_seconds_count{instance="a:7070",operation="read"}'
        values: '0+100x20'
      - series: 'quorate_resp_command_seconds_sum{instance="a:7070"}'
        values: '0+0x20'
      - series: 'quorate_resp_command_seconds_count{instance="a:7070"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_sum{instance="b:7070",operation="read"}'
        values: '0+4x20'
      - series: 'quorate_http_request_seconds_count{instance="b:7070",operation="read"}'
        values: '0+100x20'
      - series: 'quorate_http_request_seconds_sum{instance="b:7070",operation="cluster"}'
        values: '0+900x20'
      - series: 'quorate_http_request_seconds_count{instance="b:7070",operation="cluster"}'
        values: '0+100x20'
      - series: 'quorate_resp_command_seconds_sum{instance="b:7070"}'
        values: '0+0x20'
      - series: 'quorate_resp_command_seconds_count{instance="b:7070"}'
        values: '0+0x20'
      # Without HTTP requests, and without the other protocol.
      - series: 'quorate_resp_command_seconds_sum{instance="c:7070"}'
        values: '0+7x20'
      - series: 'quorate_resp_command_seconds_count{instance="c:7070"}'
        values: '0+100x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateMeanLatencyHigh
        exp_alerts: []
      - eval_time: 15m
        alertname: QuorateMeanLatencyHigh
        exp_alerts:
          - exp_labels: {severity: page, instance: "a:7070"}
            exp_annotations:
              summary: "Requests to a:7070 take 60ms on average (threshold 50 ms)"
              runbook_url: docs/operations/runbook.md#quoratemeanlatencyhigh
          - exp_labels: {severity: page, instance: "c:7070"}
            exp_annotations:
              summary: "Requests to c:7070 take 70ms on average (threshold 50 ms)"
              runbook_url: docs/operations/runbook.md#quoratemeanlatencyhigh

  - name: six requests in a hundred over 100 ms are a slow p95 and no slow p99
    interval: 1m
    input_series:
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.05"}'
        values: '0+90x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.05"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.1"}'
        values: '0+94x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.1"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.2"}'
        values: '0+100x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.2"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.5"}'
        values: '0+100x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.5"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="+Inf"}'
        values: '0+100x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="+Inf"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateP95LatencyHigh
        exp_alerts:
          - exp_labels: {severity: page, instance: "a:7070"}
            exp_annotations:
              summary: "One request in 20 to a:7070 takes over 116.7ms (threshold 100 ms)"
              runbook_url: docs/operations/runbook.md#quoratep95latencyhigh
      - eval_time: 15m
        alertname: QuorateP99LatencyHigh
        exp_alerts: []

  - name: two requests in a hundred over 200 ms are a slow p99 and no slow p95
    interval: 1m
    input_series:
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.05"}'
        values: '0+96x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.05"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.1"}'
        values: '0+97x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.1"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.2"}'
        values: '0+98x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.2"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="0.5"}'
        values: '0+100x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="0.5"}'
        values: '0+0x20'
      - series: 'quorate_http_request_seconds_bucket{instance="a:7070",operation="read",le="+Inf"}'
        values: '0+100x20'
      - series: 'quorate_resp_command_seconds_bucket{instance="a:7070",le="+Inf"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: QuorateP95LatencyHigh
        exp_alerts: []
      - eval_time: 15m
        alertname: QuorateP99LatencyHigh
        exp_alerts:
          - exp_labels: {severity: page, instance: "a:7070"}
            exp_annotations:
              summary: "One request in 100 to a:7070 takes over 350ms (threshold 200 ms)"
              runbook_url: docs/operations/runbook.md#quoratep99latencyhigh

  - name: a 70 % hit rate fires on a cluster with read traffic
    interval: 1m
    input_series:
      - series: 'quorate_reads_total{instance="a:7070",found="hit"}'
        values: '0+700x60'
      - series: 'quorate_reads_total{instance="a:7070",found="miss"}'
        values: '0+300x60'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateHitRateLow
        exp_alerts: []
      - eval_time: 40m
        alertname: QuorateHitRateLow
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Only 70% of reads were cache hits (threshold 80 %)"
              runbook_url: docs/operations/runbook.md#quoratehitratelow

  - name: a 70 % hit rate does not fire with almost no reads
    interval: 1m
    input_series:
      - series: 'quorate_reads_total{instance="a:7070",found="hit"}'
        values: '0+7x60'
      - series: 'quorate_reads_total{instance="a:7070",found="miss"}'
        values: '0+3x60'
    alert_rule_test:
      - eval_time: 40m
        alertname: QuorateHitRateLow
        exp_alerts: []

  - name: 120 errors per minute across both protocols fire, and readyz failures are not counted
    interval: 15s
    input_series:
      - series: 'quorate_http_requests_total{instance="a:7070",operation="write",class="5xx"}'
        values: '0+20x60'
      - series: 'quorate_http_requests_total{instance="a:7070",operation="write",class="4xx"}'
        values: '0+500x60'
      - series: 'quorate_http_requests_total{instance="a:7070",operation="health",class="5xx"}'
        values: '0+500x60'
      - series: 'quorate_resp_commands_total{instance="a:7070",command="set",outcome="error"}'
        values: '0+10x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateErrorRateHigh
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "120 requests failed within a minute (threshold 100)"
              runbook_url: docs/operations/runbook.md#quorateerrorratehigh

  - name: 120 errors per minute fire and 80 do not, even without Redis protocol traffic
    interval: 15s
    input_series:
      - series: 'quorate_http_requests_total{instance="a:7070",operation="write",class="5xx"}'
        values: '0+20x40 830+30x40'
    alert_rule_test:
      - eval_time: 9m
        alertname: QuorateErrorRateHigh
        exp_alerts: []
      - eval_time: 18m
        alertname: QuorateErrorRateHigh
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "120 requests failed within a minute (threshold 100)"
              runbook_url: docs/operations/runbook.md#quorateerrorratehigh

  - name: a node that is unreachable for a minute fires
    interval: 15s
    input_series:
      - series: 'up{job="quorate",instance="a:7070"}'
        values: '1x8 0x40'
      - series: 'up{job="other",instance="b:1"}'
        values: '0x48'
    alert_rule_test:
      - eval_time: 2m
        alertname: QuorateNodeDown
        exp_alerts: []
      - eval_time: 5m
        alertname: QuorateNodeDown
        exp_alerts:
          - exp_labels: {severity: page, job: quorate, instance: "a:7070"}
            exp_annotations:
              summary: "a:7070 is unreachable"
              runbook_url: docs/operations/runbook.md#quoratenodedown

  - name: it fires when all targets have vanished, and not while one is left
    interval: 15s
    input_series:
      - series: 'up{job="quorate",instance="a:7070"}'
        values: '1x4 stale'
      - series: 'up{job="quorate",instance="b:7070"}'
        values: '1x20 stale'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateTargetsMissing
        exp_alerts: []
      - eval_time: 7m
        alertname: QuorateTargetsMissing
        exp_alerts:
          - exp_labels: {severity: page, job: quorate}
            exp_annotations:
              summary: "Prometheus knows no node of the cluster"
              runbook_url: docs/operations/runbook.md#quoratetargetsmissing

  - name: a group without a leader, or whose leader lost quorum, fires
    interval: 15s
    input_series:
      - series: 'quorate_group_leads{instance="a:7070",group="3"}'
        values: '1x44'
      - series: 'quorate_group_health{instance="a:7070",group="3"}'
        values: '0x4 2x40'
      # Group 4: a majority has elected another.
      - series: 'quorate_group_health{instance="a:7070",group="4"}'
        values: '2x44'
      - series: 'quorate_group_health{instance="b:7070",group="4"}'
        values: '1x44'
      - series: 'quorate_group_leads{instance="a:7070",group="1"}'
        values: '1x4 0x40'
      - series: 'quorate_group_leads{instance="b:7070",group="1"}'
        values: '0x44'
      - series: 'quorate_group_leads{instance="a:7070",group="2"}'
        values: '0x44'
      - series: 'quorate_group_leads{instance="b:7070",group="2"}'
        values: '1x44'
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateGroupWithoutLeader
        exp_alerts: []
      - eval_time: 5m
        alertname: QuorateGroupWithoutLeader
        exp_alerts:
          - exp_labels: {severity: page, group: "1"}
            exp_annotations:
              summary: "Group 1 has no leader: its keys can be neither read nor written"
              runbook_url: docs/operations/runbook.md#quorategroupwithoutleader
          - exp_labels: {severity: page, group: "3"}
            exp_annotations:
              summary: "Group 3 has no leader: its keys can be neither read nor written"
              runbook_url: docs/operations/runbook.md#quorategroupwithoutleader

  - name: a degraded group is at risk if it has an essential voter
    interval: 15s
    input_series:
      - series: 'quorate_group_health{instance="a:7070",group="1"}'
        values: '1x20'
      - series: 'quorate_group_voters_essential{instance="a:7070",group="1"}'
        values: '2x20'
      - series: 'quorate_group_health{instance="a:7070",group="2"}'
        values: '0x20'
      - series: 'quorate_group_voters_essential{instance="a:7070",group="2"}'
        values: '0x20'
      - series: 'quorate_group_health{instance="a:7070",group="3"}'
        values: '1x20'
      - series: 'quorate_group_voters_essential{instance="a:7070",group="3"}'
        values: '3x20'
      - series: 'quorate_group_health{instance="a:7070",group="4"}'
        values: '1x20'
      - series: 'quorate_group_voters_essential{instance="a:7070",group="4"}'
        values: '0x20'
      - series: 'quorate_group_health{instance="a:7070",group="5"}'
        values: '0x20'
      - series: 'quorate_group_voters_essential{instance="a:7070",group="5"}'
        values: '1x20'
      - series: 'quorate_group_health{instance="a:7070",group="6"}'
        values: '2x20'
      - series: 'quorate_group_voters_essential{instance="a:7070",group="6"}'
        values: '3x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: QuorateQuorumAtRisk
        exp_alerts: []
      - eval_time: 4m
        alertname: QuorateQuorumAtRisk
        exp_alerts:
          - exp_labels: {severity: page, group: "1"}
            exp_annotations:
              summary: "Group 1 stops when it loses one more voter"
              runbook_url: docs/operations/runbook.md#quoratequorumatrisk
          - exp_labels: {severity: page, group: "3"}
            exp_annotations:
              summary: "Group 3 stops when it loses one more voter"
              runbook_url: docs/operations/runbook.md#quoratequorumatrisk

  - name: a long repair and a mismatch fire, a short repair does not
    interval: 1m
    input_series:
      - series: 'quorate_group_health{instance="a:7070",group="1"}'
        values: '1x20'
      - series: 'quorate_group_health{instance="a:7070",group="2"}'
        values: '1x10 0x10'
      - series: 'quorate_groups_inconsistent{instance="a:7070"}'
        values: '0x10 2x10'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateGroupInconsistent
        exp_alerts: []
      - eval_time: 18m
        alertname: QuorateGroupInconsistent
        exp_alerts:
          - exp_labels: {severity: page}
            exp_annotations:
              summary: "The replicas of 2 groups have different states"
              runbook_url: docs/operations/runbook.md#quorategroupinconsistent
      - eval_time: 18m
        alertname: QuorateGroupDegraded
        exp_alerts:
          - exp_labels: {severity: ticket, group: "1"}
            exp_annotations:
              summary: "Group 1 has been degraded for 15 minutes"
              runbook_url: docs/operations/runbook.md#quorategroupdegraded

  - name: five terms within ten minutes are flapping, two are not
    interval: 1m
    input_series:
      - series: 'quorate_group_term{instance="a:7070",group="1"}'
        values: '1x10 2 3 4 5 6 6x10'
      - series: 'quorate_group_term{instance="a:7070",group="2"}'
        values: '1x10 2 3 3x13'
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorateLeaderFlapping
        exp_alerts: []
      - eval_time: 15m
        alertname: QuorateLeaderFlapping
        exp_alerts:
          - exp_labels: {severity: page, group: "1"}
            exp_annotations:
              summary: "Group 1 went through 5 terms within 10 minutes"
              runbook_url: docs/operations/runbook.md#quorateleaderflapping

  - name: queues of over a thousand fire, each by its name
    interval: 15s
    input_series:
      - series: 'quorate_peer_queued{instance="a:7070",peer="2"}'
        values: '600x20'
      - series: 'quorate_peer_queued{instance="a:7070",peer="3"}'
        values: '600x20'
      - series: 'quorate_group_proposals_queued{instance="b:7070",group="1"}'
        values: '1001x20'
      - series: 'quorate_group_proposals_queued{instance="c:7070",group="1"}'
        values: '1000x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: QuorateReplicationQueueLong
        exp_alerts: []
      - eval_time: 4m
        alertname: QuorateReplicationQueueLong
        exp_alerts:
          - exp_labels: {severity: page, instance: "a:7070", queue: frames to peers}
            exp_annotations:
              summary: "1200 frames to peers are queued at a:7070 (threshold 1000)"
              runbook_url: docs/operations/runbook.md#quoratereplicationqueuelong
          - exp_labels: {severity: page, instance: "b:7070", queue: commands to propose}
            exp_annotations:
              summary: "1001 commands to propose are queued at b:7070 (threshold 1000)"
              runbook_url: docs/operations/runbook.md#quoratereplicationqueuelong

  - name: a replica that acknowledged two seconds ago is slow, and one that never did
    interval: 15s
    input_series:
      - series: 'quorate_group_replica_ack_age_seconds{instance="a:7070",group="1",peer="2"}'
        values: '2x20'
      - series: 'quorate_group_replica_lag_entries{instance="a:7070",group="1",peer="2"}'
        values: '7x20'
      - series: 'quorate_group_replica_ack_age_seconds{instance="a:7070",group="1",peer="3"}'
        values: '0.05x20'
      - series: 'quorate_group_replica_lag_entries{instance="a:7070",group="1",peer="3"}'
        values: '7x20'
      - series: 'quorate_group_replica_lag_entries{instance="a:7070",group="1",peer="4"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 15s
        alertname: QuorateReplicationSlow
        exp_alerts: []
      - eval_time: 2m
        alertname: QuorateReplicationSlow
        exp_alerts:
          - exp_labels: {severity: ticket, group: "1", peer: "2"}
            exp_annotations:
              summary: "Node 2 has not acknowledged the leader of group 1 for over a second"
              runbook_url: docs/operations/runbook.md#quoratereplicationslow
          - exp_labels: {severity: ticket, group: "1", peer: "4"}
            exp_annotations:
              summary: "Node 4 has not acknowledged the leader of group 1 for over a second"
              runbook_url: docs/operations/runbook.md#quoratereplicationslow

  - name: 81 % of the memory limit fires; 80 % does not, nor does 95 % with eviction enabled
    interval: 1m
    input_series:
      - series: 'quorate_memory_bytes{instance="a:7070"}'
        values: '81x20'
      - series: 'quorate_memory_max_bytes{instance="a:7070"}'
        values: '100x20'
      - series: 'quorate_memory_bytes{instance="b:7070"}'
        values: '80x20'
      - series: 'quorate_memory_max_bytes{instance="b:7070"}'
        values: '100x20'
      - series: 'quorate_memory_bytes{instance="c:7070"}'
        values: '95x20'
      - series: 'quorate_memory_max_bytes{instance="c:7070"}'
        values: '100x20'
      - series: 'quorate_eviction_enabled{instance="c:7070"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateMemoryHigh
        exp_alerts: []
      - eval_time: 10m
        alertname: QuorateMemoryHigh
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "a:7070"}
            exp_annotations:
              summary: "Data and log of a:7070 use 81% of the memory limit and eviction is not freeing memory; writes are rejected at the limit"
              runbook_url: docs/operations/runbook.md#quoratememoryhigh

  - name: a full quota with little to evict fires, also across a change of leader; a short one does not
    interval: 1m
    input_series:
      - series: 'quorate_full_quota_evictable_ratio{instance="a:7070",group="1"}'
        values: '0.03x7 stale'
      - series: 'quorate_full_quota_evictable_ratio{instance="b:7070",group="1"}'
        values: '_x7 0.03x12'
      - series: 'quorate_full_quota_evictable_ratio{instance="a:7070",group="2",namespace="jobs"}'
        values: '0x20'
      - series: 'quorate_full_quota_evictable_ratio{instance="a:7070",group="3"}'
        values: '_x7 0x3 stale'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateLittleToEvict
        exp_alerts: []
      - eval_time: 10m
        alertname: QuorateLittleToEvict
        exp_alerts:
          - exp_labels: {severity: ticket, group: "1"}
            exp_annotations:
              summary: "The share of memory is full in group 1, and only 3% of it can be evicted; new keys are soon evicted or refused"
              runbook_url: docs/operations/runbook.md#quoratelittletoevict
          - exp_labels: {severity: ticket, group: "2", namespace: jobs}
            exp_annotations:
              summary: "The quota of namespace jobs is full in group 2, and only 0% of it can be evicted; new keys are soon evicted or refused"
              runbook_url: docs/operations/runbook.md#quoratelittletoevict

  - name: 80 % of a share for idempotency records fires once for the group; 79 % does not, nor does a short peak
    interval: 1m
    input_series:
      - series: 'quorate_idempotency_used_ratio{instance="a:7070",group="1"}'
        values: '0.8x10'
      - series: 'quorate_idempotency_used_ratio{instance="b:7070",group="1"}'
        values: '0.8x10'
      - series: 'quorate_idempotency_used_ratio{instance="a:7070",group="2"}'
        values: '0.79x10'
      - series: 'quorate_idempotency_used_ratio{instance="a:7070",group="3"}'
        values: '0.1x4 0.9 0.1x4'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateIdempotencyBudgetHigh
        exp_alerts:
          - exp_labels: {severity: ticket, group: "1"}
            exp_annotations:
              summary: "A user's idempotency records take 80% of its share in group 1; at 100% its new requests with an idempotency key are refused, so raise idempotency-memory or shorten their validity"
              runbook_url: docs/operations/runbook.md#quorateidempotencybudgethigh

  - name: a table of invalidations that keeps reaching 70 % fires once for the group; a migration does not, nor does one peak
    interval: 30s
    input_series:
      - series: 'quorate_invalidations_used_ratio{instance="a:7070",group="1"}'
        values: '0.7x10'
      - series: 'quorate_invalidations_used_ratio{instance="b:7070",group="1"}'
        values: '0.7x10'
      - series: 'quorate_invalidations_used_ratio{instance="a:7070",group="2"}'
        values: '1 0.5 1 0.5 1 0.5 1 0.5 1 0.5 1'
      - series: 'quorate_invalidations_used_ratio{instance="a:7070",group="3"}'
        values: '0.3x3 0.55x6'
      - series: 'quorate_invalidations_used_ratio{instance="a:7070",group="4"}'
        values: '0.1x7 0.9 0.1x1'
    alert_rule_test:
      - eval_time: 5m
        alertname: QuorateInvalidationsHigh
        exp_alerts:
          - exp_labels: {severity: ticket, group: "1"}
            exp_annotations:
              summary: "The table of invalidations in group 1 is up to 70% full; at 100% new invalidations are refused and the old values stay, so invalidate fewer distinct tags and prefixes"
              runbook_url: docs/operations/runbook.md#quorateinvalidationshigh
          - exp_labels: {severity: ticket, group: "2"}
            exp_annotations:
              summary: "The table of invalidations in group 2 is up to 100% full; at 100% new invalidations are refused and the old values stay, so invalidate fewer distinct tags and prefixes"
              runbook_url: docs/operations/runbook.md#quorateinvalidationshigh

  - name: two syncs in a hundred over 100 ms are slow
    interval: 1m
    input_series:
      - series: 'quorate_log_sync_seconds_bucket{instance="a:7070",le="0.1"}'
        values: '0+98x20'
      - series: 'quorate_log_sync_seconds_bucket{instance="a:7070",le="0.2"}'
        values: '0+100x20'
      - series: 'quorate_log_sync_seconds_bucket{instance="a:7070",le="+Inf"}'
        values: '0+100x20'
      - series: 'quorate_log_sync_seconds_bucket{instance="b:7070",le="0.1"}'
        values: '0+100x20'
      - series: 'quorate_log_sync_seconds_bucket{instance="b:7070",le="+Inf"}'
        values: '0+100x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateSlowFsync
        exp_alerts: []
      - eval_time: 15m
        alertname: QuorateSlowFsync
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "a:7070"}
            exp_annotations:
              summary: "One fsync in 100 of a:7070's log takes over 150ms (threshold 100 ms)"
              runbook_url: docs/operations/runbook.md#quorateslowfsync

  - name: a single stall resolves, and repeated stalls fire
    interval: 1m
    input_series:
      - series: 'quorate_event_loop_lag_seconds_bucket{instance="a:7070",le="0.067108864"}'
        values: '0+2399x20'
      - series: 'quorate_event_loop_lag_seconds_bucket{instance="a:7070",le="0.134217728"}'
        values: '0+2400x20'
      - series: 'quorate_event_loop_lag_seconds_bucket{instance="a:7070",le="+Inf"}'
        values: '0+2400x20'
      - series: 'quorate_event_loop_lag_seconds_bucket{instance="b:7070",le="0.067108864"}'
        values: '0+2400x8 21599+2400x12'
      - series: 'quorate_event_loop_lag_seconds_bucket{instance="b:7070",le="0.134217728"}'
        values: '0+2400x20'
      - series: 'quorate_event_loop_lag_seconds_bucket{instance="b:7070",le="+Inf"}'
        values: '0+2400x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateEventLoopLagHigh
        exp_alerts: []
      - eval_time: 13m
        alertname: QuorateEventLoopLagHigh
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "a:7070"}
            exp_annotations:
              summary: "a:7070 stalls repeatedly, with event-loop lag of up to 134.2ms (threshold 67 ms); longer stalls cost it its leaderships"
              runbook_url: docs/operations/runbook.md#quorateeventlooplaghigh
      - eval_time: 18m
        alertname: QuorateEventLoopLagHigh
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "a:7070"}
            exp_annotations:
              summary: "a:7070 stalls repeatedly, with event-loop lag of up to 134.2ms (threshold 67 ms); longer stalls cost it its leaderships"
              runbook_url: docs/operations/runbook.md#quorateeventlooplaghigh

  - name: failed or overdue snapshots fire; old ones of idle or large groups do not
    interval: 1m
    input_series:
      - series: 'quorate_group_snapshot_failures{instance="a:7070",group="1"}'
        values: '4x20'
      - series: 'quorate_group_snapshot_age_seconds{instance="a:7070",group="1"}'
        values: '10x20'
      - series: 'quorate_group_snapshot_changes_behind{instance="a:7070",group="1"}'
        values: '0x20'
      - series: 'quorate_group_keys{instance="a:7070",group="1"}'
        values: '0x20'
      - series: 'quorate_group_snapshot_failures{instance="a:7070",group="2"}'
        values: '0x20'
      - series: 'quorate_group_snapshot_age_seconds{instance="a:7070",group="2"}'
        values: '7200x20'
      - series: 'quorate_group_snapshot_changes_behind{instance="a:7070",group="2"}'
        values: '2000000x20'
      - series: 'quorate_group_keys{instance="a:7070",group="2"}'
        values: '1000x20'
      - series: 'quorate_group_snapshot_failures{instance="a:7070",group="3"}'
        values: '0x20'
      - series: 'quorate_group_snapshot_age_seconds{instance="a:7070",group="3"}'
        values: '7200x20'
      - series: 'quorate_group_snapshot_changes_behind{instance="a:7070",group="3"}'
        values: '10x20'
      - series: 'quorate_group_keys{instance="a:7070",group="3"}'
        values: '1000x20'
      - series: 'quorate_group_snapshot_failures{instance="a:7070",group="4"}'
        values: '0x20'
      - series: 'quorate_group_snapshot_age_seconds{instance="a:7070",group="4"}'
        values: '7200x20'
      - series: 'quorate_group_snapshot_changes_behind{instance="a:7070",group="4"}'
        values: '2000000x20'
      - series: 'quorate_group_keys{instance="a:7070",group="4"}'
        values: '9000000x20'
      # Group 6: few changes behind.
      - series: 'quorate_group_snapshot_failures{instance="a:7070",group="6"}'
        values: '0x20'
      - series: 'quorate_group_snapshot_age_seconds{instance="a:7070",group="6"}'
        values: '7200x20'
      - series: 'quorate_group_snapshot_changes_behind{instance="a:7070",group="6"}'
        values: '900000x20'
      - series: 'quorate_group_keys{instance="a:7070",group="6"}'
        values: '1000x20'
      - series: 'quorate_group_snapshot_failures{instance="a:7070",group="5"}'
        values: '3x20'
      - series: 'quorate_group_snapshot_age_seconds{instance="a:7070",group="5"}'
        values: '10x20'
      - series: 'quorate_group_snapshot_changes_behind{instance="a:7070",group="5"}'
        values: '0x20'
      - series: 'quorate_group_keys{instance="a:7070",group="5"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateSnapshotTooOld
        exp_alerts: []
      - eval_time: 10m
        alertname: QuorateSnapshotTooOld
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "a:7070", group: "1"}
            exp_annotations:
              summary: "a:7070 is not taking snapshots of group 1: its log grows, and restarts take longer"
              runbook_url: docs/operations/runbook.md#quoratesnapshottooold
          - exp_labels: {severity: ticket, instance: "a:7070", group: "2"}
            exp_annotations:
              summary: "a:7070 is not taking snapshots of group 2: its log grows, and restarts take longer"
              runbook_url: docs/operations/runbook.md#quoratesnapshottooold

  - name: a full disk fires, and one within four reserves
    interval: 15s
    input_series:
      - series: 'quorate_disk_full{instance="a:7070"}'
        values: '1x20'
      - series: 'quorate_disk_free_bytes{instance="a:7070"}'
        values: '999x20'
      - series: 'quorate_disk_reserve_bytes{instance="a:7070"}'
        values: '100x20'
      - series: 'quorate_disk_full{instance="b:7070"}'
        values: '0x20'
      - series: 'quorate_disk_free_bytes{instance="b:7070"}'
        values: '399x20'
      - series: 'quorate_disk_reserve_bytes{instance="b:7070"}'
        values: '100x20'
      - series: 'quorate_disk_full{instance="c:7070"}'
        values: '0x20'
      - series: 'quorate_disk_free_bytes{instance="c:7070"}'
        values: '400x20'
      - series: 'quorate_disk_reserve_bytes{instance="c:7070"}'
        values: '100x20'
    alert_rule_test:
      - eval_time: 30s
        alertname: QuorateDiskLow
        exp_alerts: []
      - eval_time: 4m
        alertname: QuorateDiskLow
        exp_alerts:
          - exp_labels: {severity: page, instance: "a:7070"}
            exp_annotations:
              summary: "The disk of a:7070 is nearly full; below its reserve writes are refused"
              runbook_url: docs/operations/runbook.md#quoratedisklow
          - exp_labels: {severity: page, instance: "b:7070"}
            exp_annotations:
              summary: "The disk of b:7070 is nearly full; below its reserve writes are refused"
              runbook_url: docs/operations/runbook.md#quoratedisklow

  - name: certificate expiry raises a ticket at 14 days and a page at 3
    interval: 1m
    input_series:
      # Time begins at 0 here: this one has 14 days less ten minutes.
      - series: 'quorate_tls_certificate_expiry_timestamp_seconds{instance="a:7070",certificate="client"}'
        values: '1209000x40'
      - series: 'quorate_tls_certificate_expiry_timestamp_seconds{instance="b:7070",certificate="peer"}'
        values: '258600x40'
      - series: 'quorate_tls_certificate_expiry_timestamp_seconds{instance="c:7070",certificate="peer"}'
        values: '1300000x40'
    alert_rule_test:
      - eval_time: 4m
        alertname: QuorateCertificateExpiring
        exp_alerts: []
      - eval_time: 10m
        alertname: QuorateCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "a:7070", certificate: client}
            exp_annotations:
              summary: "The client certificate of a:7070 expires in 13d 23h 40m 0s (threshold 14 days)"
              runbook_url: docs/operations/runbook.md#quoratecertificateexpiring
          - exp_labels: {severity: ticket, instance: "b:7070", certificate: peer}
            exp_annotations:
              summary: "The peer certificate of b:7070 expires in 2d 23h 40m 0s (threshold 14 days)"
              runbook_url: docs/operations/runbook.md#quoratecertificateexpiring
      - eval_time: 10m
        alertname: QuorateCertificateAlmostExpired
        exp_alerts:
          - exp_labels: {severity: page, instance: "b:7070", certificate: peer}
            exp_annotations:
              summary: "The peer certificate of b:7070 expires in 2d 23h 40m 0s (threshold 3 days)"
              runbook_url: docs/operations/runbook.md#quoratecertificatealmostexpired

  - name: a clock that stays behind fires once for its node, and one that is ahead for a moment does not
    interval: 1m
    input_series:
      - series: 'quorate_group_clock_skew_seconds{instance="a:7070", group="1"}'
        values: '0 30 30 0.2x20'
      - series: 'quorate_group_clock_skew_seconds{instance="b:7070", group="1"}'
        values: '0x9 -30x12'
      - series: 'quorate_group_clock_skew_seconds{instance="b:7070", group="2"}'
        values: '0x9 -30x12'
    alert_rule_test:
      - eval_time: 8m
        alertname: QuorateClockSkew
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateClockSkew
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "b:7070"}
            exp_annotations:
              summary: "The clock of b:7070 differs from that of a leader by 30s (threshold 1 s)"
              runbook_url: docs/operations/runbook.md#quorateclockskew

  - name: a persistently lagging mirror fires
    interval: 1m
    input_series:
      - series: 'quorate_mirror_lag_seconds{instance="m:7079"}'
        values: '0.2x10 90x20'
    alert_rule_test:
      - eval_time: 12m
        alertname: QuorateMirrorBehind
        exp_alerts: []
      - eval_time: 20m
        alertname: QuorateMirrorBehind
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "m:7079"}
            exp_annotations:
              summary: "The mirror m:7079 is 1m 30s behind (threshold 1 minute)"
              runbook_url: docs/operations/runbook.md#quoratemirrorbehind

  - name: a backup that keeps failing fires, and one that succeeds when retried does not
    interval: 1m
    input_series:
      - series: 'quorate_backup_failing{instance="a:7070"}'
        values: '0 1 1 0x6 1x10'
    alert_rule_test:
      - eval_time: 8m
        alertname: QuorateBackupFailing
        exp_alerts: []
      - eval_time: 18m
        alertname: QuorateBackupFailing
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "Scheduled backups are failing"
              runbook_url: docs/operations/runbook.md#quoratebackupfailing

  - name: missed scheduled backups fire
    interval: 1m
    input_series:
      - series: 'quorate_backup_interval_seconds{instance="a:7070"}'
        values: '600x60'
      - series: 'quorate_backup_last_timestamp_seconds{instance="a:7070"}'
        values: '60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: QuorateBackupLate
        exp_alerts: []
      - eval_time: 50m
        alertname: QuorateBackupLate
        exp_alerts:
          - exp_labels: {severity: ticket}
            exp_annotations:
              summary: "No backup was taken for more than twice the 10m 0s backup interval"
              runbook_url: docs/operations/runbook.md#quoratebackuplate

  - name: without a schedule nothing is late
    interval: 1m
    input_series:
      - series: 'quorate_backup_interval_seconds{instance="a:7070"}'
        values: '0x60'
      - series: 'quorate_backup_last_timestamp_seconds{instance="a:7070"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 50m
        alertname: QuorateBackupLate
        exp_alerts: []

  - name: a majority power loss fires for an hour, even if the counter has the same value as before
    interval: 1m
    input_series:
      - series: 'quorate_majority_power_losses_total{instance="a:7070"}'
        values: '1x70 _x5 1x90'
      - series: 'up{instance="a:7070"}'
        values: '1x70 0x4 1x90'
    alert_rule_test:
      - eval_time: 80m
        alertname: QuorateWritesMayBeLost
        exp_alerts:
          - exp_labels: {severity: ticket, instance: "a:7070"}
            exp_annotations:
              summary: "A majority lost power: groups that a:7070 leads may lack their last semi-sync writes"
              runbook_url: docs/operations/runbook.md#quoratewritesmaybelost
      - eval_time: 150m
        alertname: QuorateWritesMayBeLost
        exp_alerts: []

  - name: a diverged replica fires unless it is rebuilt within moments
    interval: 10s
    input_series:
      - series: 'quorate_replicas_diverged{instance="a:7070"}'
        values: '0x3 1x20'
      - series: 'quorate_replicas_diverged{instance="b:7070"}'
        values: '0x8 1 0x14'
    alert_rule_test:
      - eval_time: 90s
        alertname: QuorateReplicaDiverged
        exp_alerts:
          - exp_labels: {severity: page, instance: "a:7070"}
            exp_annotations:
              summary: "a:7070 may have the last copy of acknowledged writes that the cluster has lost"
              runbook_url: docs/operations/runbook.md#quoratereplicadiverged
