# Alerts for the nodes of the job `stoa`. Adjust the latency and lag thresholds to your SLOs.
groups:
  - name: stoa
    rules:
      - alert: StoaNodeDown
        expr: up{job="stoa"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not responding."
          description: Restore the node, or replace it with `stoa replica replace`, before a second node fails.

      - alert: StoaNodeNotReady
        expr: stoa_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: Check its /readyz for the reason. Do not stop another node until it is ready.

      - alert: StoaNoLeader
        expr: stoa_replicas_leaderless > 0 or stoa_leader_silence_seconds > 30
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Replicas on {{ $labels.instance }} have no contact with a leader."
          description: Restore the other nodes or the network. Do not replace any replicas.

      - alert: StoaReplicasTroubled
        expr: stoa_replicas_troubled > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Replicas on {{ $labels.instance }} have failed, are catching up, or cannot reach their peers."
          description: Check `stoa status` for the cause, and replace replicas that do not recover.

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
          summary: "{{ $labels.instance }} applies writes more slowly than they arrive."
          description: Throttle bulk loads with a quota, or give the node more cores.

      - alert: StoaMoveStuck
        expr: max without (instance) (stoa_moves) > 0
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "Replicas have been moving for an hour."
          description: Check `stoa status` for what the moves are waiting on. Restore it or run `stoa replica abort`.

      - alert: StoaRequestsFail
        expr: rate(stoa_refusals_total{code=~"DeadlineExceeded|NoQuorum|OutcomeUnknown|Stale"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests are failing on {{ $labels.instance }} with {{ $labels.code }}."
          description: Check `stoa status` for failed nodes, then look for slow disks and deadlines that are too short.

      - alert: StoaHalted
        expr: increase(stoa_refusals_total{code=~"Halted|LogFailed"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is returning {{ $labels.code }}."
          description: Find the cause in the node's log, check its disk, and restart it.

      - alert: StoaOverloaded
        expr: rate(stoa_refusals_total{code="Overloaded"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejecting requests."
          description: Set a quota on the busiest project, or give the node more cores.

      # `other` includes health probes, whose 503 responses are not failures.
      - alert: StoaHttpFails
        expr: >-
          sum without (route, status) (rate(stoa_http_requests_total{route!="other", status=~"5.."}[5m]))
          / sum without (route, status) (rate(stoa_http_requests_total{route!="other"}[5m])) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of API requests are failing on {{ $labels.instance }}."
          description: Find the route on the dashboard, and the cause in the `detail` field of its responses.

      - alert: StoaReadsSlow
        expr: histogram_quantile(0.99, sum without (view, level) (rate(stoa_read_duration_seconds_bucket{level="local"}[5m]))) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of local reads take over 10 ms on {{ $labels.instance }}."
          description: Find the view on the dashboard, and check that the node has free cores and CAP_SYS_NICE.

      # Replicas that are seldom read are not kept fresh, so high staleness is normal on an idle node.
      - alert: StoaReadsOld
        expr: >-
          histogram_quantile(0.9, sum without (view) (rate(stoa_read_age_seconds_bucket[5m]))) > 5
          and sum without (view) (rate(stoa_read_age_seconds_count[5m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 10% of reads on {{ $labels.instance }} may be stale by over 5 s."
          description: Check the network between this node and the other zones.

      - alert: StoaFsyncSlow
        expr: histogram_quantile(0.99, rate(stoa_log_fsync_duration_seconds_bucket[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of write-ahead log fsyncs take over 50 ms on {{ $labels.instance }}."
          description: Move other workloads off the disk that holds `data_dir`, or use a faster disk.

      - alert: StoaLogFull
        expr: stoa_log_full == 1 or sum without (code) (rate(stoa_refusals_total{code="DiskFull"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes because its write-ahead log or disk is full."
          description: Free disk space under `data_dir`, or raise `log.live_mib_max`.

      - alert: StoaMemoryHigh
        expr: stoa_memory_used_bytes / stoa_memory_limit_bytes > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 85% of its memory."
          description: Check `stoa status --memory` for the feature group that is growing, and plan for more memory.

      - alert: StoaMemoryFull
        expr: increase(stoa_refusals_total{code="MemoryFull"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes because a node's memory is full."
          description: Add memory to the node that `stoa status` shows as full, or `stoa drop` an unused feature group.

      - alert: StoaCertificateEnds
        expr: stoa_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The node or CA certificate on {{ $labels.instance }} expires within 14 days."
          description: Replace the certificate files. No restart is needed.

      - alert: StoaNotScraped
        expr: absent(up{job="stoa"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no Stoa targets."
          description: List the nodes in a scrape job named stoa.
