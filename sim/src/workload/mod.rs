//! The simulated clients, which use the production client crate. Workloads do not inject faults or decide the phases of
//! a run.
//!
//! Start reading at [`Worker`], the base workload: writes with out-of-order event times, deletes and multi-gets. It
//! records every call in the history and checks every row that it reads. The submodules add the optional workloads and
//! the operator.

pub mod catalog;
pub mod change_consumer;
pub mod client_crashes;
mod counts;
pub mod eraser;
pub mod ingester;
mod levels;
pub mod loader;
pub mod operator;
mod partial;
pub mod permissions;
pub mod repartitioner;
mod ttl;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use stoa_client::{BatchResult, ReadLevel, ReadOptions, Rows, ValueStatus, View, WriteError, WriteRow, WriterOptions};
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::{ErrorClass, ErrorCode, FeatureType, PartitionSetId, Position};

use tokio::time::Instant;

use crate::checkers::change_stream::Followed;
use crate::checkers::{Broken, judge_read, newest_wins};
use crate::cluster::world::SimClient;
use crate::environment::clock::{WALL_BASE_US, now};
use crate::environment::net::SimTransport;
use crate::environment::trace::Trace;
use crate::model::history::{Demand, History, Seen, SeenRow, Took, Write};
use crate::model::rows::{FEATURES, What, typed, untyped, value_of};
use crate::plan::Plan;
use crate::rng::Chance;
use client_crashes::LIFE_STRIDE;
pub use counts::ExtraCounts;
pub use levels::LevelCounts;
use levels::Levels;
use partial::{FeatureWriter, Partial};
pub use ttl::Ager;

/// The initial catalog of a run.
pub const CATALOG: &str = "
kind: project
name: shop
---
kind: entity
name: item
keys: [{name: id, type: Int64}]
---
kind: feature_group
project: shop
name: row
version: 1
entity: item
event_time: event_time
features:
  - {name: number, type: Int32}
  - {name: text, type: String}
  - {name: real, type: Float32}
  - {name: flag, type: Bool}
  - {name: items, type: Array<Int64>}
  - {name: vector, type: 'FixedArray<Float32, 4>'}
---
kind: feature_view
project: shop
name: row
version: 1
entities: [item]
features:
  - {group: shop/row@1, feature: number}
  - {group: shop/row@1, feature: text}
  - {group: shop/row@1, feature: real}
  - {group: shop/row@1, feature: flag}
  - {group: shop/row@1, feature: items}
  - {group: shop/row@1, feature: vector}
";
const NAME: &str = "shop/row@1";
/// Event times are random within this many microseconds before the present. Most writes therefore win, but some arrive
/// late.
const EVENT_SPAN_US: u64 = 2_000_000;
/// One write in this many has a much older event time.
const OLD_EVENTS: u64 = 10;
/// The default deadline of a call.
pub(crate) const CALL_LIMIT: Duration = Duration::from_secs(2);
/// The choices for read and write deadlines in runs with faults, in milliseconds. Few are as long as an election.
const READ_PATIENCE_MS: [u64; 6] = [50, 50, 150, 150, 500, 2_000];
const WRITE_PATIENCE_MS: [u64; 3] = [400, 1_000, 2_000];
/// Clients speed up by this factor if they have not done enough work within the planned time.
const HURRY: u32 = 4;
/// In a quarter of the runs with faults, every third period of this length has only local reads, so that faults also
/// hit quiescent partitions.
const LULL: Duration = Duration::from_secs(4);

/// A call may exceed its deadline by this much, because timers have a limited resolution.
const GRACE: Duration = Duration::from_millis(10);
const IN_TIME: &str = "a call ends by its deadline";
const ROWS_OF_WRITE_MAX: u64 = 3;
const ROWS_OF_READ_MAX: u64 = 10;

/// The state that all clients of a run share.
#[derive(Clone)]
pub struct Shared {
    inner: Arc<Mutex<Inner>>,
    trace: Trace,
    /// Whether the run has no faults, so that every read must be answered.
    calm: bool,
    /// Whether a wall clock may be so far behind that a leader rejects current events as being in the future.
    calendars_jump: bool,
    /// Whether the run has [periods without writes](IDLE_PERIOD).
    lulls: bool,
    /// Whether partitions split and merge.
    repartitions: bool,
    start: Instant,
}

struct Inner {
    history: History,
    followed: Followed,
    broken: Vec<Broken>,
    writes: u64,
    rows_read: u64,
    reads: u64,
    unavailable: u64,
    levels: LevelCounts,
    extra: ExtraCounts,
}

/// What clients have done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Acknowledged batches, each for one partition. Loads are not included.
    pub writes: u64,
    /// The rows in those batches.
    pub acknowledged: u64,
    /// Multi-gets that answered at least one key.
    pub reads: u64,
    /// The keys that they answered, all of which were checked.
    pub rows_read: u64,
    /// Keys that no replica answered within the deadline.
    pub unavailable: u64,
    /// The answered keys, by consistency level.
    pub levels: LevelCounts,
    /// The counts of the optional workloads.
    pub extra: ExtraCounts,
}

impl Shared {
    /// The initial state for a run of `plan`.
    pub fn new(history: History, trace: Trace, plan: &Plan) -> Self {
        let inner = Inner {
            history,
            broken: Vec::new(),
            followed: Followed::default(),
            writes: 0,
            rows_read: 0,
            reads: 0,
            unavailable: 0,
            levels: LevelCounts::default(),
            extra: ExtraCounts::default(),
        };
        let (calm, calendars_jump) = (plan.faults.is_empty(), plan.faults.iter().any(|kind| kind.jumps_calendars()));
        Self {
            inner: Arc::new(Mutex::new(inner)),
            trace,
            calm,
            calendars_jump,
            lulls: !calm && plan.seed % 4 == 3,
            repartitions: plan.work.repartitions,
            start: now(),
        }
    }

    /// Allows reads to be unavailable, as in a run with faults.
    pub fn with_faults(self) -> Self {
        Self { calm: false, ..self }
    }

    /// The violations that workloads have found so far.
    pub fn broken(&self) -> Vec<Broken> {
        self.lock().broken.clone()
    }

    /// Every key that any client has tried to write.
    pub fn keys_written(&self) -> Vec<i64> {
        self.lock().history.keys()
    }

    /// The counts so far.
    pub fn counts(&self) -> Counts {
        let inner = self.lock();
        let Inner { history, writes, rows_read, reads, unavailable, levels, extra, .. } = &*inner;
        Counts {
            writes: *writes,
            acknowledged: history.acknowledged() - extra.loaded_rows,
            reads: *reads,
            rows_read: *rows_read,
            unavailable: *unavailable,
            levels: *levels,
            extra: *extra,
        }
    }

    /// Records the crash of a client.
    fn note_death(&self, client: usize) {
        let mut inner = self.lock();
        let orphaned = inner.history.open_of(client);
        self.trace.note(format_args!("death c{client}, {orphaned} rows under way"));
        inner.extra.deaths += 1;
        inner.extra.orphaned += orphaned;
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(|e| e.into_inner())
    }
}

/// One client of the base workload.
pub struct Worker {
    number: usize,
    shared: Shared,
    chance: Chance,
    keys: i64,
    pace: Duration,
    /// The end of the planned time, after which the client speeds up.
    late: Instant,
    view: View<SimTransport>,
    writer: FeatureWriter,
    partial: Partial,
    /// The deadline of each step of a write.
    deadline: Duration,
    set: PartitionSetId,
    /// The position of this client's acknowledged writes.
    own: Position,
    levels: Levels,
}

impl Worker {
    /// Opens the shared feature group and view. Clients with an even `number` use a writer session.
    pub async fn open(number: usize, client: &SimClient, shared: &Shared, plan: &Plan) -> Result<Self, String> {
        let chance = Chance::new(plan.seed, &format!("worker {number}"));
        let group = client.group(NAME).await.map_err(|e| e.to_string())?;
        let view = client.view(NAME).await.map_err(|e| e.to_string())?;
        let session = number.is_multiple_of(2).then(|| u128::from(chance.bits()) + 1);
        let at_work = number % LIFE_STRIDE < plan.clients && !shared.calm;
        let patience =
            Duration::from_millis(*Chance::new(plan.seed, &format!("patience {number}")).pick(&WRITE_PATIENCE_MS));
        let deadline = if at_work { patience } else { CALL_LIMIT };
        let options = WriterOptions { deadline, session, ..WriterOptions::default() };
        let set = group.definition().set;
        let writer = FeatureWriter::open(&group, (0..FEATURES.len()).collect(), options)?;
        let partial = Partial::open(&group, plan, number, options)?;
        let (shared, own, levels) = (shared.clone(), Position::new(), Levels::new(plan, number));
        let (keys, pace, late) = (plan.keys, plan.pace, shared.start + plan.chaos);
        Ok(Self { number, shared, chance, keys, pace, late, view, writer, partial, deadline, set, own, levels })
    }

    /// Runs until `stop` is set. Returns the worker, which still has the feature group and view that it opened first.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        while !stop.load(Ordering::Relaxed) {
            let is_lull = self.shared.lulls
                && now() < self.late
                && (now() - self.shared.start).as_secs() / LULL.as_secs() % 3 == 2;
            match self.chance.below(10) {
                _ if is_lull => {
                    let keys = self.some_keys(ROWS_OF_READ_MAX);
                    self.read_at(&keys, Demand::Any, ReadLevel::default(), self.deadline).await;
                }
                0..=2 => self.write().await,
                3..=7 => self.read(Demand::Any).await,
                _ => self.read(Demand::OwnWrites).await,
            }
            let pace = if now() > self.late { self.pace / HURRY } else { self.pace };
            tokio::time::sleep(self.chance.between(Duration::ZERO, pace)).await;
        }
        self
    }

    /// The client's name in the trace.
    pub fn name(&self) -> String {
        format!("c{}", self.number)
    }

    fn some_keys(&self, max: u64) -> Vec<i64> {
        let mut keys: Vec<i64> =
            (0..=self.chance.below(max)).map(|_| self.chance.below(self.keys as u64) as i64).collect();
        keys.sort_unstable();
        keys.dedup();
        keys
    }

    async fn write(&mut self) {
        let keys = self.some_keys(ROWS_OF_WRITE_MAX);
        self.write_keys(&keys).await;
    }

    /// Writes a full or partial row, or a delete, for each key. Returns whether all were acknowledged.
    pub async fn write_keys(&mut self, keys: &[i64]) -> bool {
        let FeatureWriter { features, order, types, writer } = self.partial.draw().unwrap_or(&self.writer);
        let (mut rows, mut numbers) = (Vec::new(), Vec::new());
        for &key in keys {
            let before = match self.chance.below(OLD_EVENTS) {
                0 => self.chance.below(20 * EVENT_SPAN_US),
                _ => self.chance.below(EVENT_SPAN_US),
            };
            let event_time = WALL_BASE_US + (now() - self.shared.start).as_micros() as i64 - before as i64;
            let delete = self.chance.hits(100_000);
            let what = if delete { What::Delete } else { What::Update(*features) };
            let number = self.shared.lock().history.send(self.number, key, event_time, what);
            let value = |(feature, ty): (&usize, &FeatureType)| typed(value_of(number, *feature), *ty);
            let values = (!delete).then(|| order.iter().zip(types).map(value).collect());
            rows.push(WriteRow { key: vec![key.into()], event_time, sequence: number, values });
            numbers.push(number);
        }
        self.shared.trace.note(format_args!("write c{} {keys:?} {numbers:?} {order:?}", self.number));
        // A partition's batch takes at most eight steps, each within the deadline: waiting for the session, getting the
        // session's position, and three each for an unresolved earlier batch and for this one (two sends and a
        // position). If partitions split, all of that can repeat in three rounds.
        let limit = self.deadline * if self.shared.repartitions { 8 * 3 } else { 8 } + GRACE;
        let results = match stoa_env::timeout(limit, writer.write_rows(&rows)).await {
            Err(_) => {
                let what = format!("a write of {} has no result after {limit:?}", self.name());
                self.shared.lock().broken.push(Broken { judge: IN_TIME, what });
                return false;
            }
            Ok(Ok(results)) => results,
            Ok(Err(error)) => {
                let what = format!("rows that fit were refused: {error}");
                self.shared.lock().broken.push(Broken { judge: "what fits is taken", what });
                return false;
            }
        };
        let mut told: Vec<u32> = results.iter().flat_map(|result| result.rows.clone()).collect();
        told.sort_unstable();
        if !told.into_iter().eq(0..rows.len() as u32) {
            let what = format!("{} rows were written, and told was {results:?}", rows.len());
            self.shared.lock().broken.push(Broken { judge: "every row's outcome is told once", what });
        }
        // Record every result, even after a failed one, because an unrecorded result is never checked.
        let taken = results.iter().filter(|result| self.settle(result, &numbers)).count();
        taken == results.len()
    }

    fn settle(&mut self, result: &BatchResult, numbers: &[u64]) -> bool {
        let mut inner = self.shared.lock();
        let Inner { history, broken, writes, extra, followed, .. } = &mut *inner;
        let rows: Vec<u64> = result.rows.iter().map(|&row| numbers[row as usize]).collect();
        match &result.result {
            Ok(answer) => {
                *writes += 1;
                followed.acknowledge(result.partition, answer.index, &rows);
                self.shared.trace.note(format_args!("wrote c{} {rows:?} at {}", self.number, answer.index));
                for (place, &number) in rows.iter().enumerate() {
                    let older = answer.older.contains(&(place as u32));
                    let took = match older {
                        _ if answer.repeated => Took::Untold,
                        true => Took::Older,
                        false => Took::Applied,
                    };
                    history.acknowledge(number, took);
                    extra.partial_rows += u64::from(history.write(number).is_some_and(Write::is_partial));
                    if answer.repeated {
                        continue;
                    }
                    if let Some(what) = newest_wins::judge_answer(history, number, older) {
                        broken.push(Broken { judge: "the newest event time wins", what });
                    }
                }
                self.own.raise(PartitionPosition {
                    set: self.set,
                    incarnation: answer.incarnation,
                    partition: result.partition,
                    index: answer.index,
                });
                true
            }
            Err(error) => {
                let open = error.may_have_happened();
                self.shared.trace.note(format_args!("failed c{} {rows:?} open {open} {error}", self.number));
                if error.class() == ErrorClass::Reject && !(self.shared.calendars_jump && is_of_the_future(error)) {
                    let what = format!("a batch that fits was refused: {error}");
                    broken.push(Broken { judge: "what fits is taken", what });
                }
                if !open {
                    rows.iter().for_each(|&number| history.fail(number));
                }
                false
            }
        }
    }

    async fn read(&mut self, demand: Demand) {
        let keys = self.some_keys(ROWS_OF_READ_MAX);
        self.read_keys(&keys, demand).await;
    }

    /// Reads keys at a random consistency level and checks the results. Returns whether all keys were answered.
    pub async fn read_keys(&mut self, keys: &[i64], demand: Demand) -> bool {
        let level = if demand == Demand::All { ReadLevel::default() } else { self.levels.draw() };
        let hasty = demand != Demand::All && !self.shared.calm;
        let patience = if hasty { Duration::from_millis(*self.chance.pick(&READ_PATIENCE_MS)) } else { CALL_LIMIT };
        self.read_at(keys, demand, level, patience).await
    }

    /// Like [`read_keys`](Self::read_keys), with the given level and deadline.
    pub async fn read_at(&mut self, keys: &[i64], demand: Demand, level: ReadLevel, deadline: Duration) -> bool {
        let mut rows = Rows::new(&["id"]);
        keys.iter().for_each(|&key| rows.push(&[key.into()]).expect("one key column, one value"));
        let at_least = (demand == Demand::OwnWrites).then(|| self.own.clone());
        let sent = self.shared.lock().history.tick();
        self.shared.trace.note(format_args!("read c{} {keys:?} {demand:?} {level:?}", self.number));
        let options = ReadOptions { deadline, at_least, level, ..ReadOptions::default() };
        let answer = match stoa_env::timeout(deadline + GRACE, self.view.get(&rows, &options)).await {
            Err(_) => {
                let what = format!("a read of {} with {deadline:?} to go has no answer {GRACE:?} later", self.name());
                self.shared.lock().broken.push(Broken { judge: IN_TIME, what });
                return false;
            }
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) if self.levels.is_unknown(level, &error) => return false,
            Ok(Err(error)) => {
                let what = format!("a read that fits was refused: {error}");
                self.shared.lock().broken.push(Broken { judge: "what fits is taken", what });
                return false;
            }
        };
        let columns = FEATURES.map(|name| answer.column(name).expect("the view has them all"));
        let mut inner = self.shared.lock();
        let Inner { history, broken, rows_read, reads, unavailable, levels, .. } = &mut *inner;
        let (mut whole, mut answered) = (true, false);
        for (row, &key) in keys.iter().enumerate() {
            let status = columns[0].status(row);
            if status == ValueStatus::Unavailable {
                whole = false;
                *unavailable += 1;
                if self.shared.calm {
                    let what = format!("key {key}: {:?}", answer.stats());
                    broken.push(Broken { judge: "nothing is unavailable in a calm cluster", what });
                }
                continue;
            }
            let seen_row = answer.event_time(row, 0).map(|event_time| SeenRow {
                event_time,
                values: columns.iter().map(|column| untyped(column.to_value(row))).collect(),
            });
            let age = self.levels.age(answer.age(row, 0));
            let stale = status == ValueStatus::Stale;
            self.shared.trace.note(format_args!("saw c{} {key} {seen_row:?} {age:?} {stale}", self.number));
            *rows_read += 1;
            answered = true;
            let seen = Seen { client: self.number, key, sent, demand, level, age, stale, row: seen_row };
            broken.extend(judge_read(history, &seen));
            levels.note(&seen);
            if let ReadLevel::Linearizable { .. } = level {
                history.note_strong(&seen);
            }
        }
        *reads += u64::from(answered);
        whole
    }
}

/// Whether a leader rejected the batch as being in the future, which it may do if its wall clock is behind.
fn is_of_the_future(error: &WriteError) -> bool {
    let WriteError::Rejected(last) = error else { return false };
    last.refusal().is_some_and(|refusal| refusal.code == ErrorCode::EventInFuture)
}
