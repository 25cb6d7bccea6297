//! Finds rows that have the same key and event time but different values. A table has no row order to choose one.

use std::io::{self, Read, Seek, Write};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::changes::{Row, buckets, read_back, spill};
use super::{DataFile, TableReader};
use crate::LoadError;
use crate::error::spill_failed;
use crate::row::RowCheck;

/// Describes the key of two such rows, if there are any.
pub(super) fn find(reader: &TableReader<'_>, files: &[DataFile]) -> Result<Option<String>, LoadError> {
    let check = Arc::new(RowCheck::new(reader.group, &reader.columns.features, reader.options.load_time_us));
    if reader.group.has_aggregates() || !has_repeats(files, &check)? {
        return Ok(None);
    }
    for bucket in spill(files, &[], &check)? {
        let mut rows = read_back(bucket).map_err(spill_failed)?;
        rows.sort_unstable_by_key(|row| (row.key, row.time_us));
        let is_tie = |a: &Row, b: &Row| (a.key, a.time_us) == (b.key, b.time_us) && a.content != b.content;
        if let Some([row, _]) = rows.windows(2).find(|pair| is_tie(&pair[0], &pair[1])) {
            return Ok(Some(row.describe(files, &check)));
        }
    }
    Ok(None)
}

/// Whether a key and event time may occur twice. This reads no features, and is all that most tables need.
fn has_repeats(files: &[DataFile], check: &Arc<RowCheck>) -> Result<bool, LoadError> {
    let mut buckets = buckets(files.iter().map(DataFile::rows).sum())?;
    let count = buckets.len() as u64;
    for file in files {
        for chunk in file.without_features().chunks(check.clone())? {
            let rows = chunk?.rows;
            for (at, time_us) in rows.event_times.iter().enumerate() {
                let hash = xxh3_64_with_seed(&time_us.to_le_bytes(), xxh3_64_with_seed(rows.keys.get(at), 0));
                buckets[(hash % count) as usize].write_all(&hash.to_le_bytes()).map_err(spill_failed)?;
            }
        }
    }
    let search = || -> io::Result<bool> {
        for bucket in buckets {
            let (mut file, mut bytes) = (bucket.into_inner()?, Vec::new());
            file.rewind()?;
            file.read_to_end(&mut bytes)?;
            let mut hashes = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
            hashes.sort_unstable();
            if hashes.windows(2).any(|pair| pair[0] == pair[1]) {
                return Ok(true);
            }
        }
        Ok(false)
    };
    search().map_err(spill_failed)
}
