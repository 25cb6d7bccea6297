//! A Parquet file into three nodes as `stoa load` does it, beside `redis-cli --pipe` with the same rows. All have all cores.
#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use stoa::load::{LoadRequest, OnBad, Silent, UnknownColumns, load};

use super::ROWS_PER_BATCH;
use super::sample::{self, Kind};
use crate::fixture::{Fixture, FixtureOptions};
use crate::machine::{Cores, Place};
use crate::peers::redis::{Durability, Redis};
use crate::peers::resp::put_command;

/// Both rates, in a sentence.
pub async fn into_cluster(rows: u64, cores: &Cores) -> anyhow::Result<String> {
    let dir = tempfile::tempdir()?;
    let ours = rows as f64 / ours(dir.path(), rows, cores).await?;
    let theirs = rows as f64 / theirs(dir.path(), rows).await?;
    cores.go_to_load()?;
    Ok(format!(
        "A load of {rows} rows of 10 features from Parquet, with its check before: {ours:.0} rows/s. `redis-cli --pipe` of ready SET \
         commands, with `appendfsync always` and two replicas that it does not wait for: {theirs:.0} rows/s."
    ))
}

async fn ours(dir: &Path, rows: u64, cores: &Cores) -> anyhow::Result<f64> {
    let features = sample::group().features.into_iter().map(|of| format!("{{name: {}, type: '{}'}}", of.name, of.ty));
    // The times of the sample may lie in the future, so they are not the event times.
    let catalog = format!(
        "{{kind: project, name: shop}}\n---\n{{kind: entity, name: customer, keys: [{{name: customer_id, type: Int64}}]}}\n---\n\
         {{kind: feature_group, project: shop, name: customers, version: 1, entity: customer, event_time: none, \
         features: [{{name: seen_at, type: Timestamp}}, {}]}}",
        features.collect::<Vec<_>>().join(", ")
    );
    let request = LoadRequest {
        group: "shop/customers@1".into(),
        file: sample::file(dir, Kind::Parquet, rows)?,
        name: None,
        on_bad: OnBad::Abort,
        unknown_columns: UnknownColumns::Refuse,
        map: Vec::new(),
        text: Default::default(),
        rows_per_batch: ROWS_PER_BATCH,
        at_us: None,
    };
    Fixture::with(FixtureOptions::default(), cores, async |fixture| {
        let client = fixture.client("a").await?;
        client
            .apply(stoa::definitions::parse_definitions("catalog", &catalog)?, std::time::Duration::from_secs(30))
            .await?;
        fixture.processes()?.into_iter().chain([std::process::id()]).try_for_each(|id| cores.place(id, Place::All))?;
        let start = Instant::now();
        let report = load(&client, &request, std::sync::Arc::new(Silent)).await?;
        ensure!(report.rows_acknowledged == rows, "{} rows of {rows} were loaded", report.rows_acknowledged);
        Ok(start.elapsed().as_secs_f64())
    })
    .await
}

async fn theirs(dir: &Path, rows: u64) -> anyhow::Result<f64> {
    let commands = dir.join("commands");
    let (mut out, mut command) = (BufWriter::new(File::create(&commands)?), Vec::new());
    for line in BufReader::new(File::open(sample::file(dir, Kind::Csv, rows)?)?).lines().skip(1) {
        let line = line?;
        let (key, values) = line.split_once(',').context("a row has a key")?;
        command.clear();
        put_command(&mut command, ["SET", key, values].map(str::as_bytes).into_iter());
        out.write_all(&command)?;
    }
    out.flush()?;
    // Else Redis' syncs would wait for these files.
    rustix::fs::sync();
    let redis = Redis::start(Durability::Replicated(2)).await?;
    let (mut cli, start) = (tokio::process::Command::new("redis-cli"), Instant::now());
    cli.args(["--pipe", "-p", &redis.addr().port().to_string()]).stdin(File::open(commands)?).kill_on_drop(true);
    let said = String::from_utf8(cli.output().await.context("starting redis-cli")?.stdout)?;
    ensure!(said.contains(&format!("errors: 0, replies: {rows}")), "redis-cli said: {said}");
    Ok(start.elapsed().as_secs_f64())
}
