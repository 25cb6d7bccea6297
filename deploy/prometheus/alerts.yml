# Alerts for the nodes of the job `stoa`. Adjust the latency and lag thresholds to your SLOs.
# `runbook` is a path in the Stoa repository.
groups:
  - name: stoa
    rules:
      # A pod without an address is not a scrape target, so it has no `up` series. StoaNotScraped covers all of them.
      - alert: StoaNodeDown
        expr: >-
          up{job="stoa"} == 0
          or max without (instance) (stoa_nodes) > on (job) group_left () count by (job) (up{job="stoa"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ or $labels.instance `A node without a scrape target` }} is not responding."
          description: Restart the node, with an empty data directory if its disk is lost. Do not stop nodes in other zones.
          runbook: docs/operations/runbook.md#stoanodedown

      - alert: StoaNodeNotReady
        expr: stoa_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready."
          description: Check its /readyz for the reason. Run `stoa node can-stop` before you stop another node.
          runbook: docs/operations/runbook.md#stoanodenotready

      # Restarts and rebuilds cause the two excluded faults. StoaClusterUnhealthy fires if they last.
      - alert: StoaNodeFault
        expr: stoa_node_fault{cause!~"catching_up|clock_skew|shutting_down"} == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unhealthy ({{ $labels.cause }})."
          description: Check `stoa node list` for details, and look up the cause in the runbook.
          runbook: docs/operations/runbook.md#stoanodefault

      - alert: StoaClockSkew
        expr: stoa_node_fault{cause="clock_skew"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with the cluster."
          description: Check `stoa status`, and correct the clock before restarting any node.
          runbook: docs/operations/runbook.md#stoaclockskew

      # A removed node that is still running reports 0, so all nodes must agree.
      - alert: StoaClusterUnhealthy
        expr: max without (instance) (stoa_cluster_healthy) == 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The cluster may not tolerate another failure."
          description: Stop all maintenance, and fix the faults that `stoa node list` shows.
          runbook: docs/operations/runbook.md#stoaclusterunhealthy

      # Without `unless`, every peer of a stopped node would repeat StoaNodeDown.
      - alert: StoaPeersUnreachable
        expr: >-
          stoa_peers_unreachable > 0
          unless on (job) (up == 0 or max by (job) (stoa_nodes) > count by (job) (up))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach some of its peers."
          description: Find the peer in `stoa node list`, and check its address and UDP connectivity.
          runbook: docs/operations/runbook.md#stoapeersunreachable

      - alert: StoaNodeLost
        expr: max without (instance) (stoa_nodes_lost) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A node has been declared lost."
          description: Restore it, or run `stoa node remove` once its replicas are rebuilt in its zone.
          runbook: docs/operations/runbook.md#stoanodelost

      - alert: StoaPlacementStuck
        expr: >-
          max without (instance) (stoa_placement_moves_left) > 0
          unless max without (instance) (stoa_moves + stoa_placement_paused) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Replicas need to move, but no move can start."
          description: Check `stoa placement status` for the reason. The zone may need another node.
          runbook: docs/operations/runbook.md#stoaplacementstuck

      - alert: StoaPlacementPaused
        expr: max without (instance) (stoa_placement_paused) == 1
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "Placement has been paused for an hour, so lost nodes are not repaired."
          description: Run `stoa placement resume` when maintenance is over.
          runbook: docs/operations/runbook.md#stoaplacementpaused

      # Keep `for` above `capacity.shrink_after_s`: the recommendation stays high for that long after a brief peak.
      - alert: StoaCapacityShort
        expr: max without (instance) (stoa_capacity_wanted_nodes - stoa_capacity_nodes) > 0
        for: 45m
        labels: {severity: warning}
        annotations:
          summary: "Pool {{ $labels.pool }} needs more nodes in zone {{ $labels.zone }}."
          description: Check `stoa capacity` for the reason, and add nodes to the zone.
          runbook: docs/operations/runbook.md#stoacapacityshort

      - alert: StoaNoLeader
        expr: stoa_replicas_leaderless > 0 or stoa_leader_silence_seconds > 30
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Replicas on {{ $labels.instance }} have no contact with a leader."
          description: Restore the other nodes or the network. Do not replace any replicas.
          runbook: docs/operations/runbook.md#stoanoleader

      - alert: StoaReplicasTroubled
        expr: stoa_replicas_troubled > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Replicas on {{ $labels.instance }} have failed, are catching up, or cannot reach their peers."
          description: Check `stoa node list` for the cause. If its replicas keep failing, replace its disk.
          runbook: docs/operations/runbook.md#stoareplicastroubled

      - alert: StoaReplicationLags
        expr: stoa_replication_lag_entries > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A follower of {{ $labels.instance }} is far behind."
          description: Find it in `stoa status`, and check its disk and network.
          runbook: docs/operations/runbook.md#stoareplicationlags

      - alert: StoaApplyLags
        expr: stoa_apply_lag_entries > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} applies writes more slowly than they arrive."
          description: Throttle bulk loads with a quota, or give the node more cores.
          runbook: docs/operations/runbook.md#stoaapplylags

      - alert: StoaMoveStuck
        expr: max without (instance) (stoa_moves) > 0
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "Replicas have been moving for an hour."
          description: Check `stoa placement status`. Restore the nodes involved, or raise the transfer rate limit.
          runbook: docs/operations/runbook.md#stoamovestuck

      - alert: StoaRequestsFail
        expr: rate(stoa_refusals_total{code=~"DeadlineExceeded|NoQuorum|OutcomeUnknown|Stale"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Requests are failing on {{ $labels.instance }} with {{ $labels.code }}."
          description: Check `stoa status` for failed nodes, then look for slow disks and deadlines that are too short.
          runbook: docs/operations/runbook.md#stoarequestsfail

      - alert: StoaHalted
        expr: increase(stoa_refusals_total{code=~"Halted|LogFailed"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is returning {{ $labels.code }}."
          description: Find the cause in the node's log, check its disk, and restart it.
          runbook: docs/operations/runbook.md#stoahalted

      - alert: StoaOverloaded
        expr: rate(stoa_refusals_total{code="Overloaded"}[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is overloaded and rejecting requests."
          description: Set a quota on the busiest project, or add the nodes that `stoa capacity` recommends.
          runbook: docs/operations/runbook.md#stoaoverloaded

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
          runbook: docs/operations/runbook.md#stoahttpfails

      - alert: StoaReadsSlow
        expr: histogram_quantile(0.99, sum without (view, level) (rate(stoa_read_duration_seconds_bucket{level="local"}[5m]))) > 0.01
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of local reads take over 10 ms on {{ $labels.instance }}."
          description: Find the view on the dashboard, and check that the node has free cores and CAP_SYS_NICE.
          runbook: docs/operations/runbook.md#stoareadsslow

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
          runbook: docs/operations/runbook.md#stoareadsold

      - alert: StoaFsyncSlow
        expr: histogram_quantile(0.99, rate(stoa_log_fsync_duration_seconds_bucket[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "More than 1% of write-ahead log fsyncs take over 50 ms on {{ $labels.instance }}."
          description: Move other workloads off the disk that holds `data_dir`, or use a faster disk.
          runbook: docs/operations/runbook.md#stoafsyncslow

      - alert: StoaLogFull
        expr: stoa_log_full == 1 or sum without (code) (rate(stoa_refusals_total{code="DiskFull"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes because its write-ahead log or disk is full."
          description: Free disk space under `data_dir`, or raise `log.live_mib_max`.
          runbook: docs/operations/runbook.md#stoalogfull

      - alert: StoaMemoryHigh
        expr: stoa_memory_used_bytes / stoa_memory_limit_bytes > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 85% of its memory."
          description: Check `stoa status --memory` for the feature group that is growing, and add memory or nodes.
          runbook: docs/operations/runbook.md#stoamemoryhigh

      - alert: StoaMemoryFull
        expr: increase(stoa_refusals_total{code="MemoryFull"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes because a node's memory is full."
          description: Add memory or nodes to the zone of the full node, or `stoa drop` an unused feature group.
          runbook: docs/operations/runbook.md#stoamemoryfull

      - alert: StoaCertificateEnds
        expr: stoa_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The node or CA certificate on {{ $labels.instance }} expires within 14 days."
          description: Replace the certificate files. No restart is needed.
          runbook: docs/operations/runbook.md#stoacertificateends

      # For daily backups. The age is +Inf until the first one. A lagging node may not know of the newest, hence `min`.
      - alert: StoaBackupOld
        expr: min without (instance) (stoa_backup_age_seconds) > 26 * 3600
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has no complete backup from the last 26 hours."
          description: Check the job that runs `stoa backup`, or schedule one.
          runbook: docs/operations/runbook.md#stoabackupold

      - alert: StoaExternalRecordFailing
        expr: max without (instance, state) (stoa_external_record{state="failing"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The external record of revocations and erasures cannot be compared or written.
          description: Revoked access and erased rows can come back. `stoa status` shows the cause.
          runbook: docs/operations/runbook.md#stoaexternalrecordfailing

      # Keep `for` above the time that a restore takes.
      - alert: StoaRestoreUnfinished
        expr: min without (instance) (stoa_restore_pending_groups) > 0
        for: 60m
        labels: {severity: warning}
        annotations:
          summary: "A restore has been unfinished for an hour, so reads may miss rows."
          description: If `stoa restore` is no longer running, run the same command again.
          runbook: docs/operations/runbook.md#stoarestoreunfinished

      # Only the metadata leader exports the source metrics. `max_over_time` bridges the gap when the leader changes.
      - alert: StoaSourceStopped
        expr: max without (instance, state) (max_over_time(stoa_source_state{state="stopped"}[2m])) > 0
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "Source {{ $labels.source }} has stopped."
          description: Find the cause in `stoa source status`, fix it, and resume or rewind the source.
          runbook: docs/operations/runbook.md#stoasourcestopped

      - alert: StoaSourceStalled
        expr: max without (instance, state) (max_over_time(stoa_source_state{state="stalled"}[2m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The workers of source {{ $labels.source }} cannot make progress."
          description: Find the cause in `stoa source status`. The workers continue once it is fixed.
          runbook: docs/operations/runbook.md#stoasourcestalled

      - alert: StoaSourceNoWorker
        expr: max without (instance, state) (max_over_time(stoa_source_state{state="no_worker"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No worker is running source {{ $labels.source }}."
          description: Start `stoa ingest` with permission to write the source's feature group.
          runbook: docs/operations/runbook.md#stoasourcenoworker

      # A paused source is expected to fall behind, and the other two states have alerts of their own.
      - alert: StoaSourceDelayed
        expr: >-
          max without (instance) (max_over_time(stoa_source_delay_seconds[2m])) > 300
          unless max without (instance, state) (max_over_time(stoa_source_state{state=~"running|stalled"}[2m])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Source {{ $labels.source }} is more than 5 minutes behind its topic."
          description: Check `stoa source status` for the partitions that lag, and add workers or raise the project's quota.
          runbook: docs/operations/runbook.md#stoasourcedelayed

      # The second condition finds an increase between the last sample of one leader and the first of the next.
      - alert: StoaSourceDeadLetters
        expr: >-
          sum without (instance) (increase(stoa_source_dead_letters_total[15m])) > 0
          or max without (instance) (stoa_source_dead_letters_total)
          > max without (instance) (max_over_time(stoa_source_dead_letters_total[2m] offset 15m))
        labels: {severity: warning}
        annotations:
          summary: "Source {{ $labels.source }} is sending records to its dead-letter topic."
          description: Read the reasons in the dead-letter topic, and fix the producer or the source's definition.
          runbook: docs/operations/runbook.md#stoasourcedeadletters

      - alert: StoaSourceMismatch
        expr: max without (instance) (max_over_time(stoa_source_mismatches[2m])) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Source {{ $labels.source }} does not match the records of its topic."
          description: Read the warnings of `stoa source status`, and fix the producer or the source's definition.
          runbook: docs/operations/runbook.md#stoasourcemismatch

      # A feature group's series appears with its first duplicate or unchecked event.
      - alert: StoaUncheckedEvents
        expr: >-
          sum without (instance) (increase(stoa_unchecked_events_total[15m]) > 0
          or (stoa_unchecked_events_total > 0 unless stoa_unchecked_events_total offset 15m))
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} counted events without a duplicate check."
          description: If events may have been sent twice, run `stoa rebuild`, with a higher `event_id` limit or horizon.
          runbook: docs/operations/runbook.md#stoauncheckedevents

      # Only the metadata leader exports the history metrics, too.
      - alert: StoaHistoryNoArchiver
        expr: max without (instance, state) (max_over_time(stoa_history_state{state="no_archiver"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No archiver is writing the history of {{ $labels.group }}."
          description: Start `stoa archive` before the nodes discard the changes that it has not read.
          runbook: docs/operations/runbook.md#stoahistorynoarchiver

      - alert: StoaHistoryStalled
        expr: max without (instance, state) (max_over_time(stoa_history_state{state="stalled"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The archiver of {{ $labels.group }} cannot make progress."
          description: Find the cause in `stoa history status`. The archiver continues once it is fixed.
          runbook: docs/operations/runbook.md#stoahistorystalled

      - alert: StoaHistoryGap
        expr: max without (instance) (max_over_time(stoa_history_open_gaps[2m])) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The history of {{ $labels.group }} has an open gap."
          description: Review it with `stoa history gaps`, backfill what you can, and accept it.
          runbook: docs/operations/runbook.md#stoahistorygap

      # The same holds for the federation metrics.
      - alert: StoaFederationSyncOld
        expr: max without (instance) (max_over_time(stoa_federation_sync_age_seconds[2m])) > 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.member }} is not synchronizing with the home cluster."
          description: Revocations do not reach it. Run `stoa federation status` in the member.
          runbook: docs/operations/runbook.md#stoafederationsyncold

      - alert: StoaFederationSyncProblems
        expr: max without (instance) (max_over_time(stoa_federation_sync_problems[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.member }} cannot apply all changes from the home cluster."
          description: Run `stoa federation status` as admin to list the problems.
          runbook: docs/operations/runbook.md#stoafederationsyncproblems

      - alert: StoaMirrorStalled
        expr: max without (instance, state) (max_over_time(stoa_mirror_state{state="stalled"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The mirror of {{ $labels.group }} cannot make progress."
          description: Find the cause in `stoa federation status`. The mirror continues once it is fixed.
          runbook: docs/operations/runbook.md#stoamirrorstalled

      - alert: StoaMirrorLagging
        expr: max without (instance) (max_over_time(stoa_mirror_lag_seconds[2m])) > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mirror of {{ $labels.group }} is more than 30 seconds behind its source."
          description: Reads return old values. Check the write rate at the source and the CPU of the metadata leader.
          runbook: docs/operations/runbook.md#stoamirrorlagging

      # Data alerts mirror `stoa health`. Route them by `owner` or `project`.
      - alert: StoaGroupStale
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="stale", reason="group"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} misses its freshness target."
          description: Run `stoa health`, and restart the job or source that writes it.
          runbook: docs/operations/runbook.md#stoagroupstale

      - alert: StoaFeatureStale
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="stale", reason="feature"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.feature }} of {{ $labels.group }} misses its freshness target."
          description: Run `stoa health`, and restart the job that writes this feature.
          runbook: docs/operations/runbook.md#stoafeaturestale

      - alert: StoaGroupEmpty
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="empty", reason="no_rows"}[2m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has no rows, but views use it."
          description: Load it, or start its source.
          runbook: docs/operations/runbook.md#stoagroupempty

      - alert: StoaRowsMissing
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="missing_rows", reason="rise"}[2m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.view }} finds fewer rows than usual in {{ $labels.group }}."
          description: Check the last load, the TTL, and the keys that callers send.
          runbook: docs/operations/runbook.md#stoarowsmissing

      - alert: StoaCheckFailing
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="failing", reason="check"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Rows for {{ $labels.group }} fail the check {{ $labels.check }}."
          description: Run `stoa health` for the counts and the remedy.
          runbook: docs/operations/runbook.md#stoacheckfailing

      - alert: StoaLoadFailed
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="failing", reason="load"}[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last load of {{ $labels.group }} did not finish."
          description: See `stoa loads` and the output of the job, then run it again as `stoa health` advises.
          runbook: docs/operations/runbook.md#stoaloadfailed

      - alert: StoaTableDiffers
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="failing", reason="table"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} differs from the Delta table that it is loaded from."
          description: Run `stoa health` for the lost columns or skipped rows, and the remedy.
          runbook: docs/operations/runbook.md#stoatablediffers

      - alert: StoaEventIdsForgotten
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="failing", reason="event_ids"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A key of {{ $labels.group }} has forgotten event IDs that its windows need."
          description: Duplicates can count twice. Run `stoa rebuild` with a higher `event_id` limit or a shorter horizon.
          runbook: docs/operations/runbook.md#stoaeventidsforgotten

      - alert: StoaTakeoverUnfinished
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="failing", reason="takeover"}[2m])) > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }} was recovered, and may serve older values than its history has."
          description: Run `stoa health`. Decide with `stoa history takeover`, and keep the archiver running.
          runbook: docs/operations/runbook.md#stoatakeoverunfinished

      - alert: StoaRowsNeedRepair
        expr: >-
          max without (instance, kind, reason)
          (max_over_time(stoa_data_problems{kind="failing", reason=~"refill|rebuild|correction"}[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} has wrong values since a recovery or the correction of a source."
          description: Run `stoa health` for the rebuild, replacement or rollback that repairs them.
          runbook: docs/operations/runbook.md#stoarowsneedrepair

      - alert: StoaGrantRevoked
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="failing", reason="grant"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Reads of {{ $labels.view }} fail, because a grant was revoked."
          description: Run `stoa health` for the features. Ask their owner to grant them again, or drop the view.
          runbook: docs/operations/runbook.md#stoagrantrevoked

      - alert: StoaDeprecatedInUse
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="deprecated", reason="overdue"}[2m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.view }}{{ $labels.group }} is read after its removal date."
          description: Run `stoa describe` for its readers. Move them and drop it, or postpone the date.
          runbook: docs/operations/runbook.md#stoadeprecatedinuse

      # The second part keeps the alert until a new metadata leader has compared the view.
      - alert: StoaViewDrifting
        expr: >-
          max without (instance, kind, reason, group, feature) (max_over_time(stoa_data_problems{kind="drifting"}[2m])) > 0
          or max without (instance, kind, reason, group, feature) (max_over_time(stoa_data_problems{kind="drifting"}[1h]))
          and ignoring (project, owner) max without (instance, kind) (max_over_time(stoa_data_unknown{kind="drifting"}[2m]))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Features of {{ $labels.view }} differ from its training set."
          description: Run `stoa health` for the features. Repair their pipeline, or train on newer data.
          runbook: docs/operations/runbook.md#stoaviewdrifting

      - alert: StoaQuotaNearlyFull
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="quota", reason="near"}[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Project {{ $labels.project }} uses over 80% of its memory quota."
          description: Raise the quota or free memory before writes are refused.
          runbook: docs/operations/runbook.md#stoaquotanearlyfull

      - alert: StoaQuotaFull
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="quota", reason="full"}[2m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Project {{ $labels.project }} has reached its memory quota."
          description: Its upserts are refused. Raise the quota or free memory.
          runbook: docs/operations/runbook.md#stoaquotafull

      - alert: StoaErasureOverdue
        expr: max without (instance, kind, reason) (max_over_time(stoa_data_problems{kind="erasure"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "An erasure has missed its deadline."
          description: Run `stoa forget purge`, which names what it is waiting for.
          runbook: docs/operations/runbook.md#stoaerasureoverdue

      - alert: StoaFreshnessUnknown
        expr: max without (instance, kind) (max_over_time(stoa_data_unknown{kind="stale"}[2m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Some freshness targets cannot be evaluated."
          description: Their alerts cannot fire. Run `stoa health` for the reason.
          runbook: docs/operations/runbook.md#stoafreshnessunknown

      - alert: StoaNotScraped
        expr: absent(up{job="stoa"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no Stoa targets."
          description: List the nodes in a scrape job named stoa.
          runbook: docs/operations/runbook.md#stoanotscraped
