//! The `repartitions` workload splits and merges partitions under writes and faults, and aborts some of these
//! operations.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::AdminError;
use stoa_protocol::{ErrorCode, PartitionSetId};

use super::{CALL_LIMIT, Shared};
use crate::checkers::Violation;
use crate::cluster::world::SimClient;
use crate::plan::Plan;
use crate::rng::Rng;

/// No partition is split once there are this many, because each costs simulation time.
const PARTITIONS_MAX: usize = 5;
/// The longest pause between two requests.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The share of operations that are aborted, in parts per million. The abort comes within an operation's typical
/// duration.
const ABORTED_PPM: u64 = 200_000;
const TYPICAL_DURATION: Duration = Duration::from_millis(600);
/// The errors that a valid request can get: the map is outdated, another operation is in progress, the cluster is being
/// upgraded, or an abort is too late.
const EXPECTED_ERRORS: [ErrorCode; 5] =
    [ErrorCode::NotFound, ErrorCode::BadRequest, ErrorCode::MoveUnderWay, ErrorCode::WrongVersion, ErrorCode::Conflict];

/// The client that splits and merges partitions.
pub struct Repartitioner {
    client: SimClient,
    shared: Shared,
    rng: Rng,
    begun: BTreeSet<PartitionSetId>,
    /// The operations whose abort was accepted.
    aborted: BTreeSet<PartitionSetId>,
}

impl Repartitioner {
    /// Creates the workload.
    pub fn new(client: SimClient, shared: Shared, plan: &Plan) -> Self {
        Self {
            client,
            shared,
            rng: Rng::new(plan.seed, "repartitioner"),
            begun: BTreeSet::new(),
            aborted: BTreeSet::new(),
        }
    }

    /// Runs until `stop` is set.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        loop {
            tokio::time::sleep(self.rng.between(Duration::from_millis(100), PAUSE_MAX)).await;
            if stop.load(Ordering::Relaxed) {
                return self;
            }
            if let Err(error) = self.request_operation().await {
                self.check(&error);
            }
        }
    }

    /// Counts the outcomes in a healed cluster.
    ///
    /// # Errors
    /// If the request fails, if an aborted operation has completed, or if any other operation has failed in a run
    /// without faults.
    pub async fn finish(self) -> Result<(), String> {
        let all = self.client.repartitions().await.map_err(|error| error.to_string())?;
        let extra = &mut self.shared.lock().extra;
        extra.splits = all.iter().filter(|repartition| repartition.sources.len() == 1).count() as u64;
        extra.merges = all.len() as u64 - extra.splits;
        let unfinished: BTreeSet<_> =
            self.begun.iter().copied().filter(|id| all.iter().all(|repartition| repartition.id != *id)).collect();
        extra.aborted_repartitions = unfinished.len() as u64;
        match unfinished.is_superset(&self.aborted) && (!self.shared.fault_free || unfinished == self.aborted) {
            true => Ok(()),
            false => {
                Err(format!("splits and merges {unfinished:?} came to nothing, and {:?} were given up", self.aborted))
            }
        }
    }

    async fn request_operation(&mut self) -> Result<(), AdminError> {
        self.client.repartitions().await?;
        let partitions: Vec<_> = self.client.map().partitions_in_use().map(|partition| partition.id).collect();
        let begun = match partitions.len() {
            count @ 2.. if count >= PARTITIONS_MAX || self.rng.bernoulli_ppm(450_000) => {
                self.client.merge(*self.rng.pick(&partitions[..count - 1]), CALL_LIMIT).await?
            }
            _ => self.client.split(*self.rng.pick(&partitions), CALL_LIMIT).await?,
        };
        self.shared.trace.note(format_args!("begun {begun:?}"));
        self.begun.insert(begun.id);
        if self.rng.bernoulli_ppm(ABORTED_PPM) {
            tokio::time::sleep(self.rng.between(Duration::ZERO, TYPICAL_DURATION)).await;
            self.client.abort_repartition(begun.id, CALL_LIMIT).await?;
            self.shared.trace.note(format_args!("given up {}", begun.id));
            self.aborted.insert(begun.id);
        }
        Ok(())
    }

    fn check(&self, error: &AdminError) {
        self.shared.trace.note(format_args!("no split or merge: {error}"));
        if let AdminError::Rejected { error: refusal, .. } = error
            && !refusal.refusal().is_some_and(|body| EXPECTED_ERRORS.contains(&body.code))
        {
            let message = format!("an honest request was refused: {error}");
            self.shared.lock().violations.push(Violation { checker: "what fits is taken", message });
        }
    }
}
