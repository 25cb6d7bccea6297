//! Membership changes. The leader performs a replica move one step at a time, and derives each step from the committed
//! membership. So a new leader continues where its predecessor stopped.
//!
//! The next step depends on the membership, and on the stage of the move in the cluster metadata
//! ([`stoa_cluster::moves`]):
//!
//! | Committed membership | Stage | Step |
//! |---|---|---|
//! | Joint | any | Leave the joint configuration for its new half. |
//! | The old replica votes, and the new one is no member | any | Add the new one as a learner. |
//! | The old replica votes, and the learner lags | Adding | Wait. |
//! | The old replica votes, and the learner has caught up | Adding | Report that. |
//! | The old replica votes, and the new one is a learner | Switching | Swap them by joint consensus. |
//! | The new replica votes, and the old one does not | any | Report that. |
//! | Neither votes | any | Nothing: the move is older than the membership. |
//!
//! A leader that has been removed from the voters keeps leading until its node transfers leadership and stops it. It
//! still reports, but leaves further changes to the next leader. A deposed leader cannot commit any change, and each
//! change is conditional on the membership that it was derived from.
//!
//! Outdated metadata does no harm, because replica IDs are never reused. Either the move's old replica no longer votes,
//! or its new replica becomes a learner again and is then removed, like every learner that belongs to no move.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use stoa_protocol::message::{MoveInfo, MoveStage, MoveStep};
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex, NodeId, ReplicaId};

use crate::log::types::{LogId, Member, Membership};
use crate::replica::Replica;

/// A learner counts as caught up if it lacks at most this many entries, which is one append. The learner receives those
/// entries while the voters change.
const LAG_MAX: u64 = 256;

/// How often [`Replica::check_removable`] checks the progress of the other voters.
const REMOVABLE_POLL: Duration = Duration::from_millis(10);

/// The membership of a group, as known to one replica.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// The log index of the membership in effect.
    pub at: LogIndex,
    /// Whether this replica knows it to be committed.
    pub committed: bool,
    /// Each voter set: one, or two while the configuration is joint.
    pub voters: Vec<Vec<(ReplicaId, NodeId)>>,
    /// The replicas that receive the log but do not vote.
    pub learners: Vec<(ReplicaId, NodeId)>,
}

/// The leader's next step in a move.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Wait,
    AddLearner,
    /// Changes to these voters by joint consensus, or only leaves the joint configuration if the group is already in
    /// it.
    SetVoters(BTreeSet<u64>),
    Report(MoveStep),
}

impl Step {
    /// Restricts the step for a leader that is no longer a voter.
    fn for_leader(self, is_voter: bool) -> Self {
        match self {
            Self::AddLearner | Self::SetVoters(_) if !is_voter => Self::Wait,
            step => step,
        }
    }
}

/// Implements the table in the module documentation. `at` is the index of the membership, `matched` the new replica's
/// match index, and `last` the leader's last index.
fn next_step(membership: &Membership, at: u64, matched: Option<u64>, last: u64, moved: &MoveInfo) -> Step {
    let (from, to) = (moved.from.id.0, moved.to.id.0);
    let configs = membership.get_joint_config();
    let Some(voters) = configs.last() else { return Step::Wait };
    if configs.len() > 1 {
        return Step::SetVoters(voters.clone());
    }
    match (voters.contains(&from), voters.contains(&to)) {
        (false, true) => return Step::Report(MoveStep::Switched),
        (true, false) => {}
        _ => return Step::Wait,
    }
    if membership.get_node(&to).is_none() {
        return Step::AddLearner;
    }
    match moved.stage {
        MoveStage::Adding => match matched.is_some_and(|matched| matched >= at && matched + LAG_MAX >= last) {
            true => Step::Report(MoveStep::CaughtUp),
            false => Step::Wait,
        },
        MoveStage::Switching => Step::SetVoters(voters.iter().copied().filter(|id| *id != from).chain([to]).collect()),
    }
}

/// Finds a voter other than `removed` whose match index is below `required`, and returns it with that index.
fn lagging_voter(
    membership: &Membership,
    matched: &BTreeMap<u64, Option<LogId>>,
    required: Option<u64>,
    removed: u64,
) -> Option<(u64, Option<u64>)> {
    let mut others = membership.voter_ids().filter(|id| *id != removed);
    let index = |id: u64| matched.get(&id).and_then(|at| at.as_ref()).map(|at| at.index);
    others.find(|id| index(*id) < required).map(|id| (id, index(id)))
}

impl Replica {
    /// The members of the group, as far as this replica knows.
    pub fn members(&self) -> Members {
        let metrics = self.metrics();
        let stored = &metrics.membership_config;
        let membership = stored.membership();
        let member = |id: u64| Some((ReplicaId(id), membership.get_node(&id)?.node()));
        let members = |ids: &BTreeSet<u64>| ids.iter().copied().filter_map(member).collect();
        Members {
            at: LogIndex(stored.log_id().as_ref().map_or(0, |id| id.index)),
            committed: stored.log_id() == metrics.committed_membership_config.log_id(),
            voters: membership.get_joint_config().iter().map(members).collect(),
            learners: membership.non_write_voter_ids().filter_map(member).collect(),
        }
    }

    /// Whether this replica is a voter or learner in the latest membership that it knows.
    pub fn is_member(&self) -> bool {
        let members = self.members();
        members.voters.iter().flatten().chain(&members.learners).any(|(id, _)| *id == self.id())
    }

    /// Performs the next step of a move, if this replica is the leader and a step is possible. Returns `Some` if the
    /// new replica has caught up or replaced the old one; the caller must report that to the metadata group.
    pub async fn drive_move(&self, moved: &MoveInfo, timeout: Duration) -> Result<Option<MoveStep>, ErrorBody> {
        let Some((at, step)) = self.derive_step(moved) else { return Ok(None) };
        match step {
            Step::Wait => Ok(None),
            Step::Report(step) => Ok(Some(step)),
            Step::AddLearner => {
                let member = Member { node: moved.to.node.0 };
                let add = ChangeMembers::AddNodes(BTreeMap::from([(moved.to.id.0, member)]));
                self.change_members(add, at, timeout).await.map(|()| None)
            }
            Step::SetVoters(voters) => {
                self.change_members(ChangeMembers::ReplaceAllVoters(voters), at, timeout).await.map(|()| None)
            }
        }
    }

    /// Adds the nodes of all members to `nodes`.
    pub fn add_nodes_to(&self, nodes: &mut BTreeSet<NodeId>) {
        nodes.extend(self.metrics().membership_config.nodes().map(|(_, member)| member.node()));
    }

    /// Removes a learner. Does nothing if `learner` is not one.
    pub async fn remove_learner(&self, learner: ReplicaId, timeout: Duration) -> Result<(), ErrorBody> {
        let at = {
            let metrics = self.metrics();
            let stored = &metrics.membership_config;
            let is_learner = stored.membership().non_write_voter_ids().any(|id| id == learner.0);
            let is_voter = stored.membership().voter_ids().any(|id| id == self.id().0);
            if !is_learner || !is_voter || stored.log_id() != metrics.committed_membership_config.log_id() {
                return Ok(());
            }
            *stored.log_id()
        };
        self.change_members(ChangeMembers::RemoveNodes(BTreeSet::from([learner.0])), at, timeout).await
    }

    /// Checks that every voter except `replica`, which has stopped, has the leader's whole log. Then every write that
    /// `replica` helped to commit is on a majority without it, and its data can be discarded.
    ///
    /// # Errors
    /// If this replica is not the leader, no quorum confirms its leadership, or a voter lacks entries. The caller may
    /// retry.
    pub async fn check_removable(&self, replica: ReplicaId, timeout: Duration) -> Result<(), ErrorBody> {
        // After this, the log contains everything that earlier leaders acknowledged.
        let committed = self.read_index(timeout).await?;
        // A replica that has already stopped cannot help to commit any later entry.
        let required = self.metrics().last_log_index.max(Some(committed.0));
        let until = self.context.clock.boot().plus(timeout);
        loop {
            let lagging = {
                let metrics = self.metrics();
                let leads = metrics.current_leader == Some(self.id().0);
                let Some(matched) = metrics.replication.as_ref().filter(|_| leads) else {
                    return Err(super::not_leader(self.partition, None));
                };
                lagging_voter(metrics.membership_config.membership(), matched, required, replica.0)
            };
            let Some((id, index)) = lagging else { return Ok(()) };
            if self.context.clock.boot() >= until {
                let message = format!(
                    "partition {}: replica {id} has only replicated the log up to {index:?} of {required:?}, so \
                     replica {replica} is still needed",
                    self.partition()
                );
                return Err(ErrorBody::new(ErrorCode::Conflict, message));
            }
            stoa_env::sleep(REMOVABLE_POLL).await;
        }
    }

    fn derive_step(&self, moved: &MoveInfo) -> Option<(Option<LogId>, Step)> {
        let metrics = self.metrics();
        let stored = &metrics.membership_config;
        if metrics.current_leader != Some(self.id().0)
            || stored.log_id() != metrics.committed_membership_config.log_id()
        {
            return None;
        }
        let matched = metrics.replication.as_ref().and_then(|all| all.get(&moved.to.id.0)).and_then(|id| *id);
        let (at, last) = (stored.log_id().as_ref()?.index, metrics.last_log_index?);
        let is_voter = stored.membership().voter_ids().any(|id| id == self.id().0);
        let step = next_step(stored.membership(), at, matched.map(|id| id.index), last, moved).for_leader(is_voter);
        Some((*stored.log_id(), step))
    }

    async fn change_members(
        &self,
        change: ChangeMembers<u64, Member>,
        at: Option<LogId>,
        timeout: Duration,
    ) -> Result<(), ErrorBody> {
        self.check_running()?;
        let (timeout, _) = self.prepare_proposal(timeout).await?;
        let derived_from = Precondition::LastMembershipLogId { last_membership_log_id: at };
        tracing::info!(partition = self.partition().0, %change, "changing Raft group membership");
        let changed = self.context.run(self.raft.change_membership_if(change, false, [derived_from]));
        let partition = self.partition();
        match stoa_env::timeout(timeout, changed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(super::not_leader(partition, None))
            }
            Ok(Err(RaftError::APIError(other))) => {
                Err(ErrorBody::new(ErrorCode::OutcomeUnknown, format!("partition {partition}: {other}")))
            }
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.halt(fatal.to_string())),
            Err(_elapsed) => {
                let message =
                    format!("partition {partition}: the membership change did not complete within {timeout:?}");
                Err(ErrorBody::new(ErrorCode::NoQuorum, message))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_protocol::PartitionId;
    use stoa_protocol::map::ReplicaInfo;

    fn moved(stage: MoveStage) -> MoveInfo {
        let replica = |id, node| ReplicaInfo { id: ReplicaId(id), node: NodeId(node) };
        MoveInfo { partition: PartitionId(3), from: replica(3, 3), to: replica(9, 6), stage }
    }

    fn membership(configs: &[&[u64]], learners: &[u64]) -> Membership {
        let configs: Vec<BTreeSet<u64>> = configs.iter().map(|config| config.iter().copied().collect()).collect();
        let all = configs.iter().flatten().chain(learners).copied();
        let members: BTreeMap<u64, Member> = all.map(|id| (id, Member { node: id })).collect();
        Membership::new(configs, members).unwrap()
    }

    #[test]
    fn a_voter_is_removable_once_all_others_of_both_halves_have_the_whole_log() {
        let lagging = |configs: &[&[u64]], indexes: &[(u64, u64)]| {
            let at = |index| crate::log::types::log_id(1, index);
            let matched = indexes.iter().map(|(voter, index)| (*voter, Some(at(*index)))).collect();
            lagging_voter(&membership(configs, &[]), &matched, Some(9), 3)
        };
        assert_eq!(lagging(&[&[1, 2, 3]], &[(1, 9), (2, 9), (3, 4)]), None);
        assert_eq!(lagging(&[&[1, 2, 3]], &[(1, 9), (2, 8), (3, 9)]), Some((2, Some(8))));
        assert_eq!(lagging(&[&[1, 2, 3]], &[(2, 9)]), Some((1, None)), "also the leader's own has to be durable");
        assert_eq!(lagging(&[&[1, 2, 3], &[1, 2, 7]], &[(1, 9), (2, 9)]), Some((7, None)));
    }

    #[test]
    fn a_leader_that_is_voted_out_reports_and_changes_nothing() {
        let set = Step::SetVoters(BTreeSet::from([1]));
        for step in [Step::AddLearner, set.clone()] {
            assert_eq!((step.clone().for_leader(false), step.clone().for_leader(true)), (Step::Wait, step));
        }
        let report = Step::Report(MoveStep::Switched);
        assert_eq!(report.clone().for_leader(false), report);
    }

    #[test]
    fn each_membership_has_one_next_step() {
        use MoveStage::{Adding, Switching};
        let three: &[u64] = &[1, 2, 3];
        let new: &[u64] = &[1, 2, 9];
        let set = |ids: &[u64]| Step::SetVoters(ids.iter().copied().collect());
        let cases = [
            (membership(&[three], &[]), None, Adding, Step::AddLearner),
            (membership(&[three], &[]), None, Switching, Step::AddLearner),
            (membership(&[three], &[9]), None, Adding, Step::Wait),
            (membership(&[three], &[9]), Some(49), Adding, Step::Wait),
            (membership(&[three], &[9]), Some(1_000 - LAG_MAX - 1), Adding, Step::Wait),
            (membership(&[three], &[9]), Some(1_000 - LAG_MAX), Adding, Step::Report(MoveStep::CaughtUp)),
            (membership(&[three], &[9]), Some(1_000), Switching, set(new)),
            // Once the move cannot be aborted, the leader does not wait for a learner that may have died.
            (membership(&[three], &[9]), None, Switching, set(new)),
            (membership(&[three, new], &[]), None, Switching, set(new)),
            (membership(&[three, new], &[]), None, Adding, set(new)),
            (membership(&[new], &[]), None, Switching, Step::Report(MoveStep::Switched)),
            // An outdated move: both replicas are gone, or the new one was itself replaced.
            (membership(&[&[1, 2, 11]], &[]), Some(1_000), Switching, Step::Wait),
            (membership(&[&[1, 2, 11]], &[9]), Some(1_000), Switching, Step::Wait),
        ];
        for (membership, matched, stage, wanted) in cases {
            let found = next_step(&membership, 50, matched, 1_000, &moved(stage));
            assert_eq!(found, wanted, "{membership} {matched:?} {stage:?}");
        }
    }
}
