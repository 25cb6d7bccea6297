//! Finds the inputs of models that a [rebuild](stoa_protocol::rebuild) changes.

use std::collections::{BTreeMap, BTreeSet};

use stoa_protocol::aggregate::{Aggregate, Options, aggregates_of, writable_count};
use stoa_protocol::catalog::GroupDefinition;
use stoa_protocol::hazard::Hazard;
use stoa_protocol::rebuild::Redefinition;

use crate::state::{Catalog, KnownGroup, name_of, subject_of_view};

impl Catalog {
    /// A hazard for each aggregate that a view with `models` reads, in any project, and that gets other values: by its
    /// own change, by that of a source, or because it has records from before a correction of the given age.
    pub fn changed_model_inputs(
        &self,
        KnownGroup { definition, group }: &KnownGroup,
        change: &Redefinition,
        correction_age_us: Option<i64>,
    ) -> Vec<Hazard> {
        let views = self.readers(group.id).map(|known| &known.view);
        let views = views.filter(|view| self.about(&subject_of_view(view)).is_some_and(|of| !of.models.is_empty()));
        let read = views.flat_map(|view| &view.features).filter(|read| read.group == group.id);
        let read = BTreeSet::from_iter(read.map(|read| read.feature));
        if read.is_empty() {
            return Vec::new();
        }
        let redefined = redefined_aggregates(definition, change.group().unwrap_or(definition));
        let remapped = self.remapped_aggregates(group, change);
        let hazards = group.aggregates().filter(|(at, _)| read.contains(at)).filter_map(|(at, aggregate)| {
            let name = &group.features[usize::from(at)].name;
            let is_corrected = correction_age_us.is_some_and(|age_us| aggregate.covers(age_us));
            (is_corrected || remapped.contains(&at) || redefined.contains(&name.as_str()))
                .then(|| Hazard::ModelInputs((name_of(group), name.clone())))
        });
        hazards.collect()
    }
}

/// The aggregates that keep their names, and can get other values.
fn redefined_aggregates<'a>(old: &'a GroupDefinition, new: &'a GroupDefinition) -> Vec<&'a str> {
    let (old, new) = (meanings(old), meanings(new));
    let changed = old.iter().filter(|(name, meaning)| new.get(*name).is_some_and(|other| other != *meaning));
    changed.map(|(name, _)| *name).collect()
}

/// What decides the value of each aggregate, with names in place of positions.
fn meanings(group: &GroupDefinition) -> BTreeMap<&str, impl PartialEq> {
    let (features, options) = (&group.features, Options::of(&group.features));
    let name = |at: &u16| features.get(usize::from(*at)).map(|feature| feature.name.as_str());
    let event_id = Vec::from_iter(options.event_id.iter().flat_map(|id| id.columns.iter().map(name)));
    let outputs = aggregates_of(features).into_iter().zip(&features[writable_count(features)..]).enumerate();
    BTreeMap::from_iter(outputs.map(|(number, (aggregate, output))| {
        let (input, variant) = (aggregate.of.as_ref().map(name), options.variant(number).cloned());
        (output.name.as_str(), (Aggregate { of: None, ..aggregate }, input, variant, event_id.clone()))
    }))
}
