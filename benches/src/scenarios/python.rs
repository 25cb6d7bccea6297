//! `stoa-bench python`: compares sequential reads of 100 rows of 48 features into NumPy with the Rust client, redis-py
//! and Feast.
#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::{Value, json};
use stoa_client::{ReadOptions, View};
use stoa_env::RealTransport;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use crate::baselines::redis::{Durability, Redis};
use crate::data::rows::RandomIds;
use crate::harness::fixture::{Fixture, FixtureOptions};
use crate::host::machine::{self, Cores};
use crate::host::process::{interruptible, print_line};
use crate::loadgen::{histogram, median_and_spread};
use crate::workload::dataset::Dataset;
use crate::workload::{Workload, rows_of};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/python/reads.py");
const VIEW: &str = "shop/bench_rows@1";
/// Few rows, because Feast writes slowly and the comparison is about client cost.
const ROWS: u64 = 2_000;
const ROUND: Duration = Duration::from_secs(1);

/// Options of `stoa-bench python`.
#[derive(Debug, Args)]
pub struct PythonBench {
    /// Python interpreter with stoa, its Feast plugin and `feast[redis]` installed.
    #[arg(long, env = "STOA_FEAST_PYTHON", default_value = "python3")]
    python: PathBuf,
    /// Number of interleaved repetitions.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    repetitions: u64,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl PythonBench {
    /// Prints the results with their targets.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (cores, rows) = (Cores::of_this_process()?, (Workload::Vectors.shape(0), ROWS));
        let all = Dataset::with(FixtureOptions::default(), &cores, rows, async |fixture, dataset| {
            self.measure(fixture, dataset, &cores).await
        });
        let all = tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interruptible(all))?;
        let us = |name| median_and_spread(&all[name]).0;
        let faster =
            |than, bar: f64| json!({"ratio": us(than) / us("stoa"), "bar": bar, "holds": us(than) / us("stoa") >= bar});
        let more = us("stoa") - us("rust");
        let mut result = json!({
            "machine": machine::describe(&cores),
            "over_rust": {"us": more, "bar": 30, "holds": more <= 30.0},
            "to_redis_py": faster("redis_py", 3.0), "to_feast_redis": faster("feast_redis", 10.0),
        });
        all.iter()
            .for_each(|(name, times)| result[name] = json!({"p50_us": us(name), "spread": median_and_spread(times).1}));
        match self.json {
            true => print_line(&format!("{result:#}")),
            false => result
                .as_object()
                .into_iter()
                .flatten()
                .for_each(|(name, figures)| print_line(&format!("{name:<16}{figures}"))),
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns each client's median latency in each round, in microseconds.
    async fn measure(
        &self,
        fixture: &Fixture,
        dataset: &Dataset,
        cores: &Cores,
    ) -> anyhow::Result<BTreeMap<&'static str, Vec<f64>>> {
        cores.pin_to_server_core()?;
        let redis = Redis::start(Durability::Memory).await;
        cores.pin_to_load_core()?;
        let (redis, cluster) = (redis?, &fixture.cluster);
        let rows = cluster.dir().join("rows.json");
        std::fs::write(&rows, dataset.shape.json(ROWS))?;
        let mut script = Command::new(&self.python);
        script.args([
            SCRIPT,
            "--principal",
            "admin",
            "--zone",
            "a",
            "--view",
            VIEW,
            "--seeds",
            &cluster.seeds()[0].to_string(),
        ]);
        script.arg("--certs").arg(cluster.certs()).arg("--rows").arg(rows).args(["--redis", &redis.addr().to_string()]);
        let mut script = script
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("starting --python")?;
        let (mut stdin, stdout) = script.stdin.take().zip(script.stdout.take()).context("both are piped")?;
        let mut stdout = BufReader::new(stdout).lines();
        ensure!(stdout.next_line().await?.as_deref() == Some("ready"), "the script did not get ready; see --python");
        let (view, mut all) = (cluster.client("a").await?.view(VIEW).await?, BTreeMap::<_, Vec<_>>::new());
        for _ in 0..self.repetitions {
            all.entry("rust").or_default().push(measure_rust(&view, dataset.shape.rows).await?);
            for name in ["stoa", "redis_py", "feast_redis", "feast_stoa"] {
                stdin.write_all(format!("{name} {}\n", ROUND.as_secs()).as_bytes()).await?;
                let result: Value = serde_json::from_str(&stdout.next_line().await?.context("the script ended")?)?;
                all.entry(name).or_default().push(result["p50_us"].as_f64().context("the script tells no time")?);
            }
        }
        Ok(all)
    }
}

/// Returns the median microseconds from keys to a matrix in Rust, which is the same work as in Python.
async fn measure_rust(view: &View<RealTransport>, rows: usize) -> anyhow::Result<f64> {
    let (start, mut random_ids, mut times) = (Instant::now(), RandomIds::new(1, ROWS), histogram());
    while start.elapsed() < ROUND {
        let (ids, sent_at) = (random_ids.distinct(rows), Instant::now());
        let answer = view.get(&rows_of(&ids)?, &ReadOptions { deadline: ROUND, ..ReadOptions::default() }).await?;
        std::hint::black_box(answer.matrix(&answer.columns().collect::<Vec<_>>(), f32::NAN).ok());
        times.saturating_record(sent_at.elapsed().as_nanos() as u64);
        ensure!(answer.is_complete(), "a read was not answered");
    }
    Ok(times.value_at_quantile(0.5) as f64 / 1e3)
}
