//! Request inputs of on-demand features, from JSON.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use stoa_client::Rows;
use stoa_client::inputs::find_input;
use stoa_protocol::FeatureType;
use stoa_protocol::on_demand::RequestInput;

use super::parse;
use crate::http::problem::Problem;

/// By name: a list with one value per row, or a single value for all rows.
pub type Inputs = BTreeMap<String, Box<RawValue>>;

/// Parses the inputs and adds them to `rows`. The read reports those that are missing.
pub(super) fn set_inputs(rows: &mut Rows, wanted: &[RequestInput], given: &Inputs) -> Result<(), Problem> {
    for (name, json) in given {
        let ty = find_input(wanted, name)?.ty;
        let is_list_of_values = |items: &Vec<&RawValue>| match (ty, items.first()) {
            (FeatureType::Array(_), None) => false,
            (FeatureType::Array(_) | FeatureType::FixedArray { .. }, Some(first)) => {
                first.get().starts_with('[') || first.get() == "null"
            }
            _ => true,
        };
        let items = serde_json::from_str(json.get()).ok().filter(is_list_of_values).unwrap_or_else(|| vec![&**json]);
        if items.len() > rows.len().max(1) {
            return Err(Problem::invalid(format!("input {name} has {} values for {} rows", items.len(), rows.len())));
        }
        let values = items.iter().enumerate().map(|(row, item)| parse::value(row, name, (ty, None), item));
        rows.set_input(name, values.collect::<Result<Vec<_>, _>>()?);
    }
    Ok(())
}
