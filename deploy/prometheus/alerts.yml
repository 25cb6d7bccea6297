# Alerts for the nodes of the job `stoa`. Fit the bounds of time and lag to what you promise.
groups:
  - name: stoa
    rules:
      - alert: StoaNodeDown
        expr: up{job="stoa"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: Bring the node back, or replace it with `stoa replica replace`, before a second one goes.

      - alert: StoaNodeNotReady
        expr: stoa_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not serve its share."
          description: Ask its /readyz why, and stop no other node until it does.

      - alert: StoaNoLeader
        expr: stoa_replicas_leaderless > 0 or stoa_leader_silence_seconds > 30
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Replicas of {{ $labels.instance }} hear no leader."
          description: Bring the other nodes or the network back, and replace nothing.

      - alert: StoaReplicasTroubled
        expr: stoa_replicas_troubled > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Replicas of {{ $labels.instance }} are out, behind or cut off."
          description: Read the cause in `stoa status`, and replace those that stay damaged.

      - alert: StoaReplicationLags
        expr: stoa_replication_lag_entries > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A follower of {{ $labels.instance }} is far behind."
          description: Find it in `stoa status`, and check its disk and network.

      - alert: StoaApplyLags
        expr: stoa_apply_lag_entries > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} applies writes more slowly than they come."
          description: Slow the loads down with a quota, or give the node more cores.

      - alert: StoaMoveStuck
        expr: max without (instance) (stoa_moves) > 0
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "Replicas have been moving for an hour."
          description: See in `stoa status` what they wait for, and bring that back or run `stoa replica abort`.

      - alert: StoaRequestsFail
        expr: rate(stoa_refusals_total{code=~"DeadlineExceeded|NoQuorum|OutcomeUnknown|Stale"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests fail at {{ $labels.instance }} with {{ $labels.code }}."
          description: Look for lost nodes in `stoa status`, then for slow disks and deadlines that are too short.

      - alert: StoaHalted
        expr: increase(stoa_refusals_total{code=~"Halted|LogFailed"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} answers with {{ $labels.code }}."
          description: Read the cause in the node's log, check its disk, and restart it.

      - alert: StoaOverloaded
        expr: rate(stoa_refusals_total{code="Overloaded"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} turns requests away."
          description: Give the busiest project a quota, or the node more cores.

      # `other` has the probes, whose 503 is no failure.
      - alert: StoaHttpFails
        expr: >-
          sum without (route, status) (rate(stoa_http_requests_total{route!="other", status=~"5.."}[5m]))
          / sum without (route, status) (rate(stoa_http_requests_total{route!="other"}[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of API requests fail at {{ $labels.instance }}."
          description: Find the route on the dashboard, and the cause in the `detail` of its answers.

      - alert: StoaReadsSlow
        expr: histogram_quantile(0.99, sum without (view, level) (rate(stoa_read_duration_seconds_bucket{level="local"}[5m]))) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of local reads take over 10 ms at {{ $labels.instance }}."
          description: Find the view on the dashboard, and check that the node has free cores and CAP_SYS_NICE.

      # Replicas that are seldom read are not kept fresh, so a quiet node has long ages in health.
      - alert: StoaReadsOld
        expr: >-
          histogram_quantile(0.9, sum without (view) (rate(stoa_read_age_seconds_bucket[5m]))) > 5
          and sum without (view) (rate(stoa_read_age_seconds_count[5m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 10 % of reads at {{ $labels.instance }} may be over 5 s behind."
          description: Check the network between this node and the other zones.

      - alert: StoaFsyncSlow
        expr: histogram_quantile(0.99, rate(stoa_log_fsync_duration_seconds_bucket[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1 % of the log's syncs take over 50 ms at {{ $labels.instance }}."
          description: Take other work off the device of `data_dir`, or use a faster one.

      - alert: StoaLogFull
        expr: stoa_log_full == 1 or sum without (code) (rate(stoa_refusals_total{code="DiskFull"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes, as its log or device is full."
          description: Make room under `data_dir`, or raise `log.live_mib_max`.

      - alert: StoaMemoryHigh
        expr: stoa_memory_used_bytes / stoa_memory_limit_bytes > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 85 % of its memory."
          description: See in `stoa status --memory` which group grows, and plan for more memory.

      - alert: StoaMemoryFull
        expr: increase(stoa_refusals_total{code="MemoryFull"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes, as a node's memory is full."
          description: Give the node that `stoa status` shows as full more memory, or `stoa drop` a group that nobody needs.

      - alert: StoaCertificateEnds
        expr: stoa_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }}, or its authority, ends within 14 days."
          description: Put new files in the place of the old ones, which needs no restart.

      - alert: StoaNotScraped
        expr: absent(up{job="stoa"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus knows no node of Stoa."
          description: List the nodes in a scrape job that is called stoa.
