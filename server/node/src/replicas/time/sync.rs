//! Periodically samples the clocks of other nodes to adjust this node's [`ClusterClock`]. Leaders timestamp commands
//! with that clock, so that one wrong wall clock does not decide when rows expire.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use stoa_env::{BootTime, Channel};
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{ClockAnswer, Empty, Kind};
use stoa_protocol::tagged::{Tag, Tagged};
use stoa_protocol::versions::GENERATIONS_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId};

use super::ClusterTime;
use super::cluster_clock::{ClusterClock, Offset, Samples};
use super::jumps::Jump;
use crate::context::{LOOP_INTERVAL, lock};

/// The field of a `Clock` response that holds the node's cluster time. It is absent while that time is provisional.
const CLUSTER_TIME: Tag<i64> = Tag::new(40);

const SYNC_EVERY: Duration = Duration::from_secs(1);
/// The longest interval between rounds on an idle node, which delays its samples to share packets with its heartbeats.
const IDLE_SYNC_EVERY_MAX: Duration = Duration::from_millis(1_667);
/// The most peers that are sampled per round, which bounds the number of messages in a large cluster.
const PEERS_MAX: usize = 8;
/// The timeout of one sample. It also bounds the sample's error, which depends on the round-trip time.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a request checks whether the first sample has arrived.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// A peer's wall clock and cluster time.
type PeerSample = (Offset, Option<Offset>);

/// What a node knows about time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Time {
    /// `None` until a peer has responded.
    pub clock: Option<ClusterClock>,
    /// The newest timestamp in this node's Raft logs, as of the last sampling round.
    pub logged_us: Option<i64>,
    /// When an operator's confirmation (`stoa clock accept`) expires. Until then, the clocks are taken to be right even
    /// if the logs have later timestamps.
    pub accepted_until: BootTime,
    /// The most recent jump of `clock`.
    pub jump: Option<Jump>,
    /// Whether forward jumps of the wall clocks need no confirmation.
    pub follows_jumps: bool,
}

pub(crate) async fn run(clock: Arc<ClusterTime>) {
    loop {
        let samples = clock.sample_clocks().await;
        let has_peers = !samples.peer_walls.is_empty();
        if has_peers {
            clock.update_time(&samples);
            clock.rewind_if_accepted().await;
        }
        if has_peers && clock.ctx.idle_sleep_max() <= IDLE_SYNC_EVERY_MAX {
            clock.ctx.idle_sleep(SYNC_EVERY).await;
        } else {
            stoa_env::sleep(if has_peers { SYNC_EVERY } else { LOOP_INTERVAL }).await;
        }
    }
}

impl ClusterTime {
    /// Cluster time in microseconds since 1970.
    ///
    /// # Errors
    /// If no peer has responded since the node started, and none does within `timeout`.
    pub(crate) async fn wait_for_time(&self, timeout: Duration) -> Result<i64, ErrorBody> {
        let deadline = self.ctx.now().plus(timeout);
        while self.cluster_clock().is_none() {
            if self.ctx.now() >= deadline {
                let message = format!("node {} has not compared its clock with another node's yet", self.ctx.info.id);
                return Err(ErrorBody::new(ErrorCode::NotReady, message));
            }
            stoa_env::sleep(POLL_EVERY).await;
        }
        Ok(self.cluster_time_us())
    }

    /// Cluster time, or the wall clock until a peer has responded.
    pub(crate) fn cluster_time_us(&self) -> i64 {
        self.cluster_clock().map_or_else(|| self.ctx.wall_us(), |clock| clock.time_us(self.ctx.now()))
    }

    pub(crate) fn settled_time_us(&self) -> Option<i64> {
        self.cluster_clock()?.settled_us(self.ctx.now())
    }

    pub(crate) fn cluster_clock(&self) -> Option<ClusterClock> {
        lock(&self.time).clock
    }

    pub(crate) fn handle_clock(&self) -> Tagged<ClockAnswer> {
        let mut response = Tagged::from(ClockAnswer { wall_us: self.ctx.wall_us() });
        // Older releases reject trailing bytes.
        if self.ctx.state().cluster_version >= GENERATIONS_VERSION {
            response.fields.set(CLUSTER_TIME, self.settled_time_us().as_ref());
        }
        response
    }

    pub(super) async fn sample_clocks(&self) -> Samples {
        // Boxed, because a request handler that calls other nodes would otherwise have a recursive type.
        let peers = join_all(self.clock_peers().into_iter().map(|peer| self.sample_clock(peer))).boxed().await;
        let (before, wall_us) = (self.ctx.now(), self.ctx.wall_us());
        Samples {
            own_wall: Offset::between(wall_us, [before, self.ctx.now()]),
            peer_walls: peers.iter().flatten().map(|(wall, _)| *wall).collect(),
            peer_times: peers.iter().flatten().filter_map(|(_, time)| *time).collect(),
        }
    }

    async fn sample_clock(&self, peer: NodeId) -> Option<PeerSample> {
        let sent = self.ctx.now();
        let response = self.ctx.call(peer, Channel::Liveness, Kind::Clock, &Empty, SAMPLE_TIMEOUT).await.ok()?;
        let (response, received) = (Tagged::<ClockAnswer>::from_bytes(&response).ok()?, self.ctx.now());
        let offset = |time_us| Offset::between(time_us, [sent, received]);
        let sample = (offset(response.message.wall_us), response.fields.value(CLUSTER_TIME).ok()?.map(offset));
        // The timeout does not run while the machine is suspended, so check the boot clock too, which does.
        (received.since(sent) <= SAMPLE_TIMEOUT).then_some(sample)
    }

    fn update_time(&self, samples: &Samples) {
        let (logged_us, now) =
            (self.table.all_hosted().iter().filter_map(|hosted| hosted.logged_us()).max(), self.ctx.now());
        let mut time = lock(&self.time);
        let floor_us = logged_us.filter(|_| now >= time.accepted_until).unwrap_or(i64::MIN);
        let clock = ClusterClock::next(time.clock, samples, floor_us, now);
        time.set_clock(clock, now);
        time.logged_us = logged_us;
        if time.follows_jumps && time.clock.is_some_and(|clock| clock.ignored_jump_us() > 0) {
            time.clock = ClusterClock::from_wall_clocks(samples, now).or(time.clock);
        }
    }

    /// Accepts forward jumps of the wall clocks without confirmation. This is for development clusters: in a virtual
    /// machine, a laptop's sleep looks like a jump of all clocks.
    pub(crate) fn follow_clock_jumps(&self) {
        lock(&self.time).follows_jumps = true;
    }

    /// The nodes to sample: those that share a partition with this one, or the metadata nodes if it has no partitions.
    fn clock_peers(&self) -> BTreeSet<NodeId> {
        let (state, mut peers, mut leaders) = (self.ctx.state(), BTreeSet::new(), BTreeSet::new());
        for partition in state.map.sets.iter().flat_map(|set| &set.partitions) {
            if partition.replicas.iter().any(|replica| replica.node == self.ctx.info.id) {
                peers.extend(partition.replicas.iter().map(|replica| replica.node));
            }
        }
        if peers.is_empty() {
            peers.extend(state.map.root.iter().map(|replica| replica.node));
        }
        peers.remove(&self.ctx.info.id);
        if peers.len() > PEERS_MAX {
            leaders.extend(self.table.all_hosted().iter().filter_map(|hosted| hosted.replica.leader()));
        }
        leaders_first(peers, &leaders)
    }
}

/// Selects up to [`PEERS_MAX`] peers. Leaders are preferred, because they are known to be running.
fn leaders_first(peers: BTreeSet<NodeId>, leaders: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let (leading, others): (Vec<_>, Vec<_>) = peers.into_iter().partition(|node| leaders.contains(node));
    leading.into_iter().chain(others).take(PEERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_are_asked_first_where_not_all_are_asked() {
        let nodes = |nodes: &[u64]| nodes.iter().map(|node| NodeId(*node)).collect::<BTreeSet<_>>();
        assert_eq!(leaders_first(nodes(&[2, 3]), &nodes(&[1, 3])), nodes(&[2, 3]));
        let many: Vec<u64> = (2..=20).collect();
        assert_eq!(leaders_first(nodes(&many), &nodes(&[19, 20, 1])), nodes(&[2, 3, 4, 5, 6, 7, 19, 20]));
        assert_eq!(leaders_first(nodes(&many), &nodes(&many)).len(), PEERS_MAX);
    }
}
