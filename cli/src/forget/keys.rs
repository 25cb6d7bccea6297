//! The keys to erase: distinct, and with their values in the order of the entity's key columns.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{bail, ensure};
use stoa::cli::keys::parse_keys;
use stoa_files::{CHUNK_ROWS_MAX, ColumnMap, LoadOptions, SourceFile};
use stoa_protocol::key::decode_key;
use stoa_protocol::{FeatureGroup, KeyColumn, KeyValue};

/// Keys in one run. They are held in memory, and each has a line in the receipt.
const KEYS_MAX: usize = 100_000;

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

/// Reads the file by the rules of a load, so that a key that was loaded is found again.
pub(super) fn of_file(
    entity: &str,
    columns: &[KeyColumn],
    path: &Path,
    map: &[ColumnMap],
) -> anyhow::Result<Vec<Vec<KeyValue>>> {
    let columns: Vec<_> = columns.iter().map(|column| (column.name.as_str(), column.ty)).collect();
    let group = FeatureGroup { project: "entity".into(), ..FeatureGroup::simple(0, entity, &columns, &[]) };
    let options = LoadOptions { map: map.to_vec(), ..LoadOptions::new(0) };
    let (file, types) = (SourceFile::open(path, &group, options)?, group.entity.key_types());
    let mut keys = BTreeSet::new();
    for chunk in file.chunks(CHUNK_ROWS_MAX)? {
        let chunk = chunk?;
        if let Some(bad) = chunk.bad.first() {
            bail!("nothing was erased: row {} of {} is invalid: {}", bad.line, path.display(), bad.reason);
        }
        for row in chunk.rows {
            keys.insert(decode_key(&types, &row.key)?);
        }
        ensure!(keys.len() <= KEYS_MAX, "{} has more than {KEYS_MAX} keys, the limit for one run", path.display());
    }
    ensure!(!keys.is_empty(), "{} has no keys", path.display());
    Ok(keys.into_iter().collect())
}
