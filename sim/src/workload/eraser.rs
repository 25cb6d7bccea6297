//! Writes a unique value, erases its key and requests a purge, again and again. Once the cluster reports a purge as
//! finished, no member's disk may hold the value, even after a power loss.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::{WriteRow, WriterOptions};
use stoa_protocol::erasure::ErasurePlanRequest;
use stoa_protocol::{NodeId, Value};
use tokio::sync::watch;

use super::{CALL_LIMIT, Shared};
use crate::checkers::Violation;
use crate::cluster::machine::PURGE_PERIOD;
use crate::cluster::world::{SimClient, World};
use crate::environment::clock::{WALL_BASE_US, now};
use crate::environment::disk::SimDisk;
use crate::plan::FaultKind;
use crate::rng::Rng;

/// The checker's name.
pub const CHECKER: &str = "a purge leaves no erased value";
pub(super) const ENTITY: &str = "person";
const GROUP: &str = "shop/persons@1";
const DEFINITIONS: &str = "
{kind: entity, name: person, keys: [{name: person_id, type: Int64}]}
---
{kind: feature_group, project: shop, name: persons, version: 1, entity: person, event_time: at,
 features: [{name: secret, type: String}]}
";
/// Rows that are never erased, so that snapshots have a base to reuse.
const OTHER_ROWS: i64 = 100;
const POLL: Duration = Duration::from_millis(100);
/// Long enough for a value to reach a snapshot.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// The client, and the disks that it searches.
pub struct Eraser {
    client: SimClient,
    shared: Shared,
    rng: Rng,
    disks: Vec<(NodeId, watch::Receiver<SimDisk>)>,
    key: i64,
    step: Step,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Write,
    Erase,
    Await,
}

impl Eraser {
    /// Creates the workload.
    pub fn new(client: SimClient, shared: Shared, world: &World) -> Self {
        // An old disk image brings values back.
        let machines = world.machines.iter().filter(|_| !world.plan.faults.contains(&FaultKind::OldDisk));
        let disks = machines.map(|machine| (NodeId(machine.id()), machine.current_disk.subscribe())).collect();
        Self { client, shared, rng: Rng::new(world.plan.seed, "eraser"), disks, key: 0, step: Step::Write }
    }

    /// Runs until `stop` is set.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        while !stop.load(Ordering::Relaxed) {
            self.advance().await;
        }
        self
    }

    /// Completes the last erasure in a healed cluster.
    ///
    /// # Errors
    /// If its purge does not finish in time.
    pub async fn finish(mut self) -> Result<(), String> {
        let end = now() + 2 * PURGE_PERIOD;
        while self.step != Step::Write {
            if now() > end {
                return Err(format!("an erasure is stuck at {:?}: {:?}", self.step, self.client.purge_status().await));
            }
            self.advance().await;
        }
        Ok(())
    }

    async fn advance(&mut self) {
        let next = match self.step {
            Step::Write => self.write().await.map(|()| Step::Erase),
            Step::Erase => self.erase().await.map(|()| Step::Await),
            Step::Await => self.check().await.map(|()| Step::Write),
        };
        self.key += i64::from(next == Some(Step::Write));
        self.step = next.unwrap_or(self.step);
        tokio::time::sleep(if next == Some(Step::Erase) { self.rng.between(POLL, PAUSE_MAX) } else { POLL }).await;
    }

    async fn write(&self) -> Option<()> {
        let definitions = stoa_definitions::parse_definitions("persons", DEFINITIONS).expect("they are valid");
        self.client.apply(definitions, CALL_LIMIT).await.ok()?;
        let row = |key: i64| WriteRow {
            key: vec![key.into()],
            event_time: WALL_BASE_US,
            sequence: 0,
            values: Some(vec![Value::String(secret(key))]),
        };
        let rows = Vec::from_iter((-OTHER_ROWS..0).filter(|_| self.key == 0).chain([self.key]).map(row));
        let options = WriterOptions { deadline: CALL_LIMIT, session: None, ..WriterOptions::default() };
        let writer = self.client.group(GROUP).await.ok()?.writer(&["secret"], options).ok()?;
        writer.write_rows(&rows).await.ok()?.iter().all(|batch| batch.result.is_ok()).then_some(())
    }

    async fn erase(&self) -> Option<()> {
        let request = ErasurePlanRequest { entity: ENTITY.into(), excluded: Vec::new() };
        let done = self.client.forget(&request, &[vec![self.key.into()]]).await.ok()?;
        done.groups.iter().all(|group| group.error.is_none()).then_some(())?;
        let salt = self.client.export_erasures(|_| true).await.ok()?.first()?.list.salt;
        self.client.start_purge(salt).await.ok()
    }

    async fn check(&self) -> Option<()> {
        let purges = self.client.purge_status().await.ok()?.purges;
        (purges.running.is_none() && !purges.is_requested).then_some(())?;
        self.client.repartitions().await.ok()?;
        self.shared.trace.note(format_args!("purged {}", self.key));
        self.shared.lock().extra.purges += 1;
        let (map, secret) = (self.client.map(), secret(self.key));
        for (node, disk) in self.disks.iter().filter(|(node, _)| map.node(*node).is_some()) {
            for disk in [disk.borrow().clone(), disk.borrow().after_power_loss()] {
                let holds = |bytes: Vec<u8>| bytes.windows(secret.len()).any(|some| some == secret.as_bytes());
                if let Some(path) = disk.paths().into_iter().find(|path| holds(disk.bytes(path))) {
                    let message = format!("node {node} has {secret} in {}", path.display());
                    self.shared.lock().violations.push(Violation { checker: CHECKER, message });
                }
            }
        }
        Some(())
    }
}

fn secret(key: i64) -> String {
    format!("<secret {key}>")
}
