//! A node that returns with an empty data directory asks the metadata leader to rebuild its replicas.

use std::sync::Weak;
use std::time::Duration;

use stoa_cluster::health::Survey;
use stoa_protocol::map::NodeInfo;
use stoa_protocol::message::{Caller, Kind, ReplaceNode, encode_request};
use stoa_protocol::{ErrorBody, ErrorCode, ROOT_PARTITION, ReplicaId};
use stoa_raft::CallError;
use stoa_raft::root::RootCommand;

use crate::health::lock;
use crate::{HELD_CALLS, NODE_CALL_LIMIT, Services};

/// Before the first request, so that a process that is restarting on the registered directory comes first.
const GRACE: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_secs(2);

/// Ends once this data directory is registered.
pub(crate) async fn request_rebuild(node: Weak<Services>) {
    stoa_env::sleep(GRACE).await;
    while let Some(node) = node.upgrade() {
        let state = node.state();
        if state.map.node(node.info.id).is_some_and(|known| known.incarnation == node.info.incarnation) {
            return;
        }
        if state.has_other_data(&node.info) && node.is_empty() {
            let body = encode_request(&Caller::default(), &node.current_info());
            for to in node.root_nodes().into_iter().filter(|to| *to != node.info.id) {
                match node.env.peers.call(to, HELD_CALLS, Kind::Rebuild, &body, NODE_CALL_LIMIT * 2).await {
                    Ok(_) => break,
                    // A duplicate must not take over when the real node restarts.
                    Err(CallError::Refused(why)) if why.code == ErrorCode::WrongIdentity => {
                        return tracing::error!("{}; this process will not replace it", why.message);
                    }
                    Err(CallError::Refused(why))
                        if matches!(why.code, ErrorCode::Conflict | ErrorCode::MoveUnderWay) =>
                    {
                        let why = format!("this node's data is missing and cannot be rebuilt yet: {}", why.message);
                        if lock(&node.refused).replace(why.clone()).as_ref() != Some(&why) {
                            tracing::warn!("{why}");
                        }
                    }
                    Err(error) => tracing::debug!(to = to.0, %error, "the rebuild request failed"),
                }
            }
        }
        drop((node, state));
        stoa_env::sleep(ASK_EVERY).await;
    }
}

impl Services {
    /// A directory that holds replicas may be a volume mounted by mistake, and is left to the operator.
    pub(crate) fn is_empty(&self) -> bool {
        self.all_hosted().is_empty() && lock(&self.recovered).keys().all(|group| *group == ROOT_PARTITION.0)
    }

    /// Gives up the registered data directory of a node, if every partition has a healthy quorum without it.
    pub(crate) async fn grant_rebuild(&self, asker: &NodeInfo) -> Result<(), ErrorBody> {
        self.catch_up_as_leader().await?;
        let (state, reports) = self.survey(None).await?;
        let survey = Survey::new(&state, &reports);
        let health = survey.assess();
        let Some(known) = health.node(asker.id).filter(|_| state.has_other_data(asker)) else { return Ok(()) };
        // Twice, because a busy node can miss one survey.
        if survey.report(asker.id).is_some()
            || Survey::new(&state, &self.survey(None).await?.1).report(asker.id).is_some()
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
        self.propose_to_root(RootCommand::ReplaceNode(request), NODE_CALL_LIMIT).await?;
        tracing::warn!(
            rebuilt = asker.id.0,
            "a node has returned with an empty data directory; rebuilding its replicas"
        );
        Ok(())
    }
}
