//! IDLE: the cost of a node that receives no requests.
//!
//! Its CPU use is measured before anything else runs. It then keeps running during the other targets, and its memory is
//! measured last.
#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::evaluate::repeat_command;
use super::idle_partitions::{FEW_PARTITIONS, SETTLE};
use super::plan::Plan;
use super::results::{Bound, part, row};
use crate::harness::fixture::{Fixture, FixtureOptions};
use crate::host::machine::{Cores, Place};
use crate::host::memory::{program_bytes, resident_bytes};
use crate::host::usage;
use crate::report::model::Row;

pub const TITLE: &str = "an idle node with 64 partitions";
const PARTITIONS: u64 = 64;

/// A cluster without rows or requests.
pub struct IdleCluster {
    fixture: Fixture,
    since: Instant,
    /// The highest CPU use of a node, as a fraction of a core.
    core: f64,
    /// A cluster of the same age with few partitions, as the baseline for memory.
    few: Fixture,
    /// The mean resident bytes of a node at the start.
    bytes: f64,
}

impl IdleCluster {
    /// Starts both clusters and measures CPU use.
    pub async fn begin(plan: Plan, cores: &Cores) -> anyhow::Result<Self> {
        let few = Fixture::start(FixtureOptions::new(FEW_PARTITIONS), cores).await?;
        let fixture = Fixture::start(FixtureOptions::new(PARTITIONS), cores).await?;
        sleep(SETTLE).await;
        let bytes = mean(&fixture, resident_bytes)?;
        let cpu_of =
            || fixture.processes()?.into_iter().map(usage::cpu_time).collect::<anyhow::Result<Vec<Duration>>>();
        let (since, before) = (Instant::now(), cpu_of()?);
        sleep(plan.idle().0).await;
        let most = cpu_of()?.into_iter().zip(before).map(|(after, before)| after - before).max().unwrap_or_default();
        let core = most.div_duration_f64(since.elapsed());
        // From now on, let the nodes run on whichever core is free.
        [few.processes()?, fixture.processes()?]
            .concat()
            .into_iter()
            .try_for_each(|node| cores.place(node, Place::All))?;
        Ok(Self { core, fixture, few, since, bytes })
    }

    /// Waits for the rest of the idle period, measures memory and evaluates the target.
    pub async fn end(mut self, plan: Plan) -> anyhow::Result<Row> {
        sleep_until(self.since + plan.idle().1).await;
        let (last, few) = (mean(&self.fixture, resident_bytes)?, mean(&self.few, resident_bytes)?);
        let of_program = mean(&self.fixture, program_bytes)? - mean(&self.few, program_bytes)?;
        self.few.cluster.stop().await;
        self.fixture.cluster.stop().await;
        let [each, with_program] =
            [last - few - of_program, last - few].map(|bytes| bytes / (PARTITIONS - FEW_PARTITIONS) as f64 / 1024.0);
        let parts = vec![
            part("CPU of a node", self.core * 100.0, "%", (Bound::Below, 1.0, "% of a core")),
            part("memory of a partition", each, "KiB", (Bound::Below, 100.0, "KiB")),
        ];
        let [few, first, last] = [few, self.bytes, last].map(|bytes| bytes / f64::from(1 << 20));
        let minutes = self.since.elapsed().as_secs() / 60;
        let note = format!(
            "A node has {first:.1} MiB resident at first and {last:.1} after {minutes} minutes; one with {FEW_PARTITIONS} partitions has {few:.1} then. \
             Pages of the program are left out of the difference; with them it is {with_program:.1} KiB a partition."
        );
        Ok(Row { notes: vec![note], ..row("IDLE", TITLE, &repeat_command("IDLE"), parts) })
    }
}

fn mean(fixture: &Fixture, bytes: fn(u32) -> anyhow::Result<u64>) -> anyhow::Result<f64> {
    let nodes = fixture.processes()?;
    Ok(nodes.iter().map(|node| bytes(*node)).sum::<anyhow::Result<u64>>()? as f64 / nodes.len() as f64)
}
