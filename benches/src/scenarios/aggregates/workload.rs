//! The events and aggregates of the benchmark, and their reads from Stoa.

use std::time::Duration;

use anyhow::Context;
use stoa_client::{Hedging, ReadOptions, Rows, View, WriteRow, WriterOptions};
use stoa_env::{Clock, RealClock};
use stoa_protocol::aggregate::{Aggregate, Function, state_feature};
use stoa_protocol::catalog::{
    Definition, GroupDefinition, ProjectDefinition, ViewDefinition, ViewEntity, ViewFeatureDefinition,
};
use stoa_protocol::{Feature, FeatureGroup, FeatureType, KeyType, OnExpired, Ttl, Value};

use crate::data::rows::mix;
use crate::harness::fixture::{BenchClient, BenchTransport};
use crate::loadgen::{Outcome, Service};
use crate::workload::{KEY, PROJECT};

pub const READ_ROWS: usize = 100;
const HOUR_US: i64 = 3_600_000_000;
const LIMIT: Duration = Duration::from_secs(60);
/// One read in this many is compared with the events.
const CHECK_EVERY: u64 = 64;

/// The count, sum, mean and maximum of the first feature over an hour, a day and a week.
fn aggregates() -> impl Iterator<Item = Aggregate> {
    let functions = [Function::Count, Function::Sum, Function::Mean, Function::Max];
    [1, 24, 168]
        .into_iter()
        .flat_map(move |hours| functions.map(|function| Aggregate::new(function, Some(0), hours * HOUR_US)))
}

/// Appends the twelve aggregates to a group's features, and returns the TTL that they need.
pub fn add_aggregates(features: &mut Vec<Feature>) -> anyhow::Result<Option<Ttl>> {
    for (at, aggregate) in aggregates().enumerate() {
        features.push(Feature::new(&format!("a{at}"), aggregate.result_type(features)?));
    }
    features.push(state_feature(&Vec::from_iter(aggregates())));
    Ok(aggregates().last().map(|last| Ttl { after_us: last.span_us(), on_expired: OnExpired::Expire }))
}

/// One event time in every tile, ascending.
pub fn times_of_all_tiles(now_us: i64) -> Vec<i64> {
    let tiles = |of: Aggregate| (0..of.window_us / of.hop_us).map(move |hops| now_us - hops * of.hop_us);
    let mut times_us = Vec::from_iter(aggregates().flat_map(tiles));
    times_us.sort_unstable();
    times_us.dedup();
    times_us
}

/// Every key has the fewest events that fill all tiles, which favors Redis. Their value is the key.
#[derive(Clone)]
pub struct Events {
    pub keys: u64,
    /// In ascending order.
    pub times_us: Vec<i64>,
}

impl Events {
    pub fn new(keys: u64) -> Self {
        Self { keys, times_us: times_of_all_tiles(RealClock.wall().0) }
    }

    /// The keys of read `n`.
    pub fn pick(&self, n: u64) -> [u64; READ_ROWS] {
        std::array::from_fn(|at| mix(n.wrapping_mul(READ_ROWS as u64).wrapping_add(at as u64)) % self.keys)
    }

    /// A key's sum over the week.
    pub fn sum(&self, key: u64) -> f64 {
        key as f64 * self.times_us.len() as f64
    }
}

/// A view of twelve features.
pub struct Table {
    view: View<BenchTransport>,
    events: Events,
}

impl Table {
    pub async fn aggregated(client: &BenchClient, events: &Events) -> anyhow::Result<Self> {
        let mut group = definition("aggregated", vec![Feature::new("amount", FeatureType::Float64)]);
        group.ttl = add_aggregates(&mut group.features)?;
        Self::load(client, group, events, &events.times_us, |key| key as f64).await
    }

    pub async fn plain(client: &BenchClient, events: &Events) -> anyhow::Result<Self> {
        let features = (0..aggregates().count()).map(|at| Feature::new(&format!("a{at}"), FeatureType::Float64));
        Self::load(client, definition("plain", features.collect()), events, &[0], |key| events.sum(key)).await
    }

    async fn load(
        client: &BenchClient,
        group: GroupDefinition,
        events: &Events,
        times_us: &[i64],
        value: impl Fn(u64) -> f64,
    ) -> anyhow::Result<Self> {
        let name = format!("{PROJECT}/{}@1", group.name);
        client.apply(with_view(group), LIMIT).await?;
        let group = client.group(&name).await?;
        let features = Vec::from_iter(group.definition().writable_features().map(|(_, feature)| feature.name.as_str()));
        let writer = group.writer(&features, WriterOptions { deadline: LIMIT, ..WriterOptions::default() })?;
        for &event_time in times_us {
            let row = |key| WriteRow {
                key: vec![(key as i64).into()],
                event_time,
                sequence: 0,
                values: Some(vec![Value::Float64(value(key)); features.len()]),
            };
            for batch in writer.write_rows(&Vec::from_iter((0..events.keys).map(row))).await? {
                batch.result?;
            }
        }
        Ok(Self { view: client.view(&name).await?, events: events.clone() })
    }

    async fn read(&self, n: u64) -> anyhow::Result<Outcome> {
        let (keys, mut rows) = (self.events.pick(n), Rows::new(&[KEY]));
        keys.iter().try_for_each(|key| rows.push(&[(*key as i64).into()]))?;
        let answer = self
            .view
            .get(&rows, &ReadOptions { deadline: LIMIT, hedging: Hedging::Off, ..ReadOptions::default() })
            .await?;
        let (sums, checked) = (answer.column("a9").context("no weekly sum")?, n.is_multiple_of(CHECK_EVERY));
        Ok(
            match (0..READ_ROWS)
                .find(|row| checked && sums.to_value(*row) != Value::Float64(self.events.sum(keys[*row])))
            {
                Some(row) => Outcome::Wrong(format!("key {} has the sum {}", keys[row], sums.to_value(row))),
                None => Outcome::Answered { checked },
            },
        )
    }
}

impl Service for Table {
    async fn call(&self, n: u64) -> Outcome {
        self.read(n).await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}

fn definition(name: &str, features: Vec<Feature>) -> GroupDefinition {
    GroupDefinition {
        project: PROJECT.into(),
        name: name.into(),
        version: 1,
        entity: name.into(),
        event_time: None,
        event_time_unit: None,
        ttl: None,
        late_horizon_us: 0,
        features,
        description: String::new(),
    }
}

fn with_view(group: GroupDefinition) -> Vec<Definition> {
    let name = group.name.clone();
    let feature = |at| ViewFeatureDefinition {
        project: PROJECT.into(),
        group: name.clone(),
        version: 1,
        feature: format!("a{at}"),
        alias: None,
        of: None,
    };
    let features = (0..aggregates().count()).map(feature).collect();
    let entities = vec![ViewEntity { entity: name.clone(), role: None, keys: Vec::new() }];
    vec![
        Definition::Project(ProjectDefinition { name: PROJECT.into(), description: String::new() }),
        Definition::Entity(FeatureGroup::simple(1, &name, &[(KEY, KeyType::Int64)], &[]).entity),
        Definition::Group(group),
        Definition::View(ViewDefinition {
            project: PROJECT.into(),
            name,
            version: 1,
            entities,
            features,
            description: String::new(),
        }),
    ]
}
