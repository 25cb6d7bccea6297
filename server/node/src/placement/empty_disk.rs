//! A node that returns with an empty data directory asks the metadata leader to rebuild its replicas.

use std::sync::Arc;
use std::time::Duration;

use stoa_cluster::health::Survey;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::{Caller, Kind, ReplaceNode, encode_request};
use stoa_protocol::{ErrorBody, ErrorCode, ReplicaId};
use stoa_raft::CallError;
use stoa_raft::root::RootCommand;

use super::Placement;
use crate::context::tasks::lock;
use crate::context::{HELD_CALLS, NODE_CALL_LIMIT};

/// Before the first request, so that a process that is restarting on the registered directory comes first.
const GRACE: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_secs(2);

/// Ends once this data directory is registered.
pub(crate) async fn request_rebuild(placement: Arc<Placement>) {
    stoa_env::sleep(GRACE).await;
    loop {
        let state = placement.ctx.state();
        if state
            .map
            .node(placement.ctx.info.id)
            .is_some_and(|known| known.incarnation == placement.ctx.info.incarnation)
        {
            return;
        }
        if state.has_other_data(&placement.ctx.info) && placement.table.is_empty() {
            let body = encode_request(&Caller::default(), &placement.ctx.current_info());
            for to in placement.table.root_nodes().into_iter().filter(|to| *to != placement.ctx.info.id) {
                match placement.ctx.env.peers.call(to, HELD_CALLS, Kind::Rebuild, &body, NODE_CALL_LIMIT * 2).await {
                    Ok(_) => break,
                    // A duplicate must not take over when the real node restarts.
                    Err(CallError::Refused(why)) if why.code == ErrorCode::WrongIdentity => {
                        return tracing::error!("{}; this process will not replace it", why.message);
                    }
                    Err(CallError::Refused(why))
                        if matches!(why.code, ErrorCode::Conflict | ErrorCode::MoveUnderWay) =>
                    {
                        let why = format!("this node's data is missing and cannot be rebuilt yet: {}", why.message);
                        if lock(&placement.table.refused).replace(why.clone()).as_ref() != Some(&why) {
                            tracing::warn!("{why}");
                        }
                    }
                    Err(error) => tracing::debug!(to = to.0, %error, "the rebuild request failed"),
                }
            }
        }
        drop(state);
        stoa_env::sleep(ASK_EVERY).await;
    }
}

impl Placement {
    /// Gives up the registered data directory of a node, if every partition has a healthy quorum without it.
    pub(crate) async fn grant_rebuild(&self, asker: &NodeInfo) -> Result<(), ErrorBody> {
        self.metadata.catch_up_as_leader().await?;
        let (state, reports) = self.health.survey(None).await?;
        let survey = Survey::new(&state, &reports);
        let health = survey.assess();
        let Some(known) = health.node(asker.id).filter(|_| state.has_other_data(asker)) else { return Ok(()) };
        // Twice, because a busy node can miss one survey.
        if survey.report(asker.id).is_some()
            || Survey::new(&state, &self.health.survey(None).await?.1).report(asker.id).is_some()
        {
            let message = format!("node {} is already running at {}", asker.id, known.info.addr);
            return Err(ErrorBody::new(ErrorCode::WrongIdentity, message));
        }
        let obstacle = if known.info.zone != asker.zone {
            Some(format!("node {} is registered in zone {}", asker.id, known.info.zone))
        } else if survey.placement.was_removed(asker) || state.root_gone.contains(&ReplicaId(asker.incarnation)) {
            Some("its data directory was replaced by another one: empty it first".into())
        } else if survey.placement.paused {
            Some("placement is paused".into())
        } else {
            known.stop_blockers.first().cloned()
        };
        if let Some(why) = obstacle {
            return Err(ErrorBody::new(ErrorCode::Conflict, why));
        }
        let request = ReplaceNode { node: asker.id, incarnation: known.info.incarnation };
        self.metadata.propose_to_root(RootCommand::ReplaceNode(request), NODE_CALL_LIMIT).await?;
        tracing::warn!(
            rebuilt = asker.id.0,
            "a node has returned with an empty data directory; rebuilding its replicas"
        );
        Ok(())
    }
}
