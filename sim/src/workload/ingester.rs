//! Competing workers that ingest two streams into aggregates, as Kafka workers do during a rebalance. They crash in the
//! middle of writes and continue from old checkpoints. In the end, every event must have been counted exactly once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use stoa_client::{ConfirmBy, Group, Origin, ReadLevel, ReadOptions, Rows, StreamEvent, ValueStatus};
use stoa_protocol::{Value, Wire};
use xxhash_rust::xxh3::xxh3_64;

use super::{CALL_LIMIT, Shared};
use crate::checkers::Violation;
use crate::cluster::world::SimClient;
use crate::environment::clock::{WALL_BASE_US, now};
use crate::environment::net::SimTransport;
use crate::rng::Rng;

/// The checker's name.
pub const CHECKER: &str = "each event is counted once";
pub(super) const GROUP: &str = "shop/events@1";
const DEFINITIONS: &str = "
{kind: feature_group, project: shop, name: events, version: 1, entity: item, features: [{name: amount, type: Int64}],
 aggregates: [{name: events, function: count, window: 360d}, {name: total, function: sum, of: amount, window: 360d}]}
---
{kind: feature_view, project: shop, name: events, version: 1, entities: [item],
 features: [{group: shop/events@1, feature: events}, {group: shop/events@1, feature: total}]}
";
const KEYS: i64 = 12;
const STREAMS: usize = 2;
const ROUND_EVENTS_MAX: u64 = 8;
const PAUSE_MAX: Duration = Duration::from_millis(400);
const DAY_US: i64 = 86_400_000_000;

/// The workers and their checkpoints.
pub struct Ingester {
    client: SimClient,
    shared: Shared,
    rng: Rng,
    checkpoints: [AtomicU64; STREAMS],
    /// No event from these offsets on was ever sent.
    ends: [AtomicU64; STREAMS],
}

/// The key, time and amount of an event. Times are out of order, and far enough from both ends of the window for any
/// clock fault.
fn event(stream: usize, offset: u64) -> (i64, i64, i64) {
    let random = (xxh3_64(&(stream as u64, offset).to_bytes()) >> 32) as i64;
    (random % KEYS, WALL_BASE_US - (30 + random % 19) * DAY_US, random)
}

impl Ingester {
    /// Creates the workload, with both streams at offset 0.
    pub fn new(client: SimClient, shared: Shared, seed: u64) -> Self {
        Self {
            client,
            shared,
            rng: Rng::new(seed, "ingester"),
            checkpoints: Default::default(),
            ends: Default::default(),
        }
    }

    /// Runs until `stop` is set.
    pub async fn work(self, stop: Arc<AtomicBool>) -> Self {
        while !stop.load(Ordering::Relaxed) {
            match self.open().await {
                Some(group) => _ = tokio::join!(biased; self.worker(&group, &stop), self.worker(&group, &stop)),
                None => tokio::time::sleep(CALL_LIMIT).await,
            }
        }
        self
    }

    /// Completes the streams in a healed cluster, and checks the aggregates.
    ///
    /// # Errors
    /// If they cannot be written or read within the limit.
    pub async fn finish(self, limit: Duration) -> Result<(), String> {
        let (end, ends) = (now() + limit, load(&self.ends));
        while ends != [0; STREAMS] && self.check(ends).await.is_none() {
            if now() > end {
                return Err("the aggregates cannot be written or read at the end".into());
            }
            tokio::time::sleep(PAUSE_MAX).await;
        }
        Ok(())
    }

    async fn open(&self) -> Option<Group<SimTransport>> {
        let definitions = stoa_definitions::parse_definitions("events", DEFINITIONS).expect("they are valid");
        self.client.apply(definitions, CALL_LIMIT).await.ok()?;
        self.client.group(GROUP).await.ok()
    }

    async fn worker(&self, group: &Group<SimTransport>, stop: &AtomicBool) {
        let mut from = load(&self.checkpoints);
        while !stop.load(Ordering::Relaxed) {
            let to = from.map(|offset| offset + self.rng.below(ROUND_EVENTS_MAX));
            raise(&self.ends, to);
            let lifetime = if self.rng.bernoulli_ppm(150_000) {
                self.rng.between(Duration::ZERO, Duration::from_millis(10))
            } else {
                CALL_LIMIT
            };
            from = match stoa_env::timeout(lifetime, self.write(group, from, to)).await {
                Ok(Some(())) => to,
                _ => load(&self.checkpoints),
            };
            if self.rng.bernoulli_ppm(300_000) {
                raise(&self.checkpoints, from);
            }
            tokio::time::sleep(self.rng.between(Duration::ZERO, PAUSE_MAX)).await;
        }
    }

    async fn write(&self, group: &Group<SimTransport>, from: [u64; STREAMS], to: [u64; STREAMS]) -> Option<()> {
        let mut writer = group.stream_writer(CALL_LIMIT).expect("the group has aggregates");
        for stream in 0..STREAMS {
            for offset in from[stream]..to[stream] {
                let ((key, event_time, amount), origin) =
                    (event(stream, offset), Origin { stream: stream as u64, offset });
                let (key, values) = (&group.key(&[key.into()]).expect("it is an integer"), &[Value::Int(amount)]);
                writer
                    .push(StreamEvent { origin, key, event_time, sequence: 0, features: &[0], values })
                    .expect("it fits");
            }
        }
        let skipped = writer.flush().await.ok();
        self.shared.trace.note(format_args!("ingested {from:?} to {to:?}, skipped {skipped:?}"));
        self.shared.lock().extra.repeated_events += skipped? as u64;
        Some(())
    }

    async fn check(&self, ends: [u64; STREAMS]) -> Option<()> {
        self.write(&self.client.group(GROUP).await.ok()?, load(&self.checkpoints), ends).await?;
        let mut keys = Rows::new(&["id"]);
        (0..KEYS).for_each(|key| keys.push(&[key.into()]).expect("there is one key column"));
        let level = ReadLevel::Linearizable { by: ConfirmBy::ReadIndex };
        let options = ReadOptions { deadline: CALL_LIMIT, level, ..ReadOptions::default() };
        let answer = self.client.view(GROUP).await.ok()?.get(&keys, &options).await.ok()?;
        let columns = ["events", "total"].map(|name| answer.column(name).expect("the view has it"));
        let mut expected = [[0; 2]; KEYS as usize];
        for (key, _, amount) in (0..STREAMS).flat_map(|stream| (0..ends[stream]).map(move |at| event(stream, at))) {
            let [count, sum] = &mut expected[key as usize];
            (*count, *sum) = (*count + 1, *sum + amount);
        }
        for (key, expected) in expected.into_iter().enumerate() {
            (columns[0].status(key) != ValueStatus::Unavailable).then_some(())?;
            let found =
                columns.each_ref().map(|column| if let Value::Int(value) = column.to_value(key) { value } else { 0 });
            if found != expected {
                let message = format!("key {key} has the count and sum {found:?} instead of {expected:?}");
                self.shared.lock().violations.push(Violation { checker: CHECKER, message });
            }
        }
        Some(())
    }
}

fn load(offsets: &[AtomicU64; STREAMS]) -> [u64; STREAMS] {
    offsets.each_ref().map(|offset| offset.load(Ordering::Relaxed))
}

fn raise(offsets: &[AtomicU64; STREAMS], to: [u64; STREAMS]) {
    offsets.iter().zip(to).for_each(|(offset, to)| _ = offset.fetch_max(to, Ordering::Relaxed));
}
