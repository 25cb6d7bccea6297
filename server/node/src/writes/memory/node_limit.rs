//! How full the memory is: that of this node, and that of the nodes with replicas of what it leads.
//!
//! Replicas are equal, and their machines mostly are. Left to the kernel, an end of memory comes to all replicas of a partition at once,
//! and again at each start. So each node has a budget, and whoever leads refuses rows as long as one of its partition's nodes has used it
//! up. Reads and deletes go on.
//!
//! Whoever runs the node says what the process has ([`Node::note_memory`]), and how much it may have. Where nobody does, nothing is
//! refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use stoa_env::{BootTime, Channel, JoinSet};
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{Caller, Empty, Kind, RoomAnswer, encode_request};
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, RowBatch, RowOp};

use super::MemoryAdmission;
use crate::context::tasks::join_each;
use crate::replicas::hosted::HostedReplica;

/// How long another node may take to say how full it is.
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_millis(300);

/// How long a node counts as full that was, and gives no answer.
pub(crate) const READING_VALID: Duration = Duration::from_secs(10);

/// How long who was refused should pause: as long as it takes until all have heard of room.
const RETRY_AFTER_MS: u32 = 1_000;

/// What the process of a node has of the machine's memory, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProcessMemory {
    /// What it may have for itself.
    pub max: u64,
    /// What it has for itself.
    pub own: u64,
    /// Pages of files that it maps, which the system takes back when it needs them.
    pub mapped: u64,
}

#[derive(Debug, Default)]
pub(crate) struct NodeLimit {
    known: Mutex<Readings>,
    /// Whether any node that is known is full: nearly never, and asked for each write.
    is_any_node_full: AtomicBool,
    /// Whether rows came since the others were asked.
    has_new_rows: AtomicBool,
}

#[derive(Debug, Default)]
struct Readings {
    own: RoomAnswer,
    in_use: UsageEstimate,
    /// Other nodes that are full, and when they said so.
    full: BTreeMap<NodeId, (RoomAnswer, BootTime)>,
}

/// What of the process' memory is in use. The process may keep what rows gave back, and has it for other rows then.
#[derive(Debug, Clone, Copy, Default)]
struct UsageEstimate {
    own: u64,
    counted: u64,
    /// What is in use, and neither row nor log.
    rest: u64,
}

impl UsageEstimate {
    /// Takes note of what the process has for itself, and what rows and logs take of it; how much is in use.
    fn note(&mut self, own: u64, counted: u64) -> u64 {
        // Where it grows by more than rows and logs did, something else has grown.
        let grown = own.saturating_sub(self.own).saturating_sub(counted.saturating_sub(self.counted));
        let rest = (self.rest + grown).min(own.saturating_sub(counted));
        *self = Self { own, counted, rest };
        own.min(counted + rest)
    }
}

fn is_full(usage: &RoomAnswer) -> bool {
    usage.max > 0 && usage.used >= usage.max
}

impl NodeLimit {
    fn lock(&self) -> MutexGuard<'_, Readings> {
        self.known.lock().unwrap_or_else(|e| e.into_inner())
    }

    fn update_full_flag(&self, known: &Readings) {
        self.is_any_node_full.store(is_full(&known.own) || !known.full.is_empty(), Ordering::Relaxed);
    }
}

impl MemoryAdmission {
    /// How full this node's memory is.
    pub(crate) fn memory_usage(&self) -> RoomAnswer {
        self.node_limit.lock().own
    }

    /// Whether this node is full, or one that it knows of.
    pub(crate) fn is_any_node_full(&self) -> bool {
        self.node_limit.is_any_node_full.load(Ordering::Relaxed)
    }

    /// Takes note of what the process has, and asks other nodes if that matters.
    pub(crate) async fn note_memory(&self, process: ProcessMemory) {
        let rows: u64 = self.table.all_hosted().iter().map(|hosted| hosted.view.reader().memory().total).sum();
        let log = self.ctx.env.wal.bytes_in_memory();
        let ProcessMemory { max, own, mapped } = process;
        {
            let mut known = self.node_limit.lock();
            let used = known.in_use.note(own, rows + log);
            let (was, now) = (known.own, RoomAnswer { max, used, own, mapped, rows, log });
            known.own = now;
            self.node_limit.update_full_flag(&known);
            if is_full(&now) != is_full(&was) {
                let (used_mib, max_mib) = (used >> 20, max >> 20);
                match is_full(&now) {
                    true => tracing::warn!(
                        used_mib,
                        max_mib,
                        "memory limit reached: rejecting upserts; reads and deletes continue"
                    ),
                    false => tracing::info!(used_mib, max_mib, "memory is available again; accepting upserts"),
                }
            }
        }
        self.meter.uptime(self.ctx.now());
        if self.node_limit.has_new_rows.swap(false, Ordering::Relaxed) {
            futures_util::future::join(self.poll_peers(), self.refresh_quotas()).await;
        }
    }

    /// Asks the nodes with replicas of what this one leads. Who gives no answer stops nobody: the others may be a quorum.
    async fn poll_peers(&self) {
        let led = self.table.all_leading().into_iter();
        let mut nodes: BTreeSet<NodeId> = led.flat_map(|hosted| nodes_of(&hosted)).collect();
        nodes.remove(&self.ctx.info.id);
        let mut calls = JoinSet::new();
        for to in nodes {
            let peers = self.ctx.env.peers.clone();
            calls.spawn(async move {
                let body = encode_request(&Caller::default(), &Empty);
                (to, peers.call(to, Channel::Liveness, Kind::Room, &body, POLL_TIMEOUT).await)
            });
        }
        let (now, mut answered) = (self.ctx.now(), BTreeMap::new());
        join_each(calls, |(node, response)| {
            // A node of an earlier version does not know the question, and has no budget.
            if let Ok(Ok(usage)) = response.map(|bytes| RoomAnswer::from_bytes(&bytes)) {
                answered.insert(node, (usage, now));
            }
        })
        .await;
        let mut known = self.node_limit.lock();
        // One that has no memory left may be slow to say so again.
        known.full.retain(|node, (_, at)| !answered.contains_key(node) && now.since(*at) < READING_VALID);
        known.full.extend(answered.into_iter().filter(|(_, (usage, _))| is_full(usage)));
        self.node_limit.update_full_flag(&known);
    }

    /// Refuses what may add rows to a partition if one of its nodes is full.
    pub(crate) fn check_memory(&self, hosted: &HostedReplica, batch: &RowBatch) -> Result<(), ErrorBody> {
        let only_deletes = || (0..batch.rows()).all(|row| batch.op(row) == RowOp::Delete);
        self.check_memory_for_rows(hosted).or_else(|full| if only_deletes() { Ok(()) } else { Err(full) })
    }

    /// Refuses rows for a partition if one of its nodes is full.
    pub(crate) fn check_memory_for_rows(&self, hosted: &HostedReplica) -> Result<(), ErrorBody> {
        self.node_limit.has_new_rows.store(true, Ordering::Relaxed);
        if !self.node_limit.is_any_node_full.load(Ordering::Relaxed) {
            return Ok(());
        }
        let known = self.node_limit.lock();
        let full = match is_full(&known.own) {
            true => Some((self.ctx.info.id, known.own)),
            false => nodes_of(hosted).into_iter().find_map(|node| Some((node, known.full.get(&node)?.0))),
        };
        let Some((node, usage)) = full else { return Ok(()) };
        let message = format!(
            "node {node} uses {} MiB of memory and its limit is {} MiB (memory.max_mib): raise the limit or drop an \
             unused feature group; reads and deletes continue",
            usage.used >> 20,
            usage.max >> 20
        );
        Err(ErrorBody { retry_after_ms: RETRY_AFTER_MS, ..ErrorBody::new(ErrorCode::MemoryFull, message) })
    }
}

/// The nodes with replicas of a partition.
pub(crate) fn nodes_of(hosted: &HostedReplica) -> Vec<NodeId> {
    let members = hosted.replica.members();
    members.voters.into_iter().flatten().chain(members.learners).map(|(_, node)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_rows_gave_back_is_room_whether_the_process_keeps_it_or_not() {
        let mut in_use = UsageEstimate::default();
        assert_eq!(in_use.note(100, 70), 100);
        assert_eq!(in_use.note(100, 30), 60, "the process has kept all of it");
        assert_eq!(in_use.note(101, 30), 61, "and grows a little for something else");
        assert_eq!(in_use.note(70, 30), 61, "and now has a part");
        assert_eq!(in_use.note(50, 30), 50, "less than was expected is left");
        assert_eq!(in_use.note(80, 60), 80);
        assert_eq!(in_use.note(120, 60), 120, "what else takes memory is not counted by anybody");
        assert_eq!(in_use.note(120, 10), 70);
    }
}
