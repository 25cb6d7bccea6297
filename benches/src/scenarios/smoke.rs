//! `stoa-bench smoke`: runs every workload and baseline for one second. It checks responses, not performance.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use clap::Args;

use crate::baselines::echo::{Echo, Over};
use crate::baselines::reads::{RedisLayout, RedisReads};
use crate::baselines::redis::{Durability, Redis};
use crate::baselines::writes::RedisWrites;
use crate::harness::fixture::default_partitions;
use crate::host::machine::Cores;
use crate::host::process::interruptible;
use crate::loadgen::{Service, closed_loop};
use crate::scenarios::file_load::LoadBench;
use crate::scenarios::workloads::{self, Sizes, void_reason};
use crate::store::StoreBench;

/// The number of rows in each cluster and in Redis.
const ROWS: u64 = 20_000;
/// The one-way latency between zones.
const ONE_WAY: Duration = Duration::from_micros(500);
/// The duration of each measurement.
const TIME: Duration = Duration::from_secs(1);
/// Requests per second. A whole run fits under the open loop's limit on pending requests, so a slow machine drops none.
const RATE_MAX: u32 = 10_000;
const CALLERS: usize = 8;
/// The request and response bytes of an echo call, which match a read of 100 rows.
const ECHO_BYTES: (usize, usize) = (1_100, 20_000);

/// Run every benchmark for one second and check the responses.
#[derive(Debug, Args)]
pub struct SmokeCommand {
    /// Skip Redis, for machines where it is not installed.
    #[arg(long)]
    without_redis: bool,
}

impl SmokeCommand {
    /// Exit status 1 if a response was wrong or missing.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(interruptible(smoke(&cores, self.without_redis)))?;
        Ok(ExitCode::SUCCESS)
    }
}

async fn smoke(cores: &Cores, without_redis: bool) -> anyhow::Result<()> {
    let store = StoreBench { rows: ROWS, reads: 100, repetitions: 1, json: true };
    store.run().map_err(anyhow::Error::msg)?;
    let load = LoadBench { rows: ROWS, repetitions: 1, dir: None, json: true };
    anyhow::ensure!(load.run()? == ExitCode::SUCCESS, "the load benchmark failed");
    let sizes = Sizes {
        rows: ROWS,
        seconds: TIME.as_secs(),
        narrow_rows: None,
        partitions: default_partitions(),
        one_way: ONE_WAY,
        rate_max: Some(RATE_MAX),
    };
    for run in workloads::measure(sizes, cores).await? {
        println!("{}: {} answers, {} compared, {} failed", run.name, run.answered, run.checked, run.failed);
        ensure!(run.void.is_none(), "{}: {}", run.name, run.void.unwrap_or_default());
    }
    for over in [Over::Quic, Over::Tls] {
        let echo = Echo::start(over, ECHO_BYTES.1).await?;
        let calls = echo.calls(ECHO_BYTES.0, CALLERS).await?;
        check_service(&format!("echo over {over:?}"), calls).await?;
    }
    if without_redis {
        println!("Redis is left out");
        return Ok(());
    }
    Redis::find()?;
    for (name, form) in [("MGET", RedisLayout::Packed), ("HMGET", RedisLayout::Hash)] {
        // Each layout stores a different type under the same keys, so it needs a new server.
        let fresh = Redis::start(Durability::Memory).await?;
        check_service(&format!("Redis {name}"), RedisReads::load(&fresh, form, (ROWS, 48), 100, 4).await?).await?;
    }
    let replicated = Redis::start(Durability::Replicated(2)).await?;
    check_service("Redis SET, durable", RedisWrites::open(&replicated, RedisLayout::Packed, (ROWS, 48), 100, 4).await?)
        .await
}

async fn check_service<S: Service>(name: &str, service: S) -> anyhow::Result<()> {
    let summary = closed_loop(Arc::new(service), CALLERS, Duration::ZERO, TIME).await;
    println!("{name}: {} answers, {} compared, {} failed", summary.answered, summary.checked, summary.failed);
    match void_reason(&summary) {
        Some(why) => anyhow::bail!("{name}: {why}"),
        None => Ok(()),
    }
}
