//! The gauges that are computed for each scrape.

use std::cmp::Reverse;

use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, GaugeVec, IntCounterVec, Opts, Registry};
use stoa_env::background::Usage;
use stoa_protocol::external_record::RecordState;
use stoa_protocol::health::{Cause, ClusterSummary};

use super::Telemetry;

use crate::context::metrics::{NAMED_MAX, OTHER, register};

#[derive(Default)]
struct Gauges(Registry);

impl Gauges {
    fn one(&self, name: &str, help: &str, value: u64) {
        register(&self.0, Gauge::new(name, help)).set(value as f64);
    }

    fn by<'a>(&self, label: &str, name: &str, help: &str, values: impl IntoIterator<Item = (&'a str, u64)>) {
        let gauges = register(&self.0, GaugeVec::new(Opts::new(name, help), &[label]));
        values.into_iter().for_each(|(of, value)| gauges.with_label_values(&[of]).add(value as f64));
    }
}

impl Telemetry {
    /// The node's counters and the gauges of this file. The metrics that only the metadata leader exports are gathered
    /// separately.
    pub(crate) fn gather(&self) -> Vec<MetricFamily> {
        let gauges = Gauges::default();
        self.add_replicas(&gauges);
        self.add_memory(&gauges);
        self.add_projects(&gauges);
        self.add_health(&gauges);
        self.add_hydration(&gauges);
        self.add_purges(&gauges);
        self.add_cluster(&gauges);
        self.add_backups(&gauges);
        report_background(&gauges.0, self.ctx.background().usage());
        let (log, bounds) = (self.ctx.env.wal.stats(), self.table.bounds());
        gauges.one("stoa_log_bytes", "Size of the write-ahead log files in bytes.", log.live_bytes);
        gauges.one("stoa_log_queued_bytes", "Bytes queued for writing to the write-ahead log disk.", log.queue_bytes);
        gauges.one(
            "stoa_log_full",
            "1 while writes are rejected because the write-ahead log or its disk is full, otherwise 0.",
            (log.full || log.is_at_size_limit).into(),
        );
        gauges.by(
            "queue",
            "stoa_queue_held",
            "Current depth of each node-wide queue; 0 for queues that track only their peak.",
            self.ctx.env.context.bounds.current_values(),
        );
        gauges.by(
            "queue",
            "stoa_queue_peak",
            "Peak depth of each queue since the node started.",
            bounds.iter().map(|of| (of.name, of.high)),
        );
        gauges.by(
            "queue",
            "stoa_queue_limit",
            "Maximum allowed depth of each queue.",
            bounds.iter().map(|of| (of.name, of.bound)),
        );
        [self.ctx.metrics.gather(), self.ctx.coverage.gather(), gauges.0.gather()].concat()
    }

    fn add_replicas(&self, gauges: &Gauges) {
        let (status, hosted) = (self.health.status(), self.table.all_hosted());
        let info = Opts::new("stoa_node_info", "Always 1. The labels give the node's ID, zone and release version.")
            .const_label("node", self.ctx.info.id.to_string())
            .const_label("zone", &self.ctx.info.zone);
        register(&gauges.0, Gauge::with_opts(info.const_label("version", &status.build))).set(1.0);
        let all = || status.replicas.iter();
        // A replica that has failed knows no leader, but the others of its partition may have one.
        let metadata_replica = self.table.metadata_replica();
        let replicas = hosted.iter().map(|hosted| &hosted.replica).chain(&metadata_replica);
        let leaders =
            Vec::from_iter(replicas.filter(|replica| !replica.is_halted()).map(|replica| replica.status().leader));
        let led_by = |node| leaders.iter().filter(|leader| **leader == node).count() as u64;
        gauges.one("stoa_replicas", "Number of replicas on this node.", all().len() as u64);
        gauges.one(
            "stoa_replicas_troubled",
            "Number of replicas on this node that have failed, are catching up, or cannot reach their peers.",
            all().filter(|of| !of.trouble.is_empty()).count() as u64,
        );
        gauges.one(
            "stoa_replicas_leading",
            "Number of replicas on this node that are leaders.",
            led_by(Some(self.ctx.info.id)),
        );
        gauges.one(
            "stoa_replicas_leaderless",
            "Number of running replicas on this node that have no known leader.",
            led_by(None),
        );
        gauges.one(
            "stoa_moves",
            "Number of replica moves in progress in the whole cluster.",
            status.moves.len() as u64,
        );
        let follower_lag = hosted.iter().map(|of| of.replica.follower_lag()).max().unwrap_or(0);
        gauges.one(
            "stoa_replication_lag_entries",
            "Largest number of log entries by which a follower lags behind a leader on this node. Reported by the \
             leader; `stoa status` identifies the follower.",
            follower_lag,
        );
        let unapplied = all().map(|of| of.committed.0.saturating_sub(of.applied.0)).max().unwrap_or(0);
        gauges.one(
            "stoa_apply_lag_entries",
            "Largest number of committed log entries that a replica on this node has not yet applied.",
            unapplied,
        );
        let running = hosted.iter().filter(|hosted| !hosted.replica.is_halted());
        let leaderless = running.map(|hosted| hosted.leaderless_for(self.ctx.now())).max().unwrap_or_default();
        gauges.one(
            "stoa_leader_silence_seconds",
            "Longest time since a running replica on this node last heard from its leader.",
            leaderless.as_secs(),
        );
    }

    fn add_health(&self, gauges: &Gauges) {
        let (faults, placement) = (self.health.faults(), self.ctx.state().placement());
        gauges.one("stoa_node_healthy", "1 if this node has no faults, otherwise 0.", faults.is_empty().into());
        // The other causes can only be detected by comparing several nodes.
        let local = Cause::ALL.iter().filter(|cause| !matches!(cause, Cause::Unreachable | Cause::Other));
        let present = local.map(|cause| (cause.name(), faults.iter().any(|fault| fault.cause == *cause).into()));
        gauges.by("cause", "stoa_node_fault", "1 while this node is unhealthy for this cause, otherwise 0.", present);
        let help = "How far this node's clock is ahead of cluster time. Negative if it is behind.";
        register(&gauges.0, prometheus::Gauge::new("stoa_clock_skew_seconds", help))
            .set(self.clock.clock_skew_us() as f64 / 1e6);
        gauges.one(
            "stoa_lease_reads_suspended",
            "1 while lease reads wait for a quorum because a peer has other Raft timing or an older release, otherwise 0.",
            self.ctx.env.lease_guard.is_suspended().into(),
        );
        gauges.one(
            "stoa_peers_unreachable",
            "Number of nodes that this node shares a partition with and cannot reach.",
            self.health.unreachable_peers().len() as u64,
        );
        gauges.one(
            "stoa_placement_paused",
            "1 while automatic placement is paused, otherwise 0.",
            placement.paused.into(),
        );
        let help = "Number of nodes that have joined the cluster and have not been removed.";
        gauges.one("stoa_nodes", help, self.ctx.state().map.nodes.len() as u64);
        gauges.one("stoa_nodes_lost", "Number of lost nodes that have not been removed.", placement.lost.len() as u64);
        gauges.one("stoa_nodes_draining", "Number of draining or drained nodes.", placement.draining.len() as u64);
    }

    fn add_hydration(&self, gauges: &Gauges) {
        let hydration = self.health.hydration();
        let help = "Number of replicas on this node that have rows left to load from a snapshot into memory.";
        gauges.one("stoa_hydration_replicas_left", help, hydration.partitions.len() as u64);
        let help = "Number of rows that this node has yet to load from snapshots into memory.";
        gauges.one("stoa_hydration_rows_left", help, hydration.rows_left);
    }

    fn add_backups(&self, gauges: &Gauges) {
        let (backups, now_us) = (self.ctx.state().backups(), self.clock.cluster_time_us());
        let help = "Time since the last complete backup of the whole cluster began. +Inf if there has been none.";
        let age = backups.last_us.map_or(f64::INFINITY, |us| now_us.saturating_sub(us).max(0) as f64 / 1e6);
        register(&gauges.0, prometheus::Gauge::new("stoa_backup_age_seconds", help)).set(age);
        let help = "Number of feature groups whose restore has started and not finished.";
        let state = self.ctx.state();
        let staged = state.catalog.all_generations().filter(|of| of.is_restoring()).map(|of| of.current.id);
        let pending = std::collections::BTreeSet::from_iter(staged.chain(backups.restoring.iter().map(|(id, _)| *id)));
        gauges.one("stoa_restore_pending_groups", help, pending.len() as u64);
        let record = self.health.record_state();
        gauges.by(
            "state",
            "stoa_external_record",
            "1 for the state of the external record of revocations and erasures, and 0 for the other states.",
            RecordState::ALL.iter().map(|state| (state.name(), u64::from(*state == record))),
        );
    }

    fn add_purges(&self, gauges: &Gauges) {
        let help = "Time by which a purge of erased values has missed its deadline, or 0.";
        gauges.one("stoa_purge_overdue_seconds", help, self.erasure.purge_overdue_s());
        let help = "1 while the files of any node may hold erased values, otherwise 0.";
        gauges.one("stoa_purge_pending", help, self.ctx.state().has_unpurged_erasures().into());
        let help = "1 while this node has not finished the running purge, otherwise 0.";
        gauges.one("stoa_purge_waiting", help, self.erasure.purging.is_waiting().into());
    }

    /// Every node exports the metadata leader's summary, so that series do not move at a failover.
    fn add_cluster(&self, gauges: &Gauges) {
        let summary = self.health.summary();
        gauges.one(
            "stoa_cluster_healthy",
            "1 if no node in service has a fault and any one node can stop. 0 otherwise, or if this node has had no \
             assessment from the metadata leader for 30 s. Hydration does not count.",
            summary.as_ref().is_some_and(|summary| summary.healthy).into(),
        );
        let Some(ClusterSummary { planner, .. }) = summary else { return };
        gauges.one(
            "stoa_placement_moves_left",
            "Estimated number of replica moves left in the cluster.",
            planner.moves_left.into(),
        );
        gauges.one("stoa_placement_left_bytes", "Estimated size of the replica moves left.", planner.bytes_left);
        let by_zone =
            |name: &str, help: &str| register(&gauges.0, GaugeVec::new(Opts::new(name, help), &["pool", "zone"]));
        let nodes = by_zone("stoa_capacity_nodes", "Number of active nodes in each pool and zone.");
        let wanted = by_zone("stoa_capacity_wanted_nodes", "Recommended number of nodes in each pool and zone.");
        for zone in &planner.capacity {
            nodes.with_label_values(&[&zone.pool, &zone.zone]).set(zone.nodes.into());
            wanted.with_label_values(&[&zone.pool, &zone.zone]).set(zone.wanted.into());
        }
    }

    fn add_projects(&self, gauges: &Gauges) {
        let mut projects = self.memory.project_memory();
        projects.sort_by_key(|of| Reverse((of.blocked, of.limit.map(|limit| of.used * 100 / limit.max(1)), of.used)));
        let all = || projects.iter().enumerate().map(|(at, of)| (if at < NAMED_MAX { &of.project } else { OTHER }, of));
        gauges.by(
            "project",
            "stoa_project_memory_blocked",
            "1 while a project's upserts are rejected because of its memory usage on this node, otherwise 0.",
            all().take(NAMED_MAX).map(|(name, of)| (name, of.blocked.into())),
        );
        gauges.by(
            "project",
            "stoa_project_memory_bytes",
            "Memory used by each project's rows on this node. Projects beyond 200 are summed as `other`.",
            all().map(|(name, of)| (name, of.used)),
        );
        gauges.by(
            "project",
            "stoa_project_memory_limit_bytes",
            "Each project's memory quota or, if lower, the limit for its mirrors on this node. 0 if it has none.",
            all().take(NAMED_MAX).map(|(name, of)| (name, of.limit.unwrap_or(0))),
        );
    }

    fn add_memory(&self, gauges: &Gauges) {
        let (usage, mut groups) = (self.memory.memory_usage(), self.memory.memory().groups);
        gauges.one(
            "stoa_memory_used_bytes",
            "Memory in use on this node that counts toward the memory limit.",
            usage.used,
        );
        gauges.one(
            "stoa_memory_limit_bytes",
            "Memory limit of this node. Writes are rejected while usage exceeds it.",
            usage.max,
        );
        groups.sort_by_key(|group| Reverse(group.used.total));
        let named = || {
            groups.iter().enumerate().map(|(at, group)| (if at < NAMED_MAX { &group.name } else { OTHER }, &group.used))
        };
        gauges.by(
            "group",
            "stoa_group_memory_bytes",
            "Memory used by each feature group in this node's replicas. Feature groups beyond the 200 largest are \
             summed as `other`.",
            named().map(|(name, used)| (name, used.total)),
        );
        gauges.by(
            "group",
            "stoa_group_rows",
            "Number of rows of each feature group in this node's replicas. Feature groups beyond the 200 largest are \
             summed as `other`.",
            named().map(|(name, used)| (name, used.rows)),
        );
    }
}

fn report_background(registry: &Registry, usage: Usage) {
    let counter = |name, help, value| register(registry, Counter::new(name, help)).inc_by(value);
    let help = "CPU time charged to the background budget.";
    counter("stoa_background_cpu_seconds_total", help, usage.cpu.as_secs_f64());
    let help = "Bytes of disk traffic charged to the background budget.";
    counter("stoa_background_disk_bytes_total", help, usage.disk_bytes as f64);
    let help = "Time that background jobs have waited for their budget, summed over jobs.";
    counter("stoa_background_throttled_seconds_total", help, usage.throttled.as_secs_f64());

    let limit = |name, help, limit: Option<f64>| register(registry, Gauge::new(name, help)).set(limit.unwrap_or(0.0));
    let help = "Current CPU limit of background work in cores; 0 if there is none.";
    limit("stoa_background_cpu_limit_cores", help, usage.cpu_limit);
    let help = "Current disk limit of background work in bytes per second; 0 if there is none.";
    limit("stoa_background_disk_limit_bytes", help, usage.disk_limit);

    let help = "Bytes of bulk responses sent over TCP, by the kind of thread: bulk or reads.";
    let sent = register(registry, IntCounterVec::new(Opts::new("stoa_bulk_sent_bytes_total", help), &["thread"]));
    sent.with_label_values(&["bulk"]).inc_by(usage.sent_by_bulk_threads);
    sent.with_label_values(&["reads"]).inc_by(usage.sent_by_read_threads);
}
