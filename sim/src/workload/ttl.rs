//! The `aging` workload writes rows with a TTL of a few seconds, and reads them locally and linearizably. It uses
//! current and old event times, ties, partial rows and deletes.
//!
//! It makes one call at a time, for one key, so `checkers/ttl.rs` knows the state of each key. If the outcome of a
//! write is unknown, the key is replaced by a new one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::{ReadLevel, ReadOptions, Rows, ValueStatus, View, WriteRow, WriterOptions};
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::read::ConfirmBy;
use stoa_protocol::{ErrorClass, OnExpired, PartitionSetId, Position, Value};

use super::{CALL_LIMIT, Shared, is_event_in_future};
use crate::checkers::Violation;
use crate::checkers::ttl::{KeyModel, Put, PutValues, Shown, TtlModel};
use crate::cluster::world::SimClient;
use crate::environment::clock::{WALL_BASE_US, now};
use crate::environment::net::SimTransport;
use crate::plan::{FaultKind, Plan};
use crate::rng::Rng;

const CHECKER: &str = "rows live as long as their group says";
/// The name of the feature group and its view. The catalog workload ignores them.
pub(super) const GROUP: &str = "shop/aging@1";
/// The start of a key range that no other workload writes.
const FIRST_KEY: i64 = 3_000_000;
/// The number of keys in use at a time.
const KEYS: usize = 16;
const PAUSE_MAX: Duration = Duration::from_millis(60);
const TTL_S: i64 = 8;
const HORIZON_S: i64 = 8;

/// How far a partition's time may be ahead. Wall clocks are off by up to 1 s in either direction, a timestamp may
/// exceed the peers' clocks by 1 s, asking them takes up to 0.5 s, and clocks drift within their bound.
const AHEAD_US: i64 = 3_500_000;
/// How far a leader's timestamp may be behind: 1 s of wall-clock error, plus the delay of the partition's time.
const STAMP_BEHIND_US: i64 = 2_000_000;
/// How far a replica's time may be behind. In addition to the above, a leader lets the log's time lag by 1 s.
const BEHIND_US: i64 = 4_500_000;

/// A bound that is never reached.
const UNBOUNDED_US: i64 = i64::MAX / 8;

/// A key and its model.
struct Key {
    number: i64,
    key_model: KeyModel,
    /// The position of the key's last acknowledged write.
    position: Position,
    /// The event time and sequence of the last applied write.
    last: Option<(i64, u64)>,
}

/// The client of the TTL workload.
pub struct TtlWriter {
    client: SimClient,
    shared: Shared,
    rng: Rng,
    model: TtlModel,
    keys: Vec<Key>,
    next_key: i64,
    next_sequence: u64,
    /// Whether to avoid partial rows. During an upgrade, it is unknown which rule applies them.
    full_rows_only: bool,
}

impl TtlWriter {
    /// Creates the workload. It defines its feature group when it starts.
    pub fn new(client: SimClient, shared: Shared, plan: &Plan) -> Self {
        let rng = Rng::new(plan.seed, "ager");
        let on_expired = *rng.pick(&[OnExpired::Expire, OnExpired::ServeLast]);
        // The partition's time can lag without bound if a disk cannot store timestamps, or if clocks stop or jump.
        let delays_time = |kind: &FaultKind| {
            use FaultKind::{FailedSync, FullDisk, HungDisk, LongFullDisk, SlowDisk};
            kind.stops_clocks()
                || kind.jumps_wall_clocks()
                || matches!(kind, FailedSync | FullDisk | HungDisk | LongFullDisk | SlowDisk)
        };
        let may_lag = plan.faults.iter().any(delays_time);
        let jumps = plan.faults.iter().any(|kind| kind.jumps_wall_clocks());
        let model = TtlModel {
            ttl_us: TTL_S * 1_000_000,
            horizon_us: HORIZON_S * 1_000_000,
            on_expired,
            // Two wall clocks that jump ahead at about the same time can confirm each other.
            ahead_us: if jumps { UNBOUNDED_US } else { AHEAD_US },
            stamp_behind_us: if may_lag { UNBOUNDED_US } else { STAMP_BEHIND_US },
            behind_us: (!may_lag).then_some(BEHIND_US),
        };
        let (keys, full_rows_only) = (Vec::new(), plan.upgrades());
        Self { client, shared, rng, model, keys, next_key: FIRST_KEY, next_sequence: 1 << 20, full_rows_only }
    }

    /// Runs until `stop` is set.
    pub async fn work(mut self, stop: Arc<AtomicBool>) {
        let stopped = || stop.load(Ordering::Relaxed);
        let (writers, view, set) = loop {
            match self.open().await {
                Ok(opened) => break opened,
                Err(reason) => self.shared.trace.note(format_args!("ager: {reason}")),
            }
            if stopped() {
                return;
            }
            tokio::time::sleep(PAUSE_MAX * 4).await;
        };
        while !stopped() {
            while self.keys.len() < KEYS {
                let (number, key_model) = (self.next_key, KeyModel::default());
                self.keys.push(Key { number, key_model, position: Position::new(), last: None });
                self.next_key += 1;
            }
            let at = self.rng.below(KEYS as u64) as usize;
            let mut key = self.keys.swap_remove(at);
            let is_known = match self.rng.below(5) {
                0 | 1 => self.write(&mut key, &writers, set).await,
                _ => {
                    self.read(&key, &view).await;
                    true
                }
            };
            if is_known {
                self.keys.push(key);
            }
            tokio::time::sleep(self.rng.between(Duration::ZERO, PAUSE_MAX)).await;
        }
    }

    /// Defines and opens the feature group and its view. This fails until every node supports TTLs.
    async fn open(&self) -> Result<(Writers, View<SimTransport>, PartitionSetId), String> {
        let on_expired = match self.model.on_expired {
            OnExpired::Expire => "expire",
            OnExpired::ServeLast => "serve_last",
        };
        let text = format!(
            "kind: feature_group\nproject: shop\nname: aging\nversion: 1\nentity: item\nevent_time: event_time\nttl: {TTL_S}s\n\
             on_expired: {on_expired}\nlate_horizon: {HORIZON_S}s\nfeatures: [{{name: first, type: Int64}}, {{name: second, \
             type: Int64}}]\n---\nkind: feature_view\nproject: shop\nname: aging\nversion: 1\nentities: [item]\nfeatures:\n\
             - {{group: {GROUP}, feature: first}}\n- {{group: {GROUP}, feature: second}}\n"
        );
        let definitions = stoa_definitions::parse_definitions("aging", &text).expect("definitions of our own");
        self.client.apply(definitions, CALL_LIMIT).await.map_err(|error| error.to_string())?;
        let group = self.client.group(GROUP).await.map_err(|error| error.to_string())?;
        let view = self.client.view(GROUP).await.map_err(|error| error.to_string())?;
        let options = WriterOptions { deadline: CALL_LIMIT, session: None, ..WriterOptions::default() };
        let writer = |features: &[&str]| group.writer(features, options).map_err(|error| error.to_string());
        let writers = Writers { both: writer(&["first", "second"])?, first: writer(&["first"])? };
        Ok((writers, view, group.definition().set))
    }

    /// The true time, in microseconds since the Unix epoch.
    fn true_us(&self) -> i64 {
        WALL_BASE_US + (now() - self.shared.start).as_micros() as i64
    }

    /// Draws an event time and sequence. Most events are current, some are old or already expired, and some tie with
    /// the previous event, with a higher or lower sequence.
    fn draw_event(&mut self, last: Option<(i64, u64)>) -> (i64, u64) {
        let (second, now_us) = (1_000_000, self.true_us());
        self.next_sequence += 2 + self.rng.below(5);
        let back = |rng: &Rng, from: u64, to: u64| (from * second + rng.below((to - from) * second)) as i64;
        match (self.rng.below(10), last) {
            (0..=2, Some((time, sequence))) => {
                let below = self.rng.bernoulli_ppm(500_000);
                (time, if below { sequence - 1 } else { self.next_sequence })
            }
            (3, _) => (now_us - back(&self.rng, 4, 9), self.next_sequence),
            (4, _) => (now_us - back(&self.rng, 10, 40), self.next_sequence),
            _ => (now_us - back(&self.rng, 0, 2), self.next_sequence),
        }
    }

    /// Writes a key, and returns whether its state is still known.
    async fn write(&mut self, key: &mut Key, writers: &Writers, set: PartitionSetId) -> bool {
        let event = self.draw_event(key.last);
        let value = event.1 as i64;
        let (sets, values, writer) = match self.rng.below(10) {
            0..=1 => (PutValues::Nothing, None, &writers.both),
            2..=4 if !self.full_rows_only => (PutValues::First(value), Some(vec![Value::Int(value)]), &writers.first),
            _ => (PutValues::Both(value), Some(vec![Value::Int(value); 2]), &writers.both),
        };
        let row = WriteRow { key: vec![key.number.into()], event_time: event.0, sequence: event.1, values };
        self.shared.trace.note(format_args!("age {} {event:?} {sets:?}", key.number));
        let sent = self.true_us();
        let result = writer.write_rows(&[row]).await.map(|mut results| results.pop());
        let put = Put { event, sets, between_us: (sent, self.true_us()) };
        let result = match result {
            Ok(Some(result)) => result,
            other => {
                self.report_violation(format!("a row that fits was refused: {other:?}"));
                return false;
            }
        };
        self.shared.trace.note(format_args!("aged {} {:?}", key.number, result.result));
        let answer = match result.result {
            Ok(answer) if !answer.repeated => answer,
            Ok(_) => return false,
            Err(error) => {
                if error.class() == ErrorClass::Reject && !(self.shared.wall_clocks_jump && is_event_in_future(&error))
                {
                    self.report_violation(format!("a row that fits was refused: {error}"));
                }
                return !error.may_have_happened();
            }
        };
        key.position.raise(PartitionPosition {
            set,
            incarnation: answer.incarnation,
            partition: result.partition,
            index: answer.index,
        });
        if answer.older.is_empty() {
            key.last = Some(event);
        }
        if let Some(message) = key.key_model.apply_write(&self.model, put, !answer.older.is_empty()) {
            self.report_violation(format!("key {}: {message}", key.number));
        }
        self.shared.lock().extra.ttl_rows += 1;
        !key.key_model.is_unknown()
    }

    /// Reads a key at the position of its last write.
    async fn read(&mut self, key: &Key, view: &View<SimTransport>) {
        let level = match self.rng.below(3) {
            0 => ReadLevel::Linearizable { by: ConfirmBy::ReadIndex },
            _ => ReadLevel::default(),
        };
        let mut rows = Rows::new(&["id"]);
        rows.push(&[key.number.into()]).expect("one key column, one value");
        let at_least = Some(key.position.clone());
        let options = ReadOptions { deadline: CALL_LIMIT, at_least, level, ..ReadOptions::default() };
        let asked = self.true_us();
        let answer = match view.get(&rows, &options).await {
            Ok(answer) => answer,
            Err(error) => return self.report_violation(format!("a read that fits was refused: {error}")),
        };
        let columns: Vec<_> = answer.columns().collect();
        let status = columns[0].status(0);
        // A stale row does not show whether it is missing or has expired.
        if matches!(status, ValueStatus::Unavailable | ValueStatus::Stale) {
            return;
        }
        let age = match level {
            ReadLevel::Linearizable { .. } => Some(Duration::ZERO),
            ReadLevel::Local { .. } => answer.age(0, 0),
        };
        let shown = Shown {
            status,
            event_time: answer.event_time(0, 0),
            values: [columns[0].to_value(0), columns[1].to_value(0)],
            between_us: (asked, self.true_us()),
            age_us: age.map(|age| age.as_micros() as i64),
        };
        self.shared.trace.note(format_args!("shown {} {shown:?} {level:?}", key.number));
        {
            let mut inner = self.shared.lock();
            inner.extra.ttl_reads += 1;
            inner.extra.expired_reads += u64::from(status == ValueStatus::Expired);
        }
        if let Some(message) = key.key_model.check_read(&self.model, &shown) {
            self.report_violation(format!("key {} at {level:?}: {message}", key.number));
        }
    }

    fn report_violation(&self, message: String) {
        self.shared.lock().violations.push(Violation { checker: CHECKER, message });
    }
}

/// One writer for both features, and one for only the first.
struct Writers {
    both: stoa_client::GroupWriter<SimTransport>,
    first: stoa_client::GroupWriter<SimTransport>,
}
