//! `stoa-bench chains`: a two-step chained lookup of 100 rows, against the two reads that a caller would make instead.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use stoa_client::{Hedging, ReadOptions, Rows, View, ViewAnswer, WriteRow, WriterOptions};
use stoa_env::{Clock, RealClock};
use stoa_protocol::catalog::{
    Definition, GroupDefinition, KeyGiven, ProjectDefinition, ViewDefinition, ViewEntity, ViewFeatureDefinition,
};
use stoa_protocol::{Feature, FeatureGroup, FeatureType, KeyType, KeyValue, Value};

use crate::data::rows::mix;
use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::{self, Cores};
use crate::host::process::interruptible;
use crate::report::targets::{Target, print_targets};
use crate::workload::PROJECT;

const ROWS: u64 = 100;
const PRODUCTS: i64 = 10_000;
const BRANDS: i64 = 100;
const CUSTOMERS: i64 = 100;
const LIMIT: Duration = Duration::from_secs(60);

/// Measures a customer's affinity to the brands of 100 products.
#[derive(Debug, Args)]
pub struct ChainsBench {
    /// Number of interleaved reads of each kind.
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u64).range(1..=1_000_000))]
    reads: u64,
}

impl ChainsBench {
    /// Prints the results. Exit status 1 if the target is missed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let cores = Cores::of_this_process()?;
        println!("machine  {}\noptions  {self:?}", machine::describe(&cores));
        let measure = Fixture::with(FixtureOptions::default(), &cores, async |fixture| self.measure(fixture).await);
        let [chained, manual] =
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interruptible(measure))?;
        println!("median latency: chained {chained:.1?}, two reads {manual:.1?}");
        let is_met = print_targets(&[("chained / two reads", chained.div_duration_f64(manual), Target::AtMost(1.0))]);
        Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Returns the median latency of the chained read and of the two reads. Every score is checked.
    async fn measure(&self, fixture: &Fixture) -> anyhow::Result<[Duration; 2]> {
        let views = Views::load(&fixture.client("a").await?).await?;
        let mut latencies = [Vec::new(), Vec::new()];
        for n in 0..2 * self.reads {
            let customer = (mix(n) % CUSTOMERS as u64) as i64;
            let products = Vec::from_iter((0..ROWS).map(|row| (mix(n * ROWS + row) % PRODUCTS as u64) as i64));
            let (side, started) = (n as usize % 2, RealClock.boot());
            let answer = match side {
                0 => views.read_chained(customer, &products).await?,
                _ => views.read_twice(customer, &products).await?,
            };
            latencies[side].push(RealClock.boot().since(started));
            let scores = answer.column("score").context("the view has no score")?;
            for (row, product) in products.iter().enumerate() {
                ensure!(scores.i64(row) == Some(customer * BRANDS + product % BRANDS), "read {n} has a wrong score");
            }
        }
        Ok(latencies.map(|mut all| *all.select_nth_unstable(self.reads as usize / 2).1))
    }
}

struct Views {
    chained: View<BenchTransport>,
    product: View<BenchTransport>,
    affinity: View<BenchTransport>,
    options: ReadOptions,
}

impl Views {
    async fn load(client: &BenchClient) -> anyhow::Result<Self> {
        client.apply(definitions(), LIMIT).await?;
        write(client, "product", "brand_id", (0..PRODUCTS).map(|id| (vec![id.into()], id % BRANDS))).await?;
        let scores = (0..CUSTOMERS * BRANDS).map(|n| (vec![(n / BRANDS).into(), (n % BRANDS).into()], n));
        write(client, "affinity", "score", scores).await?;
        let open = async |name| client.view(&format!("{PROJECT}/{name}@1")).await;
        let (chained, product, affinity) = (open("chained").await?, open("product").await?, open("affinity").await?);
        let options = ReadOptions { deadline: LIMIT, hedging: Hedging::Off, ..ReadOptions::default() };
        // The local replicas must have applied the writes.
        tokio::time::sleep(Duration::from_secs(2)).await;
        Ok(Self { chained, product, affinity, options })
    }

    async fn read_chained(&self, customer: i64, products: &[i64]) -> anyhow::Result<ViewAnswer> {
        let mut rows = Rows::with_capacity(&["customer_id", "product_id"], products.len());
        products.iter().try_for_each(|product| rows.push(&[customer.into(), (*product).into()]))?;
        Ok(self.chained.get(&rows, &self.options).await?)
    }

    async fn read_twice(&self, customer: i64, products: &[i64]) -> anyhow::Result<ViewAnswer> {
        let mut rows = Rows::with_capacity(&["product_id"], products.len());
        products.iter().try_for_each(|product| rows.push(&[(*product).into()]))?;
        let first = self.product.get(&rows, &self.options).await?;
        let brands = first.column("brand_id").context("the view has no brand")?;
        let mut rows = Rows::with_capacity(&["customer_id", "brand_id"], products.len());
        for row in 0..products.len() {
            rows.push(&[customer.into(), brands.i64(row).context("a product has no brand")?.into()])?;
        }
        Ok(self.affinity.get(&rows, &self.options).await?)
    }
}

async fn write(
    client: &BenchClient,
    group: &str,
    feature: &str,
    rows: impl Iterator<Item = (Vec<KeyValue>, i64)>,
) -> anyhow::Result<()> {
    let group = client.group(&format!("{PROJECT}/{group}@1")).await?;
    let writer = group.writer(&[feature], WriterOptions { deadline: LIMIT, ..WriterOptions::default() })?;
    let row = |(key, value)| WriteRow { key, event_time: 1, sequence: 0, values: Some(vec![Value::Int(value)]) };
    for batch in writer.write_rows(&Vec::from_iter(rows.map(row))).await? {
        batch.result?;
    }
    Ok(())
}

fn definitions() -> Vec<Definition> {
    let view = |name: &str, entities, features| {
        let (project, name, description) = (PROJECT.into(), name.into(), String::new());
        Definition::View(ViewDefinition { project, name, version: 1, entities, features, description })
    };
    let mut all = vec![Definition::Project(ProjectDefinition { name: PROJECT.into(), description: String::new() })];
    let groups = [("product", &["product_id"][..], "brand_id"), ("affinity", &["customer_id", "brand_id"], "score")];
    let features = groups.map(|(name, keys, feature)| {
        let keys = Vec::from_iter(keys.iter().map(|key| (*key, KeyType::Int64)));
        all.push(Definition::Entity(FeatureGroup::simple(1, name, &keys, &[]).entity));
        all.push(Definition::Group(GroupDefinition {
            project: PROJECT.into(),
            name: name.into(),
            version: 1,
            entity: name.into(),
            event_time: None,
            event_time_unit: None,
            ttl: None,
            late_horizon_us: 0,
            features: vec![Feature::new(feature, FeatureType::Int64)],
            description: String::new(),
        }));
        let (project, group, feature) = (PROJECT.into(), name.into(), feature.into());
        let feature = ViewFeatureDefinition { project, group, version: 1, feature, of: None, alias: None };
        all.push(view(name, vec![name.into()], vec![feature.clone()]));
        feature
    });
    let by_brand = ViewEntity { keys: vec![KeyGiven::from_link("brand_id", "brand_id")], .."affinity".into() };
    all.push(view("chained", vec!["product".into(), by_brand], features.to_vec()));
    all
}
