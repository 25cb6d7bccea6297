//! Keys from the command line: distinct, and with their values in the order of the entity's key columns.

use std::collections::BTreeSet;

use stoa_protocol::{KeyColumn, KeyValue};
use stoa_runtime::cli::keys::parse_keys;

pub(super) fn of_arguments(
    entity: &str,
    columns: &[KeyColumn],
    given: &[String],
) -> anyhow::Result<Vec<Vec<KeyValue>>> {
    if given.is_empty() {
        return Ok(Vec::new());
    }
    let rows = parse_keys(&format!("entity {entity}"), columns, given)?;
    let position = |column: &KeyColumn| rows.columns().iter().position(|name| *name == column.name);
    let positions: Vec<usize> = columns.iter().filter_map(position).collect();
    let key = |row| positions.iter().map(|at| rows.value(row, *at).clone()).collect();
    Ok((0..rows.len()).map(key).collect::<BTreeSet<_>>().into_iter().collect())
}
