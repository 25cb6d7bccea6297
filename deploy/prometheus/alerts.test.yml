# promtool test rules alerts.test.yml
# Each alert fires for the node `ill` once it has waited, and not for `well`, which is within the bound.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="stoa", instance="ill"}', values: 0x30}
      - {series: 'up{job="stoa", instance="well"}', values: 1x30}
    alert_rule_test:
      - {alertname: StoaNodeDown, eval_time: 1m, exp_alerts: []}
      - alertname: StoaNodeDown
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, instance: ill}
            exp_annotations:
              summary: ill does not answer.
              description: Bring the node back, or replace it with `stoa replica replace`, before a second one goes.

  - interval: 1m
    input_series:
      - {series: 'stoa_ready{job="stoa", instance="ill"}', values: 0x30}
      - {series: 'stoa_ready{job="stoa", instance="well"}', values: 1x30}
    alert_rule_test:
      - {alertname: StoaNodeNotReady, eval_time: 9m, exp_alerts: []}
      - alertname: StoaNodeNotReady
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: ill does not serve its share.
              description: Ask its /readyz why, and stop no other node until it does.

  - interval: 1m
    input_series:
      - {series: 'stoa_replicas_leaderless{job="stoa", instance="ill"}', values: 1 0x30}
      - {series: 'stoa_replicas_leaderless{job="stoa", instance="well"}', values: 0x30}
      - {series: 'stoa_leader_silence_seconds{job="stoa", instance="ill"}', values: 0 60+60x30}
      - {series: 'stoa_leader_silence_seconds{job="stoa", instance="well"}', values: 1x30}
    alert_rule_test:
      - {alertname: StoaNoLeader, eval_time: 1m, exp_alerts: []}
      - alertname: StoaNoLeader
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, instance: ill}
            exp_annotations:
              summary: Replicas of ill hear no leader.
              description: Bring the other nodes or the network back, and replace nothing.

  - interval: 1m
    input_series:
      - {series: 'stoa_replicas_troubled{job="stoa", instance="ill"}', values: 1x30}
      - {series: 'stoa_replicas_troubled{job="stoa", instance="well"}', values: 0x30}
    alert_rule_test:
      - {alertname: StoaReplicasTroubled, eval_time: 9m, exp_alerts: []}
      - alertname: StoaReplicasTroubled
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: Replicas of ill are out, behind or cut off.
              description: Read the cause in `stoa status`, and replace those that stay damaged.

  - interval: 1m
    input_series:
      - {series: 'stoa_replication_lag_entries{job="stoa", instance="ill"}', values: 1001x30}
      - {series: 'stoa_replication_lag_entries{job="stoa", instance="well"}', values: 1000x30}
    alert_rule_test:
      - {alertname: StoaReplicationLags, eval_time: 9m, exp_alerts: []}
      - alertname: StoaReplicationLags
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: A follower of ill is far behind.
              description: Find it in `stoa status`, and check its disk and network.

  - interval: 1m
    input_series:
      - {series: 'stoa_apply_lag_entries{job="stoa", instance="ill"}', values: 1001x30}
      - {series: 'stoa_apply_lag_entries{job="stoa", instance="well"}', values: 1000x30}
    alert_rule_test:
      - {alertname: StoaApplyLags, eval_time: 9m, exp_alerts: []}
      - alertname: StoaApplyLags
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: ill applies writes more slowly than they come.
              description: Slow the loads down with a quota, or give the node more cores.

  - interval: 1m
    input_series:
      - {series: 'stoa_moves{job="stoa", instance="ill"}', values: 1x70}
      - {series: 'stoa_moves{job="stoa", instance="well"}', values: 0x70}
    alert_rule_test:
      - {alertname: StoaMoveStuck, eval_time: 59m, exp_alerts: []}
      - alertname: StoaMoveStuck
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: Replicas have been moving for an hour.
              description: See in `stoa status` what they wait for, and bring that back or run `stoa replica abort`.

  - interval: 1m
    input_series:
      - {series: 'stoa_refusals_total{job="stoa", instance="ill", code="NoQuorum"}', values: 0+60x30}
      - {series: 'stoa_refusals_total{job="stoa", instance="well", code="NoQuorum"}', values: 0+1x30}
      - {series: 'stoa_refusals_total{job="stoa", instance="ill", code="BadKey"}', values: 0+60x30}
    alert_rule_test:
      - {alertname: StoaRequestsFail, eval_time: 9m, exp_alerts: []}
      - alertname: StoaRequestsFail
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill, code: NoQuorum}
            exp_annotations:
              summary: Requests fail at ill with NoQuorum.
              description: Look for lost nodes in `stoa status`, then for slow disks and deadlines that are too short.

  - interval: 1m
    input_series:
      - {series: 'stoa_refusals_total{job="stoa", instance="ill", code="LogFailed"}', values: 0 1x30}
      - {series: 'stoa_refusals_total{job="stoa", instance="well", code="LogFailed"}', values: 1x30}
    alert_rule_test:
      - {alertname: StoaHalted, eval_time: 0m, exp_alerts: []}
      - alertname: StoaHalted
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, instance: ill, code: LogFailed}
            exp_annotations:
              summary: ill answers with LogFailed.
              description: Read the cause in the node's log, check its disk, and restart it.

  - interval: 1m
    input_series:
      - {series: 'stoa_refusals_total{job="stoa", instance="ill", code="Overloaded"}', values: 0+60x30}
      - {series: 'stoa_refusals_total{job="stoa", instance="well", code="Overloaded"}', values: 0+1x30}
    alert_rule_test:
      - {alertname: StoaOverloaded, eval_time: 9m, exp_alerts: []}
      - alertname: StoaOverloaded
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill, code: Overloaded}
            exp_annotations:
              summary: ill turns requests away.
              description: Give the busiest project a quota, or the node more cores.

  - interval: 1m
    input_series:
      - {series: 'stoa_http_requests_total{job="stoa", instance="ill", route="/v1/search", status="200"}', values: 0+600x30}
      - {series: 'stoa_http_requests_total{job="stoa", instance="well", route="/v1/search", status="200"}', values: 0+600x30}
      - {series: 'stoa_http_requests_total{job="stoa", instance="ill", route="/v1/search", status="503"}', values: 0+12x30}
      - {series: 'stoa_http_requests_total{job="stoa", instance="well", route="/v1/search", status="503"}', values: 0+3x30}
      - {series: 'stoa_http_requests_total{job="stoa", instance="well", route="other", status="503"}', values: 0+60x30}
    alert_rule_test:
      - {alertname: StoaHttpFails, eval_time: 9m, exp_alerts: []}
      - alertname: StoaHttpFails
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: More than 1 % of API requests fail at ill.
              description: Find the route on the dashboard, and the cause in the `detail` of its answers.

  - interval: 1m
    input_series:
      - {series: 'stoa_read_duration_seconds_bucket{job="stoa", instance="ill", view="shop/rank@1", level="local", le="0.01"}', values: 0x30}
      - {series: 'stoa_read_duration_seconds_bucket{job="stoa", instance="well", view="shop/rank@1", level="local", le="0.01"}', values: 0+600x30}
      - {series: 'stoa_read_duration_seconds_bucket{job="stoa", instance="ill", view="shop/rank@1", level="local", le="0.025"}', values: 0+600x30}
      - {series: 'stoa_read_duration_seconds_bucket{job="stoa", instance="well", view="shop/rank@1", level="local", le="0.025"}', values: 0+600x30}
      - {series: 'stoa_read_duration_seconds_bucket{job="stoa", instance="ill", view="shop/rank@1", level="local", le="+Inf"}', values: 0+600x30}
      - {series: 'stoa_read_duration_seconds_bucket{job="stoa", instance="well", view="shop/rank@1", level="local", le="+Inf"}', values: 0+600x30}
    alert_rule_test:
      - {alertname: StoaReadsSlow, eval_time: 9m, exp_alerts: []}
      - alertname: StoaReadsSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: More than 1 % of local reads take over 10 ms at ill.
              description: Find the view on the dashboard, and check that the node has free cores and CAP_SYS_NICE.

  - interval: 1m
    input_series:
      - {series: 'stoa_read_age_seconds_bucket{job="stoa", instance="ill", view="shop/rank@1", le="5"}', values: 0x30}
      - {series: 'stoa_read_age_seconds_bucket{job="stoa", instance="well", view="shop/rank@1", le="5"}', values: 0+6000x30}
      - {series: 'stoa_read_age_seconds_bucket{job="stoa", instance="ill", view="shop/rank@1", le="30"}', values: 0+6000x30}
      - {series: 'stoa_read_age_seconds_bucket{job="stoa", instance="well", view="shop/rank@1", le="30"}', values: 0+6000x30}
      - {series: 'stoa_read_age_seconds_bucket{job="stoa", instance="ill", view="shop/rank@1", le="+Inf"}', values: 0+6000x30}
      - {series: 'stoa_read_age_seconds_bucket{job="stoa", instance="well", view="shop/rank@1", le="+Inf"}', values: 0+6000x30}
      - {series: 'stoa_read_age_seconds_count{job="stoa", instance="ill", view="shop/rank@1"}', values: 0+6000x30}
      - {series: 'stoa_read_age_seconds_count{job="stoa", instance="well", view="shop/rank@1"}', values: 0+6000x30}
    alert_rule_test:
      - {alertname: StoaReadsOld, eval_time: 9m, exp_alerts: []}
      - alertname: StoaReadsOld
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: More than 10 % of reads at ill may be over 5 s behind.
              description: Check the network between this node and the other zones.

  - interval: 1m
    input_series:
      - {series: 'stoa_log_fsync_duration_seconds_bucket{job="stoa", instance="ill", le="0.05"}', values: 0x30}
      - {series: 'stoa_log_fsync_duration_seconds_bucket{job="stoa", instance="well", le="0.05"}', values: 0+600x30}
      - {series: 'stoa_log_fsync_duration_seconds_bucket{job="stoa", instance="ill", le="0.1"}', values: 0+600x30}
      - {series: 'stoa_log_fsync_duration_seconds_bucket{job="stoa", instance="well", le="0.1"}', values: 0+600x30}
      - {series: 'stoa_log_fsync_duration_seconds_bucket{job="stoa", instance="ill", le="+Inf"}', values: 0+600x30}
      - {series: 'stoa_log_fsync_duration_seconds_bucket{job="stoa", instance="well", le="+Inf"}', values: 0+600x30}
    alert_rule_test:
      - {alertname: StoaFsyncSlow, eval_time: 9m, exp_alerts: []}
      - alertname: StoaFsyncSlow
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: More than 1 % of the log's syncs take over 50 ms at ill.
              description: Take other work off the device of `data_dir`, or use a faster one.

  - interval: 1m
    input_series:
      - {series: 'stoa_log_full{job="stoa", instance="ill"}', values: 1 1 0x30}
      - {series: 'stoa_log_full{job="stoa", instance="well"}', values: 0x30}
      - {series: 'stoa_refusals_total{job="stoa", instance="ill", code="DiskFull"}', values: 0 0+5x30}
      - {series: 'stoa_refusals_total{job="stoa", instance="well", code="DiskFull"}', values: 5x30}
    alert_rule_test:
      - {alertname: StoaLogFull, eval_time: 2m, exp_alerts: []}
      - alertname: StoaLogFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, instance: ill}
            exp_annotations:
              summary: ill refuses writes, as its log or device is full.
              description: Make room under `data_dir`, or raise `log.live_mib_max`.

  - interval: 1m
    input_series:
      - {series: 'stoa_memory_used_bytes{job="stoa", instance="ill"}', values: 86x30}
      - {series: 'stoa_memory_used_bytes{job="stoa", instance="well"}', values: 85x30}
      - {series: 'stoa_memory_limit_bytes{job="stoa", instance="ill"}', values: 100x30}
      - {series: 'stoa_memory_limit_bytes{job="stoa", instance="well"}', values: 100x30}
    alert_rule_test:
      - {alertname: StoaMemoryHigh, eval_time: 9m, exp_alerts: []}
      - alertname: StoaMemoryHigh
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: ill uses over 85 % of its memory.
              description: See in `stoa status --memory` which group grows, and plan for more memory.

  - interval: 1m
    input_series:
      - {series: 'stoa_refusals_total{job="stoa", instance="ill", code="MemoryFull"}', values: 0 1x30}
      - {series: 'stoa_refusals_total{job="stoa", instance="well", code="MemoryFull"}', values: 1x30}
    alert_rule_test:
      - {alertname: StoaMemoryFull, eval_time: 0m, exp_alerts: []}
      - alertname: StoaMemoryFull
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, instance: ill, code: MemoryFull}
            exp_annotations:
              summary: ill refuses writes, as a node's memory is full.
              description: Give the node that `stoa status` shows as full more memory, or `stoa drop` a group that nobody needs.

  - interval: 1m
    input_series:
      - {series: 'stoa_certificate_expiry_timestamp_seconds{job="stoa", instance="ill"}', values: 1123200x30}
      - {series: 'stoa_certificate_expiry_timestamp_seconds{job="stoa", instance="well"}', values: 1296000x30}
    alert_rule_test:
      - {alertname: StoaCertificateEnds, eval_time: 9m, exp_alerts: []}
      - alertname: StoaCertificateEnds
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: The certificate of ill, or its authority, ends within 14 days.
              description: Put new files in the place of the old ones, which needs no restart.

  - interval: 1m
    alert_rule_test:
      - {alertname: StoaNotScraped, eval_time: 4m, exp_alerts: []}
      - alertname: StoaNotScraped
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa}
            exp_annotations:
              summary: Prometheus knows no node of Stoa.
              description: List the nodes in a scrape job that is called stoa.
