//! Moves of replicas, as the root state plans them ([`stoa_raft::root::moves`]): the leader of each group drives its own,
//! and tells the root group what is done. Any leader goes on where the last one stopped, so nobody needs to remember.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use stoa_env::JoinSet;
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::message::{Caller, Kind, MoveInfo, MoveReport, PlacementRequest, encode_request};
use stoa_protocol::{ErrorBody, ErrorCode, ROOT_PARTITION, ReplicaId};
use stoa_raft::root::{RootCommand, RootMachine, RootState};
use stoa_raft::{CallError, Replica};

use crate::metadata::propose::Attempt;
use crate::replicas::upkeep::each;
use crate::{HELD_CALLS, NODE_CALL_LIMIT, Services};

/// Nodes that are asked for the leader of the root group before the next look: each may point at one more.
const ROOT_ATTEMPTS: usize = 8;

/// Drives the moves of all groups that this node leads.
pub(crate) async fn drive_moves(node: Weak<Services>) {
    loop {
        let Some(strong) = node.upgrade() else { return };
        let state = strong.state();
        let mut driven = JoinSet::new();
        for moved in state.active_moves() {
            driven.spawn(strong.clone().drive(moved));
        }
        for hosted in strong.all_leading() {
            for learner in unknown_learners(&hosted.replica, &state) {
                let hosted = hosted.clone();
                driven.spawn(async move { remove_learner(&hosted.replica, learner).await });
            }
        }
        if let Some(root) = strong.root_replica().filter(|root| root.leads()) {
            driven.spawn(async move { tidy_root(&root).await });
        }
        let pause = strong.lull_of_scan(strong.long_pause());
        drop(strong);
        each(driven, |()| {}).await;
        pause.await;
    }
}

/// Learners that were issued and that no move brings: their move was given up, and they get no place any more.
fn unknown_learners(replica: &Replica, state: &RootState) -> Vec<ReplicaId> {
    let coming = state.move_of(replica.partition()).map(|moved| moved.to.id);
    let learners = replica.members().learners.into_iter().map(|(id, _)| id);
    learners.filter(|id| Some(*id) != coming && state.knows_replica(*id)).collect()
}

async fn remove_learner(replica: &Replica, learner: ReplicaId) {
    if let Err(error) = replica.remove_learner(learner, NODE_CALL_LIMIT).await {
        tracing::debug!(partition = replica.partition().0, learner = learner.0, %error, "cannot remove a learner");
    }
}

/// The same for the root group. Its replicas' numbers are not issued in order, so what counts is the state that its
/// leader has after a quorum has confirmed it.
async fn tidy_root(root: &Replica) {
    if root.members().learners.is_empty() {
        return;
    }
    let tidied: Result<(), ErrorBody> = async {
        let index = root.barrier(NODE_CALL_LIMIT).await?;
        root.wait_applied(index, NODE_CALL_LIMIT).await?;
        let coming =
            root.ask_machine(|machine: &RootMachine| machine.state().move_of(ROOT_PARTITION).map(|m| m.to.id)).await?;
        for (learner, _) in root.members().learners.into_iter().filter(|(id, _)| Some(*id) != coming) {
            root.remove_learner(learner, NODE_CALL_LIMIT).await?;
        }
        Ok(())
    }
    .await;
    if let Err(error) = tidied {
        tracing::debug!(%error, "cannot remove learners from the metadata group");
    }
}

impl Services {
    /// Does the next step of a move, if this node leads its group.
    async fn drive(self: Arc<Self>, moved: MoveInfo) {
        let partition = moved.partition;
        let step = match partition {
            ROOT_PARTITION => match self.root_replica() {
                // A metadata leader that is voted out could not record the end of its own move.
                Some(root) if root.id() == moved.from.id && self.hand_over_one(&root, 0).await => return,
                Some(root) => root.drive_move(&moved, NODE_CALL_LIMIT).await,
                None => return,
            },
            _ => match self.hosted(partition) {
                Some(hosted) => hosted.replica.drive_move(&moved, NODE_CALL_LIMIT).await,
                None => return,
            },
        };
        let told = match step {
            Ok(Some(step)) => self.report_move(&MoveReport { partition, replica: moved.to.id, step }).await,
            other => other.map(drop),
        };
        if let Err(error) = told {
            tracing::debug!(partition = partition.0, %error, "cannot advance a replica move");
        }
    }

    /// Tells the root group what is done.
    async fn report_move(&self, report: &MoveReport) -> Result<(), ErrorBody> {
        let body = encode_request(&Caller::default(), report);
        self.ask_root(Kind::Move, &body, &RootCommand::ReportMove(*report)).await
    }

    /// Has the root group take a command, here if this node leads it, else by a request to its nodes.
    pub(crate) async fn ask_root(
        &self,
        kind: impl Into<AnyKind>,
        body: &[u8],
        command: &RootCommand,
    ) -> Result<(), ErrorBody> {
        let kind: AnyKind = kind.into();
        let mut ask = self.root_nodes();
        let mut last = ErrorBody::new(ErrorCode::NoQuorum, "no metadata group member is known");
        let mut at = 0;
        while at < ask.len() && at < ROOT_ATTEMPTS {
            let to = ask[at];
            at += 1;
            let answer = match to == self.info.id {
                true => self.propose_to_root(command.clone(), NODE_CALL_LIMIT).await.map(drop),
                false => match self.env.peers.call(to, HELD_CALLS, kind, body, NODE_CALL_LIMIT).await {
                    Ok(_) => Ok(()),
                    Err(CallError::Refused(error)) => Err(error),
                    Err(error) => Err(ErrorBody::new(ErrorCode::NoQuorum, error.to_string())),
                },
            };
            last = match answer {
                Ok(()) => return Ok(()),
                Err(error) if error.code == ErrorCode::NotLeader => {
                    ask.extend(error.leader);
                    error
                }
                Err(error) if error.code == ErrorCode::NoQuorum => error,
                Err(error) => return Err(error),
            };
        }
        Err(last)
    }

    /// Takes a report, if this node leads the root group.
    pub(crate) async fn take_report(&self, report: &MoveReport) -> Result<Bytes, ErrorBody> {
        self.propose_to_root(RootCommand::ReportMove(*report), NODE_CALL_LIMIT).await
    }

    /// Changes where replicas lie, if this node leads the root group.
    pub(crate) async fn place(&self, request: PlacementRequest, attempt: Attempt) -> Result<Vec<u8>, ErrorBody> {
        let command = match request {
            PlacementRequest::Replica(asked) => RootCommand::ReplaceReplica(asked),
            PlacementRequest::Node(asked) => RootCommand::ReplaceNode(asked),
            PlacementRequest::Abort(asked) => RootCommand::AbortMove(asked),
        };
        self.propose_once(command, attempt).await
    }

    /// A node without a root replica knows at least who has one.
    pub(crate) fn hint_root(&self, error: ErrorBody) -> ErrorBody {
        match error.leader {
            None if error.code == ErrorCode::NotLeader => {
                ErrorBody { leader: self.root_nodes().first().copied().filter(|id| *id != self.info.id), ..error }
            }
            _ => error,
        }
    }
}
