//! Writes the rows of a restore: into staged generations where they replace live rows, and otherwise in place.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::about::{DefinitionId, FullName};
use stoa_protocol::catalog::Definition;
use stoa_protocol::change_position::ChangePosition;
use stoa_protocol::generation::{Cause, Fill, GenerationCommand, Origin, RestoreCounts};
use stoa_protocol::{ErrorCode, FeatureGroup, FeatureGroupId};

use super::memory::{self, Fit};
use super::quotas::{self, Replacement};
use super::{Action, InPlace, Prepared};
use crate::verify::SavedGroup;
use crate::{Error, Manifest, Repository, concurrency};

/// What a restore does with the rows of a feature group.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct GroupOutcome {
    /// Its name in the cluster.
    pub name: FullName,
    /// Its rows in the backup.
    pub rows: u64,
    /// The live rows that they replace, and whether every partition was counted.
    pub replaced: Option<(u64, bool)>,
    /// Whether those serve until the switch, and are then kept for a rollback.
    pub is_staged: bool,
    /// The live features that the backup's definition lacks.
    pub removed_features: Vec<String>,
    /// The live TTL and the backup's, in microseconds, if the restore changes it.
    pub ttl_change: Option<[Option<i64>; 2]>,
    /// Whether existing keys keep their aggregates. Their rows in the backup count as superseded, even if they are newer.
    pub keeps_aggregates: bool,
    /// The rows of the previous generation, which is deleted.
    pub discarded: Option<u64>,
    /// What became of the backup's rows. Unknown in a dry run, and in clusters before version 15.
    pub counts: Option<RestoreCounts>,
}

impl GroupOutcome {
    /// Whether it may have current rows, which are deleted before the restored ones are written.
    pub fn deletes_rows_first(&self) -> bool {
        !self.is_staged && self.replaced.is_some_and(|replaced| replaced != (0, true))
    }
}

/// For each replaced feature group, the generation to switch to, unless it is recreated instead.
pub(super) type Switches = BTreeMap<DefinitionId, Option<(FeatureGroupId, Option<ChangePosition>)>>;

pub(super) struct Rows<'a, T: Transport> {
    client: &'a Client<T>,
    repository: &'a Repository,
    manifest: &'a Manifest,
    has_generations: bool,
    groups: Vec<Group<'a>>,
}

struct Group<'a> {
    saved: &'a SavedGroup<'a>,
    /// The feature group that it replaces.
    live: Option<FeatureGroup>,
    /// Whether it does so by a switch, which history follows.
    switches: bool,
    /// Whether its rows are in the cluster.
    is_filled: bool,
    /// Whether the restore creates it, with history.
    starts_history: bool,
    outcome: GroupOutcome,
}

impl<'a, T: Transport> Rows<'a, T> {
    /// Changes nothing. The groups must have been verified.
    pub async fn plan(
        client: &'a Client<T>,
        repository: &'a Repository,
        manifest: &'a Manifest,
        prepared: &Prepared,
        saved: &'a [SavedGroup<'a>],
    ) -> Result<Self, Error> {
        let actions: BTreeMap<_, _> =
            prepared.plan.steps.iter().map(|(entry, action)| (entry.definition.id(), action)).collect();
        let (has_generations, all) =
            (prepared.generations.is_some(), prepared.generations.as_deref().unwrap_or_default());
        let mut this = Self { client, repository, manifest, has_generations, groups: Vec::new() };
        for saved in saved {
            let (action, name) = (actions[&saved.entry.definition.id()], saved.name.clone());
            let generations = all.iter().find(|of| of.name == name);
            let mut outcome = GroupOutcome {
                name,
                rows: saved.data.rows,
                replaced: None,
                is_staged: false,
                removed_features: Vec::new(),
                ttl_change: None,
                keeps_aggregates: *action == Action::Merge && saved.entry.definition.has_aggregates(),
                discarded: None,
                counts: None,
            };
            let live = if *action == Action::Replace { Some(this.open(saved).await?) } else { None };
            if let Some(live) = &live {
                if let Definition::Group(new) = &saved.entry.definition {
                    let is_removed = |name: &String| new.features.iter().all(|of| of.dropped || of.name != *name);
                    outcome
                        .removed_features
                        .extend(live.live_features().map(|(_, of)| of.name.clone()).filter(is_removed));
                    let ttls = [live.ttl, new.ttl].map(|ttl| ttl.map(|ttl| ttl.after_us));
                    outcome.ttl_change = (ttls[0] != ttls[1]).then_some(ttls);
                }
                let facts = client.group_statistics(live).await?;
                outcome.replaced = Some((facts.rows.rows, facts.partitions_missing.is_empty()));
                if let Some(previous) = generations.and_then(|of| of.previous.as_ref()) {
                    outcome.discarded = Some(client.fence_generation(&live.full_name(), previous.id).await?.rows);
                }
            }
            let has_entity = |live: &FeatureGroup| matches!(&saved.entry.definition, Definition::Group(of) if of.entity == live.entity.name);
            let switches = has_generations && live.as_ref().is_some_and(has_entity);
            let is_filled =
                *action == Action::Resume && generations.is_some_and(|of| prepared.switched.contains(&of.current.id));
            let starts_history = has_generations
                && matches!(action, Action::Create | Action::Resume)
                && actions.contains_key(&DefinitionId::History(saved.name.clone()));
            let earlier = generations.and_then(|of| if is_filled { of.current.fill } else { of.staged.as_ref()?.fill });
            if let Some(fill) = earlier.filter(|fill| fill.input == manifest.id) {
                repository.progress.warn(&format!(
                    "this resumes a restore of {}, and keeps the writes since {}; to undo those too, restore again afterwards",
                    saved.name,
                    stoa_protocol::text::timestamp(fill.started_us)
                ));
            }
            this.groups.push(Group { saved, live, switches, is_filled, starts_history, outcome });
        }
        let in_place = prepared.options.in_place;
        if in_place != InPlace::Always && this.groups.iter().any(|group| group.live.is_some()) {
            let wanted =
                this.groups.iter().filter(|group| !group.is_filled).map(|group| (group.saved, group.live.as_ref()));
            let fit = memory::check(client, &Vec::from_iter(wanted), (all, has_generations)).await;
            let can_stage = accept(fit, in_place, repository)?;
            this.groups.iter_mut().for_each(|group| group.outcome.is_staged = can_stage && group.switches);
        }
        let deleted = this.groups.iter().map(|group| &group.outcome).find(|outcome| outcome.deletes_rows_first());
        if let Some(GroupOutcome { name, .. }) = deleted.filter(|_| in_place == InPlace::Never) {
            let why =
                if has_generations { "has another entity in the backup" } else { "is in a cluster before version 15" };
            return Err(Error::Refused(format!(
                "nothing was restored: {name} {why}, so its current rows cannot be kept; pass --in-place to delete them first"
            )));
        }
        let replacements = this.groups.iter().filter(|group| !group.is_filled).filter_map(|group| {
            Some(Replacement { saved: group.saved, live: group.live.as_ref()?, is_staged: group.outcome.is_staged })
        });
        let replacements = Vec::from_iter(replacements);
        quotas::check(client, &replacements, &prepared.plan.extensions).await?;
        Ok(this)
    }

    pub fn outcomes(&self) -> Vec<GroupOutcome> {
        self.groups
            .iter()
            .filter(|group| !group.saved.data.is_definition_only())
            .map(|group| group.outcome.clone())
            .collect()
    }

    /// Prepares the next generation of each replaced feature group. Readers notice nothing.
    pub async fn stage(&mut self) -> Result<Switches, Error> {
        let fill = Fill::new(Cause::Restore, self.manifest.id, self.manifest.started_us);
        let (mut switches, mut staged) = (Switches::new(), Vec::new());
        // All before the first row, because writes are carried over from here on.
        for (at, group) in self.groups.iter().enumerate().filter(|(_, group)| group.live.is_some()) {
            switches.insert(group.saved.entry.definition.id(), None);
            if group.switches {
                let generation = self.client.stage(group.saved.entry, fill).await?;
                self.describe(group.saved, generation.id).await?;
                staged.push((at, generation));
            }
        }
        for (at, generation) in &staged {
            let is_staged = self.groups[*at].outcome.is_staged;
            if is_staged && let Err(error) = self.fill(*at, generation).await {
                return Err(self.give_up(error, &staged).await);
            }
            let start = if is_staged { Some(self.client.seal(generation).await?.position) } else { None };
            switches.insert(self.groups[*at].saved.entry.definition.id(), Some((generation.id, start)));
        }
        Ok(switches)
    }

    /// Writes the remaining rows once the catalog has been restored. Returns the IDs of all feature groups.
    pub async fn finish(&mut self) -> Result<Vec<FeatureGroupId>, Error> {
        let (mut ids, mut sets) = (Vec::new(), BTreeMap::new());
        for at in 0..self.groups.len() {
            let group = self.open(self.groups[at].saved).await?;
            ids.push(group.id);
            if !self.groups[at].is_filled && !self.groups[at].saved.data.is_definition_only() {
                if self.groups[at].starts_history {
                    self.describe(self.groups[at].saved, group.id).await?;
                }
                self.fill(at, &group).await?;
                sets.insert(group.set, group);
            }
        }
        for group in sets.values() {
            // Without a quorum there is nothing to wait for.
            if let Ok(position) = self.client.committed_position(group).await {
                self.client.wait_for_replicas(&position).await;
            }
        }
        Ok(ids)
    }

    /// Tells the archiver which part of the history a generation's rows come from.
    async fn describe(&self, saved: &SavedGroup<'_>, id: FeatureGroupId) -> Result<(), Error> {
        let (manifest, position) = (self.manifest, &saved.data.position);
        let mut fill = Fill::new(Cause::Restore, manifest.id, manifest.started_us);
        fill.origin = Some(Origin::new(position.cluster, position.group, manifest.finished_us));
        Ok(self.client.change_generation(&GenerationCommand::Describe((id, fill))).await?)
    }

    /// Frees the staged generations if they have run out of memory. Any other failure can be resumed.
    async fn give_up(&self, error: Error, staged: &[(usize, FeatureGroup)]) -> Error {
        let Error::Group { group, source } = &error else { return error };
        if !matches!(source.code(), Some(ErrorCode::MemoryFull | ErrorCode::TooLarge | ErrorCode::NotFound)) {
            return error;
        }
        for (_, generation) in staged {
            // The cluster discards what is left.
            _ = self.client.change_generation(&GenerationCommand::Discard(generation.id)).await;
        }
        Error::Refused(format!(
            "nothing was restored: the staged rows of {group} did not fit or were discarded ({source}); {REMEDY}"
        ))
    }

    async fn open(&self, saved: &SavedGroup<'_>) -> Result<FeatureGroup, Error> {
        let group = saved.name.to_string();
        let opened = self.client.group(&group).await;
        opened.map(|opened| opened.definition().clone()).map_err(|source| Error::Group { group, source })
    }

    async fn fill(&mut self, at: usize, into: &FeatureGroup) -> Result<(), Error> {
        let (Self { client, repository, manifest, .. }, data) = (&*self, self.groups[at].saved.data);
        let mut parts = repository.parts(manifest, data).await?;
        // Consecutive files belong to one partition. A random order spreads the load.
        parts.sort_by_key(|(used, _)| used.file.random);
        let writes = stream::iter(&parts).map(async |part| {
            let rows = repository.live_rows(part).await?;
            let counts = client.restore_rows_counted(into, &rows).await;
            repository.progress.advance(rows.count() as u64);
            counts.map_err(|source| Error::Group { group: into.full_name(), source })
        });
        let mut counts = RestoreCounts::default();
        writes.buffer_unordered(concurrency()).map_ok(|part| counts += part).try_collect::<()>().await?;
        if self.has_generations && counts.total() != data.rows {
            let (name, confirmed) = (into.full_name(), counts.total());
            return Err(Error::Refused(format!(
                "the backup lists {} rows of {name}, but the cluster received {confirmed}",
                data.rows
            )));
        }
        let group = &mut self.groups[at];
        (group.is_filled, group.outcome.counts) = (true, self.has_generations.then_some(counts));
        Ok(())
    }
}

const REMEDY: &str = "add memory, restore fewer feature groups at a time with --group, or pass --in-place to delete the \
    current rows first";

/// Returns whether there is room to stage.
fn accept(fit: Fit, in_place: InPlace, repository: &Repository) -> Result<bool, Error> {
    let warn = |what: &str, numbers| repository.progress.warn(&format!("{what}: {numbers}"));
    match &fit {
        Fit::Beside => {}
        Fit::BesideAfterEviction(numbers) => warn("previous generations will be discarded to make room", numbers),
        Fit::InPlace(numbers) if in_place != InPlace::Never => {
            warn("there is no room for both, so the current rows must be deleted first", numbers)
        }
        Fit::InPlace(numbers) | Fit::No(numbers) => {
            return Err(Error::Refused(format!("nothing was restored: {numbers}; {REMEDY}")));
        }
    }
    Ok(!matches!(fit, Fit::InPlace(_)))
}
