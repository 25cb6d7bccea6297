//! Moves the sources of restored feature groups back, so that they replay what the backup lacks.
//!
//! Creating a source or replacing its feature group starts it at the definition's `start`, which may be `latest`. To
//! keep it from running there, or on an incomplete feature group:
//!
//! 1. Existing sources are paused before the catalog changes.
//! 2. A new source cannot be created paused. It is created with a [`placeholder`] start, paused, and then redefined.
//! 3. Sources get their checkpoints and are resumed once all rows are restored.
//!
//! Step 1 also tells the cluster about step 3, which it carries out if the restore dies (from cluster version 23).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::FeatureGroupId;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::backup::{BackupCommand, CatalogEntry, RestoreCatalog, RestoreSource};
use stoa_protocol::catalog::Definition;
use stoa_protocol::restore_step::{PausedSource, RESUME_AFTER, RestoreStep};
use stoa_protocol::source::{SourceDefinition, StartPosition};
use stoa_protocol::source_status::{Checkpoint, SourceStatus};
use stoa_protocol::versions::{RECOVERY_VERSION, SOURCES_VERSION};

use super::Action;
use crate::manifest::SavedCatalog;
use crate::sources::{Statuses, checkpoints, replay_start};
use crate::{Error, Manifest};

/// How the reasons in `metadata/cluster/src/sources.rs` begin.
const STOPPED_BY_RECOVERY: &str = "a recovery ";
const STATUS_DEADLINE: Duration = Duration::from_secs(10);

/// Where a source continues after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replay {
    /// At the backup's checkpoints, or at its own where a merge finds them earlier.
    Checkpoints,
    /// At this position, because the backup has no checkpoints for it.
    Start(StartPosition),
    /// Where it is. Its feature group keeps its rows.
    Unchanged,
}

/// What a restore does with a source of a restored feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceOutcome {
    /// `project/name`.
    pub name: String,
    /// Where it continues.
    pub replay: Replay,
    /// Whether it is left paused.
    pub paused: bool,
    /// How many of its current checkpoints are replaced.
    pub replaced_checkpoints: usize,
}

/// The sources of the feature groups that a restore writes.
pub(super) struct Sources<'a> {
    manifest: &'a Manifest,
    steps: Vec<Step<'a>>,
}

struct Step<'a> {
    group: FullName,
    /// The generation that it writes to, if the restore replaces that.
    replaced: Option<FeatureGroupId>,
    current: Option<&'a SourceStatus>,
    /// Its entry in the backup, if the restore creates or replaces it.
    entry: Option<&'a CatalogEntry>,
    /// Whether it is paused until its rows are restored.
    is_held: bool,
    outcome: SourceOutcome,
    /// `None` if it stays where it is.
    position: Option<RestoreSource>,
}

/// The start of a source while it is being restored. It tells the next attempt which sources an interrupted one paused.
pub(super) fn placeholder(manifest: &Manifest) -> StartPosition {
    StartPosition::Time(manifest.started_us)
}

impl<'a> Sources<'a> {
    pub fn plan(
        manifest: &'a Manifest,
        saved: &SavedCatalog,
        actions: &'a [(CatalogEntry, Action)],
        current: &'a Statuses,
    ) -> Self {
        let action_of: BTreeMap<_, _> = actions.iter().map(|(entry, action)| (entry.definition.id(), action)).collect();
        let mut definitions: BTreeMap<_, _> =
            current.iter().map(|(name, source)| (name.clone(), (&source.definition, None))).collect();
        for (entry, action) in actions {
            if let (Definition::Source(source), Action::Create | Action::Replace) = (&entry.definition, action) {
                definitions.insert(source.full_name(), (source, Some(entry)));
            }
        }
        let step = |(name, (definition, entry)): (String, (&SourceDefinition, Option<_>))| {
            let current = current.get(&name);
            let was_held = current.is_some_and(|source| source.paused && source.start == placeholder(manifest));
            let action = action_of.get(&DefinitionId::Of(Subject::Group(definition.group.clone())))?;
            let is_held = match action {
                Action::Create | Action::Replace | Action::Resume => true,
                Action::Merge => entry.is_some() || was_held,
                Action::Keep | Action::Skip(_) => return None,
            };
            let saved = saved_state(saved, definition);
            let paused = current.map_or(saved.is_some_and(|saved| saved.paused), |source| source.paused && !was_held);
            let position = match current.filter(|_| !is_held) {
                Some(current) => saved.and_then(|saved| earlier(saved, current).or_else(|| restarted(saved, current))),
                None => {
                    Some(saved.cloned().unwrap_or_else(|| at_start(manifest, &name, replay_start(definition.start))))
                }
            };
            let replay = match &position {
                None => Replay::Unchanged,
                Some(position) if position.checkpoints.is_empty() => Replay::Start(position.start),
                Some(_) => Replay::Checkpoints,
            };
            let position = position.map(|position| RestoreSource { paused, ..position });
            let replaced_checkpoints =
                current.filter(|_| position.is_some()).map_or(0, |source| source.partitions.len());
            Some(Step {
                group: definition.group.clone(),
                replaced: current.filter(|_| **action == Action::Replace).map(|source| source.group),
                current,
                entry,
                is_held,
                outcome: SourceOutcome { name, replay, paused, replaced_checkpoints },
                position,
            })
        };
        Self { manifest, steps: definitions.into_iter().filter_map(step).collect() }
    }

    pub fn outcomes(&self) -> Vec<SourceOutcome> {
        self.steps.iter().map(|step| step.outcome.clone()).collect()
    }

    /// An older cluster would reject the sources only after feature groups had been replaced.
    pub async fn check_version<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        if self.steps.iter().all(|step| step.current.is_some()) || has_version(client, SOURCES_VERSION).await {
            return Ok(());
        }
        Err(Error::Refused(format!(
            "nothing was restored: the backup has sources, which need cluster version {SOURCES_VERSION}; upgrade all nodes"
        )))
    }

    /// Resumes what an interrupted restore has paused, so that a new plan does not take it for a user's pause. Call it
    /// while the feature groups are held. Returns whether any source may have changed.
    pub async fn resume_interrupted<T: Transport>(&self, client: &Client<T>) -> Result<bool, Error> {
        let paused = self.steps.iter().filter(|step| step.current.is_some_and(|source| source.paused));
        let groups = BTreeSet::from_iter(paused.map(|step| &step.group));
        if groups.is_empty() || !has_version(client, RECOVERY_VERSION).await {
            return Ok(false);
        }
        for group in groups {
            client.restore_step(RestoreStep::ResumeSources(group.clone())).await?;
        }
        Ok(true)
    }

    /// Step 1. Unlike `control_source`, these commands need no permission to write the feature group.
    pub async fn pause<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        let is_recorded = self.steps.iter().any(|step| step.is_held) && has_version(client, RECOVERY_VERSION).await;
        for step in self.steps.iter().filter(|step| step.is_held) {
            if let Some(position) = step.position.clone().filter(|_| is_recorded) {
                let paused = PausedSource::new(step.group.clone(), step.replaced, position);
                client.restore_step(RestoreStep::PauseSource(paused)).await?;
                continue;
            }
            let Some(source) = step.current.filter(|source| !source.paused) else { continue };
            let same = at_start(self.manifest, &step.outcome.name, source.start);
            send(client, RestoreSource { paused: true, checkpoints: checkpoints(source), ..same }).await?;
        }
        Ok(())
    }

    /// Step 2.
    pub async fn hold<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        for Step { entry, outcome, .. } in self.steps.iter().filter(|step| step.is_held) {
            let start = if outcome.paused { StartPosition::Earliest } else { placeholder(self.manifest) };
            let held = RestoreSource { paused: true, ..at_start(self.manifest, &outcome.name, start) };
            send(client, held.clone()).await?;
            if let Some(&entry) = entry.as_ref() {
                let request =
                    RestoreCatalog { backup: self.manifest.id, overwrite: true, entries: vec![entry.clone()] };
                client.backup_command(&BackupCommand::RestoreCatalog(request)).await?;
                // The definition has brought its own start.
                send(client, held).await?;
            }
        }
        Ok(())
    }

    /// One message for each feature group whose sources the cluster may have resumed, if the restore did not renew its
    /// hold for `gap` after step 1.
    pub fn lost_hold_problems(&self, gap: Duration) -> Vec<String> {
        let resumed = self.steps.iter().filter(|step| gap >= RESUME_AFTER && step.is_held && !step.outcome.paused);
        let problem = |group| {
            format!(
                "the restore could not renew its lease for {} s, so the cluster may have resumed the sources of {group} \
                 too early, and its rows may be wrong; restore again with `--backup {} --group {group} --overwrite`",
                gap.as_secs(),
                self.manifest.number
            )
        };
        BTreeSet::from_iter(resumed.map(|step| &step.group)).into_iter().map(problem).collect()
    }

    /// Step 3.
    pub async fn release<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        for position in self.steps.iter().filter_map(|step| step.position.clone()) {
            send(client, position).await?;
        }
        Ok(())
    }
}

async fn send<T: Transport>(client: &Client<T>, source: RestoreSource) -> Result<(), Error> {
    Ok(client.backup_command(&BackupCommand::RestoreSource(source)).await?)
}

fn at_start(manifest: &Manifest, name: &str, start: StartPosition) -> RestoreSource {
    RestoreSource { name: name.into(), start, paused: false, taken_us: manifest.started_us, checkpoints: Vec::new() }
}

/// Checkpoints are valid only for the topic and feature group that they were taken with.
fn saved_state<'a>(saved: &'a SavedCatalog, source: &SourceDefinition) -> Option<&'a RestoreSource> {
    let is_same = |entry: &CatalogEntry| {
        matches!(&entry.definition, Definition::Source(old)
            if (&old.name, &old.topic, &old.group) == (&source.name, &source.topic, &source.group))
    };
    let name = source.full_name();
    saved.sources.iter().find(|state| state.name == name).filter(|_| saved.entries.iter().any(is_same))
}

/// A position that is after neither of the two, or `None` if the current one will do. A merge cannot tell whether the
/// feature group has lost the rows between them.
fn earlier(saved: &RestoreSource, current: &SourceStatus) -> Option<RestoreSource> {
    let own = checkpoints(current);
    if own.is_empty() {
        return (current.start != StartPosition::Earliest).then(|| saved.clone());
    }
    // A partition that one side lacks is left out, and so is read from its beginning.
    let earlier = |saved: &Checkpoint| {
        let own = own.iter().find(|own| own.partition == saved.partition)?;
        Some(*if own.next_offset <= saved.next_offset { own } else { saved })
    };
    let checkpoints: Vec<_> = saved.checkpoints.iter().filter_map(earlier).collect();
    (checkpoints != own).then(|| RestoreSource { checkpoints, ..saved.clone() })
}

/// The current position of a source that `stoa recover` has stopped. Unless it is after the backup's, a merge brings back
/// all rows before it.
fn restarted(saved: &RestoreSource, current: &SourceStatus) -> Option<RestoreSource> {
    let is_recovered = current.stopped.as_ref().is_some_and(|reason| reason.starts_with(STOPPED_BY_RECOVERY));
    is_recovered.then(|| RestoreSource { start: current.start, checkpoints: checkpoints(current), ..saved.clone() })
}

/// Whether a node confirms that the cluster has reached this version.
pub async fn has_version<T: Transport>(client: &Client<T>, version: u32) -> bool {
    let statuses =
        FuturesUnordered::from_iter(client.map().nodes.iter().map(|node| client.status(node.id, STATUS_DEADLINE)));
    statuses.any(|status| std::future::ready(status.is_ok_and(|status| status.cluster_version >= version))).await
}
