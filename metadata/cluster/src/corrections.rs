//! The aggregates that have counted records which a source now reads differently. Only a rebuild corrects them.

use std::collections::BTreeMap;

use stoa_catalog::Catalog;
use stoa_protocol::FeatureGroupId;
use stoa_protocol::generation::Cause;
use stoa_protocol::rebuild::Redefinition;
use stoa_protocol::tagged::Tag;
use stoa_protocol::versions::EXACT_VERSION;

use crate::ClusterMetadata;

pub(crate) const CORRECTIONS: Tag<Corrections> = Tag::new(240);

#[derive(Default)]
pub(crate) struct Corrections {
    all: Vec<(FeatureGroupId, i64)>,
}
stoa_protocol::wire_struct!(Corrections { all: list });

impl ClusterMetadata {
    /// The generations of aggregates whose source was corrected, each with the time of its last checkpoint before that.
    /// Each call decodes them.
    pub fn corrections(&self) -> BTreeMap<FeatureGroupId, i64> {
        self.fields.value(CORRECTIONS).ok().flatten().unwrap_or_default().all.into_iter().collect()
    }

    /// A previous generation or kept drop keeps its entry, because a rollback brings its aggregates back.
    pub(crate) fn record_corrections(&mut self, before: &Catalog) {
        if self.cluster_version < EXACT_VERSION {
            return;
        }
        let mut all = self.corrections();
        let inherited = Vec::from_iter(all.iter().filter_map(|(id, us)| Some((self.heir(before, *id)?, *us))));
        all.extend(inherited);
        for source in self.catalog.corrected_sources(before) {
            let partitions = self.progress.status(source, 0).partitions;
            let read = partitions.iter().filter(|partition| partition.progress.checkpoint.next_offset > 0);
            let last_us = read.map(|partition| partition.reported_us).max().max(all.get(&source.group).copied());
            all.extend(last_us.map(|us| (source.group, us)));
        }
        self.set_corrections(all);
    }

    /// For a rebuild that keeps the records up to `newest_us` as they were read. They stay uncorrected, whether their
    /// source has changed earlier or changes with the rebuild.
    pub(crate) fn keep_correction(
        &mut self,
        (current, staged): (FeatureGroupId, FeatureGroupId),
        change: &Redefinition,
        newest_us: i64,
    ) {
        let mut all = self.corrections();
        let known = self.catalog.group(current);
        let corrects = known.is_some_and(|known| !self.catalog.remapped_aggregates(&known.group, change).is_empty());
        let until_us = if corrects { Some(newest_us) } else { all.get(&current).map(|us| newest_us.min(*us)) };
        all.extend(until_us.map(|us| (staged, us.max(0))));
        self.set_corrections(all);
    }

    fn set_corrections(&mut self, all: BTreeMap<FeatureGroupId, i64>) {
        let all = Vec::from_iter(all.into_iter().filter(|(id, _)| !self.is_deleted(*id)));
        self.fields.set(CORRECTIONS, (!all.is_empty()).then_some(&Corrections { all }));
    }

    /// The generation that has just taken the place of `id`, unless its events were loaded or decoded again.
    fn heir(&self, before: &Catalog, id: FeatureGroupId) -> Option<FeatureGroupId> {
        let old = &before.group(id)?.group;
        let current = self.catalog.group_named(&old.project, &old.name, old.version)?.group.id;
        let generations = self.catalog.generations(current)?;
        let switch = generations.switches.last().filter(|switch| switch.from == id && switch.to == current)?;
        let is_corrected = match switch.fill.cause {
            Cause::Replace => true,
            Cause::Rebuild => !before.is_offline(old),
            _ => false,
        };
        (!is_corrected).then_some(current)
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::aggregate::{Aggregate, Function, LIFETIME, state_feature};
    use stoa_protocol::backup::RestoreSource;
    use stoa_protocol::catalog::{Definition, GroupDefinition};
    use stoa_protocol::change_position::ChangePosition;
    use stoa_protocol::generation::{Activation, Fill};
    use stoa_protocol::source::{SourceDefinition, StartPosition};
    use stoa_protocol::source_status::Checkpoint;
    use stoa_protocol::{Feature, FeatureType, Wire};

    use super::*;
    use crate::MetadataCommand;
    use crate::command::Definitions;
    use crate::sources::tests::{status, with_source};

    const READ_US: i64 = 5;

    fn define(state: &mut ClusterMetadata, definition: Definition) {
        state.apply(&MetadataCommand::Define(Definitions { definitions: vec![definition] })).unwrap();
    }

    fn edit_source(state: &mut ClusterMetadata, edit: impl FnOnce(&mut SourceDefinition)) {
        let mut source = status(state).definition;
        edit(&mut source);
        define(state, Definition::Source(source));
    }

    /// A cluster whose source feeds aggregates, and has not read anything.
    fn with_aggregates(cluster_version: u32) -> ClusterMetadata {
        let mut state = ClusterMetadata { cluster_version, ..with_source(StartPosition::Earliest) };
        let plain = state.catalog.groups().next().unwrap().definition.clone();
        let count = Aggregate::new(Function::Count, None, LIFETIME);
        let features = [plain.features.clone(), vec![Feature::new("n", FeatureType::Int64), state_feature(&[count])]];
        define(&mut state, Definition::Group(GroupDefinition { version: 2, features: features.concat(), ..plain }));
        edit_source(&mut state, |source| source.group.version = 2);
        state
    }

    fn read_a_record(state: &mut ClusterMetadata) {
        let (name, start) = ("shop/prices".into(), StartPosition::Earliest);
        let checkpoints = vec![Checkpoint { next_offset: 1, ..Checkpoint::default() }];
        state.restore_source(&RestoreSource { name, start, paused: false, taken_us: READ_US, checkpoints }).unwrap();
    }

    fn correct(state: &mut ClusterMetadata, path: &str) {
        edit_source(state, |source| source.fields = vec![("a".into(), path.into())]);
    }

    fn pending(state: &ClusterMetadata) -> Option<i64> {
        state.corrections().get(&status(state).group).copied()
    }

    #[test]
    fn only_a_change_to_how_earlier_records_were_read_is_a_correction() {
        for (cluster_version, expected) in [(EXACT_VERSION - 1, None), (EXACT_VERSION, Some(READ_US))] {
            let mut state = with_aggregates(cluster_version);
            correct(&mut state, "net");
            read_a_record(&mut state);
            edit_source(&mut state, |source| source.description = "prices".into());
            assert_eq!(pending(&state), None);
            correct(&mut state, "gross");
            assert_eq!(pending(&state), expected);
            assert_eq!(pending(&ClusterMetadata::from_bytes(&state.to_bytes()).unwrap()), expected);
        }
    }

    #[test]
    fn a_rebuild_or_replacement_ends_a_correction_and_a_restore_does_not() {
        for (cause, expected) in [(Cause::Rebuild, None), (Cause::Replace, None), (Cause::Restore, Some(READ_US))] {
            let mut state = with_aggregates(EXACT_VERSION);
            read_a_record(&mut state);
            correct(&mut state, "gross");
            let (before, old, mut activation) = (state.clone(), status(&state).group, Activation::default());
            let definition = Definition::Group(before.catalog.group(old).unwrap().definition.clone());
            let (catalog, mut context) = state.catalog_and_context();
            catalog.stage(&before.catalog.export(definition).unwrap(), Fill::new(cause, 1, 0), &mut context).unwrap();
            let id = catalog.successor(old).unwrap().id;
            catalog.seal(id).unwrap();
            activation.generations.push((id, Some(ChangePosition::start(before.map.cluster, id, &before.map.sets[0]))));
            catalog.switch(&activation, (0, &|_| Vec::new()), &mut context).unwrap();
            state.record_corrections(&before.catalog);
            assert_eq!(state.corrections().get(&id).copied(), expected, "{cause:?}");
        }
    }
}
