//! Derives the [hazards](stoa_protocol::hazard) of rebuilds and rollbacks.
//!
//! A replacement has none here: only the client that fills it knows which rows and values it lacks.

use std::collections::BTreeSet;

use stoa_protocol::FeatureGroupId;
use stoa_protocol::generation::{GenerationCommand, in_effect};
use stoa_protocol::hazard::Hazard;
use stoa_protocol::rebuild::{RebuildCommand, Redefinition};

use crate::ClusterMetadata;

/// Writes this long after a switch count as a separate change, as in `python/package/stoa/offline/_repair/rollback.py`.
const LATER_US: i64 = 3_600_000_000;

impl ClusterMetadata {
    /// The hazards of a command that a user has sent.
    pub fn generation_hazards(&self, command: &GenerationCommand, now_us: i64) -> BTreeSet<Hazard> {
        match command {
            GenerationCommand::Rollback(id) => self.later_writes(*id, now_us).into_iter().collect(),
            GenerationCommand::Rebuild(step) => match &step.1 {
                RebuildCommand::Stage((_, change)) | RebuildCommand::Redefine(change) => {
                    self.rebuild_hazards(step.0, change, now_us)
                }
                _ => BTreeSet::new(),
            },
            _ => BTreeSet::new(),
        }
    }

    fn rebuild_hazards(&self, id: FeatureGroupId, change: &Redefinition, now_us: i64) -> BTreeSet<Hazard> {
        let Some(current) = self.catalog.group(id) else { return BTreeSet::new() };
        let mut hazards = self.catalog.hazards(&change.definitions, &change.extensions, &[]);
        // The records of an offline-only feature group are not read again.
        let corrected_us = self.corrections().remove(&id).filter(|_| !self.catalog.is_offline(&current.group));
        hazards.extend(self.catalog.changed_model_inputs(current, change, corrected_us.map(|us| now_us - us)));
        hazards
    }

    /// Sources repeat their writes after a rollback, and cannot be told from other writers.
    fn later_writes(&self, previous: FeatureGroupId, now_us: i64) -> Option<Hazard> {
        let generations = self.catalog.generations(previous).filter(|_| self.catalog.is_retired(previous))?;
        let after_us = in_effect(&generations.switches).last()?.at_us.saturating_add(LATER_US);
        let has_sources = self.catalog.sources_of(generations.current.id).next().is_some();
        (now_us > after_us && !has_sources).then(|| Hazard::LaterWrites((generations.name.clone(), after_us)))
    }
}
