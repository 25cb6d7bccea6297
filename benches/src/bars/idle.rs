//! What a node costs that nobody asks. Its CPU is measured before anything else runs; then it stays, for its memory, beside the other bars.
#![allow(clippy::disallowed_methods)] // a measurement is in true time

use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::judge::repeat;
use super::parts::{Bar, part, row};
use super::plan::Plan;
use super::quiet::{FEW, SETTLE};
use super::resident::{program_bytes, resident_bytes};
use crate::cpu;
use crate::fixture::{Fixture, FixtureOptions};
use crate::machine::{Cores, Place};
use crate::report::model::Row;

/// What the row is about.
pub const TITLE: &str = "an idle node with 64 partitions";
const PARTITIONS: u64 = 64;

/// A cluster that is left alone.
pub struct Idle {
    fixture: Fixture,
    since: Instant,
    /// The largest share of a core that a node took.
    core: f64,
    /// One of the same age with few partitions.
    few: Fixture,
    /// Bytes of a node at first.
    bytes: f64,
}

impl Idle {
    /// Starts it, and measures its CPU.
    pub async fn begin(plan: Plan, cores: &Cores) -> anyhow::Result<Self> {
        let few = Fixture::start(FixtureOptions::new(FEW), cores).await?;
        let fixture = Fixture::start(FixtureOptions::new(PARTITIONS), cores).await?;
        sleep(SETTLE).await;
        let bytes = mean(&fixture, resident_bytes)?;
        let cpu_of =
            || fixture.processes()?.into_iter().map(cpu::of_process).collect::<anyhow::Result<Vec<Duration>>>();
        let (since, before) = (Instant::now(), cpu_of()?);
        sleep(plan.idle().0).await;
        let most = cpu_of()?.into_iter().zip(before).map(|(after, before)| after - before).max().unwrap_or_default();
        let core = most.div_duration_f64(since.elapsed());
        // From here on they take the core that is free.
        [few.processes()?, fixture.processes()?]
            .concat()
            .into_iter()
            .try_for_each(|node| cores.place(node, Place::All))?;
        Ok(Self { core, fixture, few, since, bytes })
    }

    /// Waits until it has had its time, and judges it.
    pub async fn end(mut self, plan: Plan) -> anyhow::Result<Row> {
        sleep_until(self.since + plan.idle().1).await;
        let (last, few) = (mean(&self.fixture, resident_bytes)?, mean(&self.few, resident_bytes)?);
        let of_program = mean(&self.fixture, program_bytes)? - mean(&self.few, program_bytes)?;
        self.few.cluster.stop().await;
        self.fixture.cluster.stop().await;
        let [each, with_program] =
            [last - few - of_program, last - few].map(|bytes| bytes / (PARTITIONS - FEW) as f64 / 1024.0);
        let parts = vec![
            part("CPU of a node", self.core * 100.0, "%", (Bar::Below, 1.0, "% of a core")),
            part("memory of a partition", each, "KiB", (Bar::Below, 100.0, "KiB")),
        ];
        let [few, first, last] = [few, self.bytes, last].map(|bytes| bytes / f64::from(1 << 20));
        let minutes = self.since.elapsed().as_secs() / 60;
        let note = format!(
            "A node has {first:.1} MiB resident at first and {last:.1} after {minutes} minutes; one with {FEW} partitions has {few:.1} then. \
             Pages of the program are left out of the difference; with them it is {with_program:.1} KiB a partition."
        );
        Ok(Row { notes: vec![note], ..row("IDLE", TITLE, &repeat("IDLE"), parts) })
    }
}

fn mean(fixture: &Fixture, bytes: fn(u32) -> anyhow::Result<u64>) -> anyhow::Result<f64> {
    let nodes = fixture.processes()?;
    Ok(nodes.iter().map(|node| bytes(*node)).sum::<anyhow::Result<u64>>()? as f64 / nodes.len() as f64)
}
