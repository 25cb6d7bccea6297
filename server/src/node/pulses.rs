//! One message to each other node stands for the heartbeats of all groups that rest, and tells how fresh their replicas are. When all
//! rest, the node's loops look less often, too.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use stoa_env::{BootTime, Channel, Disk, JoinSet, Transport};
use stoa_protocol::codec::Wire;
use stoa_protocol::message::{Caller, Kind, encode_request};
use stoa_protocol::pulse::{Beat, Echo, PulseAnswer, PulseRequest};
use stoa_protocol::repartition::Repartition;
use stoa_protocol::versions::WRITES_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, NodeId, ROOT_PARTITION};
use stoa_raft::{CallError, Peers, Replica};

use super::{Hosted, Node};

/// Elections that a node begins in one pulse: a bundle of votes. More would wait until they are too late.
const ELECTIONS_MAX: usize = 256;
/// With more replicas awake than this a node is crowded: groups rest at the first pulse that finds them idle, and calls get more time.
const AWAKE_MAX: usize = 128;
/// Loops look once in so many pulses while all groups rest and the root state stays as it is. All at once: to wake costs more than they do.
const CALM_PULSES: u64 = 8;

/// A replica, with its rows unless it is of the root group.
type Asker<D> = (Arc<Replica<D>>, Option<Arc<Hosted<D>>>);

/// Sends pulses. None waits for the one before: a node that is silent must not make this one seem so.
pub(super) async fn send<D: Disk, T: Transport>(node: Weak<Node<D, T>>) {
    let mut sent = JoinSet::new();
    let (mut seen, mut elections, mut awake) = (None, 0, 0);
    for number in 0_u64.. {
        let Some(strong) = node.upgrade() else { return };
        while let Some(ended) = sent.try_join_next() {
            ended.unwrap_or_else(|error: tokio::task::JoinError| std::panic::resume_unwind(error.into_panic()));
        }
        // Before any log is looked at: ages count from here.
        let asked = strong.now();
        // While it is behind with its own turns, so is the other follower's node.
        let (is_behind, mut all_rest) = (std::mem::take(&mut elections) > ELECTIONS_MAX, true);
        let timing = strong.options.timing;
        let is_crowded = std::mem::take(&mut awake) > AWAKE_MAX;
        let mut pulses: BTreeMap<NodeId, (Vec<Asker<D>>, PulseRequest)> = BTreeMap::new();
        let root = strong.root_replica().map(|root| (root, None));
        let hosted = strong.all_hosted();
        strong.serving.renew(&hosted);
        let hosted = hosted.into_iter().map(|hosted| (hosted.replica.clone(), Some(hosted)));
        for asker in root.into_iter().chain(hosted) {
            let mut may_campaign = |rank| {
                let is_turn = rank == 0 || !is_behind;
                elections += usize::from(is_turn);
                is_turn && elections <= ELECTIONS_MAX
            };
            asker.0.campaign_if_first(|| may_campaign(0)).await;
            let beats = asker.0.beats(is_crowded, may_campaign);
            awake += usize::from(beats.is_none());
            all_rest &= beats.is_some() && (asker.1.is_none() || asker.0.is_caught_up());
            for (to, beat) in beats.into_iter().flatten() {
                let (askers, request) = pulses.entry(to).or_default();
                askers.push(asker.clone());
                request.beats.push(beat);
            }
        }
        strong.env.couriers.set_slack(if is_crowded || awake > AWAKE_MAX {
            timing.crowd_slack()
        } else {
            Duration::ZERO
        });
        let state = strong.state();
        if state.cluster_version >= WRITES_VERSION {
            strong.env.couriers.begin_bundles();
        }
        let is_same = seen.replace(state.map.version) == Some(state.map.version);
        let calm = all_rest
            && is_same
            && !pulses.is_empty()
            && state.moves.is_empty()
            && state.unended().all(Repartition::has_switched);
        strong.calm.send_if_modified(|was| std::mem::replace(was, calm) != calm || number.is_multiple_of(CALM_PULSES));
        for (to, (askers, request)) in pulses.into_iter().filter(|(to, _)| strong.is_vouched_by(*to)) {
            sent.spawn(pulse(strong.env.peers.clone(), (to, timing.lease()), askers, request, asked));
        }
        // Calm nodes pulse at the same moment, so each wakes once for its own and for those of the others, and finds its replicas in the cache.
        let in_step = || strong.env.context.clock.wall().until_step(timing.pulse(), timing.pulse() / 16);
        let pause = if calm { in_step() } else { timing.pulse() };
        drop((strong, state));
        stoa_env::sleep(pause).await;
    }
}

impl<D: Disk, T: Transport> Node<D, T> {
    /// The pause of a loop that has nothing to do while all groups rest: `usual`, or longer for as long as they do.
    pub(crate) fn lull(&self, usual: Duration) -> impl Future<Output = ()> + use<D, T> {
        let (mut calm, mut state) = (self.calm.subscribe(), self.state.subscribe());
        async move {
            if !*calm.borrow_and_update() {
                return stoa_env::sleep(usual).await;
            }
            tokio::select! {
                biased;
                _ = calm.changed() => {}
                _ = state.changed() => {}
            }
        }
    }

    /// The longest that a [`lull`](Self::lull) takes.
    pub(super) fn lull_max(&self) -> Duration {
        self.options.timing.pulse() * CALM_PULSES as u32
    }

    /// Answers the pulse of another node.
    pub(super) fn answer_pulse(&self, from: NodeId, request: &PulseRequest) -> Result<PulseAnswer, ErrorBody> {
        if !self.is_vouched_by(from) {
            return Err(ErrorBody::new(
                ErrorCode::NotReady,
                format!("node {from} has not vouched for this data directory yet"),
            ));
        }
        let now = self.now();
        let echo = |beat: &Beat| {
            if beat.partition == ROOT_PARTITION {
                return Some(self.root_replica()?.echo(from, beat));
            }
            let hosted = self.hosted(beat.partition)?;
            let echo = hosted.replica.echo(from, beat);
            if beat.leads && echo == Echo::Same {
                hosted.followed.store(now.0, Ordering::Relaxed);
            }
            Some(echo)
        };
        Ok(PulseAnswer { echoes: request.beats.iter().map(|beat| echo(beat).unwrap_or(Echo::Absent)).collect() })
    }
}

async fn pulse<D: Disk, T: Transport>(
    peers: Peers<T>,
    (to, limit): (NodeId, Duration),
    askers: Vec<Asker<D>>,
    request: PulseRequest,
    asked: BootTime,
) {
    let body = encode_request(&Caller::default(), &request);
    let answer = peers.call(to, Channel::Liveness, Kind::Pulse, &body, limit).await;
    let echoes = match answer.map(|bytes| PulseAnswer::from_bytes(&bytes)) {
        Ok(Ok(answer)) if answer.echoes.len() == askers.len() => answer.echoes,
        // It lives, and needs heartbeats: its program knows no pulses, or it has just started.
        Ok(_) | Err(CallError::Refused(_)) => vec![Echo::Differs; askers.len()],
        Err(_) => return,
    };
    for (((replica, hosted), beat), echo) in askers.iter().zip(&request.beats).zip(echoes) {
        replica.on_echo(beat, echo, asked);
        // Where rows expire, readers go on asking the leader, which keeps the time going for them.
        if let Some(hosted) = hosted.as_ref().filter(|hosted| echo == Echo::Same && !hosted.view.expires()) {
            hosted.freshness.note(asked, beat.index);
            hosted.freshness.set_in_doubt(false);
        }
    }
}
