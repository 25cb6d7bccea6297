//! Finds the forms that need a newer cluster version. It sees no catalog, so each must be recognizable from its text.

use std::collections::BTreeSet;

use super::encoders::{HASH_BUCKET, TABLE_FUNCTIONS};
use super::functions::{FUNCTIONS, canonical, names};
use super::lexer::Names;
use super::parser::{Node, NodeKind, parse, parse_with};
use crate::model::on_demand::{OnDemand, OnDemandView};
use crate::values::types::FeatureType;
use crate::wire::versions::{RANKING_VERSION, STREAMS_VERSION};

/// Whether a view has an array input, or an expression with a key or a newer function.
pub(crate) fn needs_ranking_version(OnDemandView { view, on_demand }: &OnDemandView) -> bool {
    let OnDemand { inputs, features } = on_demand;
    let mut columns = BTreeSet::from_iter(view.features.iter().map(|of| of.name()));
    columns.extend(inputs.iter().map(|of| of.name.as_str()).chain(features.iter().map(|of| of.name.as_str())));
    let is_newer = |node: Node| match &node.kind {
        NodeKind::Name(name) => !columns.contains(name.as_str()),
        _ => calls_newer_function(&node) || matches!(node.as_call(), Some(("round", [_, _]))),
    };
    inputs.iter().any(|input| matches!(input.ty, FeatureType::Array(_)))
        || on_demand.expressions().flat_map(|of| parse(&of.expression).unwrap_or_default()).any(is_newer)
}

/// Whether a view has a table, a hidden on-demand feature, the record of a fit, or a function of encoders.
pub(crate) fn needs_encoders_version(on_demand: &OnDemand) -> bool {
    let is_newer = |node: Node| node.as_call().is_some_and(|of| of.0 == HASH_BUCKET || TABLE_FUNCTIONS.contains(&of.0));
    on_demand.has_prefixed_entries()
        || on_demand.features.iter().flat_map(|of| parse(&of.expression).unwrap_or_default()).any(is_newer)
}

/// The cluster version that the expressions of a source need.
pub(crate) fn source_version<'a>(texts: impl IntoIterator<Item = &'a String>) -> u32 {
    let mut nodes = texts.into_iter().flat_map(|text| parse_with(text, Names::Paths).unwrap_or_default());
    if nodes.any(|node| calls_newer_function(&node)) { RANKING_VERSION } else { STREAMS_VERSION }
}

fn calls_newer_function(node: &Node) -> bool {
    node.as_call().is_some_and(|(name, _)| {
        name != "now" && FUNCTIONS.iter().all(|older| older.0 != name) && names().any(|known| known == canonical(name))
    })
}
