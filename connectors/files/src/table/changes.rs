//! Reduces the rows that commits added and removed to their net effect on each key.
//!
//! 1. Hash each row, and spill the hashes to temporary files by key.
//! 2. Cancel equal rows. The added rows that remain are written.
//! 3. If a key lost a row and gained none as new, look for its other rows in the table. Without any, it is removed.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::sync::Arc;

use arrow_buffer::BooleanBufferBuilder;
use stoa_protocol::text::timestamp;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{DataFile, TableReader};
use crate::error::spill_failed;
use crate::row::RowCheck;
use crate::{ColumnChunk, LoadError};

/// Rows per temporary file, and keys per search of the table. Each takes 48 bytes in memory.
const ROWS_IN_MEMORY: usize = 1 << 21;

/// The order puts equal rows together, with the removed ones first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub key: u128,
    pub content: u64,
    is_added: bool,
    file: u32,
    index: u64,
    pub time_us: i64,
    is_valid: bool,
}

/// Files, and the rows that have been chosen from them.
struct Choice {
    files: Vec<DataFile>,
    chosen: Vec<BooleanBufferBuilder>,
}

struct Reduction<'a> {
    reader: &'a TableReader<'a>,
    check: Arc<RowCheck>,
    added: Choice,
    removed: Choice,
    /// The whole table, once it is needed.
    current: Option<Choice>,
    /// The newest removed row of each key that awaits step 3. It counts as added if the key has gained an invalid row.
    lost: Vec<Row>,
    /// Whether a row that was chosen from `removed` is invalid.
    removes_invalid: bool,
}

/// The rows to write, and one removed row for each key to remove.
pub(super) fn reduce(
    reader: &TableReader<'_>,
    added: Vec<DataFile>,
    removed: Vec<DataFile>,
) -> Result<(Vec<DataFile>, Vec<DataFile>), LoadError> {
    if removed.is_empty() {
        return Ok((added, removed));
    }
    let mut check = RowCheck::new(reader.group, &reader.columns.features, reader.options.load_time_us);
    check.keeps_bad = true;
    let (check, added, removed) = (Arc::new(check), Choice::new(added), Choice::new(removed));
    let mut reduction =
        Reduction { reader, check, added, removed, current: None, lost: Vec::new(), removes_invalid: false };
    for bucket in spill(&reduction.added.files, &reduction.removed.files, &reduction.check)? {
        let mut rows = read_back(bucket).map_err(spill_failed)?;
        rows.sort_unstable();
        rows.chunk_by(|a, b| a.key == b.key).try_for_each(|of_key| reduction.cancel(of_key))?;
        if reduction.lost.len() >= ROWS_IN_MEMORY {
            reduction.search()?;
        }
    }
    reduction.search()?;
    let written = reduction.current.into_iter().chain([reduction.added]).flat_map(Choice::finish);
    let mut removed = Vec::from_iter(reduction.removed.finish());
    if reduction.removes_invalid {
        separate_invalid_times(&mut removed, reader)?;
    }
    Ok((written.collect(), removed))
}

/// A key whose last row had an invalid event time may still have the values of an earlier row. It is removed as of the
/// time of the load.
fn separate_invalid_times(removed: &mut Vec<DataFile>, reader: &TableReader<'_>) -> Result<(), LoadError> {
    let check = Arc::new(RowCheck::new(reader.group, &[], reader.options.load_time_us));
    let mut undated = Choice::new(removed.iter().map(DataFile::without_event_time).collect());
    for (file, chosen) in removed.iter_mut().zip(&mut undated.chosen).filter(|(file, _)| file.rows() > 0) {
        for chunk in file.without_features().chunks(check.clone())? {
            chunk?.bad.iter().for_each(|bad| chosen.set_bit(bad.line as usize - 1, true));
        }
        file.selection = &file.selection & &!&chosen.finish_cloned();
    }
    removed.extend(undated.finish());
    Ok(())
}

/// Step 1. All rows of a key are in the same file.
pub(super) fn spill(
    added: &[DataFile],
    removed: &[DataFile],
    check: &Arc<RowCheck>,
) -> Result<Vec<BufWriter<File>>, LoadError> {
    let mut buckets = buckets(added.iter().chain(removed).map(DataFile::rows).sum())?;
    let (count, mut scratch) = (buckets.len() as u64, Vec::new());
    for (files, is_added) in [(added, true), (removed, false)] {
        for (file, data) in (0..).zip(files) {
            for chunk in data.chunks(check.clone())? {
                let chunk = chunk?;
                for at in 0..chunk.lines.len() {
                    let content = content_of(&chunk, at, &mut scratch);
                    let row = Row { content, is_added, ..Row::of(&chunk, at, file) };
                    row.write(&mut buckets[(row.key as u64 % count) as usize]).map_err(spill_failed)?;
                }
            }
        }
    }
    Ok(buckets)
}

/// Enough temporary files for this many rows.
pub(super) fn buckets(rows: u64) -> Result<Vec<BufWriter<File>>, LoadError> {
    (0..rows.div_ceil(ROWS_IN_MEMORY as u64))
        .map(|_| tempfile::tempfile().map(BufWriter::new).map_err(spill_failed))
        .collect()
}

impl Reduction<'_> {
    fn cancel(&mut self, of_key: &[Row]) -> Result<(), LoadError> {
        let (mut lost, mut gained_us, mut has_invalid) = (None::<Row>, None, false);
        for equal in of_key.chunk_by(|a, b| a.content == b.content) {
            let (removed, added) = equal.split_at(equal.partition_point(|row| !row.is_added));
            for row in added.iter().skip(removed.len()) {
                self.added.choose(row);
                gained_us = gained_us.max(Some(row.time_us));
                has_invalid |= !row.is_valid;
            }
            let remaining = removed.get(added.len()).copied();
            lost = lost.into_iter().chain(remaining).max_by_key(|row| (row.is_valid, row.time_us));
        }
        match lost {
            Some(row) if self.reader.group.has_aggregates() && row.is_valid => Err(self.reader.refused(format!(
                "an event was updated or deleted ({}), and aggregates cannot take it back. Load the table once with \
                 --replace instead of --changes",
                row.describe(&self.removed.files, &self.check)
            ))),
            Some(row) if !self.reader.group.has_aggregates() && gained_us < Some(row.time_us) => {
                // If the key was updated first, its removal has the time of the later commit.
                let last = of_key.iter().filter(|of| !of.is_added && of.is_valid && of.time_us >= row.time_us);
                let is_dated = |of: &&Row| self.removed.files[of.file as usize].removed_us.is_some();
                let Row { file, index, .. } = *last.filter(is_dated).max_by_key(|of| of.file).unwrap_or(&row);
                self.lost.push(Row { file, index, is_added: has_invalid, ..row });
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn search(&mut self) -> Result<(), LoadError> {
        if self.lost.is_empty() {
            return Ok(());
        }
        let current = match &mut self.current {
            Some(current) => current,
            unopened => unopened.insert(Choice::new(self.reader.snapshot()?)),
        };
        self.lost.sort_unstable();
        let survivors = newest_rows(current, &self.lost, &self.check)?;
        for (lost, survivor) in self.lost.drain(..).zip(survivors) {
            match survivor {
                // Skipping an invalid row leaves its key as it is.
                None if lost.is_added => {}
                None => {
                    self.removed.choose(&lost);
                    self.removes_invalid |= !lost.is_valid;
                }
                Some(row) if !lost.is_valid || row.time_us >= lost.time_us => {}
                Some(row) => {
                    return Err(self.reader.refused(format!(
                        "the newest event time of a key went back from {} to {} ({}), as after a restore of the \
                         table, and an older row cannot overwrite a newer one. Load the table once with --replace \
                         instead of --changes",
                        timestamp(lost.time_us),
                        timestamp(row.time_us),
                        row.describe(&current.files, &self.check)
                    )));
                }
            }
        }
        Ok(())
    }
}

/// For each of some sorted rows, the one with its key that a load of the table would serve. Also chooses the rows with
/// its key and event time, because it may have won the tie with them.
fn newest_rows(table: &mut Choice, wanted: &[Row], check: &Arc<RowCheck>) -> Result<Vec<Option<Row>>, LoadError> {
    let mut newest = vec![None::<Row>; wanted.len()];
    // Nearly all keys of the table are unwanted, and this filter saves their binary searches.
    let mut may_be_wanted = vec![false; (wanted.len() * 8).next_power_of_two()];
    let mask = may_be_wanted.len() - 1;
    let slot = |row: &Row| (row.key >> 64) as usize & mask;
    wanted.iter().for_each(|row| may_be_wanted[slot(row)] = true);
    for file in 0..table.files.len() as u32 {
        for chunk in table.files[file as usize].without_features().chunks(check.clone())? {
            let chunk = chunk?;
            let rows = (0..chunk.lines.len()).map(|at| Row::of(&chunk, at, file));
            for row in rows.filter(|row| row.is_valid && may_be_wanted[slot(row)]) {
                let Ok(at) = wanted.binary_search_by_key(&row.key, |wanted| wanted.key) else { continue };
                if wanted[at].is_valid && wanted[at].time_us == row.time_us {
                    table.choose(&row);
                }
                if newest[at].is_none_or(|known| known.time_us <= row.time_us) {
                    newest[at] = Some(row);
                }
            }
        }
    }
    Ok(newest)
}

fn content_of(chunk: &ColumnChunk, at: usize, bytes: &mut Vec<u8>) -> u64 {
    bytes.clear();
    // The event time of an invalid row may be undefined.
    match error_of(chunk, at) {
        Some(reason) => bytes.extend_from_slice(reason.as_bytes()),
        None => bytes.extend_from_slice(&chunk.rows.event_times[at].to_le_bytes()),
    }
    for value in chunk.rows.columns.iter().map(|column| column.get(at)) {
        bytes.extend_from_slice(&value.map_or(u32::MAX, |value| value.len() as u32).to_le_bytes());
        bytes.extend_from_slice(value.unwrap_or_default());
    }
    xxh3_64(bytes)
}

fn error_of(chunk: &ColumnChunk, at: usize) -> Option<&str> {
    let found = chunk.bad.binary_search_by_key(&chunk.lines[at], |bad| bad.line);
    found.ok().map(|found| chunk.bad[found].reason.as_str())
}

impl Row {
    const WORDS: usize = 6;

    fn of(chunk: &ColumnChunk, at: usize, file: u32) -> Self {
        let (key, time_us) = (xxh3_128(chunk.rows.keys.get(at)), chunk.rows.event_times[at]);
        let (index, is_valid) = (chunk.lines[at] - 1, error_of(chunk, at).is_none());
        Self { key, content: 0, is_added: false, file, index, time_us, is_valid }
    }

    pub fn describe(&self, files: &[DataFile], check: &RowCheck) -> String {
        let key = files[self.file as usize].key_at(self.index, check);
        key.map_or_else(|| "an unreadable key".into(), |key| format!("key {key}"))
    }

    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let rest = u64::from(self.file) << 2 | u64::from(self.is_added) << 1 | u64::from(self.is_valid);
        let words = [(self.key >> 64) as u64, self.key as u64, self.content, self.index, self.time_us as u64, rest];
        out.write_all(words.map(u64::to_le_bytes).as_flattened())
    }

    fn read(input: &mut impl Read) -> io::Result<Self> {
        let mut words = [[0; 8]; Self::WORDS];
        input.read_exact(words.as_flattened_mut())?;
        let [high, low, content, index, time_us, rest] = words.map(u64::from_le_bytes);
        let (key, file, time_us) = (u128::from(high) << 64 | u128::from(low), (rest >> 2) as u32, time_us as i64);
        Ok(Self { key, content, is_added: rest & 2 != 0, file, index, time_us, is_valid: rest & 1 != 0 })
    }
}

pub(super) fn read_back(bucket: BufWriter<File>) -> io::Result<Vec<Row>> {
    let mut file = BufReader::new(bucket.into_inner()?);
    let count = file.stream_position()? as usize / (Row::WORDS * 8);
    file.rewind()?;
    let mut rows = Vec::with_capacity(count);
    for _ in 0..count {
        rows.push(Row::read(&mut file)?);
    }
    Ok(rows)
}

impl Choice {
    fn new(files: Vec<DataFile>) -> Self {
        let none = |file: &DataFile| {
            let mut bits = BooleanBufferBuilder::new(file.selection.len());
            bits.append_n(file.selection.len(), false);
            bits
        };
        Self { chosen: files.iter().map(none).collect(), files }
    }

    fn choose(&mut self, row: &Row) {
        self.chosen[row.file as usize].set_bit(row.index as usize, true);
    }

    fn finish(self) -> impl Iterator<Item = DataFile> {
        self.files.into_iter().zip(self.chosen).map(|(mut file, mut chosen)| {
            file.selection = chosen.finish();
            file
        })
    }
}
