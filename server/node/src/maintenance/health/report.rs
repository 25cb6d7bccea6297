//! Determines this node's faults, whether it is ready for requests, and the report that it sends to other nodes for
//! status and placement decisions.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use stoa_protocol::external_record::RecordState;
use stoa_protocol::health::{Cause, Fault, Load, NodeReport, ReplicaReport};
use stoa_protocol::{METADATA_PARTITION, PartitionId, ReplicaId};
use stoa_raft::Replica;
use stoa_raft::metadata::ClusterMetadata;

use super::Health;
use super::monitor::Finding;
use crate::context::lock;

const DISK_FREE_MIN: u64 = 1 << 20;

impl Health {
    /// Why this node is unhealthy, sorted by cause; empty if it is healthy.
    pub(crate) fn faults(&self) -> Vec<Fault> {
        let state = self.ctx.state();
        if let Some(fault) = self.membership_fault(&state) {
            return vec![fault];
        }
        // An idle WAL writes nothing and so does not notice a full disk. Check the free space too.
        let no_space = lock(&self.load).disk_free_bytes.is_some_and(|free| free < DISK_FREE_MIN);
        let disk =
            self.table.disk_fault().or_else(|| no_space.then(|| Fault::new(Cause::DiskFull, "the disk is full")));
        let mut faults: Vec<Fault> = disk.into_iter().chain(self.data_faults(&state)).collect();
        let log = self.ctx.env.wal.stats();
        if log.is_at_size_limit {
            let (used, limit) = (log.live_bytes >> 20, self.ctx.options.wal.max_live_bytes >> 20);
            let detail = format!("it rejects writes, because its log has {used} MiB and `log.live_mib_max` is {limit}");
            faults.push(Fault::new(Cause::LogFull, detail));
        }
        if self.stopping.load(Ordering::Relaxed) {
            faults.push(Fault::new(Cause::ShuttingDown, "it is shutting down"));
        }
        let usage = self.memory.memory_usage();
        if usage.max > 0 && usage.used >= usage.max {
            let detail =
                format!("it uses {} MiB of memory, and its limit is {} MiB", usage.used >> 20, usage.max >> 20);
            faults.push(Fault::new(Cause::MemoryFull, detail));
        }
        if let Some(assigned) = state.map.root.iter().find(|replica| replica.node == self.ctx.info.id) {
            let fault = self.replica_fault(METADATA_PARTITION, assigned.id, self.table.metadata_replica().as_deref());
            faults.extend(fault.map(|fault| Fault::new(fault.cause, format!("its metadata replica {fault}"))));
        }
        faults.extend(self.metadata_fault().or_else(|| self.metadata.comparison_fault()));
        faults.extend(self.metadata.clock.clock_fault());
        faults.extend(self.udp_fault());
        faults.extend(lock(&self.certificate_fault).clone());
        faults.sort_by_key(|fault| fault.cause);
        faults
    }

    /// Why this node should not receive requests, if so.
    ///
    /// A node that is behind stays ready unless it knows of a healthy peer. Otherwise a fault that affects every node
    /// would remove them all from the load balancer. It also lets an isolated zone keep serving reads, which report how
    /// stale they are.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        let state = self.ctx.state();
        if let Some(fault) = self.membership_fault(&state) {
            return Some(fault.detail);
        }
        let has_healthy_peer = lock(&self.findings).has_healthy_peer;
        let faults = self.table.disk_fault().into_iter().chain(self.data_faults(&state)).chain(self.metadata_fault());
        let unready = |fault: &Fault| match fault.cause {
            Cause::ReplicaFailed | Cause::CatchingUp => true,
            // Losing two nodes can leave a partition without a quorum. No other node could serve that partition better
            // than this one.
            Cause::NoQuorum => false,
            _ => has_healthy_peer,
        };
        faults.into_iter().find(unready).or_else(|| self.metadata.comparison_fault()).map(|fault| fault.detail)
    }

    /// This node's health, replicas and load.
    pub(crate) fn report(&self) -> NodeReport {
        // Without its files, a replica cannot be counted on for a quorum.
        let can_count = lock(&self.findings).probed && self.table.lost_directory.get().is_none();
        let describe = |replica: &Replica, bytes| {
            let (partition, id) = (replica.partition(), replica.id());
            (!replica.is_halted()).then(|| ReplicaReport {
                partition,
                id,
                in_sync: can_count && self.replica_fault(partition, id, Some(replica)).is_none(),
                leads: replica.is_leader(),
                bytes,
                keys_per_s: self.finding(replica).keys_per_s,
            })
        };
        let data = self.table.all_hosted().into_iter().filter_map(|hosted| {
            // Rows that are still mapped from a snapshot do not count in `total`.
            let memory = hosted.view.reader().memory();
            describe(&hosted.replica, memory.total.max(memory.logical_bytes))
        });
        let (faults, unreachable) = (self.faults(), self.unreachable_peers());
        NodeReport {
            incarnation: self.ctx.info.incarnation,
            faults,
            unreachable,
            replicas: self
                .table
                .metadata_replica()
                .and_then(|metadata_replica| describe(&metadata_replica, 0))
                .into_iter()
                .chain(data)
                .collect(),
            load: self.load(),
            planner: self.summary().filter(|_| self.table.leads_metadata()).map(|summary| summary.planner),
            map_version: self.ctx.map_version(),
        }
    }

    /// Reports this node as shutting down, so that no other node is considered safe to stop.
    pub(crate) fn note_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
    }

    /// Records recent traffic, CPU use and free disk space. The memory fields are ignored.
    pub(crate) fn note_load(&self, load: Load) {
        *lock(&self.load) = load;
    }

    /// Records why the certificate files cannot be used, or that they can.
    pub(crate) fn note_certificate_problem(&self, problem: Option<&str>) {
        let detail =
            problem.map(|why| format!("it keeps its earlier certificates, because the files are unusable: {why}"));
        *lock(&self.certificate_fault) = detail.map(|detail| Fault::new(Cause::CertificatesUnusable, detail));
    }

    pub(crate) fn load(&self) -> Load {
        let usage = self.memory.memory_usage();
        Load { memory_bytes: usage.used, memory_limit_bytes: usage.max, ..*lock(&self.load) }
    }

    pub(crate) fn unreachable_peers(&self) -> Vec<stoa_protocol::NodeId> {
        lock(&self.findings).unreachable.clone()
    }

    pub(crate) fn record_state(&self) -> RecordState {
        self.metadata.record_status().state
    }

    fn metadata_fault(&self) -> Option<Fault> {
        lock(&self.findings).stale_metadata.clone().map(|detail| Fault::new(Cause::MetadataStale, detail))
    }

    fn membership_fault(&self, state: &ClusterMetadata) -> Option<Fault> {
        let registered = state.is_registered(&self.ctx.info);
        if lock(&self.findings).is_revoked && !state.placement().was_removed(&self.ctx.info) {
            let detail = "its certificate has been revoked. If it is still a member, give it a new one";
            return Some(Fault::new(Cause::Removed, detail));
        }
        let (cause, detail) = match self.metadata.identity_check.problem() {
            Some(mismatch) => return Some(Fault::new(Cause::NotJoined, mismatch)),
            None if state.map.sets.is_empty() && self.ctx.membership().map.sets.is_empty() => {
                (Cause::NotJoined, "the cluster has not been formed yet")
            }
            None if registered => return None,
            None if state.placement().was_removed(&self.ctx.info) => (
                Cause::Removed,
                "it was removed from the cluster; to add it again, empty its data directory and renew its certificate",
            ),
            None if state.has_different_disk(&self.ctx.info) => {
                let why = lock(&self.table.rejection).clone();
                return Some(Fault::new(Cause::DataMissing, why.as_deref().unwrap_or("this node's data is missing")));
            }
            None => (Cause::NotJoined, "it has not joined the cluster"),
        };
        let udp = self.udp_fault().map(|fault| format!("; {fault}")).unwrap_or_default();
        Some(Fault::new(cause, format!("{detail}{udp}")))
    }

    /// Summarizes the faults of the voters assigned to this node, one per cause. A replica that is still being moved
    /// here is left out, because it is expected to be behind.
    fn data_faults(&self, state: &ClusterMetadata) -> Vec<Fault> {
        let (mut assigned, mut found) = (0, BTreeMap::new());
        for partition in state.map.partitions_in_use() {
            let Some(replica) = partition.replicas.iter().find(|replica| replica.node == self.ctx.info.id) else {
                continue;
            };
            assigned += 1;
            let hosted = self.table.hosted(partition.id);
            if let Some(fault) = self.replica_fault(partition.id, replica.id, hosted.as_ref().map(|of| &*of.replica)) {
                found.entry(fault.cause).or_insert((0, partition.id, fault)).0 += 1;
            }
        }
        let summarize = |(count, partition, fault): (usize, PartitionId, Fault)| {
            let what = if matches!(fault.cause, Cause::NoQuorum | Cause::Lagging) { "stale" } else { "not serving" };
            Fault::new(
                fault.cause,
                format!("{count} of its {assigned} replicas are {what}: partition {partition} {fault}"),
            )
        };
        found.into_values().map(summarize).collect()
    }

    pub(super) fn finding(&self, replica: &Replica) -> Finding {
        lock(&self.findings).replicas.get(&(replica.partition(), replica.id())).copied().unwrap_or_default()
    }

    /// The fault of one replica, if any. Its description has no subject, as in "is catching up", so that the caller can
    /// prepend one.
    fn replica_fault(&self, partition: PartitionId, id: ReplicaId, running: Option<&Replica>) -> Option<Fault> {
        let failure =
            running.map_or_else(|| self.table.failure(partition).map(|failure| failure.why), Replica::halt_reason);
        let replica = match (failure, running) {
            (Some(why), _) => return Some(Fault::new(Cause::ReplicaFailed, format!("has failed: {why}"))),
            (None, None) => return Some(Fault::new(Cause::CatchingUp, "has not started")),
            (None, Some(replica)) if replica.id() != id => {
                return Some(Fault::new(Cause::CatchingUp, "is being rebuilt"));
            }
            (None, Some(replica)) => replica,
        };
        let finding = self.finding(replica);
        if !(if partition == METADATA_PARTITION { finding.has_caught_up } else { replica.is_caught_up() }) {
            return Some(Fault::new(Cause::CatchingUp, "is catching up"));
        }
        finding.behind.map(|(cause, time)| match cause {
            Cause::Lagging => Fault::new(cause, format!("is {} s behind", time.as_secs())),
            _ => Fault::new(cause, format!("has had no quorum for {} s", time.as_secs())),
        })
    }
}
