//! Nodes are each other's witnesses: each remembers how far the logs of the others have reached, and says so when they start.
//!
//! A data directory that has come back as an old image of itself, from a backup or by a snapshot of its device, has
//! forgotten votes and entries that the node answered for, and nothing in it says so. But its log rises with every promise
//! ([`Wal::height`](stoa_raft::wal::Wal::height)), and others have heard of that:
//! 1. A node tells those that it shares groups with how far its log reaches, whenever that has risen, every [`REPORT_INTERVAL`].
//!    They remember the greatest height of each data directory, and write it down every [`SAVE_INTERVAL`].
//! 2. A node that has started tells them how far its log reached **when it was opened**, and each answers with the greatest
//!    height that it has heard of. If that is no greater, it vouches: from now on Raft speaks with it
//!    ([`Vouched`](stoa_raft::Vouched)), and not before.
//! 3. If it is greater, the directory is old. That is written into it, and the node ends ([`NodeError::OldDisk`]): the next
//!    start has raised the log, perhaps beyond what anybody has seen, and must not be asked again.
//!
//! Nobody is asked who is not needed anyway: a replica can do nothing without another of its group, and that one's node is
//! its witness. Witnesses answer out of memory and file before anybody vouches for them, so that a cluster whose nodes all
//! lost power comes back by itself; the root group takes no part. A node that has promised nothing since an image of it was
//! taken has not forgotten anything by it, and is not refused.
//!
//! What it cannot see: promises of the last [`REPORT_INTERVAL`] before a node died, if the one that they were given to has died
//! as well; those of the last [`SAVE_INTERVAL`] more, if all witnesses have restarted since; and anything, if the directories of
//! all that answer are old images too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use stoa_env::{Bounds, BoxedDisk, Channel, Disk, Gauge, JoinSet, planted};
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list, put_list};
use stoa_protocol::limits::NODES_MAX;
use stoa_protocol::message::{Caller, Kind, LogHeight, WitnessAnswer, WitnessRequest, encode_request};
use stoa_protocol::{ErrorCode, NodeId};
use stoa_raft::CallError;

use super::Replicas;
use crate::context::LOOP_INTERVAL;
use crate::context::error::NodeError;
use crate::context::files::write_atomic;
use crate::context::tasks::join_each;

/// How often others are told of a log that has risen.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// How often what others told is written down, if it has changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a write is so many times as long as the write, at the least.
const WRITE_SHARE: u32 = 10;
/// How long a witness may take to answer; one that is silent holds up the next round for as long.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Data directories of one node that are remembered: the one that the cluster knows, and one that may take its place.
const DIRECTORIES_MAX: usize = 2;

/// The file with the heights that others told.
const FILE: &str = "witness";
const MAGIC: &[u8; 8] = b"STOAWIT1";
/// The file that says that the directory was found to be old, and by whom.
const OLD_FILE: &str = "old-image";
const OLD_FILE_BYTES_MAX: usize = 4 << 10;
/// All nodes, and both directories of each.
const FILE_BYTES_MAX: usize = 64 + NODES_MAX * (12 + DIRECTORIES_MAX * 24);

/// A data directory, and how far its log was heard to reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PeerPosition {
    incarnation: u64,
    height: LogHeight,
}

stoa_protocol::wire_struct!(PeerPosition { incarnation, height });

/// What is remembered of one node, the oldest first.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PeerPositions {
    node: NodeId,
    of: Vec<PeerPosition>,
}

impl Wire for PeerPositions {
    fn put(&self, out: &mut Vec<u8>) {
        self.node.put(out);
        put_list(&self.of, out);
    }
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { node: Wire::get(input)?, of: get_list(input, "data directories")? })
    }
}

/// What this node has seen of others, and what others know of it.
#[derive(Debug)]
pub(crate) struct RollbackCheck {
    known: Mutex<State>,
    gauges: Gauges,
}

/// Counts what is remembered of others.
#[derive(Debug)]
struct Gauges {
    nodes: Gauge,
    directories: Gauge,
    unknown: Gauge,
}

#[derive(Debug, Default)]
struct State {
    seen: BTreeMap<NodeId, Vec<PeerPosition>>,
    /// Whether that is not on disk yet.
    changed: bool,
    /// The last height that each witness has answered to.
    reported: BTreeMap<NodeId, LogHeight>,
    /// What is wrong with this data directory, if a witness has seen more of it.
    old: Option<String>,
    /// Nodes that have sent messages of Raft without having vouched.
    unknown: BTreeSet<NodeId>,
}

impl RollbackCheck {
    /// What was written down before the last end. A file that is missing or damaged says nothing: those who run say it
    /// again.
    pub async fn load(disk: &BoxedDisk, bounds: &Bounds) -> Result<Self, NodeError> {
        let bytes = match disk.read(Path::new(FILE), FILE_BYTES_MAX).await {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Ok(Self::new(BTreeMap::new(), bounds));
            }
            Err(source) => return Err(NodeError::Io { doing: format!("reading the file {FILE}"), source }),
        };
        let seen = decode(&bytes).unwrap_or_else(|| {
            tracing::warn!("the file {FILE} is damaged; the recorded log positions of other nodes are lost");
            BTreeMap::new()
        });
        Ok(Self::new(seen, bounds))
    }

    fn new(seen: BTreeMap<NodeId, Vec<PeerPosition>>, bounds: &Bounds) -> Self {
        let gauges = Gauges {
            nodes: bounds.node_gauge("witness: nodes that are remembered", NODES_MAX as u64),
            directories: bounds
                .gauge("witness: data directories of a node that are remembered", DIRECTORIES_MAX as u64),
            unknown: bounds.node_gauge("witness: nodes to be asked to vouch", NODES_MAX as u64),
        };
        gauges.nodes.note_len(seen.len());
        Self { known: Mutex::new(State { seen, ..State::default() }), gauges }
    }

    /// Refuses a data directory that was found to be an old image of itself at an earlier start.
    pub async fn check(disk: &BoxedDisk) -> Result<(), NodeError> {
        match disk.read(Path::new(OLD_FILE), OLD_FILE_BYTES_MAX).await {
            Ok(why) => Err(NodeError::FoundOld { why: String::from_utf8_lossy(&why).into_owned() }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(source) => Err(NodeError::Io { doing: format!("reading the file {OLD_FILE}"), source }),
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.known.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// A node says how far its log reaches: the greatest height heard of for this directory of it. `current` is the
    /// directory that the cluster knows it with, if it knows it; that one is not forgotten for another.
    fn observe(&self, from: NodeId, reported: &WitnessRequest, current: Option<u64>) -> LogHeight {
        let mut known = self.lock();
        if !known.seen.contains_key(&from) && known.seen.len() >= NODES_MAX {
            return reported.height;
        }
        let of = known.seen.entry(from).or_default();
        let before = of.iter().find(|position| position.incarnation == reported.incarnation).copied();
        let seen = before.map_or(reported.height, |before| before.height.max(reported.height));
        if before.is_some_and(|before| before.height == seen) {
            return seen;
        }
        // It may have started anew, and have forgotten what it was not given time to write down.
        let restarted = before.is_none_or(|before| before.height.segment != seen.segment);
        of.retain(|position| position.incarnation != reported.incarnation);
        if of.len() >= DIRECTORIES_MAX {
            let least = of.iter().position(|position| Some(position.incarnation) != current).unwrap_or(0);
            of.remove(least);
        }
        of.push(PeerPosition { incarnation: reported.incarnation, height: seen });
        self.gauges.directories.note_len(of.len());
        self.gauges.nodes.note_len(known.seen.len());
        known.changed = true;
        if restarted {
            known.reported.remove(&from);
        }
        seen
    }

    /// A node that has not vouched sends messages of Raft: it shall be asked.
    fn request_check(&self, node: NodeId) {
        let mut known = self.lock();
        if known.unknown.len() < NODES_MAX {
            known.unknown.insert(node);
            self.gauges.unknown.note_len(known.unknown.len());
        }
    }
}

fn encode(seen: &BTreeMap<NodeId, Vec<PeerPosition>>) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    let list: Vec<PeerPositions> = seen.iter().map(|(node, of)| PeerPositions { node: *node, of: of.clone() }).collect();
    put_list(&list, &mut out);
    crc32fast::hash(&out).put(&mut out);
    out
}

fn decode(bytes: &[u8]) -> Option<BTreeMap<NodeId, Vec<PeerPosition>>> {
    let (body, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    let body = (crc32fast::hash(body).to_le_bytes() == crc).then_some(body)?;
    let mut input = Reader::new(body.strip_prefix(MAGIC)?);
    let list: Vec<PeerPositions> = get_list(&mut input, "nodes").ok()?;
    input.finish().ok()?;
    Some(list.into_iter().map(|node| (node.node, node.of)).collect())
}

impl Replicas {
    /// Answers as a witness.
    pub(crate) fn handle_rollback_check(&self, from: NodeId, reported: &WitnessRequest) -> WitnessAnswer {
        let current = self.ctx.state().map.node(from).map(|node| node.incarnation);
        WitnessAnswer { seen: self.rollback_check.observe(from, reported, current) }
    }

    /// Whether a node has vouched for this one's data directory; if not, it will be asked.
    pub(crate) fn passed_rollback_check(&self, node: NodeId) -> bool {
        let passed = self.ctx.env.vouched.by(node);
        if !passed {
            self.rollback_check.request_check(node);
        }
        passed
    }

    /// The nodes that this one shares groups with, or will.
    fn checking_peers(&self) -> BTreeSet<NodeId> {
        let me = self.ctx.info.id;
        let state = self.ctx.state();
        let mut nodes = std::mem::take(&mut self.rollback_check.lock().unknown);
        for partition in state.map.sets.iter().flat_map(|set| &set.partitions) {
            let coming = state.move_of(partition.id).map(|moved| moved.to);
            let placed = partition.replicas.iter().chain(&coming).map(|replica| replica.node);
            if placed.clone().any(|node| node == me) {
                nodes.extend(placed);
            }
        }
        let root: Vec<NodeId> = match state.map.root.is_empty() {
            true => self.ctx.options.root.iter().map(|member| member.node).collect(),
            false => state.map.root.iter().map(|replica| replica.node).collect(),
        };
        if root.contains(&me) || self.table.metadata_replica().is_some() {
            nodes.extend(root);
        }
        // Groups may be ahead of this copy of the root state.
        self.table.all_hosted().iter().for_each(|hosted| hosted.replica.add_nodes_to(&mut nodes));
        self.table.metadata_replica().iter().for_each(|root| root.add_nodes_to(&mut nodes));
        nodes.remove(&me);
        nodes
    }

    /// Tells the witnesses that have not heard how far the log reaches; says whether all of them vouch.
    async fn report_to_peers(&self) -> bool {
        let checking_peers = self.checking_peers();
        let mut calls = JoinSet::new();
        for to in checking_peers.iter().copied() {
            // Until it has vouched, what counts is what was found: the start itself has raised the log.
            let passed = self.ctx.env.vouched.by(to);
            let height = if passed { self.ctx.env.wal.height() } else { self.ctx.env.wal.found_height() };
            if passed && self.rollback_check.lock().reported.get(&to) == Some(&height) {
                continue;
            }
            let (peers, incarnation) = (self.ctx.env.peers.clone(), self.ctx.info.incarnation);
            calls.spawn(async move {
                let body = encode_request(&Caller::default(), &WitnessRequest { incarnation, height });
                (to, height, peers.call(to, Channel::Liveness, Kind::Witness, &body, CHECK_TIMEOUT).await)
            });
        }
        join_each(calls, |(to, height, response)| self.handle_check_response(to, height, response)).await;
        let old = self.rollback_check.lock().old.clone();
        if let Some(why) = old {
            self.stop_as_outdated(why).await;
        }
        checking_peers.iter().all(|node| self.ctx.env.vouched.by(*node))
    }

    /// Stops the node, and marks its data directory so that it does not start again.
    pub(crate) async fn stop_as_outdated(&self, why: String) {
        if let Err(error) = write_atomic(&self.ctx.env.disk, OLD_FILE, why.clone().into_bytes()).await {
            tracing::error!(%error, "cannot mark the data directory as outdated");
        }
        self.ctx.fail(why);
    }

    /// What a witness said to the height that it was told.
    fn handle_check_response(&self, by: NodeId, reported: LogHeight, response: Result<bytes::Bytes, CallError>) {
        let seen = match response.map(|bytes| WitnessAnswer::from_bytes(&bytes)) {
            Ok(Ok(response)) => response.seen,
            // One of an earlier version has seen nothing, and vouches for all, as it did before.
            Err(CallError::Refused(error)) if error.code == ErrorCode::BadRequest => LogHeight::default(),
            Ok(Err(error)) => return tracing::debug!(by = by.0, %error, "disk rollback check with a peer failed"),
            Err(error) => return tracing::debug!(by = by.0, %error, "disk rollback check with a peer failed"),
        };
        if seen > reported && !planted!(BelieveOldDisk) {
            let error = NodeError::OldDisk { node: self.ctx.info.id, by, seen, found: self.ctx.env.wal.found_height() };
            self.ctx.env.vouched.withdraw();
            self.rollback_check.lock().old = Some(error.to_string());
            return;
        }
        if self.rollback_check.lock().old.is_some() {
            return;
        }
        self.rollback_check.lock().reported.insert(by, reported);
        if self.ctx.env.vouched.add(by) {
            tracing::debug!(by = by.0, "a peer confirmed that this data directory is up to date");
        }
    }

    /// Writes down what others told, if it has changed.
    async fn write_positions(&self) {
        let bytes = {
            let mut known = self.rollback_check.lock();
            if !std::mem::take(&mut known.changed) {
                return;
            }
            encode(&known.seen)
        };
        if let Err(error) = write_atomic(&self.ctx.env.disk, FILE, bytes).await {
            // A device that is full or fails ends the log, or has its writes refused; this is written once it can be.
            tracing::warn!(%error, "cannot save the log positions of other nodes");
            self.rollback_check.lock().changed = true;
        }
    }
}

/// Tells witnesses how far this node's log reaches: at once after the start, and whenever it has risen.
pub(crate) async fn report_positions(replicas: Arc<Replicas>) {
    // Raft exchanges no messages until witnesses have responded, so this holds it back too.
    replicas.check_for_missed_recovery().await;
    loop {
        let all_passed = replicas.report_to_peers().await;
        let idle_sleep = replicas.ctx.idle_sleep(REPORT_INTERVAL);
        if all_passed { idle_sleep.await } else { stoa_env::sleep(LOOP_INTERVAL).await }
    }
}

/// Writes down what others told.
pub(crate) async fn save_positions(replicas: Arc<Replicas>) {
    loop {
        let began = replicas.ctx.now();
        replicas.write_positions().await;
        let took = replicas.ctx.now().since(began);
        // The log comes first where the device is slow.
        stoa_env::sleep(SAVE_INTERVAL.max(took * WRITE_SHARE)).await;
    }
}

#[cfg(test)]
mod tests {
    use stoa_env::RealDisk;

    use super::*;

    fn reported(incarnation: u64, segment: u64, offset: u64) -> WitnessRequest {
        WitnessRequest { incarnation, height: LogHeight { segment, offset } }
    }

    #[test]
    fn the_greatest_height_of_each_directory_is_remembered_and_the_known_one_is_not_pushed_out() {
        let rollback_check = RollbackCheck::new(BTreeMap::new(), &Bounds::default());
        let observe = |request: WitnessRequest| rollback_check.observe(NodeId(3), &request, Some(7));
        assert_eq!(observe(reported(7, 2, 100)), LogHeight { segment: 2, offset: 100 });
        assert_eq!(observe(reported(7, 1, 900)), LogHeight { segment: 2, offset: 100 }, "an old image of it");
        assert_eq!(observe(reported(7, 3, 0)), LogHeight { segment: 3, offset: 0 });
        for other in 8..20 {
            assert_eq!(observe(reported(other, 1, 1)), LogHeight { segment: 1, offset: 1 });
        }
        assert_eq!(observe(reported(7, 2, 100)), LogHeight { segment: 3, offset: 0 }, "it is the one that the cluster knows");
        assert_eq!(rollback_check.lock().seen[&NodeId(3)].len(), DIRECTORIES_MAX);
    }

    #[tokio::test]
    async fn a_directory_that_was_found_to_be_old_stays_refused() {
        let dir = tempfile::tempdir().unwrap();
        let disk = BoxedDisk::new(RealDisk::new(dir.path()).unwrap());
        assert!(RollbackCheck::check(&disk).await.is_ok());
        write_atomic(&disk, OLD_FILE, b"it is old".to_vec()).await.unwrap();
        let refused = RollbackCheck::check(&disk).await.unwrap_err().to_string();
        assert!(refused.contains("it is old") && refused.contains(OLD_FILE), "{refused}");
    }

    #[test]
    fn a_node_that_has_started_anew_is_told_again() {
        let rollback_check = RollbackCheck::new(BTreeMap::new(), &Bounds::default());
        let report_positions = || rollback_check.lock().reported.insert(NodeId(3), LogHeight::default());
        rollback_check.observe(NodeId(3), &reported(7, 2, 100), None);
        report_positions();
        rollback_check.observe(NodeId(3), &reported(7, 2, 200), None);
        assert!(rollback_check.lock().reported.contains_key(&NodeId(3)));
        rollback_check.observe(NodeId(3), &reported(7, 3, 0), None);
        assert!(!rollback_check.lock().reported.contains_key(&NodeId(3)), "every start begins a segment");
    }

    #[tokio::test]
    async fn what_was_written_down_is_found_again_and_no_flipped_bit_passes() {
        let dir = tempfile::tempdir().unwrap();
        let disk = BoxedDisk::new(RealDisk::new(dir.path()).unwrap());
        let rollback_check = RollbackCheck::new(BTreeMap::new(), &Bounds::default());
        for node in 1..=NODES_MAX as u64 + 1 {
            rollback_check.observe(NodeId(node), &reported(7, 2, 100), None);
            rollback_check.observe(NodeId(node), &reported(8, 2, 100), None);
        }
        let seen = rollback_check.lock().seen.clone();
        assert_eq!(seen.len(), NODES_MAX, "no more than there are nodes");
        let bytes = encode(&seen);
        write_atomic(&disk, FILE, bytes.clone()).await.unwrap();
        assert_eq!(RollbackCheck::load(&disk, &Bounds::default()).await.unwrap().lock().seen, seen);
        let small = encode(&seen.into_iter().take(1).collect());
        for bit in 0..small.len() * 8 {
            let mut copy = small.clone();
            copy[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&copy), None, "bit {bit}");
        }
    }
}
