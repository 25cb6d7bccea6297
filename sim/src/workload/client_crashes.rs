//! The `mortal` workload crashes clients at arbitrary points and replaces them. A replacement has new connections and
//! writer sessions, and knows nothing of the writes in flight, which may have been applied or may be applied later.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Shared, Worker};
use crate::cluster::world::ClientFactory;
use crate::plan::Plan;
use crate::rng::Rng;

/// The minimum and maximum lifetime of a client.
const LIFETIME: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(8));
/// The pause between a new client's attempts to connect and open the feature group.
const PAUSE: Duration = Duration::from_millis(50);
/// Each replacement's client ID is this much higher than its predecessor's. It needs its own ID because its reads need
/// not see the predecessor's writes.
pub(super) const REPLACEMENT_ID_STRIDE: usize = 1_000;

/// Runs `worker` as client `number`, and replaces it after each crash until `stop` is set. Returns the last worker, if
/// one is alive.
pub async fn work_with_crashes(
    client_factory: ClientFactory,
    number: usize,
    worker: Worker,
    shared: Shared,
    plan: Plan,
    stop: Arc<AtomicBool>,
) -> Option<Worker> {
    let rng = Rng::new(plan.seed, &format!("lives of {number}"));
    let mut id = number;
    let mut worker = Some((None, worker));
    while !stop.load(Ordering::Relaxed) {
        let Some((client, current)) = worker.take() else {
            let Ok(client) = client_factory.client(number, id / REPLACEMENT_ID_STRIDE).await else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            match Worker::open(id, &client, &shared, &plan).await {
                Ok(current) => worker = Some((Some(client), current)),
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
            continue;
        };
        // Dropping the future is the crash: none of the client's code runs afterwards.
        let lifetime = rng.between(LIFETIME.0, LIFETIME.1);
        if let Ok(worker) = tokio::time::timeout(lifetime, current.work(stop.clone())).await {
            return Some(worker);
        }
        drop(client);
        shared.record_crash(id);
        id += REPLACEMENT_ID_STRIDE;
    }
    None
}
