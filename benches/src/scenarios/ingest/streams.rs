//! `stoa-bench ingest --streams`: the cost of event IDs, the latency after the broker, and memory with many sources.

use std::time::Instant;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use stoa_protocol::about::FullName;
use stoa_protocol::aggregate::{EventId, Options, aggregates_of};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::source::{RecordFormat, SourceDefinition};
use stoa_protocol::{Feature, FeatureType};
use tokio::process::{Child, Command};

use super::{PEERS, Run, SHAPE, STATUS_POLL, WAIT_LIMIT, catch_up, latencies_ms, spawn};
use crate::harness::fixture::{BenchClient, Fixture};
use crate::host::process::log_progress;
use crate::host::usage;
use crate::report::targets::{Target, print_targets};
use crate::workload::{NAME, PROJECT};

const KEYS: u64 = 20_000;
const RATE: u64 = 10_000;
const SOURCES: u64 = 50;
/// Several times what a consumer prefetches.
const BACKLOG_RECORDS: u64 = 100_000;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Measurement {
    /// From the broker's acknowledgment to a read, at --rate (10,000).
    Latency,
    /// The peak rate into aggregates with and without event IDs, over --aggregates keys (20,000).
    Ids,
    /// The peak memory of a worker with 50 backlogged sources.
    Memory,
}

impl Run<'_> {
    pub(super) async fn measure_streams(&self, fixture: &Fixture) -> anyhow::Result<bool> {
        let (client, mut results) = (fixture.client("a").await?, Vec::new());
        SHAPE.define(&client).await?;
        for measurement in &self.options.streams {
            log_progress(&format!("{measurement:?}"));
            results.push(match measurement {
                Measurement::Latency => {
                    ("acknowledged-to-readable p99, ms", self.latency(fixture, &client).await?, Target::AtMost(100.0))
                }
                Measurement::Ids => {
                    ("with / without event IDs", self.event_ids(fixture, &client).await?, Target::AtLeast(0.7))
                }
                Measurement::Memory => {
                    ("worker peak MiB, 50 sources", self.memory(fixture, &client).await?, Target::AtMost(256.0))
                }
            });
        }
        Ok(print_targets(&results))
    }

    async fn latency(&self, fixture: &Fixture, client: &BenchClient) -> anyhow::Result<f64> {
        let (topic, rate) = ("latency", self.options.rate.unwrap_or(RATE));
        self.fill("produce", topic, &[0, BACKLOG_RECORDS, 0]).await?;
        let _worker = self.start_sources(fixture, client, vec![source(topic, topic, 1)]).await?;
        catch_up(client, topic, BACKLOG_RECORDS).await?;
        let producer = self.peer("acknowledged", topic, &[BACKLOG_RECORDS, rate * self.options.seconds, rate])?;
        let latencies = latencies_ms(client, producer).await?;
        let [p50, p99, max] = [50, 99, 100].map(|percent| latencies[(latencies.len() - 1) * percent / 100]);
        println!("latency  at {rate} records/s: p50 {p50:.0} ms, max {max:.0} ms, {} probes", latencies.len());
        Ok(p99)
    }

    async fn event_ids(&self, fixture: &Fixture, client: &BenchClient) -> anyhow::Result<f64> {
        let group = |definition| if let Definition::Group(group) = definition { Some(group) } else { None };
        let mut without = client.definitions(&[]).await?.into_iter().find_map(group).context("no feature group")?;
        let column = without.features.len() as u16;
        without.features.push(Feature::new("event", FeatureType::Int64));
        (without.version, without.ttl) = (2, crate::scenarios::aggregates::add_aggregates(&mut without.features)?);
        let (aggregates, mut options) = (aggregates_of(&without.features), Options::default());
        options.event_id = Some(EventId::new(vec![column], &aggregates));
        let mut with = GroupDefinition { version: 3, ..without.clone() };
        with.features.pop();
        with.features.push(options.state_feature(&aggregates));
        client.apply(vec![Definition::Group(without), Definition::Group(with)], WAIT_LIMIT).await?;

        let (topic, records, mut rates) = ("events", self.options.records, Vec::new());
        self.fill("events", topic, &[records, self.options.aggregates.unwrap_or(KEYS)]).await?;
        for (version, name) in [(2, "without_ids"), (3, "with_ids")] {
            let _worker = self.start_sources(fixture, client, vec![source(name, topic, version)]).await?;
            rates.push(records as f64 / catch_up(client, name, records).await?.as_secs_f64());
        }
        println!("records/s: without IDs {:.0}, with IDs {:.0}", rates[0], rates[1]);
        Ok(rates[1] / rates[0])
    }

    async fn memory(&self, fixture: &Fixture, client: &BenchClient) -> anyhow::Result<f64> {
        let topic = "backlog";
        self.fill("produce", topic, &[0, BACKLOG_RECORDS, 0]).await?;
        let sources = (0..SOURCES).map(|number| source(&format!("{topic}{number}"), topic, 1)).collect();
        let worker = self.start_sources(fixture, client, sources).await?;
        let (mut read, mut advanced) = (0, Instant::now());
        while read < SOURCES * BACKLOG_RECORDS {
            tokio::time::sleep(10 * STATUS_POLL).await;
            let all = client.sources(None, WAIT_LIMIT).await?.sources;
            let now = all.iter().filter(|of| of.definition.topic == topic).map(|of| of.records()).sum();
            if now > read {
                (read, advanced) = (now, Instant::now());
            }
            ensure!(advanced.elapsed() < WAIT_LIMIT, "the worker makes no progress");
        }
        Ok(usage::peak_bytes(worker.id().context("the worker has exited")?)? as f64 / f64::from(1 << 20))
    }

    /// Defines sources, and starts a worker for only those.
    async fn start_sources(
        &self,
        fixture: &Fixture,
        client: &BenchClient,
        sources: Vec<SourceDefinition>,
    ) -> anyhow::Result<Child> {
        let names = Vec::from_iter(sources.iter().map(SourceDefinition::full_name));
        client.apply(sources.into_iter().map(Definition::Source).collect(), WAIT_LIMIT).await?;
        self.start_worker(fixture, &names)
    }

    async fn fill(&self, action: &str, topic: &str, numbers: &[u64]) -> anyhow::Result<()> {
        ensure!(self.peer(action, topic, numbers)?.wait().await?.success(), "the producer failed");
        Ok(())
    }

    fn peer(&self, action: &str, topic: &str, numbers: &[u64]) -> anyhow::Result<Child> {
        let mut command = Command::new(&self.options.python);
        spawn(command.args([PEERS, action, &self.brokers, topic]).args(numbers.iter().map(u64::to_string)))
    }
}

fn source(name: &str, topic: &str, version: u32) -> SourceDefinition {
    SourceDefinition::new(
        name,
        topic,
        RecordFormat::Json,
        FullName { project: PROJECT.into(), name: NAME.into(), version },
    )
}
