//! Balances leaders across nodes, and moves them off a node that is stopping or whose disk is full or stalled.
//!
//! Each partition has a preferred leader, which follows from the map alone. A healthy node requests the partitions that
//! prefer it, and their leaders transfer them. Leadership therefore never goes to a node that cannot take it, and nodes
//! need not agree on which are healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::BootTime;
use stoa_protocol::heartbeat::TransferLeadershipRequest;
use stoa_protocol::map::PartitionInfo;
use stoa_protocol::message::Kind;
use stoa_protocol::{MapVersion, NodeId, PartitionId};
use stoa_raft::Replica;
use stoa_raft::metadata::ClusterMetadata;

use super::Placement;
use crate::context::{BLOCKING_CHANNEL, LOOP_INTERVAL, PEER_TIMEOUT};

/// The interval between checks of the disk and the leaders.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The most partitions that are requested from a node at once. A third of 1,000 partitions then take a few seconds.
const REQUESTED_TRANSFERS_MAX: usize = 32;
/// The pause between the transfer attempts of a node with a disk fault. An attempt may cause an election, which needs
/// time.
const TRANSFER_RETRY: Duration = Duration::from_secs(3);
/// The most concurrent transfers. Each keeps its Raft group from quiescing for another second.
const CONCURRENT_TRANSFERS_MAX: usize = 128;

/// The preferred leader of each partition: the node of its first replica, unless another would lead at least two fewer
/// partitions. Draining and lost nodes are chosen only if there is no other.
fn preferred_leaders(state: &ClusterMetadata) -> BTreeMap<PartitionId, NodeId> {
    let (partitions, placement) =
        (state.map.partitions_in_use().filter(|of| !of.replicas.is_empty()), state.placement());
    let candidates = |partition: &PartitionInfo| {
        let (active, others): (Vec<_>, Vec<_>) =
            partition.replicas.iter().map(|replica| replica.node).partition(|node| placement.is_active(*node));
        if active.is_empty() { others } else { active }
    };
    let nodes: Vec<Vec<NodeId>> = partitions.clone().map(candidates).collect();
    partitions.map(|of| of.id).zip(balance(&nodes)).collect()
}

/// Picks one node from each list, so that the nodes are picked about equally often. The loop terminates, because each
/// move lowers the sum of the squared leader counts.
fn balance(choices: &[Vec<NodeId>]) -> Vec<NodeId> {
    let mut preferred_leaders: Vec<NodeId> = choices.iter().map(|nodes| nodes[0]).collect();
    let mut led: BTreeMap<NodeId, usize> = choices.iter().flatten().map(|node| (*node, 0)).collect();
    preferred_leaders.iter().for_each(|preferred| *led.entry(*preferred).or_default() += 1);
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for (preferred, nodes) in preferred_leaders.iter_mut().zip(choices) {
            if let Some(&least_loaded) =
                nodes.iter().min_by_key(|node| led[node]).filter(|node| led[node] + 1 < led[preferred])
            {
                *led.entry(*preferred).or_default() -= 1;
                *led.entry(least_loaded).or_default() += 1;
                (*preferred, has_moved) = (least_loaded, true);
            }
        }
    }
    preferred_leaders
}

#[derive(Default)]
struct LoopState {
    /// The partitions whose preferred leader is this node, as of a map version.
    preferred_here: (MapVersion, Vec<PartitionId>),
    /// For each of those partitions that another node leads: that node, and since when.
    current_leaders: BTreeMap<PartitionId, (NodeId, BootTime)>,
}

impl LoopState {
    /// The partitions to request from each leader.
    fn transfer_requests(&mut self, placement: &Placement) -> BTreeMap<NodeId, Vec<PartitionId>> {
        let (state, now) = (placement.ctx.state(), placement.ctx.now());
        if self.preferred_here.0 != state.map.version {
            let here =
                preferred_leaders(&state).into_iter().filter(|(_, preferred)| *preferred == placement.ctx.info.id);
            self.preferred_here = (state.map.version, here.map(|(partition, _)| partition).collect());
        }
        let (before, mut transfer_requests) = (std::mem::take(&mut self.current_leaders), BTreeMap::<_, Vec<_>>::new());
        let is_settled = |partition: &&PartitionId| {
            state.move_of(**partition).is_none() && state.repartition_from(**partition).is_none()
        };
        for &partition in self.preferred_here.1.iter().filter(is_settled) {
            let serving =
                placement.table.hosted(partition).filter(|of| of.replica.is_caught_up() && !of.replica.is_halted());
            let Some(leader) = serving.and_then(|of| of.replica.leader()).filter(|at| *at != placement.ctx.info.id)
            else {
                continue;
            };
            let since = before.get(&partition).filter(|(was, _)| *was == leader).map_or(now, |(_, since)| *since);
            if placement.ctx.options.lead_after.is_some_and(|delay| now.since(since) >= delay)
                && transfer_requests.entry(leader).or_default().len() < REQUESTED_TRANSFERS_MAX
            {
                transfer_requests.entry(leader).or_default().push(partition);
            } else {
                self.current_leaders.insert(partition, (leader, since));
            }
        }
        transfer_requests
    }
}

/// Requests leadership of the partitions that prefer this node. While the disk has a fault, transfers all leadership
/// away instead.
pub(crate) async fn balance_leaders(placement: Arc<Placement>) {
    let (mut loop_state, mut attempts) = (LoopState::default(), 0);
    loop {
        if let Some(problem) = placement.table.disk_fault() {
            if attempts == 0 {
                tracing::warn!("{problem}: moving all leaders off this node");
            }
            loop_state.current_leaders.clear();
            placement.transfer_once(attempts, &mut BTreeSet::new()).await;
            attempts += 1;
            stoa_env::sleep(TRANSFER_RETRY).await;
            continue;
        }
        attempts = 0;
        for (leader, partitions) in loop_state.transfer_requests(&placement) {
            let is_leaving = placement.is_leaving.lock().await;
            if *is_leaving {
                return;
            }
            let request = TransferLeadershipRequest { partitions };
            if let Err(error) = placement.ctx.call(leader, BLOCKING_CHANNEL, Kind::Claim, &request, PEER_TIMEOUT).await
            {
                tracing::debug!(leader = leader.0, %error, "leadership transfer request failed");
            }
        }
        placement.ctx.idle_sleep(CHECK_INTERVAL).await;
    }
}

impl Placement {
    /// Transfers the requested partitions that this node leads to the requesting node.
    pub(crate) async fn handle_transfer_request(&self, to: NodeId, request: &TransferLeadershipRequest) {
        let grant = async |partition: PartitionId| {
            let replica = &self.table.hosted(partition)?.replica;
            let (voter, _) = replica.voters().into_iter().find(|(_, node)| *node == to)?;
            Some(replica.transfer_leadership(voter).await)
        };
        join_all(request.partitions.iter().take(REQUESTED_TRANSFERS_MAX).copied().map(grant)).await;
    }

    /// Transfers all leadership before a shutdown. Gives up after `timeout`, or after two rounds in which no transfer
    /// starts.
    pub(crate) async fn transfer_all_leadership(&self, timeout: Duration) {
        self.health.note_stopping();
        let attempts = async {
            *self.is_leaving.lock().await = true;
            let (mut started, mut failed_rounds) = (BTreeSet::new(), 0);
            while !self.led().is_empty() && failed_rounds < 2 {
                let before = started.len();
                self.transfer_once(0, &mut started).await;
                failed_rounds = if started.len() > before { 0 } else { failed_rounds + 1 };
                stoa_env::sleep(LOOP_INTERVAL).await;
            }
        };
        let _the_rest_is_elected = stoa_env::timeout(timeout, attempts).await;
    }

    fn led(&self) -> Vec<Arc<Replica>> {
        let hosted = self.table.all_hosted().into_iter().map(|hosted| hosted.replica.clone());
        hosted.chain(self.table.metadata_replica()).filter(|replica| replica.is_leader()).collect()
    }

    /// Starts a transfer for each group that this node leads. Each attempt begins with a different voter, because one
    /// may be unable to lead. Groups that are in `started` with their current term are skipped, because a second
    /// transfer would make two voters campaign against each other.
    async fn transfer_once(&self, attempt: usize, started: &mut BTreeSet<(PartitionId, u64)>) {
        let to_any = async |replica: Arc<Replica>| {
            let term = replica.raft_status().term;
            self.table.transfer_to_any(&replica, attempt).await.then_some((replica.partition(), term))
        };
        let mut led = self.led();
        led.retain(|replica| !started.contains(&(replica.partition(), replica.raft_status().term)));
        for some in led.chunks(CONCURRENT_TRANSFERS_MAX) {
            started.extend(join_all(some.iter().cloned().map(to_any)).await.into_iter().flatten());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn led(choices: impl Fn(u64) -> [u64; 3], nodes: u64) -> Vec<usize> {
        let choices: Vec<Vec<NodeId>> = (0..60).map(|partition| choices(partition).map(NodeId).to_vec()).collect();
        let preferred_leaders = balance(&choices);
        assert!(preferred_leaders.iter().zip(&choices).all(|(preferred, nodes)| nodes.contains(preferred)));
        (0..nodes).map(|node| preferred_leaders.iter().filter(|preferred| preferred.0 == node).count()).collect()
    }

    #[test]
    fn preferred_leaders_are_balanced_whatever_the_replica_order() {
        assert_eq!(led(|_| [0, 1, 2], 3), [20; 3]);
        assert_eq!(led(|n| [0, 1, 2 + n % 2], 4), [15; 4]);
    }

    #[test]
    fn a_map_that_is_even_keeps_its_first_replicas() {
        let choices: Vec<Vec<NodeId>> = (0..64).map(|n| (n..n + 3).map(|at| NodeId(at % 3)).collect()).collect();
        assert!(balance(&choices).iter().zip(&choices).all(|(preferred, nodes)| *preferred == nodes[0]));
    }
}
