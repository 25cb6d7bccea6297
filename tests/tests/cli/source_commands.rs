//! Defines, inspects, controls and drops a source with the CLI. The test sends the reports of a worker.

use anyhow::ensure;
use stoa::local_cluster::LocalCluster;
use stoa_protocol::source_status::{PartitionProgress, ReportKind, SourceReport, WorkerReport};
use stoa_tests::command::{Finished, run};
use stoa_tests::replicas::at_latest_version;
use stoa_tests::source_reports::{report, status};
use stoa_tests::start;
use stoa_tests::wait::LIMIT;

use crate::PROGRAM;

const SOURCE: &str = "{kind: source, project: shop, name: prices, topic: offers, format: json, group: shop/prices@1,
 fields: {price: offer.amount}}
---
";
const REST: &str = "{kind: project, name: shop}
---
{kind: entity, name: item, keys: [{name: id, type: Int64}]}
---
{kind: feature_group, project: shop, name: prices, version: 1, entity: item, features: [{name: price, type: Float64}]}
";

async fn expect(cluster: &LocalCluster, line: &str, code: i32, text: &str) -> anyhow::Result<Finished> {
    let finished = run(cluster, &Vec::from_iter(line.split(' '))).await?;
    ensure!(finished.code == Some(code) && finished.printed(text), "{line}: {finished:?}");
    Ok(finished)
}

async fn with_source(name: &str) -> anyhow::Result<LocalCluster> {
    let cluster = start(name, PROGRAM, 1).await?;
    at_latest_version(&cluster.client("a").await?).await?;
    std::fs::write(cluster.dir().join("all.yaml"), format!("{SOURCE}{REST}"))?;
    expect(&cluster, "plan all.yaml", 0, "+ source shop/prices\n").await?;
    expect(&cluster, "apply all.yaml", 0, "4 defined").await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_source_is_listed_exported_traced_and_dropped() -> anyhow::Result<()> {
    let cluster = with_source("source_catalog").await?;
    std::fs::write(cluster.dir().join("rest.yaml"), REST)?;
    for (line, code, text) in [
        ("list --kind source --json", 0, r#""topic":"offers""#),
        ("search offers --json", 0, r#""kind":"source""#),
        ("describe shop/prices", 0, "fields:\n  price: offer.amount\n"),
        ("describe shop/price", 1, "PROJECT/NAME@VERSION"),
        ("lineage shop/prices", 0, "source shop/prices is derived from:\n  topic offers\n"),
        ("lineage shop/prices@1", 0, "  source shop/prices\n    topic offers\n"),
        ("export out", 0, "4 definitions"),
        ("plan out --check --delete", 0, "4 unchanged"),
        ("drop group shop/prices@1", 1, "is written by sources (shop/prices)"),
        ("drop source shop/prices", 0, "dropped"),
        ("drop source shop/prices", 1, "there is no source shop/prices"),
        ("apply out/shop/sources/prices.yaml", 0, "1 defined"),
        ("apply rest.yaml --delete", 0, "1 deleted"),
        ("source status", 0, "no sources"),
    ] {
        expect(&cluster, line, code, text).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_follows_reports_and_commands() -> anyhow::Result<()> {
    let cluster = with_source("source_status").await?;
    let client = cluster.client("a").await?;
    expect(&cluster, "source status", 0, "no worker").await?;
    report(&client, "prices", &[20, 30]).await?;
    expect(&cluster, "source status shop/prices", 0, "end offset").await?;
    let json = expect(&cluster, "source status --json", 0, "").await?.json()?;
    let source = &json["sources"][0];
    ensure!(source["lag"] == 14 && source["records"] == 50 && source["dead_letters"] == 5, "{json}");
    ensure!(source["dead_letter_topic"] == "offers.dlq" && source["partitions"][1]["offset"] == 30, "{json}");
    expect(&cluster, "source status --wait 1", 1, "timed out").await?;

    let known = status(&client, "prices").await?;
    let caught_up = known.partitions.iter().map(|of| PartitionProgress {
        end_offset: of.progress.checkpoint.next_offset,
        delay_us: 0,
        ..of.progress
    });
    let send = async |kind, problem: Option<&str>| {
        let (partitions, problem) = (caught_up.clone().collect(), problem.map(str::to_owned));
        let sources = vec![SourceReport { epoch: known.epoch, kind, partitions, problem }];
        client.report_sources(&WorkerReport { worker: "worker".into(), sources }, LIMIT).await
    };
    send(ReportKind::Progress, None).await?;
    // That report is older than the command.
    expect(&cluster, "source status --wait 3", 1, "timed out").await?;
    let mut waiting = Box::pin(expect(&cluster, "source status --wait 50", 0, "running"));
    loop {
        send(ReportKind::Progress, None).await?;
        if let Ok(finished) = tokio::time::timeout(LIMIT / 200, &mut waiting).await {
            break drop(finished?);
        }
    }

    send(ReportKind::Stop, Some("the topic was recreated")).await?;
    for (line, code, text) in [
        ("source status --wait 50", 1, "shop/prices: the topic was recreated"),
        ("source resume shop/prices", 0, "resumed"),
        ("source pause shop/prices", 0, "paused"),
        ("source status --wait 50", 0, "paused"),
        ("source rewind shop/prices --to 2026-01-01", 0, "late_horizon (7d) can revive deleted rows"),
        ("source rewind shop/prices --to latest", 0, "are skipped"),
        ("source rewind shop/prices --to soon", 2, "expected earliest, latest or a time"),
        ("source status --json", 0, r#""state":"paused""#),
        ("source pause shop/none", 1, "the catalog has: shop/prices"),
    ] {
        expect(&cluster, line, code, text).await?;
    }
    ensure!(status(&client, "prices").await?.partitions.is_empty());
    Ok(())
}
