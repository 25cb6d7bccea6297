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

use crate::checkers::change_stream::ChangeStream;
use crate::checkers::{Violation, check_read, newest_wins};
use crate::cluster::world::SimClient;
use crate::environment::clock::{WALL_BASE_US, now};
use crate::environment::net::SimTransport;
use crate::environment::trace::Trace;
use crate::model::history::{History, RequiredWrites, SeenRead, SeenRow, Write, WriteEffect};
use crate::model::rows::{FEATURES, Operation, typed, untyped, value_of};
use crate::plan::Plan;
use crate::rng::Rng;
use client_crashes::REPLACEMENT_ID_STRIDE;
pub use counts::ExtraCounts;
pub use levels::LevelCounts;
use levels::Levels;
use partial::{FeatureWriter, Partial};
pub use ttl::TtlWriter;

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
const READ_DEADLINES_MS: [u64; 6] = [50, 50, 150, 150, 500, 2_000];
const WRITE_DEADLINES_MS: [u64; 3] = [400, 1_000, 2_000];
/// Clients speed up by this factor if they have not done enough work within the planned time.
const SPEEDUP: u32 = 4;
/// In a quarter of the runs with faults, every third period of this length has only local reads, so that faults also
/// hit quiescent partitions.
const IDLE_PERIOD: Duration = Duration::from_secs(4);

/// A call may exceed its deadline by this much, because timers have a limited resolution.
const GRACE: Duration = Duration::from_millis(10);
const DEADLINES: &str = "a call ends by its deadline";
const ROWS_OF_WRITE_MAX: u64 = 3;
const ROWS_OF_READ_MAX: u64 = 10;

/// The state that all clients of a run share.
#[derive(Clone)]
pub struct Shared {
    inner: Arc<Mutex<Inner>>,
    trace: Trace,
    /// Whether the run has no faults, so that every read must be answered.
    fault_free: bool,
    /// Whether a wall clock may be so far behind that a leader rejects current events as being in the future.
    wall_clocks_jump: bool,
    /// Whether the run has [periods without writes](IDLE_PERIOD).
    has_idle_periods: bool,
    /// Whether partitions split and merge.
    repartitions: bool,
    start: Instant,
}

struct Inner {
    history: History,
    change_stream: ChangeStream,
    violations: Vec<Violation>,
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
            violations: Vec::new(),
            change_stream: ChangeStream::default(),
            writes: 0,
            rows_read: 0,
            reads: 0,
            unavailable: 0,
            levels: LevelCounts::default(),
            extra: ExtraCounts::default(),
        };
        let (fault_free, wall_clocks_jump) =
            (plan.faults.is_empty(), plan.faults.iter().any(|kind| kind.jumps_wall_clocks()));
        Self {
            inner: Arc::new(Mutex::new(inner)),
            trace,
            fault_free,
            wall_clocks_jump,
            has_idle_periods: !fault_free && plan.seed % 4 == 3,
            repartitions: plan.work.repartitions,
            start: now(),
        }
    }

    /// Allows reads to be unavailable, as in a run with faults.
    pub fn with_faults(self) -> Self {
        Self { fault_free: false, ..self }
    }

    /// The violations that workloads have found so far.
    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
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
    fn record_crash(&self, client: usize) {
        let mut inner = self.lock();
        let orphaned = inner.history.unresolved_rows_of(client);
        self.trace.note(format_args!("death c{client}, {orphaned} rows under way"));
        inner.extra.client_crashes += 1;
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
    rng: Rng,
    keys: i64,
    pace: Duration,
    /// The end of the planned time, after which the client speeds up.
    planned_end: Instant,
    view: View<SimTransport>,
    writer: FeatureWriter,
    partial: Partial,
    /// The deadline of each step of a write.
    deadline: Duration,
    set: PartitionSetId,
    /// The position of this client's acknowledged writes.
    own_position: Position,
    levels: Levels,
}

impl Worker {
    /// Opens the shared feature group and view. Clients with an even `number` use a writer session.
    pub async fn open(number: usize, client: &SimClient, shared: &Shared, plan: &Plan) -> Result<Self, String> {
        let rng = Rng::new(plan.seed, &format!("worker {number}"));
        let group = client.group(NAME).await.map_err(|e| e.to_string())?;
        let view = client.view(NAME).await.map_err(|e| e.to_string())?;
        let session = number.is_multiple_of(2).then(|| u128::from(rng.bits()) + 1);
        let at_work = number % REPLACEMENT_ID_STRIDE < plan.clients && !shared.fault_free;
        let drawn_deadline =
            Duration::from_millis(*Rng::new(plan.seed, &format!("patience {number}")).pick(&WRITE_DEADLINES_MS));
        let deadline = if at_work { drawn_deadline } else { CALL_LIMIT };
        let options = WriterOptions { deadline, session, ..WriterOptions::default() };
        let set = group.definition().set;
        let writer = FeatureWriter::open(&group, (0..FEATURES.len()).collect(), options)?;
        let partial = Partial::open(&group, plan, number, options)?;
        let (shared, own_position, levels) = (shared.clone(), Position::new(), Levels::new(plan, number));
        let (keys, pace, planned_end) = (plan.keys, plan.pace, shared.start + plan.chaos);
        Ok(Self {
            number,
            shared,
            rng,
            keys,
            pace,
            planned_end,
            view,
            writer,
            partial,
            deadline,
            set,
            own_position,
            levels,
        })
    }

    /// Runs until `stop` is set. Returns the worker, which still has the feature group and view that it opened first.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        while !stop.load(Ordering::Relaxed) {
            let is_idle = self.shared.has_idle_periods
                && now() < self.planned_end
                && (now() - self.shared.start).as_secs() / IDLE_PERIOD.as_secs() % 3 == 2;
            match self.rng.below(10) {
                _ if is_idle => {
                    let keys = self.some_keys(ROWS_OF_READ_MAX);
                    self.read_at(&keys, RequiredWrites::Any, ReadLevel::default(), self.deadline).await;
                }
                0..=2 => self.write().await,
                3..=7 => self.read(RequiredWrites::Any).await,
                _ => self.read(RequiredWrites::OwnWrites).await,
            }
            let pace = if now() > self.planned_end { self.pace / SPEEDUP } else { self.pace };
            tokio::time::sleep(self.rng.between(Duration::ZERO, pace)).await;
        }
        self
    }

    /// The client's name in the trace.
    pub fn name(&self) -> String {
        format!("c{}", self.number)
    }

    fn some_keys(&self, max: u64) -> Vec<i64> {
        let mut keys: Vec<i64> = (0..=self.rng.below(max)).map(|_| self.rng.below(self.keys as u64) as i64).collect();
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
            let before = match self.rng.below(OLD_EVENTS) {
                0 => self.rng.below(20 * EVENT_SPAN_US),
                _ => self.rng.below(EVENT_SPAN_US),
            };
            let event_time = WALL_BASE_US + (now() - self.shared.start).as_micros() as i64 - before as i64;
            let delete = self.rng.bernoulli_ppm(100_000);
            let operation = if delete { Operation::Delete } else { Operation::Update(*features) };
            let number = self.shared.lock().history.send(self.number, key, event_time, operation);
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
                let message = format!("a write of {} has no result after {limit:?}", self.name());
                self.shared.lock().violations.push(Violation { checker: DEADLINES, message });
                return false;
            }
            Ok(Ok(results)) => results,
            Ok(Err(error)) => {
                let message = format!("rows that fit were refused: {error}");
                self.shared.lock().violations.push(Violation { checker: "what fits is taken", message });
                return false;
            }
        };
        let mut reported: Vec<u32> = results.iter().flat_map(|result| result.rows.clone()).collect();
        reported.sort_unstable();
        if !reported.into_iter().eq(0..rows.len() as u32) {
            let message = format!("{} rows were written, and told was {results:?}", rows.len());
            self.shared.lock().violations.push(Violation { checker: "every row's outcome is told once", message });
        }
        // Record every result, even after a failed one, because an unrecorded result is never checked.
        let taken = results.iter().filter(|result| self.record_result(result, &numbers)).count();
        taken == results.len()
    }

    fn record_result(&mut self, result: &BatchResult, numbers: &[u64]) -> bool {
        let mut inner = self.shared.lock();
        let Inner { history, violations, writes, extra, change_stream, .. } = &mut *inner;
        let rows: Vec<u64> = result.rows.iter().map(|&row| numbers[row as usize]).collect();
        match &result.result {
            Ok(answer) => {
                *writes += 1;
                change_stream.acknowledge(result.partition, answer.index, &rows);
                self.shared.trace.note(format_args!("wrote c{} {rows:?} at {}", self.number, answer.index));
                for (place, &number) in rows.iter().enumerate() {
                    let older = answer.older.contains(&(place as u32));
                    let effect = match older {
                        _ if answer.repeated => WriteEffect::Unreported,
                        true => WriteEffect::Older,
                        false => WriteEffect::Applied,
                    };
                    history.acknowledge(number, effect);
                    extra.partial_rows += u64::from(history.write(number).is_some_and(Write::is_partial));
                    if answer.repeated {
                        continue;
                    }
                    if let Some(message) = newest_wins::check_response(history, number, older) {
                        violations.push(Violation { checker: "the newest event time wins", message });
                    }
                }
                self.own_position.raise(PartitionPosition {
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
                if error.class() == ErrorClass::Reject && !(self.shared.wall_clocks_jump && is_event_in_future(error)) {
                    let message = format!("a batch that fits was refused: {error}");
                    violations.push(Violation { checker: "what fits is taken", message });
                }
                if !open {
                    rows.iter().for_each(|&number| history.fail(number));
                }
                false
            }
        }
    }

    async fn read(&mut self, required: RequiredWrites) {
        let keys = self.some_keys(ROWS_OF_READ_MAX);
        self.read_keys(&keys, required).await;
    }

    /// Reads keys at a random consistency level and checks the results. Returns whether all keys were answered.
    pub async fn read_keys(&mut self, keys: &[i64], required: RequiredWrites) -> bool {
        let level = if required == RequiredWrites::All { ReadLevel::default() } else { self.levels.draw() };
        let has_short_deadline = required != RequiredWrites::All && !self.shared.fault_free;
        let drawn_deadline =
            if has_short_deadline { Duration::from_millis(*self.rng.pick(&READ_DEADLINES_MS)) } else { CALL_LIMIT };
        self.read_at(keys, required, level, drawn_deadline).await
    }

    /// Like [`read_keys`](Self::read_keys), with the given level and deadline.
    pub async fn read_at(
        &mut self,
        keys: &[i64],
        required: RequiredWrites,
        level: ReadLevel,
        deadline: Duration,
    ) -> bool {
        let mut rows = Rows::new(&["id"]);
        keys.iter().for_each(|&key| rows.push(&[key.into()]).expect("one key column, one value"));
        let at_least = (required == RequiredWrites::OwnWrites).then(|| self.own_position.clone());
        let sent = self.shared.lock().history.tick();
        self.shared.trace.note(format_args!("read c{} {keys:?} {required:?} {level:?}", self.number));
        let options = ReadOptions { deadline, at_least, level, ..ReadOptions::default() };
        let answer = match stoa_env::timeout(deadline + GRACE, self.view.get(&rows, &options)).await {
            Err(_) => {
                let message =
                    format!("a read of {} with {deadline:?} to go has no answer {GRACE:?} later", self.name());
                self.shared.lock().violations.push(Violation { checker: DEADLINES, message });
                return false;
            }
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) if self.levels.is_unknown(level, &error) => return false,
            Ok(Err(error)) => {
                let message = format!("a read that fits was refused: {error}");
                self.shared.lock().violations.push(Violation { checker: "what fits is taken", message });
                return false;
            }
        };
        let columns = FEATURES.map(|name| answer.column(name).expect("the view has them all"));
        let mut inner = self.shared.lock();
        let Inner { history, violations, rows_read, reads, unavailable, levels, .. } = &mut *inner;
        let (mut all_answered, mut answered) = (true, false);
        for (row, &key) in keys.iter().enumerate() {
            let status = columns[0].status(row);
            if status == ValueStatus::Unavailable {
                all_answered = false;
                *unavailable += 1;
                if self.shared.fault_free {
                    let message = format!("key {key}: {:?}", answer.stats());
                    violations.push(Violation { checker: "nothing is unavailable in a calm cluster", message });
                }
                continue;
            }
            let seen_row = answer.event_time(row, 0).map(|event_time| SeenRow {
                event_time,
                values: columns.iter().map(|column| untyped(column.to_value(row))).collect(),
            });
            let age = self.levels.age(answer.age(row, 0));
            let stale = status == ValueStatus::Stale;
            if stale && self.shared.fault_free && level == ReadLevel::default() {
                let message = format!("key {key} is stale: {:?}", answer.stats());
                violations.push(Violation { checker: "nothing is unavailable in a calm cluster", message });
            }
            self.shared.trace.note(format_args!("saw c{} {key} {seen_row:?} {age:?} {stale}", self.number));
            *rows_read += 1;
            answered = true;
            let seen = SeenRead { client: self.number, key, sent, required, level, age, stale, row: seen_row };
            violations.extend(check_read(history, &seen));
            levels.note(&seen);
            if let ReadLevel::Linearizable { .. } = level {
                history.note_linearizable(&seen);
            }
        }
        *reads += u64::from(answered);
        all_answered
    }
}

/// Whether a leader rejected the batch as being in the future, which it may do if its wall clock is behind.
fn is_event_in_future(error: &WriteError) -> bool {
    let WriteError::Rejected(last) = error else { return false };
    last.refusal().is_some_and(|refusal| refusal.code == ErrorCode::EventInFuture)
}
