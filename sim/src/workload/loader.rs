//! The `loads` workload runs bulk loads under faults. Each load has a file's worth of rows with distinct keys, and goes
//! through the code that `stoa load` runs after reading its file ([`find_session`], [`Batcher`], [`BatchSender`]). The file
//! reader is left out because it uses its own threads.
//!
//! An attempt succeeds, reports what it did not load, or is interrupted. The same load is repeated until all its rows
//! are acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::ReadLevel;
use stoa_load::{
    BatchFailure, BatchSender, Batcher, ColumnChunk, LoadIdentity, LoadReport, LoadRow, ReadyBatch, Silent,
    TextOptions, find_session,
};
use stoa_protocol::key::{encode_key, partition_hash};
use stoa_protocol::{FeatureType, KeyType, KeyValue, PartitionId};

use super::{NAME, Shared, Worker};
use crate::checkers::Violation;
use crate::cluster::world::SimClient;
use crate::environment::clock::{WALL_BASE_US, now};
use crate::model::history::{RequiredWrites, WriteEffect};
use crate::model::rows::{Features, Operation, typed, value_of};
use crate::plan::Plan;
use crate::rng::Rng;

/// The loader's client ID.
pub(super) const LOADER: usize = 500;
/// The start of a key range that no other workload writes.
const FIRST_KEY: i64 = 1_000_000;
const ROWS_OF_LOAD: (u64, u64) = (100, 700);
const ROWS_OF_BATCH: (u64, u64) = (4, 64);
/// No new load starts after this many rows, because the final audit reads every loaded key.
const ROWS_MAX: usize = 2_500;
/// One attempt in this many is interrupted.
const INTERRUPT_ONE_IN: u64 = 3;
const STOP_POLL: Duration = Duration::from_millis(50);
const CHECKER: &str = "a load says what is loaded";
/// The number of rows that are read back after a load.
const READ_BACK_ROWS: u64 = 20;

/// One load. It is identical in every attempt.
struct Load {
    name: String,
    rows: Vec<LoadRow>,
    /// The write number of each row.
    numbers: Vec<u64>,
    features: Vec<u16>,
    rows_per_batch: usize,
    acknowledged: Vec<bool>,
    has_run: bool,
}

/// The client of the load workload.
pub struct Loader {
    client: SimClient,
    shared: Shared,
    plan: Plan,
    rng: Rng,
    loads: Vec<Load>,
}

impl Loader {
    /// Creates the workload.
    pub fn new(client: SimClient, shared: Shared, plan: &Plan) -> Self {
        let rng = Rng::new(plan.seed, "loader");
        Self { client, shared, plan: plan.clone(), rng, loads: Vec::new() }
    }

    /// Runs until `stop` is set. The last load may be incomplete then.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        while !stop.load(Ordering::Relaxed) {
            if self.loads.last().is_none_or(Load::is_complete) {
                if self.loads.iter().map(|load| load.rows.len()).sum::<usize>() >= ROWS_MAX {
                    return self;
                }
                self.draw();
            }
            let lifetime = match self.rng.below(INTERRUPT_ONE_IN) {
                0 => self.rng.between(Duration::from_millis(5), Duration::from_millis(500)),
                _ => Duration::MAX,
            };
            // An interruption drops the attempt. Batches that it has already sent may or may not arrive.
            let ended = tokio::select! {
                biased;
                () = stopped(&stop, lifetime) => false,
                () = run(&self.client, &self.shared, self.loads.last_mut().expect("one was drawn")) => true,
            };
            if !ended {
                self.shared.lock().extra.loads_interrupted += 1;
                self.shared.trace.note(format_args!("load cut"));
            }
            if ended && self.loads.last().is_some_and(Load::is_complete) {
                self.read_back().await;
            }
            let pause = self.rng.between(Duration::from_millis(100), Duration::from_secs(3));
            stopped(&stop, pause).await;
        }
        self
    }

    /// Completes the unfinished loads in a healed cluster.
    ///
    /// # Errors
    /// If some rows are still not acknowledged.
    pub async fn finish(&mut self, limit: Duration) -> Result<(), String> {
        let Self { client, shared, loads, .. } = self;
        for load in loads.iter_mut().filter(|load| !load.is_complete()) {
            let ended = tokio::time::timeout(limit, run(client, shared, load)).await;
            if ended.is_err() || !load.is_complete() {
                let left = load.acknowledged.iter().filter(|done| !**done).count();
                return Err(format!("{left} rows of {} are not loaded {limit:?} after all was healed", load.name));
            }
        }
        Ok(())
    }

    /// The keys of all loads.
    pub fn keys(&self) -> Vec<i64> {
        (FIRST_KEY..).take(self.loads.iter().map(|load| load.rows.len()).sum()).collect()
    }

    fn draw(&mut self) {
        let first = FIRST_KEY + self.loads.iter().map(|load| load.rows.len()).sum::<usize>() as i64;
        let between = |(least, most): (u64, u64)| least + self.rng.below(most - least + 1);
        let (count, rows_per_batch) = (between(ROWS_OF_LOAD), between(ROWS_OF_BATCH) as usize);
        let features = if self.rng.below(2) == 0 { Features::ALL } else { Features::of_bits(self.rng.bits()) };
        let at_us = WALL_BASE_US + (now() - self.shared.start).as_micros() as i64;
        let (mut rows, mut numbers) = (Vec::new(), Vec::new());
        for at in 0..count {
            let id = first + at as i64;
            let mut key = Vec::new();
            encode_key(&[KeyType::Int64], &[KeyValue::Int(id)], &mut key).expect("an integer is a key");
            let event_time = at_us - self.rng.below(1_000_000) as i64;
            let number = self.shared.lock().history.send(LOADER, id, event_time, Operation::Update(features));
            let values = features.places().map(|feature| value_of(number, feature)).collect();
            rows.push(LoadRow { line: at + 1, key, event_time, values });
            numbers.push(number);
        }
        let name = format!("load {}", self.loads.len());
        self.shared.trace.note(format_args!("{name}: {count} rows from {first}, {rows_per_batch} a batch"));
        let acknowledged = vec![false; rows.len()];
        let features = features.places().map(|feature| feature as u16).collect();
        self.loads.push(Load { name, rows, numbers, features, rows_per_batch, acknowledged, has_run: false });
    }

    /// Checks some of the loaded rows with a linearizable read.
    async fn read_back(&self) {
        let Some(load) = self.loads.last() else { return };
        let Ok(mut reader) = Worker::open(LOADER, &self.client, &self.shared, &self.plan).await else { return };
        let first = self.keys().len() - load.rows.len();
        let keys: Vec<i64> = (0..READ_BACK_ROWS)
            .map(|_| FIRST_KEY + first as i64 + self.rng.below(load.rows.len() as u64) as i64)
            .collect();
        let level = ReadLevel::Linearizable { by: stoa_client::ConfirmBy::ReadIndex };
        reader.read_at(&keys, RequiredWrites::Any, level, Duration::from_secs(2)).await;
    }
}

impl Load {
    fn is_complete(&self) -> bool {
        self.acknowledged.iter().all(|done| *done)
    }
}

/// Waits until `stop` is set or `lifetime` has passed.
async fn stopped(stop: &AtomicBool, lifetime: Duration) {
    let start = now();
    while !stop.load(Ordering::Relaxed) && now() - start < lifetime {
        tokio::time::sleep(STOP_POLL.min(lifetime)).await;
    }
}

/// Makes one attempt at a load, from its first row, and checks its report.
async fn run(client: &SimClient, shared: &Shared, load: &mut Load) {
    shared.lock().extra.loads += 1;
    let Ok(group) = client.group(NAME).await else { return };
    let definition = group.definition().clone();
    let map = client.map();
    let Some(set) = map.set(definition.set) else { return };
    // A new attempt does not know how many batches of a split or merged partition the previous one had forwarded.
    if std::mem::replace(&mut load.has_run, true) && shared.repartitions {
        shared.lock().change_stream.may_repeat(&load.numbers);
    }
    let identity = LoadIdentity {
        name: &load.name,
        file_digest: load.rows.len() as u128,
        group: &definition,
        set,
        rows_per_batch: load.rows_per_batch,
        at_us: None,
        map: &[],
        text: &TextOptions::default(),
    };
    let (session, set) = match find_session(client, &identity, WALL_BASE_US).await {
        Ok(found) => found,
        Err(error) => {
            shared.trace.note(format_args!("{}: whether it has begun is not known: {error}", load.name));
            shared.lock().extra.loads_failed += 1;
            return;
        }
    };
    let mut lanes = BatchSender::new(group, session, Arc::new(Silent), None);
    let batcher = Batcher::new(&definition, &load.features, &set, load.rows_per_batch).expect("the set is its own");
    let mut batcher = batcher.counted(client.bounds_registry());
    let partition_of = |row: &LoadRow| set.partition_of(partition_hash(&row.key)).map(|partition| partition.id);
    let partitions: Vec<Option<PartitionId>> = load.rows.iter().map(partition_of).collect();
    // The rows of each batch.
    let mut batches: BTreeMap<(PartitionId, u64), Vec<usize>> = BTreeMap::new();
    let mut note = |batch: &ReadyBatch| {
        let rows = batch.lines.clone().map(|line| line as usize - 1);
        let rows: Vec<usize> = rows.filter(|row| partitions[*row] == Some(batch.partition)).collect();
        assert_eq!(rows.len(), batch.batch.rows(), "a batch has the rows of its lines and its partition");
        batches.insert((batch.partition, batch.sequence), rows);
    };
    let types = load.features.iter().map(|feature| definition.features[usize::from(*feature)].ty);
    let types: Vec<FeatureType> = types.collect();
    let rows = load.rows.iter().map(|row| {
        let values = row.values.iter().cloned().zip(&types).map(|(value, ty)| typed(value, *ty)).collect();
        LoadRow { values, ..row.clone() }
    });
    let rows = ColumnChunk::of_rows(&types, &rows.collect::<Vec<_>>()).expect("the values are of the group's types");
    let mut is_sending = true;
    for batch in batcher.push(&rows) {
        note(&batch);
        is_sending = lanes.send(batch).await;
        if !is_sending {
            break;
        }
    }
    if is_sending {
        for batch in batcher.finish() {
            note(&batch);
            if !lanes.send(batch).await {
                break;
            }
        }
    }
    let mut report = LoadReport::default();
    let failure = lanes.finish(&mut report).await;
    let acknowledged_rows = report.acknowledged.iter().flat_map(|(partition, done)| {
        (1..=done.batches).filter_map(|sequence| batches.get(&(*partition, sequence))).flatten().copied()
    });
    let acknowledged_rows: Vec<usize> = acknowledged_rows.collect();
    shared.trace.note(format_args!("{}: {} rows loaded, {failure:?}", load.name, acknowledged_rows.len()));
    for message in report_errors(load, &report, failure.as_ref(), acknowledged_rows.len()) {
        shared.lock().violations.push(Violation { checker: CHECKER, message });
    }
    let mut inner = shared.lock();
    inner.extra.loads_failed += u64::from(failure.is_some());
    for row in acknowledged_rows {
        if !std::mem::replace(&mut load.acknowledged[row], true) {
            inner.history.acknowledge(load.numbers[row], WriteEffect::Applied);
            inner.extra.loaded_rows += 1;
        }
    }
}

/// The inconsistencies in a load's report. `acknowledged_rows` is the number of rows in its acknowledged batches.
fn report_errors(
    load: &Load,
    report: &LoadReport,
    failure: Option<&BatchFailure>,
    acknowledged_rows: usize,
) -> Vec<String> {
    let LoadReport { rows_acknowledged, rows_older, acknowledged, .. } = report;
    let (name, all) = (&load.name, load.rows.len());
    let mut wrong = Vec::new();
    if *rows_acknowledged != acknowledged_rows as u64 {
        wrong.push(format!(
            "{name}: {rows_acknowledged} rows are acknowledged, and its batches have {acknowledged_rows}"
        ));
    }
    if failure.is_none() && acknowledged_rows != all {
        wrong.push(format!("{name} ended well with {acknowledged_rows} of {all} rows"));
    }
    if *rows_older > 0 {
        wrong.push(format!("{name}: {rows_older} rows were older than others, and nobody else writes their keys"));
    }
    if let Some(failure) = failure {
        let before = acknowledged.get(&failure.partition).map_or(0, |done| done.batches);
        if failure.sequence != before + 1 {
            wrong.push(format!("{name}: {failure:?}, and acknowledged were {before} batches of it"));
        }
    }
    wrong
}
