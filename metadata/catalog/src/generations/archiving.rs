//! The data that an archiver needs to follow switches: the origin of restored rows, and the schemas of discarded
//! generations.

use stoa_protocol::generation::{Fill, Switch};
use stoa_protocol::{FeatureGroup, FeatureGroupId};

use crate::state::{Catalog, KnownGenerations};

/// The discarded generations per feature group whose changes can still be read. Each costs a copy of its definition.
const DISCARDED_MAX: usize = 4;

impl Catalog {
    /// Records the origin of a staged generation, or of a feature group that a restore has created. Only the first call
    /// has an effect.
    pub fn describe_fill(&mut self, id: FeatureGroupId, mut fill: Fill, now_us: i64) {
        let Some(group) = self.stored_group(id).map(|known| known.group.clone()) else { return };
        fill.started_us = now_us;
        fill.origin.iter_mut().for_each(|origin| origin.copied_us = now_us);
        self.update_generations(&group, |KnownGenerations { summary, .. }| {
            if let Some(known) = summary.staged.as_mut().filter(|of| of.id == id).and_then(|of| of.fill.as_mut()) {
                known.origin = known.origin.or(fill.origin);
            } else if summary.switches.is_empty() {
                summary.switches.push(Switch::creation(id, fill));
                summary.is_unfinished = true;
            }
        });
    }

    /// The current generation of a feature group, by the ID of a hidden or discarded one. Other IDs are returned as
    /// they are.
    pub fn current_generation(&self, id: FeatureGroupId) -> FeatureGroupId {
        self.generations(id).map(|of| of.current.id).or_else(|| Some(self.discarded(id)?.1)).unwrap_or(id)
    }

    /// A generation that was discarded after it had been current, and the ID of the current one, whose permissions
    /// apply. Features that those do not cover are marked as dropped.
    pub fn discarded(&self, id: FeatureGroupId) -> Option<(FeatureGroup, FeatureGroupId)> {
        if self.stored_group(id).is_some() {
            return None;
        }
        let (mut group, current) = self.generations.iter().find_map(|(current, known)| {
            Some((known.discarded.iter().find(|group| group.id == id)?.clone(), &self.group(*current)?.group))
        })?;
        let places = current.places();
        for feature in group.features.iter_mut().filter(|feature| !feature.is_aggregate_state()) {
            let found = places.get(feature.name.as_str()).map(|at| &current.features[usize::from(*at)]);
            feature.dropped |= found.is_none_or(|found| found.dropped);
        }
        Some((group, current.id))
    }
}

impl KnownGenerations {
    /// Keeps the definition of a generation that was current once, if the summary no longer lists it.
    pub(super) fn remember_discarded(&mut self) {
        let summary = &self.summary;
        for group in self.hidden.iter().map(|hidden| &hidden.known.group) {
            let is_listed = summary.previous.iter().chain([&summary.current]).any(|of| of.id == group.id);
            if !is_listed && summary.switches.iter().any(|switch| switch.from == group.id) {
                self.discarded.push(group.clone());
            }
        }
        self.discarded.drain(..self.discarded.len().saturating_sub(DISCARDED_MAX));
    }
}
