//! `stoa-bench aggregates`: reads of twelve aggregates with full windows, against plain features and Redis.

mod sorted_sets;
mod workload;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use clap::{Args, value_parser};

use self::sorted_sets::SortedSets;
use self::workload::{Events, Table};
pub use self::workload::{add_aggregates, times_of_all_tiles};
use crate::baselines::redis::{Durability, Redis};
use crate::harness::fixture::{Fixture, FixtureOptions};
use crate::host::machine::{self, Cores};
use crate::host::process::{interruptible, log_progress};
use crate::loadgen::measure::{Measurement, Repetitions, closed};
use crate::report::targets::{Target, print_targets};

const CALLERS: usize = 16;

/// Measures reads of window aggregates.
#[derive(Debug, Args)]
pub struct AggregatesBench {
    /// Number of keys. Each has an event in every tile.
    #[arg(long, default_value_t = 50_000, value_parser = value_parser!(u64).range(200..=1_000_000))]
    keys: u64,
    /// Seconds to measure each repetition.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of interleaved repetitions.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..=20))]
    repetitions: u64,
}

impl AggregatesBench {
    /// Prints the results. Exit status 1 if a target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let measure =
            Fixture::with(FixtureOptions::default(), &cores, async |fixture| self.measure(fixture, &cores).await);
        let all =
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interruptible(measure))?;
        for (name, side) in ["aggregates", "plain features", "Redis sorted sets"].into_iter().zip(&all) {
            if let Some(why) = side.void() {
                bail!("{name}: {why}");
            }
            let (rate, cost) = (side.median(|one| one.summary.rate), side.median(Measurement::server_us));
            println!("{name:<18} {rate:>8.0} reads/s, {cost:.1} us of server CPU per read");
        }
        let [aggregates, plain, redis] = all.map(|side| side.median(Measurement::server_us));
        let is_met = print_targets(&[
            ("CPU, aggregates / plain", aggregates / plain, Target::AtMost(3.0)),
            ("CPU, Redis / aggregates", redis / aggregates, Target::AtLeast(5.0)),
        ]);
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    async fn measure(&self, fixture: &Fixture, cores: &Cores) -> anyhow::Result<[Repetitions; 3]> {
        cores.pin_to_server_core()?;
        let redis = Redis::start(Durability::Memory).await?;
        cores.pin_to_load_core()?;
        log_progress("loading");
        let (client, events) = (fixture.client("a").await?, Events::new(self.keys));
        let (aggregates, plain) =
            (Arc::new(Table::aggregated(&client, &events).await?), Arc::new(Table::plain(&client, &events).await?));
        let sets = Arc::new(SortedSets::load(&redis, events).await?);
        log_progress("reading");
        let (node, time) = ([fixture.cluster.process_id(fixture.node_in("a")?)?], Duration::from_secs(self.seconds));
        let mut all = <[Repetitions; 3]>::default();
        for _ in 0..self.repetitions {
            all[0].0.push(closed(aggregates.clone(), CALLERS, time, &node).await?);
            all[1].0.push(closed(plain.clone(), CALLERS, time, &node).await?);
            all[2].0.push(closed(sets.clone(), CALLERS, time, &redis.process_ids()?).await?);
        }
        Ok(all)
    }
}
