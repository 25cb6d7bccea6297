//! The [steps that restores and promotions leave to others](stoa_protocol::restore_step).

use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::KnownSource;
use stoa_protocol::about::FullName;
use stoa_protocol::restore_step::{HistoryTakeover, HistoryTakeovers, PausedSource, RestoreStep};
use stoa_protocol::source::SOURCES_MAX;
use stoa_protocol::source_status::SourceAction;
use stoa_protocol::tagged::Tag;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroupId};

use crate::{ClusterMetadata, reject};

pub(crate) const TAKEOVERS: Tag<HistoryTakeovers> = Tag::new(170);
pub(crate) const PAUSED_SOURCES: Tag<PausedSources> = Tag::new(171);
pub(crate) const SKIPPED_REBUILDS: Tag<SkippedRebuilds> = Tag::new(172);
pub(crate) const UNDECIDED_TAKEOVERS: Tag<HistoryTakeovers> = Tag::new(173);
pub(crate) const KEPT_TAKEOVERS: Tag<KeptTakeovers> = Tag::new(174);

#[derive(Default)]
pub(crate) struct KeptTakeovers {
    all: Vec<KeptTakeover>,
}
stoa_protocol::wire_struct!(KeptTakeovers { all: list });

/// The takeover that a feature group had at its drop.
struct KeptTakeover {
    group: FeatureGroupId,
    is_confirmed: bool,
    takeover: HistoryTakeover,
}
stoa_protocol::wire_struct!(KeptTakeover { group, is_confirmed, takeover });

#[derive(Default)]
pub(crate) struct PausedSources {
    all: Vec<PausedSource>,
}
stoa_protocol::wire_struct!(PausedSources { all: list });

#[derive(Default)]
pub(crate) struct SkippedRebuilds {
    all: Vec<(FeatureGroupId, i64)>,
}
stoa_protocol::wire_struct!(SkippedRebuilds { all: list });

impl ClusterMetadata {
    /// The confirmed takeovers that no archiver has finished. Each call decodes them.
    pub fn takeovers(&self) -> HistoryTakeovers {
        self.fields.value(TAKEOVERS).ok().flatten().unwrap_or_default()
    }

    /// The takeovers that a recovery has offered, and nobody has confirmed or declined. Each call decodes them.
    pub fn undecided_takeovers(&self) -> HistoryTakeovers {
        self.fields.value(UNDECIDED_TAKEOVERS).ok().flatten().unwrap_or_default()
    }

    /// The generations that lack writes which a recovery has lost, because the takeover could not rebuild or refill
    /// them. Each comes with the time of that attempt. Each call decodes them.
    pub fn skipped_rebuilds(&self) -> BTreeMap<FeatureGroupId, i64> {
        self.fields.value(SKIPPED_REBUILDS).ok().flatten().unwrap_or_default().all.into_iter().collect()
    }

    /// The feature groups whose sources a restore has paused.
    pub fn groups_with_paused_sources(&self) -> BTreeSet<FullName> {
        self.paused_sources().into_iter().map(|paused| paused.group).collect()
    }

    /// The ID of a feature group's current generation.
    pub fn group_id(&self, name: &FullName) -> Option<FeatureGroupId> {
        self.catalog.group_named(&name.project, &name.name, name.version).map(|known| known.group.id)
    }

    pub(crate) fn apply_restore_step(&mut self, step: &RestoreStep, now_us: i64) -> Result<(), ErrorBody> {
        match step {
            RestoreStep::ConfirmTakeovers(confirmed) => {
                let mut all = BTreeMap::from_iter(self.takeovers().all.into_iter().map(|of| (of.group.clone(), of)));
                for mut takeover in confirmed.all.iter().cloned() {
                    takeover.confirmed_us = now_us;
                    all.insert(takeover.group.clone(), takeover);
                }
                self.store_takeovers(TAKEOVERS, all.into_values().collect());
                self.prune_takeovers();
            }
            RestoreStep::OfferTakeovers(offered) => {
                let all = self.undecided_takeovers().all.into_iter().chain(offered.all.iter().cloned());
                let newest = BTreeMap::from_iter(all.map(|of| (of.group.clone(), of)));
                self.store_takeovers(UNDECIDED_TAKEOVERS, newest.into_values().collect());
                self.prune_takeovers();
            }
            RestoreStep::DeclineTakeovers(declined) => self.decline_takeovers(&BTreeSet::from_iter(&declined.groups)),
            RestoreStep::EndTakeover((group, confirmed_us)) => {
                let mut takeovers = self.takeovers();
                takeovers.all.retain(|of| of.group != *group || confirmed_us.is_some_and(|us| us != of.confirmed_us));
                self.store_takeovers(TAKEOVERS, takeovers);
            }
            RestoreStep::SkipRebuild((group, confirmed_us)) => {
                if self.takeovers().all.iter().any(|of| (&of.group, of.confirmed_us) == (group, *confirmed_us)) {
                    let mut skipped = self.skipped_rebuilds();
                    skipped.extend(self.group_id(group).map(|id| (id, now_us)));
                    self.store_skipped_rebuilds(skipped);
                    self.apply_restore_step(&RestoreStep::EndTakeover((group.clone(), None)), now_us)?;
                }
            }
            RestoreStep::PauseSource(paused) => self.pause_source(paused)?,
            RestoreStep::ResumeSources(group) => {
                for paused in self.forget_paused_sources(|paused| paused.group == *group) {
                    self.resume_source(&paused)?;
                }
            }
            _ => unreachable!("the protocol crate is from the same release"),
        }
        Ok(())
    }

    /// A takeover ends with its history, so that it never applies to a new feature group with the same name.
    pub(crate) fn prune_takeovers(&mut self) {
        let (confirmed, mut undecided) = (self.takeovers(), self.undecided_takeovers());
        let decided = BTreeSet::from_iter(confirmed.all.iter().map(|of| &of.group));
        undecided.all.retain(|of| !decided.contains(&of.group));
        self.store_takeovers(UNDECIDED_TAKEOVERS, undecided);
        self.store_takeovers(TAKEOVERS, confirmed);
        self.store_skipped_rebuilds(self.skipped_rebuilds());
        let mut all = self.kept_takeovers();
        all.retain(|kept| self.catalog.kept_group(kept.group).is_some());
        self.fields.set(KEPT_TAKEOVERS, (!all.is_empty()).then_some(&KeptTakeovers { all }));
    }

    /// Copies the takeovers of the feature groups that were dropped since `before`.
    pub(crate) fn keep_takeovers(&mut self, before: &Self) {
        let mut all = self.kept_takeovers();
        for (is_confirmed, takeovers) in [(true, before.takeovers()), (false, before.undecided_takeovers())] {
            for takeover in takeovers.all {
                let group = before.group_id(&takeover.group).filter(|id| self.catalog.kept_group(*id).is_some());
                all.extend(group.map(|group| KeptTakeover { group, is_confirmed, takeover }));
            }
        }
        self.fields.set(KEPT_TAKEOVERS, (!all.is_empty()).then_some(&KeptTakeovers { all }));
    }

    /// Gives a feature group whose drop was undone its own takeover, in place of that of a successor.
    pub(crate) fn put_back_takeover(&mut self, name: &FullName, id: FeatureGroupId) {
        let lists = [(true, TAKEOVERS, self.takeovers()), (false, UNDECIDED_TAKEOVERS, self.undecided_takeovers())];
        for (is_confirmed, tag, mut takeovers) in lists {
            takeovers.all.retain(|of| of.group != *name);
            let own = self.kept_takeovers().into_iter().filter(|of| (of.group, of.is_confirmed) == (id, is_confirmed));
            takeovers.all.extend(own.map(|kept| kept.takeover));
            self.store_takeovers(tag, takeovers);
        }
    }

    fn kept_takeovers(&self) -> Vec<KeptTakeover> {
        self.fields.value(KEPT_TAKEOVERS).ok().flatten().unwrap_or_default().all
    }

    /// Removes and returns the matching records. The sources stay as they are.
    pub(crate) fn forget_paused_sources(&mut self, matches: impl Fn(&PausedSource) -> bool) -> Vec<PausedSource> {
        let (forgotten, all): (Vec<_>, Vec<_>) = self.paused_sources().into_iter().partition(matches);
        self.fields.set(PAUSED_SOURCES, (!all.is_empty()).then_some(&PausedSources { all }));
        forgotten
    }

    fn decline_takeovers(&mut self, groups: &BTreeSet<&FullName>) {
        for (tag, mut takeovers) in [(TAKEOVERS, self.takeovers()), (UNDECIDED_TAKEOVERS, self.undecided_takeovers())] {
            takeovers.all.retain(|of| !groups.contains(&of.group));
            self.store_takeovers(tag, takeovers);
        }
        // A skipped rebuild ends by itself, when the lost events have left their windows.
        let ids = BTreeSet::from_iter(groups.iter().filter_map(|name| self.group_id(name)));
        let has_aggregates = |id| self.catalog.group(id).is_some_and(|known| known.group.has_aggregates());
        let mut skipped = self.skipped_rebuilds();
        skipped.retain(|id, _| !ids.contains(id) || has_aggregates(*id));
        self.store_skipped_rebuilds(skipped);
    }

    fn store_takeovers(&mut self, tag: Tag<HistoryTakeovers>, mut takeovers: HistoryTakeovers) {
        takeovers.all.retain(|of| self.group_id(&of.group).is_some_and(|id| self.catalog.history(id).is_some()));
        self.fields.set(tag, (!takeovers.all.is_empty()).then_some(&takeovers));
    }

    /// A previous generation or kept drop keeps its entry, because a rollback brings its aggregates back.
    fn store_skipped_rebuilds(&mut self, skipped: BTreeMap<FeatureGroupId, i64>) {
        let all = Vec::from_iter(skipped.into_iter().filter(|(id, _)| !self.is_deleted(*id)));
        self.fields.set(SKIPPED_REBUILDS, (!all.is_empty()).then_some(&SkippedRebuilds { all }));
    }

    fn paused_sources(&self) -> Vec<PausedSource> {
        self.fields.value(PAUSED_SOURCES).ok().flatten().unwrap_or_default().all
    }

    fn pause_source(&mut self, paused: &PausedSource) -> Result<(), ErrorBody> {
        let (name, mut all) = (&paused.position.name, self.paused_sources());
        all.retain(|other| other.position.name != *name);
        if all.len() >= SOURCES_MAX {
            return reject(ErrorCode::TooLarge, format!("restores can pause up to {SOURCES_MAX} sources"));
        }
        all.push(paused.clone());
        self.fields.set(PAUSED_SOURCES, Some(&PausedSources { all }));
        if self.catalog.source(name).is_some() {
            let (catalog, mut context) = self.catalog_and_context();
            catalog.control_source(name, SourceAction::Pause, &mut context)?;
        }
        Ok(())
    }

    fn resume_source(
        &mut self,
        PausedSource { group, replaced, position, .. }: &PausedSource,
    ) -> Result<(), ErrorBody> {
        let Some(source) = self.catalog.source(&position.name).filter(|of| of.definition.group == *group) else {
            return Ok(());
        };
        let KnownSource { group: generation, epoch, stopped, .. } = source.clone();
        if Some(generation) != *replaced {
            self.restore_source(position)?;
        } else if !position.paused {
            let (catalog, mut context) = self.catalog_and_context();
            catalog.control_source(&position.name, SourceAction::Resume, &mut context)?;
            stopped.iter().for_each(|reason| catalog.stop_source(epoch, reason));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::backup::{BackupCommand, FinishRestore, RestoreSource};
    use stoa_protocol::catalog::Definition;
    use stoa_protocol::change::ChangeRequest;
    use stoa_protocol::generation::GenerationCommand;
    use stoa_protocol::history::{HistoryDefinition, HistorySetting};
    use stoa_protocol::kept_drop::KeptDropCommand;
    use stoa_protocol::source::StartPosition;
    use stoa_protocol::source_status::{Checkpoint, SourceControl};
    use stoa_protocol::versions::{EXACT_VERSION, RECOVERY_VERSION, UNDECIDED_TAKEOVERS_VERSION};
    use stoa_protocol::{ClusterId, Wire};

    use super::*;
    use crate::MetadataCommand;
    use crate::command::Definitions;
    use crate::sources::tests::{status, with_source};

    fn name() -> FullName {
        FullName::parse("", "shop/prices@1").unwrap()
    }

    fn step(step: RestoreStep, now_us: i64) -> MetadataCommand {
        MetadataCommand::Generation((GenerationCommand::Restore(step.into()), now_us))
    }

    fn control(action: SourceAction) -> MetadataCommand {
        MetadataCommand::ControlSource(SourceControl { name: "shop/prices".into(), action })
    }

    /// Pauses a source that runs at offset 17, for a backup at offset 5.
    fn paused(has_switched: bool, stays_paused: bool) -> ClusterMetadata {
        let mut state = ClusterMetadata { cluster_version: RECOVERY_VERSION, ..with_source(StartPosition::Latest) };
        state.apply(&control(SourceAction::Resume)).unwrap();
        let checkpoints = vec![Checkpoint { partition: 2, next_offset: 5, ..Checkpoint::default() }];
        let (source, start) = ("shop/prices".into(), StartPosition::Latest);
        let position = RestoreSource { name: source, start, paused: stays_paused, taken_us: 1, checkpoints };
        let replaced = state.group_id(&name()).filter(|_| !has_switched);
        state.apply(&step(RestoreStep::PauseSource(PausedSource::new(name(), replaced, position)), 1)).unwrap();
        assert!(status(&state).paused);
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).as_ref(), Ok(&state));
        state
    }

    fn resume(mut state: ClusterMetadata) -> (bool, i64) {
        state.apply(&step(RestoreStep::ResumeSources(name()), 2)).unwrap();
        assert!(state.groups_with_paused_sources().is_empty());
        (status(&state).paused, status(&state).partitions[0].progress.checkpoint.next_offset)
    }

    #[test]
    fn a_source_resumes_at_the_position_of_the_rows_that_its_feature_group_has() {
        assert_eq!(resume(paused(false, false)), (false, 17));
        assert_eq!(resume(paused(true, false)), (false, 5));
        assert_eq!(resume(paused(false, true)), (true, 17));
        assert_eq!(resume(paused(true, true)), (true, 5));
    }

    #[test]
    fn a_source_is_left_alone_after_a_users_command_or_the_end_of_the_restore() {
        let groups = Vec::from_iter(paused(true, false).group_id(&name()));
        let finish = MetadataCommand::Backup(BackupCommand::FinishRestore(FinishRestore { groups }));
        for command in [control(SourceAction::Pause), finish] {
            let mut state = paused(true, false);
            state.apply(&command).unwrap();
            assert_eq!(resume(state), (true, 17));
        }
    }

    #[test]
    fn an_offered_takeover_stays_until_it_is_confirmed_or_declined() {
        let takeovers = HistoryTakeovers::from_iter([HistoryTakeover::new(name(), ClusterId(7), 1)]);
        let offer = step(RestoreStep::OfferTakeovers(takeovers.clone()), 9);
        let confirm = step(RestoreStep::ConfirmTakeovers(takeovers), 9);
        let decline = step(RestoreStep::DeclineTakeovers([name()].into_iter().collect()), 9);
        let end = step(RestoreStep::EndTakeover((name(), None)), 9);
        let skip = step(RestoreStep::SkipRebuild((name(), 9)), 9);
        let cluster_version = UNDECIDED_TAKEOVERS_VERSION;
        assert_eq!([offer.version(), decline.version()], [cluster_version; 2]);
        let mut state = ClusterMetadata { cluster_version, ..with_source(StartPosition::Latest) };
        let history = Definition::History(HistoryDefinition { group: name(), setting: HistorySetting::On });
        state.apply(&MetadataCommand::Define(Definitions { definitions: vec![history] })).unwrap();
        for (command, expected) in [
            (&offer, [1, 0, 0]),
            (&end, [1, 0, 0]),
            (&decline, [0, 0, 0]),
            (&offer, [1, 0, 0]),
            (&confirm, [0, 1, 0]),
            (&offer, [0, 1, 0]),
            (&decline, [0, 0, 0]),
            (&confirm, [0, 1, 0]),
            (&skip, [0, 0, 1]),
            (&decline, [0, 0, 0]),
        ] {
            state.apply(command).unwrap();
            let (undecided, confirmed) = (state.undecided_takeovers().all.len(), state.takeovers().all.len());
            assert_eq!([undecided, confirmed, state.skipped_rebuilds().len()], expected, "{command:?}");
            assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).as_ref(), Ok(&state));
        }
    }

    #[test]
    fn a_takeover_comes_back_with_its_own_feature_group_only() {
        let takeovers = HistoryTakeovers::from_iter([HistoryTakeover::new(name(), ClusterId(7), 1)]);
        let (offer, confirm) =
            (RestoreStep::OfferTakeovers(takeovers.clone()), RestoreStep::ConfirmTakeovers(takeovers));
        for (recorded, expected) in [(offer, [1, 0]), (confirm, [0, 1])] {
            let mut state = ClusterMetadata { cluster_version: EXACT_VERSION, ..with_source(StartPosition::Latest) };
            let old = state.group_id(&name()).unwrap();
            let group = Definition::Group(state.catalog.group(old).unwrap().definition.clone());
            let gone = vec![Definition::Source(status(&state).definition).id(), group.id()];
            let history = Definition::History(HistoryDefinition { group: name(), setting: HistorySetting::On });
            let define = MetadataCommand::Define(Definitions { definitions: vec![group, history] });
            let drop = MetadataCommand::Change(ChangeRequest { definitions: vec![], gone, seen: vec![] });
            for command in [&define, &step(recorded, 9), &drop, &define] {
                state.apply(command).unwrap();
            }
            let counts = |of: &ClusterMetadata| [of.undecided_takeovers().all.len(), of.takeovers().all.len()];
            assert_eq!(counts(&state), [0, 0]);
            let new = state.group_id(&name()).unwrap();
            for (id, expected) in [(old, expected), (new, [0, 0]), (old, expected)] {
                let undo = state.describe_drop(state.find_drop(id.into()).unwrap(), 0).undo;
                state.apply(&MetadataCommand::KeptDrop(KeptDropCommand::Undo(undo))).unwrap();
                assert_eq!(counts(&state), expected);
                assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).as_ref(), Ok(&state));
            }
            assert!(state.kept_takeovers().is_empty());
        }
    }

    #[test]
    fn a_takeover_needs_its_cluster_version_and_ends_once_or_with_its_history() {
        let history = |setting| {
            let definitions = vec![Definition::History(HistoryDefinition { group: name(), setting })];
            MetadataCommand::Define(Definitions { definitions })
        };
        let takeovers = HistoryTakeovers::from_iter([HistoryTakeover::new(name(), ClusterId(7), 1)]);
        let confirm = step(RestoreStep::ConfirmTakeovers(takeovers), 9);
        assert_eq!(confirm.version(), RECOVERY_VERSION);
        let mut state = ClusterMetadata { cluster_version: RECOVERY_VERSION, ..with_source(StartPosition::Latest) };
        state.apply(&history(HistorySetting::On)).unwrap();
        state.apply(&confirm).unwrap();
        let end = |confirmed_us| step(RestoreStep::EndTakeover((name(), confirmed_us)), 10);
        for (command, left) in [(end(Some(8)), 1), (end(Some(9)), 0), (end(None), 0), (history(HistorySetting::Off), 0)]
        {
            let mut state = state.clone();
            state.apply(&command).unwrap();
            assert_eq!(state.takeovers().all.len(), left, "{command:?}");
        }
        for (confirmed_us, left) in [(8, 1), (9, 0)] {
            state.apply(&step(RestoreStep::SkipRebuild((name(), confirmed_us)), 10)).unwrap();
            assert_eq!((state.takeovers().all.len(), state.skipped_rebuilds().len()), (left, 1 - left));
        }
        assert_eq!(ClusterMetadata::from_bytes(&state.to_bytes()).as_ref(), Ok(&state));
    }

    #[test]
    fn the_fields_of_version_25_are_read() {
        let fields = Wire::from_bytes(include_bytes!("../../../tests/fixtures/metadata-fields-25.bin"));
        let state = ClusterMetadata { fields: fields.unwrap(), ..with_source(StartPosition::Earliest) };
        let mut takeover = HistoryTakeover::new(FullName::parse("", "shop/prices@1").unwrap(), ClusterId(9), 2);
        (takeover.generation, takeover.as_of_us, takeover.confirmed_us) = (Some(FeatureGroupId(7)), 1, 3);
        assert_eq!(state.undecided_takeovers().all, [takeover.clone()]);
        let kept = state.kept_takeovers().into_iter().map(|kept| (kept.group, kept.is_confirmed, kept.takeover));
        assert_eq!(Vec::from_iter(kept), [(FeatureGroupId(8), true, takeover)]);
        assert_eq!(state.corrections(), [(FeatureGroupId(7), 4)].into());
    }
}
