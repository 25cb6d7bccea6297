//! Authorizes the [steps that restores leave to others](stoa_protocol::restore_step), and resumes the sources of a
//! restore that has died. The loop acts only on the metadata leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use stoa_catalog::Principal;
use stoa_protocol::generation::GenerationCommand;
use stoa_protocol::restore_step::{HistoryTakeovers, RESUME_AFTER, RestoreStep};
use stoa_protocol::{ErrorBody, FeatureGroupId};
use stoa_raft::metadata::ClusterMetadata;

use super::GenerationManager;
use crate::context::PEER_TIMEOUT;
use crate::metadata::Attempt;

const RUN_EVERY: Duration = Duration::from_secs(1);

/// An archiver may end a takeover. Every other step needs an operator.
pub(super) fn may_apply(state: &ClusterMetadata, who: &Principal, step: &RestoreStep) -> Result<(), ErrorBody> {
    let ended = match step {
        RestoreStep::EndTakeover((name, _)) | RestoreStep::SkipRebuild((name, _)) => state.group_id(name),
        _ => None,
    };
    match ended {
        Some(id) if state.catalog.may_archive(who, id).is_ok() => Ok(()),
        _ => state.catalog.may_operate(who),
    }
}

/// Whether an operator has confirmed a rebuild of this generation's feature group, and the caller is its archiver.
pub(super) fn is_confirmed_rebuild(state: &ClusterMetadata, who: &Principal, id: FeatureGroupId) -> bool {
    let current = state.catalog.current_generation(id);
    state.catalog.may_archive(who, current).is_ok()
        && state.takeovers().all.iter().any(|takeover| state.group_id(&takeover.group) == Some(current))
}

/// The action and details for the audit log.
pub(super) fn describe(step: &RestoreStep) -> (&'static str, Value) {
    let tables = |takeovers: &HistoryTakeovers| {
        let each = takeovers.all.iter();
        let each = each.map(|of| json!({"group": of.group.to_string(), "cluster": of.cluster.to_string()}));
        json!({"tables": Value::from_iter(each)})
    };
    match step {
        RestoreStep::ConfirmTakeovers(takeovers) => ("confirm history takeover", tables(takeovers)),
        RestoreStep::OfferTakeovers(takeovers) => ("offer history takeover", tables(takeovers)),
        RestoreStep::DeclineTakeovers(declined) => {
            let groups = Value::from_iter(declined.groups.iter().map(ToString::to_string));
            ("decline history takeover", json!({"groups": groups}))
        }
        RestoreStep::EndTakeover((group, _)) => ("end history takeover", json!({"group": group.to_string()})),
        RestoreStep::SkipRebuild((group, _)) => {
            ("end history takeover", json!({"group": group.to_string(), "rebuild": "skipped"}))
        }
        RestoreStep::PauseSource(paused) => ("pause for restore", json!({"source": paused.position.name})),
        RestoreStep::ResumeSources(group) => ("resume after restore", json!({"group": group.to_string()})),
        _ => unreachable!("the protocol crate is from the same release"),
    }
}

pub(super) async fn resume_sources(manager: Arc<GenerationManager>) {
    let mut states = manager.ctx.subscribe();
    while states.wait_for(|state| !state.groups_with_paused_sources().is_empty()).await.is_ok() {
        let mut unheld_since = BTreeMap::new();
        loop {
            let (mut groups, now) = (manager.ctx.state().groups_with_paused_sources(), manager.ctx.now());
            if groups.is_empty() {
                break;
            }
            groups.retain(|group| manager.metadata.table.leads_metadata() && !manager.metadata.is_held(group));
            unheld_since.retain(|group, _| groups.contains(group));
            for group in groups {
                if now.since(*unheld_since.entry(group.clone()).or_insert(now)) < RESUME_AFTER {
                    continue;
                }
                let command = GenerationCommand::Restore(RestoreStep::ResumeSources(group.clone()).into());
                let attempt = Attempt { timeout: PEER_TIMEOUT, id: None };
                let outcome =
                    manager.change_generation((Principal::Node, command), None, Default::default(), attempt).await;
                tracing::warn!(%group, resumed = outcome.is_ok(), "an interrupted restore has left sources paused");
                unheld_since.remove(&group);
            }
            stoa_env::sleep(RUN_EVERY).await;
        }
        stoa_env::sleep(RUN_EVERY).await;
    }
}
