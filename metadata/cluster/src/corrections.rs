//! The aggregates that have counted records which a source now reads differently. Only a rebuild corrects them.

use std::collections::BTreeMap;

use stoa_catalog::Catalog;
use stoa_protocol::FeatureGroupId;
use stoa_protocol::generation::Cause;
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
