//! Records when the data of a load was first loaded.
//!
//! Without an event time column, rows get the time of their load. Unchanged data is written again to renew its TTL, or
//! after its table was compacted, and would then meet a freshness target although nothing has produced it again.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stoa_env::Transport;
use stoa_protocol::loaded_data::{LOADED_DATA, LoadedData};
use stoa_protocol::sample::mix;
use stoa_protocol::{RowColumns, Wire};
use xxhash_rust::xxh3::xxh3_64;

use super::job::RECORD_LIMIT;
use super::{Job, OpenLoad, details};

/// Keeps a record small. Every repeat rewrites all rows, so earlier times matter only after a rollback.
const REPEATS_MAX: usize = 32;

/// Compares the data of a running load with that of the last load from the same source.
pub(super) struct DataAge {
    source: u64,
    version: u64,
    earlier: Option<LoadedData>,
    writes: Mutex<Writes>,
}

/// For each input that has been written, the event time and the hash of its rows.
type Writes = BTreeMap<PathBuf, (i64, Arc<RowsHash>)>;

/// The sum of the hashes of rows, without their event times.
#[derive(Debug, Default)]
pub(super) struct RowsHash(AtomicU64);

impl DataAge {
    /// `None` if the rows have event times of their own, or the earlier records cannot be read.
    pub async fn of_inputs<T: Transport>(job: &Job<T>, inputs: &[OpenLoad<T>]) -> Option<Self> {
        let (mut source, mut version) = (Vec::new(), Vec::new());
        for input in inputs {
            match &input.table {
                Some(of) => {
                    of.table.id.put(&mut source);
                    (of.table.id.clone(), of.table.version).put(&mut version);
                }
                None => {
                    input.request.file.display().to_string().put(&mut source);
                    version.extend(input.content());
                }
            }
        }
        Self::begin(job, &source, &version).await
    }

    /// Like [`Self::of_inputs`], for a load in parts. Its digest does not depend on the order of the rows.
    pub async fn of_parts<T: Transport>(job: &Job<T>) -> Option<Self> {
        Self::begin(job, &job.request.file.display().to_string().to_bytes(), &job.content.to_bytes()).await
    }

    async fn begin<T: Transport>(job: &Job<T>, source: &[u8], version: &[u8]) -> Option<Self> {
        let group = job.group.definition();
        if group.event_time.is_some() || group.has_aggregates() {
            return None;
        }
        let (source, version, name) = (xxh3_64(source), xxh3_64(version), group.full_name());
        let found = stoa_env::timeout(RECORD_LIMIT, job.group.client().loads(&name)).await.ok()?.ok()?;
        let all = || found.loads.iter().filter_map(|load| details::get(load, LOADED_DATA));
        // Exports often have the date in their name, so a new source is compared with the last one.
        let earlier = all().find(|of| of.source == source).or_else(|| all().next());
        Some(Self { source, version, earlier, writes: Mutex::default() })
    }

    /// Call it before an input is written with this event time, and add its rows to the result.
    pub fn begin_write<T: Transport>(&self, job: &Job<T>, input: &Path, time_us: i64) -> Arc<RowsHash> {
        let rows = Arc::<RowsHash>::default();
        self.writes().insert(input.to_owned(), (time_us, rows.clone()));
        // Waiting for the end would clear the alert during the load.
        if let Some(earlier) = self.earlier.as_ref().filter(|of| of.version == self.version) {
            self.record(job, earlier.clone());
        }
        rows
    }

    /// Call it once all inputs are written.
    pub fn end<T: Transport>(&self, job: &Job<T>, rows_read: u64) {
        let rows = self.writes().values().map(|(_, rows)| rows.0.load(Ordering::Relaxed)).fold(0, u64::wrapping_add);
        let first_us = self.writes().values().map(|(time_us, _)| *time_us).max();
        let is_same = |of: &LoadedData| match rows_read {
            _ if of.version == self.version => true,
            0 => of.source == self.source,
            _ => of.rows == rows && rows != 0,
        };
        let mut data = match (self.earlier.clone().filter(is_same), first_us) {
            (Some(earlier), _) => earlier,
            (None, Some(first_us)) if rows_read > 0 => {
                let mut new = LoadedData::default();
                new.first_us = first_us;
                new
            }
            (None, _) => return,
        };
        if rows != 0 {
            data.rows = rows;
        }
        self.record(job, data);
    }

    fn record<T: Transport>(&self, job: &Job<T>, mut data: LoadedData) {
        (data.source, data.version) = (self.source, self.version);
        data.repeats_us.extend(self.writes().values().map(|(us, _)| *us).filter(|us| *us > data.first_us));
        data.repeats_us.sort_unstable_by(|one, other| other.cmp(one));
        data.repeats_us.dedup();
        data.repeats_us.truncate(REPEATS_MAX);
        job.record.update(|load| details::set(load, LOADED_DATA, &data));
    }

    fn writes(&self) -> MutexGuard<'_, Writes> {
        self.writes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RowsHash {
    /// `features` has the position of each column in the feature group.
    pub fn add(&self, rows: &RowColumns, features: &[u16]) {
        let mut hashes = Vec::from_iter((0..rows.len()).map(|row| xxh3_64(rows.keys.get(row))));
        for (column, feature) in rows.columns.iter().zip(features) {
            for (row, hash) in hashes.iter_mut().enumerate() {
                *hash = mix(hash.wrapping_add((*feature).into()) ^ column.get(row).map_or(0, xxh3_64));
            }
        }
        self.0.fetch_add(hashes.into_iter().fold(0, u64::wrapping_add), Ordering::Relaxed);
    }
}
