//! Keeps a repeated snapshot from counting again on keys that have forgotten event IDs.

use std::collections::{BTreeMap, HashMap};

use anyhow::Context;
use stoa_protocol::RowBatch;
use stoa_protocol::scan::key_hasher;
use stoa_records::{Record, Row, Rows};

use crate::batches::sequence_of;
use crate::cluster::{Cluster, DEADLINE};
use crate::dead_letters::DeadLetter;
use crate::sink::{Sink, upserts};
use crate::source::Source;

/// After a longer pause between its records, a snapshot is taken to be another one.
const PAUSE_MS_MAX: i64 = 60_000;

#[derive(Default)]
pub struct Snapshots {
    /// The Kafka partitions that have had nothing but their first snapshot, whose rows are new in any order.
    initial: HashMap<i32, Initial>,
    /// The round's records of other snapshots, by sequence.
    suspects: HashMap<u64, DeadLetter>,
}

#[derive(Default)]
struct Initial {
    first_row: Option<Row>,
    last_ms: Option<i64>,
}

impl Snapshots {
    /// The source has not read any record of these partitions.
    pub fn new(unread: impl Iterator<Item = i32>) -> Self {
        Self { initial: unread.map(|partition| (partition, Initial::default())).collect(), ..Self::default() }
    }

    /// Whether a record is from a snapshot that may repeat earlier records. Call it for each usable record.
    pub fn may_repeat(&mut self, record: &Record<'_>, rows: &Rows) -> bool {
        let row = upserts(rows).next();
        if let Some(Initial { first_row, last_ms }) = self.initial.get_mut(&record.partition) {
            let pause_ms = record.timestamp_ms.zip(*last_ms).map_or(0, |(ms, last)| ms.saturating_sub(last));
            if rows.is_snapshot() && pause_ms <= PAUSE_MS_MAX && (row.is_none() || row != first_row.as_ref()) {
                (*first_row, *last_ms) = (first_row.take().or_else(|| row.cloned()), record.timestamp_ms);
                return false;
            }
            self.initial.remove(&record.partition);
        }
        rows.is_snapshot() && row.is_some()
    }

    /// Has a record checked. Returns the memory that this takes.
    pub fn suspect(&mut self, source: &Source, record: &Record<'_>, offset: i64) -> usize {
        let reason = format!(
            "this row of a snapshot may have been counted, because its key no longer remembers event IDs that old. If \
             it may be new, run `stoa rebuild {}`",
            source.definition().group
        );
        // Without a `stream`, a replay leaves the letter out, and a rebuild reads its record.
        let letter = DeadLetter::new(source.definition(), record, offset, &reason);
        self.suspects.entry(sequence_of(record.partition, offset)).or_insert(letter).bytes()
    }

    /// Removes the records that could count twice from a round's batches, and returns their dead letters.
    pub fn check(
        &mut self,
        cluster: &Cluster,
        source: &Source,
        sink: &mut Sink,
        batches: &mut Vec<RowBatch>,
    ) -> anyhow::Result<Vec<DeadLetter>> {
        let (mut suspects, mut letters) = (std::mem::take(&mut self.suspects), BTreeMap::new());
        if suspects.is_empty() {
            return Ok(Vec::new());
        }
        sink.flush()?;
        for batch in batches.iter() {
            let rows = rows_where(batch, |sequence| suspects.contains_key(&sequence));
            let found = cluster.runtime.block_on(forgotten(cluster, source, batch, rows))?;
            letters.extend(found.into_iter().filter_map(|row| suspects.remove_entry(&batch.sequence(row as usize))));
        }
        let rest = |batch: &RowBatch| batch.select(&rows_where(batch, |sequence| !letters.contains_key(&sequence)));
        *batches = batches.iter().filter_map(rest).collect();
        Ok(letters.into_values().collect())
    }
}

fn rows_where(batch: &RowBatch, test: impl Fn(u64) -> bool) -> Vec<u32> {
    (0..batch.rows() as u32).filter(|row| test(batch.sequence(*row as usize))).collect()
}

/// The rows up to the newest one that their key may have forgotten. A response has only a time, so this bisects the keys.
async fn forgotten(cluster: &Cluster, source: &Source, batch: &RowBatch, rows: Vec<u32>) -> anyhow::Result<Vec<u32>> {
    let (map, group) = (cluster.client().map(), source.group.definition());
    let (set, hash_of) = (map.set(group.set).context("its partition set is unknown")?, key_hasher(&group.entity));
    let mut partitions = BTreeMap::<_, BTreeMap<&[u8], Vec<u32>>>::new();
    for row in rows {
        let key = batch.key(row as usize);
        let at = set.place_of(hash_of(key)).context("its partition set is empty")?;
        partitions.entry(set.partitions[at].id).or_default().entry(key).or_default().push(row);
    }
    let mut open = Vec::from_iter(partitions.into_iter().map(|(id, keys)| (id, Vec::from_iter(keys.into_values()))));
    let mut found = Vec::new();
    while let Some((partition, mut keys)) = open.pop() {
        let Some(part) = batch.select(&keys.concat()) else { continue };
        let Some(until_us) = source.group.newest_forgotten(partition, &part, DEADLINE).await? else { continue };
        if let [rows] = &keys[..] {
            found.extend(rows.iter().filter(|row| batch.event_time(**row as usize) <= until_us));
        } else {
            open.extend([(partition, keys.split_off(keys.len() / 2)), (partition, keys)]);
        }
    }
    Ok(found)
}
