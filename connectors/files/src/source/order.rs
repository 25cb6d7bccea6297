//! Refuses an input in which nothing decides which of a key's different rows is the newest.
//!
//! Event times order the rows of a key, and in a file or a frame, their positions break ties. Aggregates count every
//! row.

use std::io;

use stoa_protocol::FeatureGroup;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::SourceFile;
use super::sorter::Sorter;
use crate::columns::{Columns, normalized};
use crate::error::{LoadError, spill_failed};
use crate::row::ColumnChunk;

/// Columns that can only be meant as the event time. Others, such as `date`, are often attributes.
const EVENT_TIME_NAMES: [&str; 4] = ["event_time", "event_timestamp", "event_ts", "event_date"];
/// The low bits of a row's hash are those of its values, and the other 96 those of its key.
const VALUE_BITS: u32 = 32;

/// What is known about the order of an input's rows when it is opened.
#[derive(Debug)]
pub(super) enum Order {
    /// Any rows have a winner.
    Defined,
    /// The feature group with this name has no event time, so the rows of a key must be equal.
    NeedsEqualRows(String),
    /// The input cannot be loaded, for this reason.
    Refused(String),
}

impl Order {
    pub fn of<'a>(parts: impl IntoIterator<Item = &'a Columns>, group: &FeatureGroup) -> Self {
        if group.event_time.is_some() || group.has_aggregates() {
            return Self::Defined;
        }
        let mut extra = parts.into_iter().flat_map(|part| &part.extra);
        // The `_event_time` of a dump or a scan is the time of an earlier load.
        match extra.find(|name| !name.starts_with('_') && EVENT_TIME_NAMES.contains(&normalized(name).as_str())) {
            Some(column) => Self::Refused(format!(
                "{} has no event time, so the column {column} would be ignored, and older rows could overwrite newer \
                 ones. Load a new version of the feature group with `event_time: {column}`, or date the rows by the \
                 load with --ignore-unknown",
                group.full_name()
            )),
            None => Self::NeedsEqualRows(group.full_name()),
        }
    }

    /// The order of a table, whose rows were compared when it was opened. `tie` describes a key with different rows.
    pub fn of_table(self, tie: Option<String>) -> Self {
        match (self, tie) {
            (Self::Refused(why), _) => Self::Refused(why),
            (_, None) => Self::Defined,
            (Self::NeedsEqualRows(group), Some(key)) => Self::Refused(without_event_time(&key, &group)),
            (Self::Defined, Some(key)) => Self::Refused(format!(
                "{key} has different rows with the same event time, and a table has no row order; no rows were \
                 written. Delete all but one of them, or give them different event times"
            )),
        }
    }
}

/// Compares the rows of each key in bounded memory. It is created by [`SourceFile::order_check`].
pub struct OrderCheck<'a> {
    source: &'a SourceFile,
    /// The feature group's name and the hashes of the rows, unless there is nothing to compare.
    rows: Option<(&'a str, io::Result<Sorter>)>,
}

impl SourceFile {
    /// Whether an [`OrderCheck`] can fail.
    pub fn needs_order_check(&self) -> bool {
        !matches!(self.order, Order::Defined)
    }

    /// Starts the check that a load must pass before it writes a row.
    ///
    /// # Errors
    /// If the columns, or the rows of a table, already show that it fails.
    pub fn order_check(&self) -> Result<OrderCheck<'_>, LoadError> {
        let rows = match &self.order {
            Order::Defined => None,
            Order::NeedsEqualRows(group) => Some((group.as_str(), Ok(Sorter::default()))),
            Order::Refused(why) => return Err(LoadError::Csv { path: self.path.clone(), why: why.clone() }),
        };
        Ok(OrderCheck { source: self, rows })
    }

    /// Reads the input again, because only hashes were kept.
    fn describe_key(&self, hash: u128) -> Result<String, LoadError> {
        for chunk in self.column_chunks()? {
            let keys = chunk?.rows.keys;
            if let Some(key) = (0..keys.len()).map(|at| keys.get(at)).find(|key| key_hash(key) == hash) {
                return Ok(self.check.key_text(key).map_or_else(|| "a key".into(), |key| format!("key {key}")));
            }
        }
        Ok("a key".into())
    }
}

impl OrderCheck<'_> {
    /// Adds the valid rows of a chunk. [`Self::finish`] reports any error.
    pub fn add(&mut self, chunk: &ColumnChunk) {
        let Some((_, state)) = &mut self.rows else { return };
        let Ok(sorter) = state else { return };
        let mut values = vec![0; chunk.lines.len()];
        for column in &chunk.rows.columns {
            for (at, hash) in values.iter_mut().enumerate() {
                let value = column.get(at);
                *hash = xxh3_64_with_seed(value.unwrap_or_default(), *hash ^ u64::from(value.is_some()));
            }
        }
        let row =
            |(at, values): (usize, u64)| key_hash(chunk.rows.keys.get(at)) << VALUE_BITS | u128::from(values as u32);
        if let Err(error) = values.into_iter().enumerate().map(row).try_for_each(|row| sorter.push(row)) {
            *state = Err(error);
        }
    }

    /// Call it after the last chunk.
    ///
    /// # Errors
    /// If a key has different rows, or a temporary file cannot be used.
    pub fn finish(self) -> Result<(), LoadError> {
        let Some((group, sorter)) = self.rows else { return Ok(()) };
        let differ = |a: u128, b: u128| a != b && a >> VALUE_BITS == b >> VALUE_BITS;
        let Some(row) = sorter.and_then(|sorter| sorter.find_neighbors(differ)).map_err(spill_failed)? else {
            return Ok(());
        };
        let why = without_event_time(&self.source.describe_key(row >> VALUE_BITS)?, group);
        Err(LoadError::Csv { path: self.source.path.clone(), why })
    }
}

fn key_hash(key: &[u8]) -> u128 {
    xxh3_128(key) >> VALUE_BITS
}

fn without_event_time(key: &str, group: &str) -> String {
    format!(
        "{key} has different rows, and {group} has no event time to order them; no rows were written. Keep one row per \
         key, or load a new version of the feature group whose `event_time` is a column that orders them"
    )
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{FeatureType, KeyType};

    use super::*;
    use crate::LoadOptions;

    fn check(csv: &str) -> Result<(), String> {
        let file = tempfile::Builder::new().suffix(".csv").tempfile().unwrap();
        std::fs::write(&file, csv).unwrap();
        let features = [("a", FeatureType::String), ("b", FeatureType::String)];
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
        let source = SourceFile::open(&file, &group, LoadOptions::new(0)).unwrap();
        let mut order = source.order_check().map_err(|error| error.to_string())?;
        source.column_chunks().unwrap().for_each(|chunk| order.add(&chunk.unwrap()));
        order.finish().map_err(|error| error.to_string())
    }

    #[test]
    fn only_different_valid_rows_of_one_key_are_refused() {
        assert_eq!(check("id,a,b,date\n1,x,,2026-01-01\n2,y,,2026-01-01\n01,x,,2026-01-02\nbad,z,,\n"), Ok(()));
        for rows in ["7,x,\n7,y,", "7,x,\n7,,x", "7,x,yz\n7,xy,z", "7,x,\n7,x,\"\"", "7,x,\n1,x,\n7,x,\n07,x,y"] {
            assert!(check(&format!("id,a,b\n{rows}\n")).unwrap_err().contains("key 7 has different rows"), "{rows}");
        }
    }

    #[test]
    fn an_ignored_event_time_is_refused_even_with_one_row_per_key() {
        assert!(check("id,a,b,Event Time\n1,x,y,2026-01-01\n").unwrap_err().contains("Event Time would be ignored"));
    }
}
