//! Stands in for `stoa ingest` in tests that need a source's progress but no Kafka.

use anyhow::Context;
use stoa::local_cluster::LocalCluster;
use stoa_client::Client;
use stoa_env::QuicTransport;
use stoa_protocol::source_status::{
    Checkpoint, PartitionProgress, ReportKind, SourceReport, SourceStatus, WorkerReport,
};

use crate::command::run;
use crate::items::GROUP;
use crate::wait::LIMIT;

/// Defines `shop/NAME` as a source of [`GROUP`].
pub async fn define_source(cluster: &LocalCluster, name: &str, topic: &str, start: &str) -> anyhow::Result<()> {
    let fields = format!("project: shop, name: {name}, topic: {topic}, format: json, group: {GROUP}, start: {start}");
    std::fs::write(cluster.dir().join("source.yaml"), format!("{{kind: source, {fields}}}"))?;
    run(cluster, &["apply", "source.yaml", "--accept", "delete-checkpoints"]).await?.succeeded().map(drop)
}

/// The status of `shop/NAME`.
pub async fn status(client: &Client<QuicTransport>, name: &str) -> anyhow::Result<SourceStatus> {
    client.sources(Some(&format!("shop/{name}")), LIMIT).await?.sources.pop().context("no such source")
}

/// Reports one offset per Kafka partition, each 7 records and 1.5 s behind, with a tenth of its records dead-lettered.
pub async fn report(client: &Client<QuicTransport>, name: &str, offsets: &[i64]) -> anyhow::Result<()> {
    let progress = |(partition, &next_offset): (i32, &i64)| {
        let (records, last_record) = (next_offset as u64, Some((next_offset - 1, 42)));
        let checkpoint = Checkpoint { partition, next_offset, last_record, records, dead_letters: records / 10 };
        PartitionProgress { checkpoint, end_offset: next_offset + 7, delay_us: 1_500_000 }
    };
    let (epoch, partitions) = (status(client, name).await?.epoch, Vec::from_iter((0..).zip(offsets).map(progress)));
    let report = |kind| SourceReport { epoch, kind, partitions: partitions.clone(), problem: None };
    let sources = vec![report(ReportKind::Start), report(ReportKind::Progress)];
    client.report_sources(&WorkerReport { worker: "worker".into(), sources }, LIMIT).await?;
    Ok(())
}
