//! The `inputs` and `on_demand` fields of a feature view. The catalog checks names and types in expressions.

use stoa_protocol::FeatureType;
use stoa_protocol::expression::check_syntax;
use stoa_protocol::on_demand::{INPUTS_MAX, ON_DEMAND_FEATURES_MAX, OnDemand, OnDemandFeature, RequestInput};

use super::fields::{Diagnostics, Fields};
use super::node::Node;

/// `None` if the view has neither field. Invalid items are reported in the diagnostics and left out.
pub(super) fn on_demand(fields: &mut Fields<'_, '_, '_>) -> Option<OnDemand> {
    if !fields.has("inputs") && !fields.has("on_demand") {
        return None;
    }
    let inputs = if fields.has("inputs") { fields.list("inputs", INPUTS_MAX).unwrap_or_default() } else { &[] };
    let features = fields.list("on_demand", ON_DEMAND_FEATURES_MAX).unwrap_or_default();
    Some(OnDemand {
        inputs: inputs.iter().enumerate().filter_map(|(at, node)| input(fields.diagnostics, at, node)).collect(),
        features: features.iter().enumerate().filter_map(|(at, node)| feature(fields.diagnostics, at, node)).collect(),
    })
}

fn input(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<RequestInput> {
    let mut fields = Fields::of(diagnostics, node, format!("inputs[{at}]"), &["name", "type"])?;
    let name = fields.name("name", "the name of an input");
    let ty = fields.text("type", "a type, such as Float64")?;
    let ty = fields.checked("type", FeatureType::parse(ty));
    Some(RequestInput { name: name?, ty: ty? })
}

fn feature(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<OnDemandFeature> {
    let mut fields = Fields::of(diagnostics, node, format!("on_demand[{at}]"), &["name", "expression", "description"])?;
    let name = fields.name("name", "the name of an on-demand feature");
    let description = fields.description();
    let expression = fields.text("expression", "a SQL expression in a string")?;
    check_syntax(expression).map_err(|error| fields.error("expression", error.to_string(), "")).ok()?;
    Some(OnDemandFeature { name: name?, expression: expression.to_owned(), description: description? })
}
