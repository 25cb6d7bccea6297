//! The `follower` workload consumes the change stream of the shared feature group. It reads for a while, saves its
//! position, disconnects, and later resumes from the encoded position.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::{After, Change, ChangePosition, Changes, ChangesError};
use stoa_protocol::Wire;

use super::{CALL_LIMIT, Inner, NAME, Shared};
use crate::checkers::Violation;
use crate::checkers::change_stream::CHECKER;
use crate::cluster::world::SimClient;
use crate::environment::clock::now;
use crate::environment::net::SimTransport;
use crate::plan::{Moves, Plan};
use crate::rng::Rng;

/// The name of the checker that reports unjustified gaps.
const LOG_RETAINED: &str = "logs are held for followers";
const FOLLOWER: &str = "history";
/// The choices for the retention limit: less than is written during an absence, or more.
const RETENTION_BYTES: [u64; 3] = [2 << 10, ENOUGH_BYTES, ENOUGH_BYTES];
const ENOUGH_BYTES: u64 = 1 << 20;
/// The longest time for which the consumer stays connected or disconnected.
const PHASE_MAX: Duration = Duration::from_secs(6);
const WAIT: Duration = Duration::from_millis(200);

/// A registered change stream consumer.
pub struct ChangeConsumer {
    client: SimClient,
    shared: Shared,
    rng: Rng,
    retention_bytes: u64,
    /// Whether gaps are violations: the retention is sufficient, and no replica restarts from a snapshot.
    misses_nothing: bool,
    kept: Option<Vec<u8>>,
}

impl ChangeConsumer {
    /// Creates the consumer. It registers when it starts.
    pub fn new(client: SimClient, shared: Shared, plan: &Plan) -> Self {
        let rng = Rng::new(plan.seed, "follower");
        let retention_bytes = *rng.pick(&RETENTION_BYTES);
        let misses_nothing =
            retention_bytes == ENOUGH_BYTES && shared.fault_free && plan.moves == Moves::None && !plan.placement;
        Self { client, shared, rng, retention_bytes, misses_nothing, kept: None }
    }

    /// Runs until `stop` is set.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        let continues = |end| !stop.load(Ordering::Relaxed) && now() < end;
        while !stop.load(Ordering::Relaxed) {
            let end = now() + self.rng.between(WAIT, PHASE_MAX);
            if let Some(mut changes) = self.open().await {
                while continues(end) {
                    self.take(&mut changes).await;
                }
                self.kept = Some(changes.position().to_bytes());
                let _may_be_lost = self.client.acknowledge_changes(FOLLOWER, changes.position(), WAIT).await;
            }
            let end = now() + self.rng.between(WAIT, PHASE_MAX);
            while continues(end) {
                tokio::time::sleep(WAIT).await;
            }
        }
        self
    }

    /// Consumes the rest of the stream in a healed cluster, and checks it as a whole.
    ///
    /// # Errors
    /// If the consumer does not catch up within `limit`.
    pub async fn finish(self, limit: Duration) -> Result<(), String> {
        if self.kept.is_none() {
            return Ok(());
        }
        let end = now() + limit;
        let mut changes = self.open().await.ok_or("the follower cannot open its stream")?;
        let map = self.client.map();
        let in_use: Vec<_> = map.partitions_in_use().map(|partition| partition.id).collect();
        while !self.shared.lock().change_stream.is_covered_by(changes.position(), &in_use) {
            if now() > end {
                return Err(format!("the follower stays at {:?}", changes.position()));
            }
            self.take(&mut changes).await;
        }
        let Inner { change_stream, history, violations, .. } = &mut *self.shared.lock();
        violations.extend(change_stream.check_end(history).map(|message| Violation { checker: CHECKER, message }));
        Ok(())
    }

    async fn open(&self) -> Option<Changes<SimTransport>> {
        if let Some(kept) = &self.kept {
            let position = ChangePosition::from_bytes(kept).expect("these are the bytes of one");
            return self.client.changes(NAME, After::Position(position)).await.ok();
        }
        self.client.register_consumer(NAME, FOLLOWER, self.retention_bytes, CALL_LIMIT).await.ok()?;
        let changes = self.client.changes(NAME, After::Now).await.ok()?;
        self.shared.lock().change_stream.begin(changes.position());
        Some(changes)
    }

    async fn take(&self, changes: &mut Changes<SimTransport>) {
        match changes.next(WAIT).await {
            Ok(Some(change)) => self.check(&change),
            Ok(None) | Err(ChangesError::Unavailable(_) | ChangesError::Group(_)) => {}
            Err(error) => {
                self.shared.lock().violations.push(Violation { checker: CHECKER, message: error.to_string() })
            }
        }
    }

    fn check(&self, change: &Change) {
        let Inner { change_stream, history, violations, extra, .. } = &mut *self.shared.lock();
        violations.extend(change_stream.check(history, change).map(|message| Violation { checker: CHECKER, message }));
        if let Change::Batch { partition, batch } = change {
            self.shared.trace.note(format_args!("followed {partition} at {}", batch.index));
            extra.consumed_batches += 1;
        } else {
            self.shared.trace.note(format_args!("followed {change:?}"));
            extra.gaps += 1;
            violations.extend(
                self.misses_nothing.then(|| Violation { checker: LOG_RETAINED, message: format!("{change:?}") }),
            );
        }
    }
}
