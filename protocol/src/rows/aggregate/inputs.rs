//! Finds the features that an aggregate depends on, including those that its filter reads.

use std::collections::BTreeSet;

use crate::expression::Filter;
use crate::model::about::About;
use crate::model::aggregate::{Aggregate, Options, aggregates_of};
use crate::model::catalog::FeatureGroup;
use crate::model::feature::Feature;
use crate::wire::codec::DecodeError;

impl Aggregate {
    /// Compiles the filter, if there is one.
    pub fn compile_filter(&self, fields: &[Feature]) -> Result<Option<Filter>, DecodeError> {
        let compiled = self.filter.as_ref().map(|text| Filter::compile(text, fields)).transpose();
        compiled.map_err(|error| DecodeError::invalid("the filter", format!("invalid at {error}"), "a condition"))
    }

    /// The positions of the features that its value depends on.
    pub fn inputs(&self, fields: &[Feature]) -> Vec<u16> {
        let filter = self.compile_filter(fields).ok().flatten();
        self.of.into_iter().chain(filter.iter().flat_map(Filter::features)).collect()
    }
}

impl FeatureGroup {
    /// The position of each aggregate, with its [inputs](Aggregate::inputs) and those of the lists aligned with it.
    pub fn aggregate_inputs(&self) -> impl Iterator<Item = (u16, Vec<u16>)> {
        let (all, options) = (aggregates_of(&self.features), Options::of(&self.features));
        self.aggregates().enumerate().map(move |(number, (at, one))| {
            let others = options.aligned_with(number).into_iter().filter(|other| *other != number);
            (at, one.inputs(&self.features).into_iter().chain(others.filter_map(|other| all.get(other)?.of)).collect())
        })
    }
}

impl About {
    /// The positions of a group's personal features: those that are marked, and the aggregates that depend on them.
    pub fn personal_features(&self, group: &FeatureGroup) -> BTreeSet<u16> {
        let marked = self.features.iter().filter(|feature| feature.personal == Some(true));
        let names: BTreeSet<&String> = marked.map(|feature| &feature.name).collect();
        let features = (0..).zip(&group.features).filter(|(_, feature)| names.contains(&feature.name));
        let mut personal: BTreeSet<u16> = features.map(|(at, _)| at).collect();
        for (at, inputs) in group.aggregate_inputs().take_while(|_| !names.is_empty()) {
            if inputs.iter().any(|input| personal.contains(input)) {
                personal.insert(at);
            }
        }
        personal
    }
}
