//! The `inputs`, `on_demand`, `tables` and `fitted_on` fields of a feature view. The catalog checks names and types in
//! expressions.

use stoa_protocol::encoders::{ConstantTable, FittedOn, TABLES_MAX};
use stoa_protocol::expression::check_syntax;
use stoa_protocol::limits::VIEW_FEATURES_MAX;
use stoa_protocol::on_demand::{INPUTS_MAX, ON_DEMAND_FEATURES_MAX, OnDemand, OnDemandFeature, RequestInput};
use stoa_protocol::{FeatureType, Value};

use super::fields::{Diagnostics, Fields};
use super::node::{Content, Node};

/// `None` if the view has none of the fields. Invalid items are reported in the diagnostics and left out.
pub(super) fn on_demand(fields: &mut Fields<'_, '_, '_>) -> Option<OnDemand> {
    if !["inputs", "on_demand", "tables", "fitted_on"].iter().any(|name| fields.has(name)) {
        return None;
    }
    let inputs = if fields.has("inputs") { fields.list("inputs", INPUTS_MAX).unwrap_or_default() } else { &[] };
    let features = fields.list("on_demand", ON_DEMAND_FEATURES_MAX).unwrap_or_default();
    let tables = if fields.has("tables") { fields.list("tables", TABLES_MAX).unwrap_or_default() } else { &[] };
    let mut all = OnDemand {
        inputs: inputs.iter().enumerate().filter_map(|(at, node)| input(fields.diagnostics, at, node)).collect(),
        features: features.iter().enumerate().filter_map(|(at, node)| feature(fields.diagnostics, at, node)).collect(),
    };
    all.features.extend(tables.iter().enumerate().filter_map(|(at, node)| table(fields.diagnostics, at, node)));
    all.features.extend(fields.value("fitted_on").and_then(|node| fitted_on(fields.diagnostics, node)));
    fields.checked("tables", all.tables());
    Some(all)
}

fn input(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<RequestInput> {
    let mut fields = Fields::of(diagnostics, node, format!("inputs[{at}]"), &["name", "type"])?;
    let name = fields.name("name", "the name of an input");
    let ty = fields.text("type", "a type, such as Float64")?;
    let ty = fields.checked("type", FeatureType::parse(ty));
    Some(RequestInput { name: name?, ty: ty? })
}

fn feature(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<OnDemandFeature> {
    let known = ["name", "expression", "description", "hidden"];
    let mut fields = Fields::of(diagnostics, node, format!("on_demand[{at}]"), &known)?;
    let name = fields.name("name", "the name of an on-demand feature");
    let (description, is_hidden) = (fields.description(), fields.flag("hidden"));
    let expression = fields.text("expression", "a SQL expression in a string")?;
    check_syntax(expression).map_err(|error| fields.error("expression", error.to_string(), "")).ok()?;
    let feature = OnDemandFeature { name: name?, expression: expression.to_owned(), description: description? };
    Some(if is_hidden? { feature.hidden() } else { feature })
}

fn table(diagnostics: &mut Diagnostics<'_>, at: usize, node: &Node) -> Option<OnDemandFeature> {
    let mut fields = Fields::of(diagnostics, node, format!("tables[{at}]"), &["name", "values"])?;
    let name = fields.name("name", "the name of a table");
    let Some(Content::List(items)) = fields.value("values").map(|node| &node.content) else {
        fields.error("values", "found no list", "expected a list of strings or of numbers");
        return None;
    };
    let mut values = Vec::with_capacity(items.len());
    for item in items {
        values.push(match &item.content {
            Content::Null => Value::Null,
            Content::Integer(number) if let Ok(number) = i64::try_from(*number) => Value::Int(number),
            Content::Float(number) => Value::Float64(*number),
            Content::Text(text) => Value::String(text.clone()),
            _ => return fields.unexpected("values", item, "a string, an Int64 or Float64 number, or null"),
        });
    }
    fields.checked("values", ConstantTable::new(&name?, values)).map(|table| table.to_entry())
}

fn fitted_on(diagnostics: &mut Diagnostics<'_>, node: &Node) -> Option<OnDemandFeature> {
    let mut fields = Fields::of(diagnostics, node, "fitted_on".into(), &["training_set", "rows", "values_of"])?;
    let training_set = fields.text("training_set", "PROJECT/NAME");
    let values_of = match fields.has("values_of") {
        true => fields.names("values_of", "the name of a feature", VIEW_FEATURES_MAX),
        false => Some(Vec::new()),
    };
    let rows = match fields.value("rows").map(|node| &node.content) {
        Some(Content::Integer(rows)) if let Ok(rows) = u64::try_from(*rows) => rows,
        _ => {
            fields.error("rows", "found no count", "expected the number of rows that the encoders were fitted on");
            return None;
        }
    };
    fields.checked("training_set", FittedOn::new(training_set?, rows, values_of?)).map(|fit| fit.to_entry())
}
