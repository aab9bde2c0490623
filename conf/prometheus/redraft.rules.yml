# Prometheus alerting rules. The manual in docs/ describes how to respond to each.
#
#   rule_files: [redraft.rules.yml]
#   scrape_configs:
#     - job_name: redraft
#       authorization: {credentials: the password}
#       static_configs: [{targets: [node-1:8080, node-2:8080, node-3:8080]}]
#
# Every aggregation keeps the labels that tell clusters apart: cluster, namespace and job.

groups:
  - name: redraft
    rules:
      # The Prometheus operator names a job after the Helm release, and adds the label `container`.
      - alert: RedraftNodeDown
        expr: up{job=~"redraft(-.+)?"} == 0 or up{container="redraft"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"

      # A pod without an address is not a target, so it has no `up`. The next two rules cover that.
      - alert: RedraftClusterMissing
        expr: count by (cluster, namespace, job) (count_over_time(redraft_ready[1h])) unless on (cluster, namespace, job) up
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "job {{ $labels.job }} has no targets left"

      - alert: RedraftReplicaUnreachable
        expr: count by (cluster, namespace, job) (min by (cluster, namespace, job, shard) (redraft_shard_replicas - redraft_shard_replicas_reachable) > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} of the shards of job {{ $labels.job }} cannot reach a replica"

      - alert: RedraftNodeStalled
        expr: max by (cluster, namespace, job, node, cause) (redraft_node_stalled) == 1
        labels: {severity: critical}
        annotations:
          summary: "the {{ $labels.cause }} of node {{ $labels.node }} is stalled, so the node counts as failed"

      - alert: RedraftNodeSlow
        expr: max by (cluster, namespace, job, node, cause) (redraft_node_slow) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the {{ $labels.cause }} of node {{ $labels.node }} is slow, so the node avoids leading"

      - alert: RedraftNotReady
        expr: redraft_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready; see its /readyz for the reason"

      - alert: RedraftNoLeader
        expr: max by (cluster, namespace, job, shard) (redraft_shard_has_leader) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "shard {{ $labels.shard }} has no leader: its keys cannot be read or written"

      - alert: RedraftElections
        expr: max by (cluster, namespace, job, shard) (changes(redraft_shard_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "shard {{ $labels.shard }} has had {{ $value }} elections within 15 minutes"

      - alert: RedraftFollowerBehind
        expr: redraft_follower_lag_entries > 1000
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "node {{ $labels.node }} lags by {{ $value }} entries on shard {{ $labels.shard }}"

      - alert: RedraftDiskNearlyFull
        expr: redraft_disk_free_ratio < 0.1 or (redraft_disk_free_ratio and redraft_disk_full == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} free disk space"

      - alert: RedraftCorruption
        expr: redraft_corrupt_stores > 0 or increase(redraft_corruptions_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt files"

      - alert: RedraftDiskSlow
        expr: histogram_quantile(0.99, rate(redraft_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"

      - alert: RedraftArchiveFailing
        expr: redraft_archive_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot archive the log"

      - alert: RedraftStandbyBehind
        expr: min by (cluster, namespace, job) (redraft_standby_lag_seconds) > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The standby is {{ $value | humanizeDuration }} behind its source"

      - alert: RedraftStandbyDisconnected
        expr: min by (cluster, namespace, job) (sum without (state) (redraft_standby_state{state=~"connecting|disconnected|detached"})) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The standby is not following its source"

      - alert: RedraftFenced
        expr: min by (cluster, namespace, job) (redraft_standby_role{role="fenced"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The cluster is fenced: it refuses writes and follows no other"

      - alert: RedraftMemoryNearlyFull
        expr: sum by (cluster, namespace, job, instance) (redraft_shard_memory_bytes) / max by (cluster, namespace, job, instance) (redraft_memory_limit_bytes > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is using {{ $value | humanizePercentage }} of maxmemory"

      - alert: RedraftOutOfMemory
        expr: redraft_out_of_memory == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is nearly out of memory, and its shards refuse writes"

      - alert: RedraftHeldUp
        expr: histogram_quantile(0.99, rate(redraft_tick_duration_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the event loop on {{ $labels.instance }} is stalling: p99 tick duration is {{ $value | humanizeDuration }}"

      - alert: RedraftRequestsSlow
        expr: histogram_quantile(0.99, rate(redraft_request_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 latency of {{ $labels.kind }} requests at {{ $labels.instance }} is {{ $value | humanizeDuration }}"

      - alert: RedraftRequestsStalled
        expr: histogram_quantile(1, rate(redraft_request_duration_seconds_bucket[5m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "a {{ $labels.kind }} request at {{ $labels.instance }} has taken over 4 seconds"

      - alert: RedraftClockWrong
        expr: abs(redraft_clock_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the clock of {{ $labels.instance }} differs from the majority by {{ $value }} s"

      - alert: RedraftClientsRefused
        expr: increase(redraft_connections_rejected_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has refused {{ $value }} connections within 5 minutes"

      - alert: RedraftTransactionUndecided
        expr: redraft_cross_shard_oldest_undecided_seconds > 10
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "a cross-shard transaction on {{ $labels.instance }} has been undecided for {{ $value | humanizeDuration }}; see redraft transactions"

      - alert: RedraftCertificateExpiring
        expr: redraft_certificate_expiring == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "a certificate in {{ $labels.option }} of {{ $labels.instance }} expires soon or has expired"
