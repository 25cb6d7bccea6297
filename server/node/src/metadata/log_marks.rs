//! Before a feature group's history is enabled, commits a *log mark*: the applied index of every partition. The
//! archiver starts there, and so does not mistake earlier, compacted entries for a gap.

use std::time::Duration;

use stoa_cluster::history_starts::AppliedIndexes;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::Extensions;
use stoa_protocol::federation::{FederationCommand, Step};
use stoa_protocol::health::{ProbeAnswer, ProbeRequest};
use stoa_protocol::history::HistorySetting;
use stoa_protocol::logging::{Logging, log_name};
use stoa_protocol::message::Kind;
use stoa_protocol::{ErrorBody, LogIndex};
use stoa_raft::metadata::{ClusterMetadata, MetadataCommand};

use super::Metadata;
use super::propose::Attempt;

/// How long a definition waits for a node to report its indexes. One replica of each partition is enough.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

impl Metadata {
    /// Commits a [mark](stoa_cluster::history_starts) if `command` would enable a history or create a log.
    pub(crate) async fn mark_logs_before(&self, command: &MetadataCommand, timeout: Duration) -> Result<(), ErrorBody> {
        let (base, extensions) = command.split();
        let definitions: Vec<&Definition> = match base {
            MetadataCommand::Define(_) | MetadataCommand::Change(_) | MetadataCommand::Federate(_) => {
                command.definitions()
            }
            _ => return Ok(()),
        };
        let state = self.ctx.state();
        let is_new = |group: &FullName| {
            let known = state.catalog.group_named(&group.project, &group.name, group.version);
            known.is_none_or(|known| state.catalog.history(known.group.id).is_none())
        };
        let enables_history = |definition: &Definition| match (definition, definition.subject()) {
            (Definition::History(of), _) => of.setting != HistorySetting::Off && is_new(&of.group),
            (_, Some(Subject::View(view))) => {
                is_new(&log_name(&view)) && extensions.get(&Subject::View(view)).is_some_and(Extensions::has::<Logging>)
            }
            _ => false,
        };
        if !(definitions.into_iter().any(enables_history) || brings_history(&state, command))
            || state.check_version(command).is_err()
        {
            return Ok(());
        }
        let applied = self.applied_indexes(&state, PROBE_TIMEOUT.min(timeout / 4)).await;
        self.propose_once(MetadataCommand::MarkLogs(applied), Attempt { timeout, id: None }).await.map(drop)
    }

    async fn applied_indexes(&self, state: &ClusterMetadata, timeout: Duration) -> AppliedIndexes {
        let sets = state.map.sets.iter().filter(|set| !set.is_aside());
        let partitions = sets.clone().flat_map(|set| &set.partitions).map(|partition| partition.id).collect();
        let request = ProbeRequest { sender: self.ctx.current_info().addr, partitions };
        let nodes: Vec<_> = state.map.nodes.iter().map(|node| node.id).collect();
        let responses = self.ctx.broadcast::<ProbeAnswer>(&nodes, Kind::Probe, &request, timeout).await;
        let highest = |at: usize, partition| {
            let own = self.table.hosted(partition).map(|hosted| hosted.view.reader().applied());
            let others = responses.values().flatten().filter_map(|response| response.applied.get(at));
            others.map(|index| LogIndex(*index)).chain(own).max().unwrap_or_default()
        };
        AppliedIndexes {
            incarnations: sets.map(|set| (set.id, set.incarnation)).collect(),
            indexes: request.partitions.iter().enumerate().map(|(at, id)| (*id, highest(at, *id))).collect(),
        }
    }
}

/// Whether a command may complete the move of a project with history to this cluster. That needs a mark too, which then
/// lies after the entries that the project's mirror has written.
fn brings_history(state: &ClusterMetadata, command: &MetadataCommand) -> bool {
    let (MetadataCommand::Federate(command), Some(federation)) = (command.split().0, state.catalog.federation()) else {
        return false;
    };
    let arrives = |project: &String| {
        state.catalog.promotion(project).is_some_and(|promotion| promotion.to == federation.name)
            && state.catalog.histories().any(|history| history.definition.group.project == *project)
    };
    match command.as_ref() {
        FederationCommand::FinishPromotion((project, _)) => arrives(project),
        FederationCommand::Sync(sync) => {
            sync.steps.iter().any(|step| matches!(step, Step::Locate(of) if arrives(&of.definition.project)))
        }
        _ => false,
    }
}
