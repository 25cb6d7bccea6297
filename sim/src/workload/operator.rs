//! The simulated operator. Under faults, it replaces replicas, sometimes two at once, aborts moves, and rebuilds nodes
//! that have lost their disks. It makes the same client calls as the command line.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::AdminError;
use stoa_protocol::map::PartitionInfo;
use stoa_protocol::message::{AbortMove, MoveInfo, PlacementAnswer, ReplaceReplica};
use stoa_protocol::{ClusterMap, ErrorCode, NodeId};

use crate::checkers::Violation;
use crate::cluster::operator_state::OperatorState;
use crate::cluster::world::SimClient;
use crate::environment::trace::Trace;
use crate::plan::{Moves, Plan};
use crate::rng::Rng;

const CALL_LIMIT: Duration = Duration::from_secs(2);
/// The interval between checks for lost disks.
const POLL_LOST_EVERY: Duration = Duration::from_millis(100);

/// The client that requests moves and rebuilds.
pub struct Operator {
    client: SimClient,
    rng: Rng,
    operator_state: OperatorState,
    trace: Trace,
    moves: Moves,
    /// Whether the cluster may still be at a version that does not support moves.
    upgrades: bool,
    pause: Duration,
    last: Option<MoveInfo>,
    /// Whether a request to rebuild the lost node has timed out, and so may have been applied.
    may_have_rebuilt: bool,
}

impl Operator {
    /// Creates the operator for a run of `plan`.
    pub fn new(client: SimClient, plan: &Plan, operator_state: OperatorState, trace: Trace) -> Self {
        let rng = Rng::new(plan.seed, "operator");
        let pause = rng.between(Duration::from_millis(300), Duration::from_secs(3));
        Self {
            client,
            rng,
            operator_state,
            trace,
            moves: plan.moves,
            upgrades: plan.upgrades(),
            pause,
            last: None,
            may_have_rebuilt: false,
        }
    }

    /// Requests moves until `stop` is set. It keeps rebuilding nodes with lost disks until the task is aborted.
    pub async fn work(mut self, stop: Arc<AtomicBool>) {
        loop {
            let mut left = self.rng.between(Duration::from_millis(50), self.pause);
            while !left.is_zero() {
                let pause = POLL_LOST_EVERY.min(left);
                tokio::time::sleep(pause).await;
                left -= pause;
                self.rebuild_lost_node().await;
            }
            if !stop.load(Ordering::Relaxed) && self.moves != Moves::None {
                self.request_operation().await;
            }
        }
    }

    async fn rebuild_lost_node(&mut self) {
        let Some(request) = self.operator_state.lock().lost else { return };
        self.trace.note(format_args!("give up the data of n{}", request.node));
        let answer = self.client.replace_node(request, CALL_LIMIT).await;
        self.may_have_rebuilt |= answer.as_ref().is_err_and(|error| !matches!(error, AdminError::Rejected { .. }));
        let answer = self.record_result(answer);
        // Once the node has registered its new data directory, the cluster rejects a repeat of the request.
        let has_new_directory =
            self.client.map().node(request.node).is_some_and(|node| node.incarnation != request.incarnation);
        if answer.is_some() || self.may_have_rebuilt && has_new_directory {
            self.trace.note(format_args!("given up {answer:?}"));
            let mut inner = self.operator_state.lock();
            inner.lost = None;
            inner.counts.rebuilds += 1;
        }
    }

    async fn request_operation(&mut self) {
        // The map may be outdated. The request is then rejected, which is acceptable.
        let map = self.client.map();
        if let Some(moved) = self.last.filter(|_| self.rng.bernoulli_ppm(150_000)) {
            let request = AbortMove { partition: moved.partition, replica: moved.to.id };
            self.trace.note(format_args!("abort {request:?}"));
            let answer = self.client.abort_move(request, CALL_LIMIT).await;
            if self.record_result(answer).is_some() {
                self.operator_state.lock().counts.aborted += 1;
            }
            return;
        }
        let Some(first) = self.some_replacement(&map) else { return };
        self.trace.note(format_args!("replace {first:?}"));
        if !self.rng.bernoulli_ppm(200_000) {
            let answer = self.client.replace_replica(first, CALL_LIMIT).await;
            return self.begun(answer);
        }
        // Send two requests at once, sometimes for one partition. The cluster must not accept two moves of it.
        let mut second = self.some_replacement(&map).unwrap_or(first);
        if self.rng.bernoulli_ppm(500_000)
            && let Some(partition) = map.partition(first.partition)
        {
            second = self.replacement_in(&map, partition).unwrap_or(first);
        }
        self.trace.note(format_args!("and at once {second:?}"));
        let (one, two) = tokio::join!(
            self.client.replace_replica(first, CALL_LIMIT),
            self.client.replace_replica(second, CALL_LIMIT)
        );
        // Record a rejection first, because it may predate the version upgrade that the acceptance proves.
        let (first, second) = if one.is_ok() { (two, one) } else { (one, two) };
        self.begun(first);
        self.begun(second);
    }

    /// Picks a replica and a destination in its zone. The destination can be its own node only in runs with in-place
    /// rebuilds.
    fn some_replacement(&self, map: &ClusterMap) -> Option<ReplaceReplica> {
        let partitions: Vec<_> = map.sets.iter().flat_map(|set| &set.partitions).collect();
        let partition = (!partitions.is_empty()).then(|| *self.rng.pick(&partitions))?;
        self.replacement_in(map, partition)
    }

    fn replacement_in(&self, map: &ClusterMap, partition: &PartitionInfo) -> Option<ReplaceReplica> {
        let replica = *self.rng.pick(&partition.replicas);
        let zone = &map.node(replica.node)?.zone;
        let in_place = self.moves == Moves::InPlaceToo;
        let fits = |node: &&stoa_protocol::map::NodeInfo| node.zone == *zone && (in_place || node.id != replica.node);
        let nodes: Vec<NodeId> = map.nodes.iter().filter(fits).map(|node| node.id).collect();
        let to = (!nodes.is_empty()).then(|| *self.rng.pick(&nodes))?;
        Some(ReplaceReplica { partition: partition.id, replica: replica.id, to })
    }

    fn begun(&mut self, answer: Result<PlacementAnswer, AdminError>) {
        if let Some(answer) = self.record_result(answer) {
            self.trace.note(format_args!("taken {answer:?}"));
            self.last = answer.moves.first().copied();
            self.operator_state.lock().counts.begun += 1;
        }
    }

    /// Returns the response to an accepted request. Checks that a rejection has a reason that can apply to a valid
    /// request.
    fn record_result(&mut self, answer: Result<PlacementAnswer, AdminError>) -> Option<PlacementAnswer> {
        let error = match answer {
            Ok(answer) => {
                // An accepted request proves that the cluster version was raised, which is permanent.
                self.upgrades = false;
                return Some(answer);
            }
            Err(error) => error,
        };
        self.trace.note(format_args!("not taken: {error}"));
        if let AdminError::Rejected { error: refusal, .. } = &error {
            self.operator_state.lock().counts.refused += 1;
            let fits = [ErrorCode::NotFound, ErrorCode::MoveUnderWay, ErrorCode::Conflict];
            let fits = |code| fits.contains(&code) || self.upgrades && code == ErrorCode::WrongVersion;
            if !refusal.refusal().map(|body| body.code).is_some_and(fits) {
                let message = format!("an honest request was refused: {error}");
                self.operator_state.lock().violations.push(Violation { checker: "what fits is taken", message });
            }
        }
        None
    }
}
