//! Somebody who splits and merges partitions while clients work and faults strike, and gives some of that up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::AdminError;
use stoa_protocol::{ErrorCode, PartitionSetId};

use super::{CALL_LIMIT, Shared};
use crate::chance::Chance;
use crate::judges::Broken;
use crate::plan::Plan;
use crate::world::SimClient;

/// Partitions at which none is split: each costs a run its time.
const PARTITIONS_MAX: usize = 5;
/// Between two requests, at the most.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How many in a million are given up, and within which time: as long as one takes.
const GIVEN_UP_PPM: u64 = 200_000;
const TAKES: Duration = Duration::from_millis(600);
/// What an honest request may be refused with: the map is old, another one is under way, the cluster is being upgraded, or it is too late.
const FITTING: [ErrorCode; 5] =
    [ErrorCode::NotFound, ErrorCode::BadRequest, ErrorCode::MoveUnderWay, ErrorCode::WrongVersion, ErrorCode::Conflict];

/// Somebody who splits and merges.
pub struct Repartitioner {
    client: SimClient,
    shared: Shared,
    chance: Chance,
    begun: BTreeSet<PartitionSetId>,
    /// Those whose end was taken.
    aborted: BTreeSet<PartitionSetId>,
}

impl Repartitioner {
    /// One who has asked for nothing yet.
    pub fn new(client: SimClient, shared: Shared, plan: &Plan) -> Self {
        Self {
            client,
            shared,
            chance: Chance::new(plan.seed, "repartitioner"),
            begun: BTreeSet::new(),
            aborted: BTreeSet::new(),
        }
    }

    /// Works until it is told to stop.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        loop {
            tokio::time::sleep(self.chance.between(Duration::from_millis(100), PAUSE_MAX)).await;
            if stop.load(Ordering::Relaxed) {
                return self;
            }
            if let Err(error) = self.one().await {
                self.judge(&error);
            }
        }
    }

    /// Counts what came of it, in a cluster that is whole.
    ///
    /// # Errors
    /// If that cannot be asked, or one has switched that was given up, or in a calm cluster one has not that was not.
    pub async fn finish(self) -> Result<(), String> {
        let all = self.client.repartitions().await.map_err(|error| error.to_string())?;
        let extra = &mut self.shared.lock().extra;
        extra.splits = all.iter().filter(|of| of.sources.len() == 1).count() as u64;
        extra.merges = all.len() as u64 - extra.splits;
        let given_up: BTreeSet<_> = self.begun.iter().copied().filter(|id| all.iter().all(|of| of.id != *id)).collect();
        extra.given_up = given_up.len() as u64;
        match given_up.is_superset(&self.aborted) && (!self.shared.calm || given_up == self.aborted) {
            true => Ok(()),
            false => {
                Err(format!("splits and merges {given_up:?} came to nothing, and {:?} were given up", self.aborted))
            }
        }
    }

    async fn one(&mut self) -> Result<(), AdminError> {
        self.client.repartitions().await?;
        let partitions: Vec<_> = self.client.map().partitions_in_use().map(|of| of.id).collect();
        let begun = match partitions.len() {
            count @ 2.. if count >= PARTITIONS_MAX || self.chance.hits(450_000) => {
                self.client.merge(*self.chance.pick(&partitions[..count - 1]), CALL_LIMIT).await?
            }
            _ => self.client.split(*self.chance.pick(&partitions), CALL_LIMIT).await?,
        };
        self.shared.trace.note(format_args!("begun {begun:?}"));
        self.begun.insert(begun.id);
        if self.chance.hits(GIVEN_UP_PPM) {
            tokio::time::sleep(self.chance.between(Duration::ZERO, TAKES)).await;
            self.client.abort_repartition(begun.id, CALL_LIMIT).await?;
            self.shared.trace.note(format_args!("given up {}", begun.id));
            self.aborted.insert(begun.id);
        }
        Ok(())
    }

    fn judge(&self, error: &AdminError) {
        self.shared.trace.note(format_args!("no split or merge: {error}"));
        if let AdminError::Rejected { error: refusal, .. } = error
            && !refusal.refusal().is_some_and(|body| FITTING.contains(&body.code))
        {
            let what = format!("an honest request was refused: {error}");
            self.shared.lock().broken.push(Broken { judge: "what fits is taken", what });
        }
    }
}
