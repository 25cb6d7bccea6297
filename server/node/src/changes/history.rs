//! What a node does for archivers besides streaming: it records where their streams start, and reports their backlogs.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_catalog::Who;
use stoa_cluster::history_starts::AppliedIndexes;
use stoa_protocol::about::FullName;
use stoa_protocol::backlog::{Backlog, BacklogAnswer};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change_stream::Follower;
use stoa_protocol::federation::{FederationCommand, Step};
use stoa_protocol::health::{ProbeAnswer, ProbeRequest};
use stoa_protocol::history::HistorySetting;
use stoa_protocol::message::Kind;
use stoa_protocol::{ErrorBody, FeatureGroupId, LogIndex, Wire};
use stoa_raft::root::{RootCommand, RootState};

use super::followed;
use super::followers::{held_bytes, is_archiver};
use crate::Services;
use crate::metadata::propose::Attempt;

/// How long a definition waits for a node to report its indexes. One replica of each partition is enough.
const PROBE_LIMIT: Duration = Duration::from_millis(500);
/// The lowest retention limit that is reported. Replicas keep about this much behind their snapshots in any case, and a
/// node that can retain nothing must not stop loads.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;

impl Services {
    /// Commits a [mark](stoa_cluster::history_starts) if `command` would enable the history of a feature group.
    pub(crate) async fn mark_logs_before(&self, command: &RootCommand, limit: Duration) -> Result<(), ErrorBody> {
        let definitions: Vec<&Definition> = match command.split().0 {
            RootCommand::Define(_) | RootCommand::Change(_) | RootCommand::Federate(_) => command.definitions(),
            _ => return Ok(()),
        };
        let state = self.state();
        let is_new = |group: &FullName| {
            let known = state.catalog.group_named(&group.project, &group.name, group.version);
            known.is_none_or(|known| state.catalog.history(known.group.id).is_none())
        };
        let enables_history = |definition: &Definition| matches!(definition, Definition::History(of) if of.setting != HistorySetting::Off && is_new(&of.group));
        if !(definitions.into_iter().any(enables_history) || brings_history(&state, command))
            || state.check_version(command).is_err()
        {
            return Ok(());
        }
        let applied = self.applied_indexes(&state, PROBE_LIMIT.min(limit / 4)).await;
        self.propose_once(RootCommand::MarkLogs(applied), Attempt { limit, id: None }).await.map(drop)
    }

    async fn applied_indexes(&self, state: &RootState, limit: Duration) -> AppliedIndexes {
        let sets = state.map.sets.iter().filter(|set| !set.is_aside());
        let partitions = sets.clone().flat_map(|set| &set.partitions).map(|partition| partition.id).collect();
        let request = ProbeRequest { sender: self.current_info().addr, partitions };
        let nodes: Vec<_> = state.map.nodes.iter().map(|node| node.id).collect();
        let answers = self.ask_others_within::<ProbeAnswer>(&nodes, Kind::Probe, &request, limit).await;
        let highest = |at: usize, partition| {
            let own = self.hosted(partition).map(|hosted| hosted.view.reader().applied());
            let others = answers.values().flatten().filter_map(|answer| answer.applied.get(at));
            others.map(|index| LogIndex(*index)).chain(own).max().unwrap_or_default()
        };
        AppliedIndexes {
            incarnations: sets.map(|set| (set.id, set.incarnation)).collect(),
            indexes: request.partitions.iter().enumerate().map(|(at, id)| (*id, highest(at, *id))).collect(),
        }
    }

    /// Whether a feature group has had history since its creation, and where history began if that is still known.
    pub(crate) fn history_start(&self, (who, group): (Who, FeatureGroupId)) -> Result<Vec<u8>, ErrorBody> {
        let state = self.state();
        let current = state.catalog.current_generation(group);
        followed(&state, &who, current)?;
        let history = state.catalog.history(current);
        let from_creation = history.is_some_and(|history| history.from_creation);
        Ok((from_creation, state.log_marks().start_of(group).filter(|_| history.is_some())).to_bytes())
    }

    pub(crate) fn history_backlog(&self) -> BacklogAnswer {
        let (state, now, node_max) = (self.state(), self.now(), self.held_bytes_max());
        let marks = state.log_marks();
        let backlog = |follower: &Follower| {
            let mut backlog = Backlog {
                group: follower.group,
                set: state.catalog.group(follower.group)?.group.set,
                bytes: held_bytes(&self.unreleased(&state, &marks, follower)),
                bytes_max: follower.hold_bytes.min(node_max).max(BACKLOG_BYTES_MIN),
                stalled_ms: 0,
            };
            if self.purging.awaits(follower.id) {
                // At this share, archivers commit their position even without new rows. Loads do not wait yet.
                backlog.bytes = backlog.bytes.max(backlog.bytes_max.div_ceil(8));
            }
            Some((follower.id, backlog))
        };
        let archivers = state.followers.iter().filter(|follower| is_archiver(&state, follower));
        let mut backlogs: BTreeMap<u64, Backlog> = archivers.filter_map(backlog).collect();
        let mut stalled = self.followers.stalled_since();
        stalled.retain(|id, _| backlogs.get(id).is_some_and(|backlog| backlog.room() == 0));
        for (id, backlog) in backlogs.iter_mut().filter(|(_, backlog)| backlog.room() == 0) {
            backlog.stalled_ms = now.since(*stalled.entry(*id).or_insert(now)).as_millis() as u64;
        }
        BacklogAnswer { backlogs: backlogs.into_values().collect() }
    }
}

/// Whether a command may complete the move of a project with history to this cluster. The writes of its mirror are
/// before the mark.
fn brings_history(state: &RootState, command: &RootCommand) -> bool {
    let (RootCommand::Federate(command), Some(federation)) = (command.split().0, state.catalog.federation()) else {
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
