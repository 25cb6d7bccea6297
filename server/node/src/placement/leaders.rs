//! Where leaders are: even over the nodes, and away from one that is about to end, or whose device is full or hangs.
//!
//! Each partition has a home, which follows from the map alone. A node that is well asks for the partitions that are at home on it, and
//! their leaders hand them over. So nothing is given to a node that cannot take it, and nodes need not agree on who is well.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::BootTime;
use stoa_protocol::map::PartitionInfo;
use stoa_protocol::message::{Caller, Kind, encode_request};
use stoa_protocol::pulse::ClaimRequest;
use stoa_protocol::{MapVersion, NodeId, PartitionId};
use stoa_raft::Replica;
use stoa_raft::root::RootState;

use super::Placement;
use crate::context::{BLOCKING_CHANNEL, LOOP_INTERVAL, PEER_TIMEOUT};

/// Between two looks at the device and the leaders.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Partitions that are asked of a node at a time; a third of a thousand take some seconds.
const REQUESTED_TRANSFERS_MAX: usize = 32;
/// Between two attempts of a node that is not well: an election may come of one, and needs its time.
const TRANSFER_RETRY: Duration = Duration::from_secs(3);
/// Groups that are handed over at once: each is awake for a second afterwards.
const CONCURRENT_TRANSFERS_MAX: usize = 128;

/// The node that should lead each partition: that of its first replica, unless another has two fewer to lead.
/// Draining and lost nodes lead nothing that another can.
fn preferred_leaders(state: &RootState) -> BTreeMap<PartitionId, NodeId> {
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

/// One node of each list. It ends, since each move lowers the sum of the squares of what nodes lead.
fn balance(choices: &[Vec<NodeId>]) -> Vec<NodeId> {
    let mut preferred_leaders: Vec<NodeId> = choices.iter().map(|nodes| nodes[0]).collect();
    let mut led: BTreeMap<NodeId, usize> = choices.iter().flatten().map(|node| (*node, 0)).collect();
    preferred_leaders.iter().for_each(|preferred| *led.entry(*preferred).or_default() += 1);
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for (preferred, nodes) in preferred_leaders.iter_mut().zip(choices) {
            if let Some(&idlest) = nodes.iter().min_by_key(|node| led[node]).filter(|node| led[node] + 1 < led[preferred]) {
                *led.entry(*preferred).or_default() -= 1;
                *led.entry(idlest).or_default() += 1;
                (*preferred, has_moved) = (idlest, true);
            }
        }
    }
    preferred_leaders
}

/// What the loop remembers between two looks.
#[derive(Default)]
struct LoopState {
    /// The partitions that are at home here, by this map.
    preferred_here: (MapVersion, Vec<PartitionId>),
    /// Of those that another node leads: which, and since when.
    followed: BTreeMap<PartitionId, (NodeId, BootTime)>,
}

impl LoopState {
    /// What to ask of whom.
    fn transfer_requests(&mut self, placement: &Placement) -> BTreeMap<NodeId, Vec<PartitionId>> {
        let (state, now) = (placement.ctx.state(), placement.ctx.now());
        if self.preferred_here.0 != state.map.version {
            let here = preferred_leaders(&state).into_iter().filter(|(_, preferred)| *preferred == placement.ctx.info.id);
            self.preferred_here = (state.map.version, here.map(|(partition, _)| partition).collect());
        }
        let (before, mut transfer_requests) = (std::mem::take(&mut self.followed), BTreeMap::<_, Vec<_>>::new());
        let is_settled = |partition: &&PartitionId| {
            state.move_of(**partition).is_none() && state.repartition_from(**partition).is_none()
        };
        for &partition in self.preferred_here.1.iter().filter(is_settled) {
            let serves =
                placement.table.hosted(partition).filter(|of| of.replica.is_caught_up() && !of.replica.is_out());
            let Some(leader) = serves.and_then(|of| of.replica.leader()).filter(|at| *at != placement.ctx.info.id)
            else {
                continue;
            };
            let since = before.get(&partition).filter(|(was, _)| *was == leader).map_or(now, |(_, since)| *since);
            if placement.ctx.options.lead_after.is_some_and(|steady| now.since(since) >= steady)
                && transfer_requests.entry(leader).or_default().len() < REQUESTED_TRANSFERS_MAX
            {
                transfer_requests.entry(leader).or_default().push(partition);
            } else {
                self.followed.insert(partition, (leader, since));
            }
        }
        transfer_requests
    }
}

/// Asks for what is at home here, or hands over all while the device is in trouble.
pub(crate) async fn balance_leaders(placement: Arc<Placement>) {
    let (mut loop_state, mut attempts) = (LoopState::default(), 0);
    loop {
        if let Some(trouble) = placement.table.disk_fault() {
            if attempts == 0 {
                tracing::warn!("{trouble}: moving all leaders off this node");
            }
            loop_state.followed.clear();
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
            let body = encode_request(&Caller::default(), &ClaimRequest { partitions });
            if let Err(error) =
                placement.ctx.env.peers.call(leader, BLOCKING_CHANNEL, Kind::Claim, &body, PEER_TIMEOUT).await
            {
                tracing::debug!(leader = leader.0, %error, "leadership transfer request failed");
            }
        }
        placement.ctx.idle_sleep(CHECK_INTERVAL).await;
    }
}

impl Placement {
    /// Hands partitions to the node that asks for them, as far as this one leads them.
    pub(crate) async fn handle_transfer_request(&self, to: NodeId, request: &ClaimRequest) {
        let grant = async |partition: PartitionId| {
            let replica = &self.table.hosted(partition)?.replica;
            let (voter, _) = replica.voters().into_iter().find(|(_, node)| *node == to)?;
            Some(replica.hand_over(voter).await)
        };
        join_all(request.partitions.iter().take(REQUESTED_TRANSFERS_MAX).copied().map(grant)).await;
    }

    /// Hands over what this node leads before it ends, within the limit, so that nobody has to wait for an election. It gives up when
    /// nobody takes anything twice in a row.
    pub(crate) async fn transfer_all_leadership(&self, limit: Duration) {
        self.health.note_stopping();
        let attempts = async {
            *self.is_leaving.lock().await = true;
            let (mut begun, mut failed_rounds) = (BTreeSet::new(), 0);
            while !self.led().is_empty() && failed_rounds < 2 {
                let before = begun.len();
                self.transfer_once(0, &mut begun).await;
                failed_rounds = if begun.len() > before { 0 } else { failed_rounds + 1 };
                stoa_env::sleep(LOOP_INTERVAL).await;
            }
        };
        let _the_rest_is_elected = stoa_env::timeout(limit, attempts).await;
    }

    fn led(&self) -> Vec<Arc<Replica>> {
        let hosted = self.table.all_hosted().into_iter().map(|hosted| hosted.replica.clone());
        hosted.chain(self.table.metadata_replica()).filter(|replica| replica.leads()).collect()
    }

    /// Each attempt begins with another voter: one of them may be in no state to lead. A group that was `begun` in its term is left alone: a second
    /// voter would campaign against the first.
    async fn transfer_once(&self, attempt: usize, begun: &mut BTreeSet<(PartitionId, u64)>) {
        let to_any = async |replica: Arc<Replica>| {
            let term = replica.standing().term;
            self.table.transfer_to_any(&replica, attempt).await.then_some((replica.partition(), term))
        };
        let mut led = self.led();
        led.retain(|replica| !begun.contains(&(replica.partition(), replica.standing().term)));
        for some in led.chunks(CONCURRENT_TRANSFERS_MAX) {
            begun.extend(join_all(some.iter().cloned().map(to_any)).await.into_iter().flatten());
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
    fn homes_are_even_whatever_comes_first_in_the_map() {
        assert_eq!(led(|_| [0, 1, 2], 3), [20; 3]);
        assert_eq!(led(|n| [0, 1, 2 + n % 2], 4), [15; 4]);
    }

    #[test]
    fn a_map_that_is_even_keeps_its_first_replicas() {
        let choices: Vec<Vec<NodeId>> = (0..64).map(|n| (n..n + 3).map(|at| NodeId(at % 3)).collect()).collect();
        assert!(balance(&choices).iter().zip(&choices).all(|(preferred, nodes)| *preferred == nodes[0]));
    }
}
