# promtool test rules alerts.test.yml
# Each alert fires for the node `ill` after its `for` duration, and not for `well`, which is within the threshold.
# Jobs other than `stoa` are clusters for which the alert must not fire.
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
              summary: ill is not responding.
              description: Restart the node, with an empty data directory if its disk is lost. Do not stop nodes in other zones.
              runbook: docs/operations/runbook.md#stoanodedown

  # The pod `ill` is pending from minute 5. Its node is removed at minute 15, and all pods are pending from minute 20,
  # which only StoaNotScraped reports.
  - interval: 1m
    input_series:
      - {series: 'up{job="stoa", instance="ill"}', values: 1x4 stale}
      - {series: 'up{job="stoa", instance="well"}', values: 1x19 stale}
      - {series: 'stoa_nodes{job="stoa", instance="well"}', values: 2x14 1x4 stale}
      - {series: 'stoa_peers_unreachable{job="stoa", instance="well"}', values: 0x4 1x9 0x4 stale}
    alert_rule_test:
      - {alertname: StoaNodeDown, eval_time: 6m, exp_alerts: []}
      - alertname: StoaNodeDown
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa}
            exp_annotations:
              summary: A node without a scrape target is not responding.
              description: Restart the node, with an empty data directory if its disk is lost. Do not stop nodes in other zones.
              runbook: docs/operations/runbook.md#stoanodedown
      - {alertname: StoaPeersUnreachable, eval_time: 10m, exp_alerts: []}
      - {alertname: StoaNodeDown, eval_time: 16m, exp_alerts: []}
      - {alertname: StoaNodeDown, eval_time: 30m, exp_alerts: []}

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
              summary: ill is not ready.
              description: Check its /readyz for the reason. Run `stoa node can-stop` before you stop another node.
              runbook: docs/operations/runbook.md#stoanodenotready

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
              summary: Replicas on ill have no contact with a leader.
              description: Restore the other nodes or the network. Do not replace any replicas.
              runbook: docs/operations/runbook.md#stoanoleader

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
              summary: Replicas on ill have failed, are catching up, or cannot reach their peers.
              description: Check `stoa node list` for the cause. If its replicas keep failing, replace its disk.
              runbook: docs/operations/runbook.md#stoareplicastroubled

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
              runbook: docs/operations/runbook.md#stoareplicationlags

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
              summary: ill applies writes more slowly than they arrive.
              description: Throttle bulk loads with a quota, or give the node more cores.
              runbook: docs/operations/runbook.md#stoaapplylags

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
              description: Check `stoa placement status`. Restore the nodes involved, or raise the transfer rate limit.
              runbook: docs/operations/runbook.md#stoamovestuck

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
              summary: Requests are failing on ill with NoQuorum.
              description: Check `stoa status` for failed nodes, then look for slow disks and deadlines that are too short.
              runbook: docs/operations/runbook.md#stoarequestsfail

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
              summary: ill is returning LogFailed.
              description: Find the cause in the node's log, check its disk, and restart it.
              runbook: docs/operations/runbook.md#stoahalted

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
              summary: ill is overloaded and rejecting requests.
              description: Set a quota on the busiest project, or add the nodes that `stoa capacity` recommends.
              runbook: docs/operations/runbook.md#stoaoverloaded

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
              summary: More than 1% of API requests are failing on ill.
              description: Find the route on the dashboard, and the cause in the `detail` field of its responses.
              runbook: docs/operations/runbook.md#stoahttpfails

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
              summary: More than 1% of local reads take over 10 ms on ill.
              description: Find the view on the dashboard, and check that the node has free cores and CAP_SYS_NICE.
              runbook: docs/operations/runbook.md#stoareadsslow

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
              summary: More than 10% of reads on ill may be stale by over 5 s.
              description: Check the network between this node and the other zones.
              runbook: docs/operations/runbook.md#stoareadsold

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
              summary: More than 1% of write-ahead log fsyncs take over 50 ms on ill.
              description: Move other workloads off the disk that holds `data_dir`, or use a faster disk.
              runbook: docs/operations/runbook.md#stoafsyncslow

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
              summary: ill is rejecting writes because its write-ahead log or disk is full.
              description: Free disk space under `data_dir`, or raise `log.live_mib_max`.
              runbook: docs/operations/runbook.md#stoalogfull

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
              summary: ill uses over 85% of its memory.
              description: Check `stoa status --memory` for the feature group that is growing, and add memory or nodes.
              runbook: docs/operations/runbook.md#stoamemoryhigh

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
              summary: ill is rejecting writes because a node's memory is full.
              description: Add memory or nodes to the zone of the full node, or `stoa drop` an unused feature group.
              runbook: docs/operations/runbook.md#stoamemoryfull

  - interval: 1m
    input_series:
      - {series: 'stoa_node_fault{job="stoa", instance="ill", cause="clock_skew"}', values: 1x30}
      - {series: 'stoa_node_fault{job="stoa", instance="well", cause="clock_skew"}', values: 0x30}
    alert_rule_test:
      - {alertname: StoaClockSkew, eval_time: 0m, exp_alerts: []}
      - {alertname: StoaNodeFault, eval_time: 5m, exp_alerts: []}
      - alertname: StoaClockSkew
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill, cause: clock_skew}
            exp_annotations:
              summary: The clock of ill disagrees with the cluster.
              description: Check `stoa status`, and correct the clock before restarting any node.
              runbook: docs/operations/runbook.md#stoaclockskew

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
              summary: The node or CA certificate on ill expires within 14 days.
              description: Replace the certificate files. No restart is needed.
              runbook: docs/operations/runbook.md#stoacertificateends

  - interval: 1m
    alert_rule_test:
      - {alertname: StoaNotScraped, eval_time: 4m, exp_alerts: []}
      - alertname: StoaNotScraped
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa}
            exp_annotations:
              summary: Prometheus has no Stoa targets.
              description: List the nodes in a scrape job named stoa.
              runbook: docs/operations/runbook.md#stoanotscraped

  - interval: 1m
    input_series:
      - {series: 'stoa_node_fault{job="stoa", instance="ill", cause="lagging"}', values: 1x90}
      - {series: 'stoa_node_fault{job="stoa", instance="ill", cause="disk_full"}', values: 0x90}
      - {series: 'stoa_node_fault{job="stoa", instance="well", cause="catching_up"}', values: 1x90}
    alert_rule_test:
      - {alertname: StoaNodeFault, eval_time: 1m, exp_alerts: []}
      - alertname: StoaNodeFault
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill, cause: lagging}
            exp_annotations:
              summary: ill is unhealthy (lagging).
              description: Check `stoa node list` for details, and look up the cause in the runbook.
              runbook: docs/operations/runbook.md#stoanodefault

  - interval: 1m
    input_series:
      - {series: 'stoa_cluster_healthy{job="stoa", instance="ill"}', values: 0x90}
      - {series: 'stoa_cluster_healthy{job="stoa", instance="well"}', values: 0x90}
      - {series: 'stoa_cluster_healthy{job="other", instance="well"}', values: 1x90}
      - {series: 'stoa_cluster_healthy{job="other", instance="removed"}', values: 0x90}
    alert_rule_test:
      - {alertname: StoaClusterUnhealthy, eval_time: 14m, exp_alerts: []}
      - alertname: StoaClusterUnhealthy
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa}
            exp_annotations:
              summary: The cluster may not tolerate another failure.
              description: Stop all maintenance, and fix the faults that `stoa node list` shows.
              runbook: docs/operations/runbook.md#stoaclusterunhealthy

  - interval: 1m
    input_series:
      - {series: 'stoa_peers_unreachable{job="stoa", instance="ill"}', values: 1x90}
      - {series: 'stoa_peers_unreachable{job="stoa", instance="well"}', values: 0x90}
      - {series: 'up{job="stoa", instance="ill"}', values: 1x90}
      - {series: 'stoa_nodes{job="stoa", instance="ill"}', values: 1x90}
      - {series: 'stoa_peers_unreachable{job="other", instance="well"}', values: 1x90}
      - {series: 'up{job="other", instance="stopped"}', values: 0x90}
    alert_rule_test:
      - {alertname: StoaPeersUnreachable, eval_time: 1m, exp_alerts: []}
      - alertname: StoaPeersUnreachable
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, instance: ill}
            exp_annotations:
              summary: ill cannot reach some of its peers.
              description: Find the peer in `stoa node list`, and check its address and UDP connectivity.
              runbook: docs/operations/runbook.md#stoapeersunreachable

  - interval: 1m
    input_series:
      - {series: 'stoa_nodes_lost{job="stoa", instance="ill"}', values: 1x90}
      - {series: 'stoa_nodes_lost{job="stoa", instance="well"}', values: 1x90}
      - {series: 'stoa_nodes_lost{job="other", instance="ill"}', values: 0x90}
    alert_rule_test:
      - {alertname: StoaNodeLost, eval_time: 1m, exp_alerts: []}
      - alertname: StoaNodeLost
        eval_time: 4m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: A node has been declared lost.
              description: Restore it, or run `stoa node remove` once its replicas are rebuilt in its zone.
              runbook: docs/operations/runbook.md#stoanodelost

  - interval: 1m
    input_series:
      - {series: 'stoa_placement_moves_left{job="stoa", instance="ill"}', values: 5x90}
      - {series: 'stoa_moves{job="stoa", instance="ill"}', values: 0x90}
      - {series: 'stoa_placement_paused{job="stoa", instance="ill"}', values: 0x90}
      - {series: 'stoa_placement_moves_left{job="moving", instance="ill"}', values: 5x90}
      - {series: 'stoa_moves{job="moving", instance="ill"}', values: 1x90}
      - {series: 'stoa_placement_paused{job="moving", instance="ill"}', values: 0x90}
      - {series: 'stoa_placement_moves_left{job="paused", instance="ill"}', values: 5x90}
      - {series: 'stoa_moves{job="paused", instance="ill"}', values: 0x90}
      - {series: 'stoa_placement_paused{job="paused", instance="ill"}', values: 1x90}
      - {series: 'stoa_placement_moves_left{job="settled", instance="ill"}', values: 0x90}
      - {series: 'stoa_moves{job="settled", instance="ill"}', values: 0x90}
      - {series: 'stoa_placement_paused{job="settled", instance="ill"}', values: 0x90}
    alert_rule_test:
      - {alertname: StoaPlacementStuck, eval_time: 14m, exp_alerts: []}
      - alertname: StoaPlacementStuck
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: Replicas need to move, but no move can start.
              description: Check `stoa placement status` for the reason. The zone may need another node.
              runbook: docs/operations/runbook.md#stoaplacementstuck

  - interval: 1m
    input_series:
      - {series: 'stoa_placement_paused{job="stoa", instance="ill"}', values: 1x90}
      - {series: 'stoa_placement_paused{job="other", instance="ill"}', values: 0x90}
    alert_rule_test:
      - {alertname: StoaPlacementPaused, eval_time: 59m, exp_alerts: []}
      - alertname: StoaPlacementPaused
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: Placement has been paused for an hour, so lost nodes are not repaired.
              description: Run `stoa placement resume` when maintenance is over.
              runbook: docs/operations/runbook.md#stoaplacementpaused

  - interval: 1m
    input_series:
      - {series: 'stoa_capacity_wanted_nodes{job="stoa", instance="ill", pool="shared", zone="a"}', values: 3x90}
      - {series: 'stoa_capacity_nodes{job="stoa", instance="ill", pool="shared", zone="a"}', values: 2x90}
      - {series: 'stoa_capacity_wanted_nodes{job="stoa", instance="ill", pool="shared", zone="b"}', values: 2x90}
      - {series: 'stoa_capacity_nodes{job="stoa", instance="ill", pool="shared", zone="b"}', values: 2x90}
      - {series: 'stoa_capacity_wanted_nodes{job="stoa", instance="ill", pool="shared", zone="c"}', values: 1x90}
      - {series: 'stoa_capacity_nodes{job="stoa", instance="ill", pool="shared", zone="c"}', values: 2x90}
    alert_rule_test:
      - {alertname: StoaCapacityShort, eval_time: 44m, exp_alerts: []}
      - alertname: StoaCapacityShort
        eval_time: 47m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, pool: shared, zone: a}
            exp_annotations:
              summary: Pool shared needs more nodes in zone a.
              description: Check `stoa capacity` for the reason, and add nodes to the zone.
              runbook: docs/operations/runbook.md#stoacapacityshort

  - interval: 1m
    input_series:
      - {series: 'stoa_backup_age_seconds{job="stoa", instance="ill"}', values: 93660+60x90}
      - {series: 'stoa_backup_age_seconds{job="daily", instance="well"}', values: 86400+60x90}
      - {series: 'stoa_backup_age_seconds{job="daily", instance="lagging"}', values: 172800+60x90}
    alert_rule_test:
      - {alertname: StoaBackupOld, eval_time: 59m, exp_alerts: []}
      - alertname: StoaBackupOld
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: The cluster has no complete backup from the last 26 hours.
              description: Check the job that runs `stoa backup`, or schedule one.
              runbook: docs/operations/runbook.md#stoabackupold

  - interval: 1m
    input_series:
      - {series: 'stoa_external_record{job="stoa", instance="ill", state="failing"}', values: 1x30}
      - {series: 'stoa_external_record{job="brief", instance="well", state="failing"}', values: 1x10 0x20}
      - {series: 'stoa_external_record{job="without", instance="well", state="none"}', values: 1x30}
    alert_rule_test:
      - {alertname: StoaExternalRecordFailing, eval_time: 14m, exp_alerts: []}
      - alertname: StoaExternalRecordFailing
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: The external record of revocations and erasures cannot be compared or written.
              description: Revoked access and erased rows can come back. `stoa status` shows the cause.
              runbook: docs/operations/runbook.md#stoaexternalrecordfailing

  # The first backup completes after 70 minutes.
  - interval: 1m
    input_series:
      - {series: 'stoa_backup_age_seconds{job="stoa", instance="ill"}', values: Inf+0x69 60+60x20}
    alert_rule_test:
      - {alertname: StoaBackupOld, eval_time: 71m, exp_alerts: []}
      - alertname: StoaBackupOld
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: The cluster has no complete backup from the last 26 hours.
              description: Check the job that runs `stoa backup`, or schedule one.
              runbook: docs/operations/runbook.md#stoabackupold

  - interval: 1m
    input_series:
      - {series: 'stoa_restore_pending_groups{job="stoa", instance="ill"}', values: 2x90}
      - {series: 'stoa_restore_pending_groups{job="finished", instance="well"}', values: 2x50 0x40}
      - {series: 'stoa_restore_pending_groups{job="finished", instance="lagging"}', values: 2x90}
    alert_rule_test:
      - {alertname: StoaRestoreUnfinished, eval_time: 59m, exp_alerts: []}
      - alertname: StoaRestoreUnfinished
        eval_time: 62m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: A restore has been unfinished for an hour, so reads may miss rows.
              description: If `stoa restore` is no longer running, run the same command again.
              runbook: docs/operations/runbook.md#stoarestoreunfinished

  # In the source tests, the metadata leader changes from `old` to `new`, and neither has a sample at 2m.
  - interval: 1m
    input_series:
      - {series: 'stoa_source_state{job="stoa", instance="old", source="shop/ill", state="stopped"}', values: 1 1 stale}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/ill", state="stopped"}', values: _x3 1x20}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/brief", state="stopped"}', values: _x3 1 0x20}
      - {series: 'stoa_source_state{job="stoa", instance="old", source="shop/paused", state="paused"}', values: 1x20}
    alert_rule_test:
      - {alertname: StoaSourceStopped, eval_time: 2m, exp_alerts: []}
      - alertname: StoaSourceStopped
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, source: shop/ill}
            exp_annotations:
              summary: Source shop/ill has stopped.
              description: Find the cause in `stoa source status`, fix it, and resume or rewind the source.
              runbook: docs/operations/runbook.md#stoasourcestopped

  - interval: 1m
    input_series:
      - {series: 'stoa_source_state{job="stoa", instance="old", source="shop/ill", state="stalled"}', values: 1 1 stale}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/ill", state="stalled"}', values: _x3 1x20}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/brief", state="stalled"}', values: _x3 1 0x20}
      - {series: 'stoa_source_state{job="stoa", instance="old", source="shop/paused", state="paused"}', values: 1x20}
    alert_rule_test:
      - {alertname: StoaSourceStalled, eval_time: 9m, exp_alerts: []}
      - alertname: StoaSourceStalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, source: shop/ill}
            exp_annotations:
              summary: The workers of source shop/ill cannot make progress.
              description: Find the cause in `stoa source status`. The workers continue once it is fixed.
              runbook: docs/operations/runbook.md#stoasourcestalled

  - interval: 1m
    input_series:
      - {series: 'stoa_source_state{job="stoa", instance="old", source="shop/ill", state="no_worker"}', values: 1 1 stale}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/ill", state="no_worker"}', values: _x3 1x20}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/brief", state="no_worker"}', values: _x3 1 0x20}
      - {series: 'stoa_source_state{job="stoa", instance="old", source="shop/paused", state="paused"}', values: 1x20}
    alert_rule_test:
      - {alertname: StoaSourceNoWorker, eval_time: 4m, exp_alerts: []}
      - alertname: StoaSourceNoWorker
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, source: shop/ill}
            exp_annotations:
              summary: No worker is running source shop/ill.
              description: Start `stoa ingest` with permission to write the source's feature group.
              runbook: docs/operations/runbook.md#stoasourcenoworker

  - interval: 1m
    input_series:
      - {series: 'stoa_source_delay_seconds{job="stoa", instance="old", source="shop/ill"}', values: 400 400 stale}
      - {series: 'stoa_source_delay_seconds{job="stoa", instance="new", source="shop/ill"}', values: _x3 400x20}
      - {series: 'stoa_source_state{job="stoa", instance="old", source="shop/ill", state="running"}', values: 1 1 stale}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/ill", state="running"}', values: _x3 1x20}
      - {series: 'stoa_source_delay_seconds{job="stoa", instance="new", source="shop/well"}', values: _x3 200x20}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/well", state="running"}', values: _x3 1x20}
      - {series: 'stoa_source_delay_seconds{job="stoa", instance="new", source="shop/paused"}', values: _x3 400x20}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/paused", state="running"}', values: _x3 0x20}
      - {series: 'stoa_source_state{job="stoa", instance="new", source="shop/paused", state="paused"}', values: _x3 1x20}
    alert_rule_test:
      - {alertname: StoaSourceDelayed, eval_time: 9m, exp_alerts: []}
      - alertname: StoaSourceDelayed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, source: shop/ill}
            exp_annotations:
              summary: Source shop/ill is more than 5 minutes behind its topic.
              description: Check `stoa source status` for the partitions that lag, and add workers or raise the project's quota.
              runbook: docs/operations/runbook.md#stoasourcedelayed
      - alertname: StoaSourceDelayed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, source: shop/ill}
            exp_annotations:
              summary: Source shop/ill is more than 5 minutes behind its topic.
              description: Check `stoa source status` for the partitions that lag, and add workers or raise the project's quota.
              runbook: docs/operations/runbook.md#stoasourcedelayed

  - interval: 1m
    input_series:
      - {series: 'stoa_source_dead_letters_total{job="stoa", instance="old", source="shop/ill"}', values: 7 7 stale}
      - {series: 'stoa_source_dead_letters_total{job="stoa", instance="new", source="shop/ill"}', values: _x3 8x40}
      - {series: 'stoa_source_dead_letters_total{job="stoa", instance="old", source="shop/well"}', values: 7 7 stale}
      - {series: 'stoa_source_dead_letters_total{job="stoa", instance="new", source="shop/well"}', values: _x3 7x40}
      - {series: 'stoa_source_dead_letters_total{job="stoa", instance="new", source="shop/rewound"}', values: _x3 7 0x40}
      - {series: 'stoa_source_dead_letters_total{job="stoa", instance="new", source="shop/created"}', values: _x10 0 5x30}
    alert_rule_test:
      - {alertname: StoaSourceDeadLetters, eval_time: 10m, exp_alerts: []}
      - alertname: StoaSourceDeadLetters
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, source: shop/ill}
            exp_annotations:
              summary: Source shop/ill is sending records to its dead-letter topic.
              description: Read the reasons in the dead-letter topic, and fix the producer or the source's definition.
              runbook: docs/operations/runbook.md#stoasourcedeadletters
          - exp_labels: {severity: warning, job: stoa, source: shop/created}
            exp_annotations:
              summary: Source shop/created is sending records to its dead-letter topic.
              description: Read the reasons in the dead-letter topic, and fix the producer or the source's definition.
              runbook: docs/operations/runbook.md#stoasourcedeadletters
      - {alertname: StoaSourceDeadLetters, eval_time: 30m, exp_alerts: []}

  - interval: 1m
    input_series:
      - {series: 'stoa_source_mismatches{job="stoa", instance="a", source="shop/ill"}', values: 1x70}
      - {series: 'stoa_source_mismatches{job="stoa", instance="a", source="shop/well"}', values: 1x30 0x40}
    alert_rule_test:
      - {alertname: StoaSourceMismatch, eval_time: 30m, exp_alerts: []}
      - alertname: StoaSourceMismatch
        eval_time: 65m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, source: shop/ill}
            exp_annotations:
              summary: Source shop/ill does not match the records of its topic.
              description: Read the warnings of `stoa source status`, and fix the producer or the source's definition.
              runbook: docs/operations/runbook.md#stoasourcemismatch

  - interval: 1m
    input_series:
      - {series: 'stoa_history_state{job="stoa", instance="old", group="shop/ill@1", state="no_archiver"}', values: 1 1 stale}
      - {series: 'stoa_history_state{job="stoa", instance="new", group="shop/ill@1", state="no_archiver"}', values: _x3 1x20}
      - {series: 'stoa_history_state{job="stoa", instance="new", group="shop/brief@1", state="no_archiver"}', values: _x3 1 0x20}
    alert_rule_test:
      - {alertname: StoaHistoryNoArchiver, eval_time: 4m, exp_alerts: []}
      - alertname: StoaHistoryNoArchiver
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, group: shop/ill@1}
            exp_annotations:
              summary: No archiver is writing the history of shop/ill@1.
              description: Start `stoa archive` before the nodes discard the changes that it has not read.
              runbook: docs/operations/runbook.md#stoahistorynoarchiver

  - interval: 1m
    input_series:
      - {series: 'stoa_history_state{job="stoa", instance="old", group="shop/ill@1", state="stalled"}', values: 1 1 stale}
      - {series: 'stoa_history_state{job="stoa", instance="new", group="shop/ill@1", state="stalled"}', values: _x3 1x20}
      - {series: 'stoa_history_state{job="stoa", instance="new", group="shop/brief@1", state="stalled"}', values: _x3 1 0x20}
    alert_rule_test:
      - {alertname: StoaHistoryStalled, eval_time: 4m, exp_alerts: []}
      - alertname: StoaHistoryStalled
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, group: shop/ill@1}
            exp_annotations:
              summary: The archiver of shop/ill@1 cannot make progress.
              description: Find the cause in `stoa history status`. The archiver continues once it is fixed.
              runbook: docs/operations/runbook.md#stoahistorystalled

  - interval: 1m
    input_series:
      - {series: 'stoa_history_open_gaps{job="stoa", instance="old", group="shop/ill@1"}', values: 1 1 stale}
      - {series: 'stoa_history_open_gaps{job="stoa", instance="new", group="shop/ill@1"}', values: _x3 1x20}
      - {series: 'stoa_history_open_gaps{job="stoa", instance="new", group="shop/brief@1"}', values: _x3 1 0x20}
    alert_rule_test:
      - {alertname: StoaHistoryGap, eval_time: 2m, exp_alerts: []}
      - alertname: StoaHistoryGap
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, group: shop/ill@1}
            exp_annotations:
              summary: The history of shop/ill@1 has an open gap.
              description: Review it with `stoa history gaps`, backfill what you can, and accept it.
              runbook: docs/operations/runbook.md#stoahistorygap

  - interval: 1m
    input_series:
      - {series: 'stoa_federation_sync_age_seconds{job="stoa", instance="old", member="failing"}', values: 61 61 stale}
      - {series: 'stoa_federation_sync_age_seconds{job="stoa", instance="new", member="failing"}', values: _x2 Inf Inf Inf Inf}
      - {series: 'stoa_federation_sync_age_seconds{job="stoa", instance="new", member="brief"}', values: 61 60x20}
    alert_rule_test:
      - {alertname: StoaFederationSyncOld, eval_time: 4m, exp_alerts: []}
      - alertname: StoaFederationSyncOld
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, member: failing}
            exp_annotations:
              summary: Member failing is not synchronizing with the home cluster.
              description: Revocations do not reach it. Run `stoa federation status` in the member.
              runbook: docs/operations/runbook.md#stoafederationsyncold

  - interval: 1m
    input_series:
      - {series: 'stoa_federation_sync_problems{job="stoa", instance="old", member="failing"}', values: 1 1 stale}
      - {series: 'stoa_federation_sync_problems{job="stoa", instance="new", member="failing"}', values: _x2 1x20}
      - {series: 'stoa_federation_sync_problems{job="stoa", instance="new", member="brief"}', values: 1 0x20}
    alert_rule_test:
      - {alertname: StoaFederationSyncProblems, eval_time: 4m, exp_alerts: []}
      - alertname: StoaFederationSyncProblems
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, member: failing}
            exp_annotations:
              summary: Member failing cannot apply all changes from the home cluster.
              description: Run `stoa federation status` as admin to list the problems.
              runbook: docs/operations/runbook.md#stoafederationsyncproblems

  - interval: 1m
    input_series:
      - {series: 'stoa_mirror_state{job="stoa", instance="old", group="shop/failing@1", state="stalled"}', values: 1 1 stale}
      - {series: 'stoa_mirror_state{job="stoa", instance="new", group="shop/failing@1", state="stalled"}', values: _x2 1x20}
      - {series: 'stoa_mirror_state{job="stoa", instance="new", group="shop/brief@1", state="stalled"}', values: 1 0x20}
      - {series: 'stoa_mirror_state{job="stoa", instance="new", group="shop/brief@1", state="streaming"}', values: 0 1x20}
    alert_rule_test:
      - {alertname: StoaMirrorStalled, eval_time: 4m, exp_alerts: []}
      - alertname: StoaMirrorStalled
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, group: shop/failing@1}
            exp_annotations:
              summary: The mirror of shop/failing@1 cannot make progress.
              description: Find the cause in `stoa federation status`. The mirror continues once it is fixed.
              runbook: docs/operations/runbook.md#stoamirrorstalled

  - interval: 1m
    input_series:
      - {series: 'stoa_mirror_lag_seconds{job="stoa", instance="old", group="shop/failing@1"}', values: 31 31 stale}
      - {series: 'stoa_mirror_lag_seconds{job="stoa", instance="new", group="shop/failing@1"}', values: _x2 31x20}
      - {series: 'stoa_mirror_lag_seconds{job="stoa", instance="new", group="shop/brief@1"}', values: 31 30x20}
    alert_rule_test:
      - {alertname: StoaMirrorLagging, eval_time: 4m, exp_alerts: []}
      - alertname: StoaMirrorLagging
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, group: shop/failing@1}
            exp_annotations:
              summary: The mirror of shop/failing@1 is more than 30 seconds behind its source.
              description: Reads return old values. Check the write rate at the source and the CPU of the metadata leader.
              runbook: docs/operations/runbook.md#stoamirrorlagging

  - interval: 1m
    input_series:
      - {series: 'stoa_unchecked_events_total{job="stoa", instance="a", group="shop/busy@1"}', values: _x2 7x30}
      - {series: 'stoa_unchecked_events_total{job="stoa", instance="a", group="shop/calm@1"}', values: 0x30}
    alert_rule_test:
      - {alertname: StoaUncheckedEvents, eval_time: 25m, exp_alerts: []}
      - alertname: StoaUncheckedEvents
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, group: shop/busy@1}
            exp_annotations:
              summary: shop/busy@1 counted events without a duplicate check.
              description: If events may have been sent twice, run `stoa rebuild`, with a higher `event_id` limit or horizon.
              runbook: docs/operations/runbook.md#stoauncheckedevents

  # The data alerts span a change of the metadata leader, with one scrape missing.
  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="stale", reason="group", project="shop", owner="pricing", group="shop/prices@1"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="stale", reason="group", project="shop", owner="pricing", group="shop/prices@1"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="stale", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaGroupStale, eval_time: 5m, exp_alerts: []}
      - {alertname: StoaGroupStale, eval_time: 98m, exp_alerts: []}
      - alertname: StoaGroupStale
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/prices@1}
            exp_annotations:
              summary: shop/prices@1 misses its freshness target.
              description: Run `stoa health`, and restart the job or source that writes it.
              runbook: docs/operations/runbook.md#stoagroupstale

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="stale", reason="feature", project="shop", owner="pricing", group="shop/prices@1", feature="price"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="stale", reason="feature", project="shop", owner="pricing", group="shop/prices@1", feature="price"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="stale", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaFeatureStale, eval_time: 5m, exp_alerts: []}
      - {alertname: StoaFeatureStale, eval_time: 98m, exp_alerts: []}
      - alertname: StoaFeatureStale
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/prices@1, feature: price}
            exp_annotations:
              summary: price of shop/prices@1 misses its freshness target.
              description: Run `stoa health`, and restart the job that writes this feature.
              runbook: docs/operations/runbook.md#stoafeaturestale

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="empty", reason="no_rows", project="shop", owner="pricing", group="shop/prices@1"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="empty", reason="no_rows", project="shop", owner="pricing", group="shop/prices@1"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="empty", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaGroupEmpty, eval_time: 30m, exp_alerts: []}
      - {alertname: StoaGroupEmpty, eval_time: 98m, exp_alerts: []}
      - alertname: StoaGroupEmpty
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/prices@1}
            exp_annotations:
              summary: shop/prices@1 has no rows, but views use it.
              description: Load it, or start its source.
              runbook: docs/operations/runbook.md#stoagroupempty

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="missing_rows", reason="rise", project="shop", owner="ranking", view="shop/rank@1", group="shop/prices@1"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="missing_rows", reason="rise", project="shop", owner="ranking", view="shop/rank@1", group="shop/prices@1"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="missing_rows", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaRowsMissing, eval_time: 10m, exp_alerts: []}
      - {alertname: StoaRowsMissing, eval_time: 98m, exp_alerts: []}
      - alertname: StoaRowsMissing
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: ranking, view: shop/rank@1, group: shop/prices@1}
            exp_annotations:
              summary: shop/rank@1 finds fewer rows than usual in shop/prices@1.
              description: Check the last load, the TTL, and the keys that callers send.
              runbook: docs/operations/runbook.md#stoarowsmissing

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="failing", reason="check", project="shop", owner="pricing", group="shop/prices@1", check="price_range"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="failing", reason="check", project="shop", owner="pricing", group="shop/prices@1", check="price_range"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="failing", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaCheckFailing, eval_time: 0m, exp_alerts: []}
      - {alertname: StoaCheckFailing, eval_time: 98m, exp_alerts: []}
      - alertname: StoaCheckFailing
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/prices@1, check: price_range}
            exp_annotations:
              summary: Rows for shop/prices@1 fail the check price_range.
              description: Run `stoa health` for the counts and the remedy.
              runbook: docs/operations/runbook.md#stoacheckfailing

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="failing", reason="load", project="shop", owner="pricing", group="shop/prices@1"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="failing", reason="load", project="shop", owner="pricing", group="shop/prices@1"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="failing", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaLoadFailed, eval_time: 15m, exp_alerts: []}
      - {alertname: StoaLoadFailed, eval_time: 98m, exp_alerts: []}
      - alertname: StoaLoadFailed
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/prices@1}
            exp_annotations:
              summary: The last load of shop/prices@1 did not finish.
              description: See `stoa loads` and the output of the job, then run it again as `stoa health` advises.
              runbook: docs/operations/runbook.md#stoaloadfailed

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="a", kind="failing", reason="table", project="shop", owner="pricing", group="shop/prices@1"}', values: _ 1x20 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="failing", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaTableDiffers, eval_time: 30m, exp_alerts: []}
      - alertname: StoaTableDiffers
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/prices@1}
            exp_annotations:
              summary: shop/prices@1 differs from the Delta table that it is loaded from.
              description: Run `stoa health` for the lost columns or skipped rows, and the remedy.
              runbook: docs/operations/runbook.md#stoatablediffers

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="a", kind="failing", reason="takeover", project="shop", owner="pricing", group="shop/stock@1"}', values: _ 1x20 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="a", kind="failing", reason="refill", project="shop", owner="pricing", group="shop/prices@1"}', values: _ 1x20 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="a", kind="failing", reason="rebuild", project="shop", owner="pricing", group="shop/buys@1"}', values: _ 1x20 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="a", kind="failing", reason="correction", project="shop", owner="pricing", group="shop/views@1"}', values: _ 1x20 stale}
    alert_rule_test:
      - {alertname: StoaTakeoverUnfinished, eval_time: 15m, exp_alerts: []}
      - {alertname: StoaTakeoverUnfinished, eval_time: 30m, exp_alerts: []}
      - alertname: StoaTakeoverUnfinished
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, project: shop, owner: pricing, group: shop/stock@1}
            exp_annotations:
              summary: shop/stock@1 was recovered, and may serve older values than its history has.
              description: Run `stoa health`. Decide with `stoa history takeover`, and keep the archiver running.
              runbook: docs/operations/runbook.md#stoatakeoverunfinished
      - {alertname: StoaRowsNeedRepair, eval_time: 15m, exp_alerts: []}
      - {alertname: StoaRowsNeedRepair, eval_time: 30m, exp_alerts: []}
      - alertname: StoaRowsNeedRepair
        eval_time: 17m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/prices@1}
            exp_annotations:
              summary: shop/prices@1 has wrong values since a recovery or the correction of a source.
              description: Run `stoa health` for the rebuild, replacement or rollback that repairs them.
              runbook: docs/operations/runbook.md#stoarowsneedrepair
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/buys@1}
            exp_annotations:
              summary: shop/buys@1 has wrong values since a recovery or the correction of a source.
              description: Run `stoa health` for the rebuild, replacement or rollback that repairs them.
              runbook: docs/operations/runbook.md#stoarowsneedrepair
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/views@1}
            exp_annotations:
              summary: shop/views@1 has wrong values since a recovery or the correction of a source.
              description: Run `stoa health` for the rebuild, replacement or rollback that repairs them.
              runbook: docs/operations/runbook.md#stoarowsneedrepair

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="failing", reason="event_ids", project="shop", owner="pricing", group="shop/buys@1"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="failing", reason="event_ids", project="shop", owner="pricing", group="shop/buys@1"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="failing", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaEventIdsForgotten, eval_time: 0m, exp_alerts: []}
      - {alertname: StoaEventIdsForgotten, eval_time: 98m, exp_alerts: []}
      - alertname: StoaEventIdsForgotten
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: pricing, group: shop/buys@1}
            exp_annotations:
              summary: A key of shop/buys@1 has forgotten event IDs that its windows need.
              description: Duplicates can count twice. Run `stoa rebuild` with a higher `event_id` limit or a shorter horizon.
              runbook: docs/operations/runbook.md#stoaeventidsforgotten

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="failing", reason="grant", project="shop", owner="ranking", view="shop/rank@1"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="failing", reason="grant", project="shop", owner="ranking", view="shop/rank@1"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="failing", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaGrantRevoked, eval_time: 0m, exp_alerts: []}
      - {alertname: StoaGrantRevoked, eval_time: 98m, exp_alerts: []}
      - alertname: StoaGrantRevoked
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: ranking, view: shop/rank@1}
            exp_annotations:
              summary: Reads of shop/rank@1 fail, because a grant was revoked.
              description: Run `stoa health` for the features. Ask their owner to grant them again, or drop the view.
              runbook: docs/operations/runbook.md#stoagrantrevoked

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="deprecated", reason="overdue", project="shop", owner="ranking", view="shop/rank@1"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="deprecated", reason="overdue", project="shop", owner="ranking", view="shop/rank@1"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="failing", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaDeprecatedInUse, eval_time: 0m, exp_alerts: []}
      - {alertname: StoaDeprecatedInUse, eval_time: 98m, exp_alerts: []}
      - alertname: StoaDeprecatedInUse
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: ranking, view: shop/rank@1}
            exp_annotations:
              summary: shop/rank@1 is read after its removal date.
              description: Run `stoa describe` for its readers. Move them and drop it, or postpone the date.
              runbook: docs/operations/runbook.md#stoadeprecatedinuse

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="drifting", project="shop", owner="ranking", view="shop/rank@1", group="shop/prices@1", feature="price"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="drifting", project="shop", owner="ranking", view="shop/rank@1", group="shop/prices@1", feature="price"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaViewDrifting, eval_time: 30m, exp_alerts: []}
      - {alertname: StoaViewDrifting, eval_time: 98m, exp_alerts: []}
      - alertname: StoaViewDrifting
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: ranking, view: shop/rank@1}
            exp_annotations:
              summary: Features of shop/rank@1 differ from its training set.
              description: Run `stoa health` for the features. Repair their pipeline, or train on newer data.
              runbook: docs/operations/runbook.md#stoaviewdrifting

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="quota", reason="near", project="shop", owner="retail"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="quota", reason="near", project="shop", owner="retail"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="quota", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaQuotaNearlyFull, eval_time: 15m, exp_alerts: []}
      - {alertname: StoaQuotaNearlyFull, eval_time: 98m, exp_alerts: []}
      - alertname: StoaQuotaNearlyFull
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: retail}
            exp_annotations:
              summary: Project shop uses over 80% of its memory quota.
              description: Raise the quota or free memory before writes are refused.
              runbook: docs/operations/runbook.md#stoaquotanearlyfull

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="quota", reason="full", project="shop", owner="retail"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="quota", reason="full", project="shop", owner="retail"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="quota", reason="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaQuotaFull, eval_time: 0m, exp_alerts: []}
      - {alertname: StoaQuotaFull, eval_time: 98m, exp_alerts: []}
      - alertname: StoaQuotaFull
        eval_time: 3m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa, project: shop, owner: retail}
            exp_annotations:
              summary: Project shop has reached its memory quota.
              description: Its upserts are refused. Raise the quota or free memory.
              runbook: docs/operations/runbook.md#stoaquotafull

  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="erasure"}', values: _ 1 1 stale}
      - {series: 'stoa_data_problems{job="stoa", instance="new", kind="erasure"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_problems{job="other", instance="a", kind="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaErasureOverdue, eval_time: 5m, exp_alerts: []}
      - {alertname: StoaErasureOverdue, eval_time: 98m, exp_alerts: []}
      - alertname: StoaErasureOverdue
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, job: stoa}
            exp_annotations:
              summary: An erasure has missed its deadline.
              description: Run `stoa forget purge`, which names what it is waiting for.
              runbook: docs/operations/runbook.md#stoaerasureoverdue

  - interval: 1m
    input_series:
      - {series: 'stoa_data_unknown{job="stoa", instance="old", kind="stale"}', values: _ 1 1 stale}
      - {series: 'stoa_data_unknown{job="stoa", instance="new", kind="stale"}', values: _x4 1x90 stale}
      - {series: 'stoa_data_unknown{job="other", instance="a", kind="another"}', values: 1x100}
    alert_rule_test:
      - {alertname: StoaFreshnessUnknown, eval_time: 30m, exp_alerts: []}
      - {alertname: StoaFreshnessUnknown, eval_time: 98m, exp_alerts: []}
      - alertname: StoaFreshnessUnknown
        eval_time: 31m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa}
            exp_annotations:
              summary: Some freshness targets cannot be evaluated.
              description: Their alerts cannot fire. Run `stoa health` for the reason.
              runbook: docs/operations/runbook.md#stoafreshnessunknown

  # A new metadata leader takes 20 minutes to reach the view, and finds it repaired. Another view stays pending.
  - interval: 1m
    input_series:
      - {series: 'stoa_data_problems{job="stoa", instance="old", kind="drifting", project="shop", owner="ranking", view="shop/rank@1"}', values: 1x40 stale}
      - {series: 'stoa_data_unknown{job="stoa", instance="new", kind="drifting", view="shop/rank@1"}', values: _x42 1x20 stale}
      - {series: 'stoa_data_unknown{job="stoa", instance="new", kind="drifting", view="shop/search@1"}', values: _x42 1x60}
    alert_rule_test:
      - {alertname: StoaViewDrifting, eval_time: 66m, exp_alerts: []}
      - alertname: StoaViewDrifting
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, job: stoa, project: shop, owner: ranking, view: shop/rank@1}
            exp_annotations:
              summary: Features of shop/rank@1 differ from its training set.
              description: Run `stoa health` for the features. Repair their pipeline, or train on newer data.
              runbook: docs/operations/runbook.md#stoaviewdrifting
