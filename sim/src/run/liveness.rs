//! Checks liveness. Soon after healing, every partition must have a leader, serve linearizable reads, accept a write
//! and serve reads from every zone. All replicas must be equal, including those of the metadata group and all copies of
//! the metadata.
//!
//! The linearizable reads come first and serve as an audit, because newer writes could hide a lost row.

use std::time::Duration;

use stoa_client::{ConfirmBy, ReadLevel};
use tokio::time::Instant;

use super::{AUDIT_ROWS, POLL};
use crate::cluster::placement::converge;
use crate::cluster::world::{SimClient, World, ZONES};
use crate::environment::clock::now;
use crate::model::history::RequiredWrites;
use crate::workload::{CALL_LIMIT, Shared, Worker};

/// The cluster must recover within this time after healing.
pub const LIVENESS_LIMIT: Duration = Duration::from_secs(10);

/// Waits until the cluster has recovered. Returns the time from `healed` until every partition had accepted a write,
/// and the time until full recovery. An error says what did not recover in time.
pub(crate) async fn await_recovery(
    world: &mut World,
    shared: &Shared,
    clients: &[SimClient],
    healed: Instant,
) -> Result<(Duration, Duration), String> {
    let mut prober = Worker::open(clients.len(), &clients[0], shared, &world.plan).await?;
    audit(world, shared, &mut prober, healed).await?;
    let keys: Vec<i64> = (0..world.plan.keys).collect();
    // The keys span all partitions, so a call fails if any partition rejects a write or a read.
    while !world.pass_while(prober.write_keys(&keys)).await {
        in_time(healed, || format!("not every partition takes writes: {}", world.describe_replicas()))?;
        world.pass(POLL).await;
    }
    let writable = now() - healed;
    // A zone that has lost a node cannot serve reads until the planner has repaired it.
    converge(world, healed).await?;
    let repaired = if world.plan.placement { now() } else { healed };
    for (number, (zone, client)) in ZONES.iter().zip(clients).enumerate() {
        let mut reader = Worker::open(clients.len() + 1, client, shared, &world.plan).await?;
        // Confine the client to its zone. It would otherwise fall back to another zone and hide the failure.
        let zone_rules = world.confine_to_zone(number);
        while !world.pass_while(reader.read_at(&keys, RequiredWrites::Any, ReadLevel::default(), CALL_LIMIT)).await {
            in_time(repaired, || format!("not every partition serves reads from zone {zone}"))?;
            world.pass(POLL).await;
        }
        world.remove_rules(zone_rules);
    }
    while let Some(reason) = world
        .unfinished_move()
        .or_else(|| world.outdated_node())
        .or_else(|| world.leaderless_group())
        .or_else(|| world.unconverged_replica())
    {
        in_time(repaired, || format!("replicas are not equal: {reason}; {}", world.describe_replicas()))?;
        world.pass(POLL).await;
    }
    world.compare();
    in_time(repaired, || "all is well, and too late".into())?;
    Ok((writable, now() - healed))
}

/// Reads every key that was ever written, including those of loads. The reads are linearizable, so replicas need not
/// have converged yet.
async fn audit(world: &mut World, shared: &Shared, prober: &mut Worker, healed: Instant) -> Result<(), String> {
    let level = ReadLevel::Linearizable { by: ConfirmBy::ReadIndex };
    for some in shared.keys_written().chunks(AUDIT_ROWS) {
        while !world.pass_while(prober.read_at(some, RequiredWrites::All, level, CALL_LIMIT)).await {
            in_time(healed, || format!("not every partition serves strong reads: {}", world.describe_replicas()))?;
            world.pass(POLL).await;
        }
    }
    Ok(())
}

fn in_time(healed: Instant, message: impl FnOnce() -> String) -> Result<(), String> {
    match now() - healed > LIVENESS_LIMIT {
        true => Err(format!("{LIVENESS_LIMIT:?} after all was healed, {}", message())),
        false => Ok(()),
    }
}
