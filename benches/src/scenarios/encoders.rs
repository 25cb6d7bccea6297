//! `stoa-bench encoders`: the CPU time that 20 encoders add to a read of 100 rows of 48 features.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, value_parser};
use stoa_client::{Hedging, ReadOptions, Rows, View, ViewAnswer, WriteRow, WriterOptions};
use stoa_protocol::catalog::{Definition, GroupDefinition, ProjectDefinition, ViewDefinition, ViewFeatureDefinition};
use stoa_protocol::encoders::ConstantTable;
use stoa_protocol::on_demand::{OnDemand, OnDemandFeature};
use stoa_protocol::{Feature, FeatureGroup, FeatureType, KeyType, Value};

use crate::data::rows::mix;
use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::{self, Cores};
use crate::host::process::interruptible;
use crate::loadgen::measure::{Measurement, Repetitions, closed};
use crate::loadgen::{Outcome, Service, median_and_spread};
use crate::report::targets::{Target, print_targets};
use crate::workload::PROJECT;

pub(super) const NAME: &str = "item";
pub(super) const ROWS: u64 = 100;
const KEYS: u64 = 10_000;
pub(super) const CALLERS: usize = 16;
/// The features `f0` to `f41` are numbers. Strings with these numbers of categories follow.
const NUMBERS: usize = 42;
const CATEGORIES: [u64; 6] = [100, 1_000, 10_000, 8, 24, 10_000];
pub(super) const LIMIT: Duration = Duration::from_secs(60);

/// Measures reads with 12 scalers that impute, 2 bucket, 3 ordinal and 2 one-hot encoders, and 1 hash.
#[derive(Debug, Args)]
pub struct EncodersBench {
    /// Seconds to measure each repetition.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Number of interleaved repetitions.
    #[arg(long, default_value_t = 7, value_parser = value_parser!(u64).range(1..=20))]
    repetitions: u64,
}

impl EncodersBench {
    /// Prints the results. Exit status 1 if the target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let measure = Fixture::with(FixtureOptions::default(), &cores, async |fixture| self.measure(fixture).await);
        let all =
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interruptible(measure))?;
        for (name, side) in ["plain", "encoded"].into_iter().zip(&all) {
            if let Some(why) = side.void().or_else(|| side.failures().map(|(_, first)| first)) {
                bail!("{name}: {why}");
            }
            let (client, server) = (side.median(Measurement::client_us), side.median(Measurement::server_us));
            println!("{name:<8} {client:.1} us of client and {server:.1} us of server CPU per read");
        }
        let total = |one: &Measurement| one.client_us() + one.server_us();
        let ratios = all[0].0.iter().zip(&all[1].0).map(|(plain, encoded)| total(encoded) / total(plain));
        let (ratio, _) = median_and_spread(&Vec::from_iter(ratios));
        let is_met = print_targets(&[("CPU, encoded / plain", ratio, Target::AtMost(1.15))]);
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    async fn measure(&self, fixture: &Fixture) -> anyhow::Result<[Repetitions; 2]> {
        let client = fixture.client("a").await?;
        load(&client).await?;
        let open = async |version, checked| {
            let view = client.view(&format!("{PROJECT}/{NAME}@{version}")).await?;
            anyhow::Ok(Arc::new(Reads { view, checked }))
        };
        let sides = [open(1, Checked::Stored).await?, open(2, Checked::Encoded).await?];
        let (node, time) = ([fixture.cluster.process_id(fixture.node_in("a")?)?], Duration::from_secs(self.seconds));
        let mut all = <[Repetitions; 2]>::default();
        for _ in 0..self.repetitions {
            for (side, results) in sides.iter().zip(&mut all) {
                results.0.push(closed(side.clone(), CALLERS, time, &node).await?);
            }
        }
        Ok(all)
    }
}

/// Which values of a read's first row are checked.
enum Checked {
    Stored,
    Encoded,
}

struct Reads {
    view: View<BenchTransport>,
    checked: Checked,
}

impl Reads {
    async fn read(&self, n: u64) -> anyhow::Result<Outcome> {
        let (key, (_, answer)) = (|row| key_of(n, row), read(&self.view, n).await?);
        let found = |name| anyhow::Ok(answer.column(name).context("a column is missing")?.f32(0));
        let is_right = match self.checked {
            Checked::Stored => found("f0")? == Some(key(0) as f32),
            Checked::Encoded => {
                [found("e0")?, found("e42")?] == [Some((key(0) as f32 - 500.0) / 4.0), Some((key(0) % 100) as f32)]
            }
        };
        Ok(if is_right { Outcome::Answered { checked: true } } else { Outcome::Wrong(format!("key {}", key(0))) })
    }
}

impl Service for Reads {
    async fn call(&self, n: u64) -> Outcome {
        self.read(n).await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}

pub(super) fn key_of(read: u64, row: u64) -> u64 {
    mix(read * ROWS + row) % KEYS
}

pub(super) async fn read(view: &View<BenchTransport>, n: u64) -> anyhow::Result<(Rows, ViewAnswer)> {
    let mut rows = Rows::with_capacity(&["id"], ROWS as usize);
    (0..ROWS).try_for_each(|row| rows.push(&[(key_of(n, row) as i64).into()]))?;
    let options = ReadOptions { deadline: LIMIT, hedging: Hedging::Off, ..ReadOptions::default() };
    let answer = view.get(&rows, &options).await?;
    Ok((rows, answer))
}

pub(super) fn feature_names() -> Vec<String> {
    Vec::from_iter((0..NUMBERS + CATEGORIES.len()).map(|at| format!("f{at}")))
}

fn category(number: u64) -> Value {
    Value::String(format!("category_{number}"))
}

pub(super) async fn load(client: &BenchClient) -> anyhow::Result<()> {
    let names = feature_names();
    client.apply(definitions(&names)?, LIMIT).await?;
    let group = client.group(&format!("{PROJECT}/{NAME}@1")).await?;
    let options = WriterOptions { deadline: LIMIT, ..WriterOptions::default() };
    let writer = group.writer(&Vec::from_iter(names.iter().map(String::as_str)), options)?;
    let row = |key: u64| {
        let numbers = (0..NUMBERS as u64).map(|at| Value::Float32((key + at) as f32));
        let values = numbers.chain(CATEGORIES.map(|count| category(key % count))).collect();
        WriteRow { key: vec![(key as i64).into()], event_time: 1, sequence: 0, values: Some(values) }
    };
    for batch in writer.write_rows(&Vec::from_iter((0..KEYS).map(row))).await? {
        batch.result?;
    }
    // The local replicas must have applied the writes.
    tokio::time::sleep(Duration::from_secs(2)).await;
    Ok(())
}

/// The expressions are those that a fit writes. `eN` encodes `fN`.
fn encoders() -> anyhow::Result<Vec<OnDemandFeature>> {
    let scalers = (0..12).map(|at| (at, format!("CAST((coalesce(f{at}, 7.5) - 500.0) / 4.0 AS Float32)")));
    let buckets = (12..14).map(|at| (at, format!("CAST(bucket(f{at}, edges) AS Float32)")));
    let ordinals = (42..45).map(|at| (at, format!("CAST(coalesce(ordinal(f{at}, t{at}), -1.0) AS Float32)")));
    let one_hots = (45..47).map(|at| (at, format!("one_hot(f{at}, t{at})")));
    let hash = [(47, "CAST(hash_bucket(f47, 1024) AS Float32)".to_owned())];
    let all = scalers.chain(buckets).chain(ordinals).chain(one_hots).chain(hash);
    let mut entries = Vec::from_iter(all.map(|(at, expression)| OnDemandFeature {
        name: format!("e{at}"),
        expression,
        description: String::new(),
    }));
    entries.push(ConstantTable::new("edges", (1..10).map(|at| Value::Int(at * 1_000)).collect())?.to_entry());
    for (at, count) in (NUMBERS..47).zip(CATEGORIES) {
        entries.push(ConstantTable::new(&format!("t{at}"), (0..count).map(category).collect())?.to_entry());
    }
    Ok(entries)
}

/// Version 1 of the view is plain. Version 2 hides the features that it encodes.
pub(super) fn definitions(names: &[String]) -> anyhow::Result<Vec<Definition>> {
    let ty = |at| if at < NUMBERS { FeatureType::Float32 } else { FeatureType::String };
    let view = |version, is_hidden: &dyn Fn(usize) -> bool| {
        let features = names.iter().enumerate().map(|(at, name)| {
            let (project, group, feature) = (PROJECT.into(), NAME.into(), name.clone());
            let feature = ViewFeatureDefinition { project, group, version: 1, feature, of: None, alias: None };
            if is_hidden(at) { feature.hidden() } else { feature }
        });
        let (project, name, features, description) = (PROJECT.into(), NAME.into(), features.collect(), String::new());
        ViewDefinition { project, name, version, entities: vec![NAME.into()], features, description }
    };
    let on_demand = OnDemand { inputs: Vec::new(), features: encoders()? };
    Ok(vec![
        Definition::Project(ProjectDefinition { name: PROJECT.into(), description: String::new() }),
        Definition::Entity(FeatureGroup::simple(1, NAME, &[("id", KeyType::Int64)], &[]).entity),
        Definition::Group(GroupDefinition {
            project: PROJECT.into(),
            name: NAME.into(),
            version: 1,
            entity: NAME.into(),
            event_time: None,
            event_time_unit: None,
            ttl: None,
            late_horizon_us: 0,
            features: names.iter().enumerate().map(|(at, name)| Feature::new(name, ty(at))).collect(),
            description: String::new(),
        }),
        Definition::View(view(1, &|_| false)),
        Definition::of_view(view(2, &|at| !(14..NUMBERS).contains(&at)), Some(on_demand)),
    ])
}
