//! Several clusters in one federation, and projects of [items](crate::items) for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa::local_cluster::{LocalCluster, LocalClusterOptions};
use stoa_client::{OnLostAnswer, ReadOptions, Rows, ValueStatus, View, WriteRow, WriterOptions};
use stoa_env::{JoinSet, QuicTransport};
use stoa_protocol::federation_status::MirrorState;

use crate::command::{Finished, run};
use crate::items::position;
use crate::replicas::equal_digests;
use crate::wait::{LIMIT, until};

/// A client of any of the clusters.
pub type Client = stoa_client::Client<QuicTransport>;

/// Shorter than any timeout between clusters, so a read that waited for another cluster would fail.
const READ_DEADLINE: Duration = Duration::from_millis(2_500);
/// The items that [`Readers`] expect.
pub const READ_ITEMS: std::ops::Range<i64> = 0..10;

/// A cluster that compacts its logs early.
pub async fn start(name: &str, program: &str, partitions: u64) -> anyhow::Result<LocalCluster> {
    let config = "threads: 1\nlog: {replay_mib_max: 1}\n".to_owned();
    LocalCluster::start(LocalClusterOptions { partitions, config, ..LocalClusterOptions::new(name, program) }, LIMIT)
        .await
}

/// Runs `stoa federation join` in a member, under the name of its cluster.
pub async fn join(home: &LocalCluster, member: &LocalCluster, options: &[&str]) -> anyhow::Result<Finished> {
    let (seeds, certs) = (home.seeds()[0].to_string(), home.certs().display().to_string());
    let args = ["federation", "join", &member.options().name, "--home", &seeds, "--home-certs", &certs];
    run(member, &[&args, options].concat()).await
}

/// A project with the feature group `item_stock@1` and the view `item@1`. Its tombstones expire after a second.
pub fn project(name: &str, fields: &str) -> String {
    let features = "[{name: units, type: Int64}, {name: note, type: String}]";
    let of = format!("project: {name}, version: 1");
    format!(
        "{{kind: project, name: {name}, {fields}}}\n---\n\
         {{kind: feature_group, {of}, name: item_stock, entity: item, event_time: at, late_horizon: 1s, features: {features}}}\n---\n{}",
        view(name, "item", name, &["units", "note"])
    )
}

/// A view of another project's items, or its own.
pub fn view(project: &str, name: &str, owner: &str, features: &[&str]) -> String {
    let features =
        Vec::from_iter(features.iter().map(|name| format!("{{group: {owner}/item_stock@1, feature: {name}}}")));
    let features = features.join(", ");
    format!(
        "{{kind: feature_view, project: {project}, name: {name}, version: 1, entities: [item], features: [{features}]}}"
    )
}

/// A grant of some features of a project's items.
pub fn grant(owner: &str, features: &str, to: &str) -> String {
    format!("{{kind: grant, project: {owner}, group: item_stock@1, features: [{features}], to: {to}}}")
}

/// Runs `stoa apply` on these documents and the entity.
pub async fn try_apply(cluster: &LocalCluster, documents: &[String]) -> anyhow::Result<Finished> {
    let entity = "{kind: entity, name: item, keys: [{name: item_id, type: Int64}]}";
    std::fs::write(cluster.dir().join("all.yaml"), format!("{entity}\n---\n{}", documents.join("\n---\n")))?;
    run(cluster, &["apply", "all.yaml"]).await
}

/// The same, and waits for all members.
pub async fn apply(home: &LocalCluster, documents: &[String]) -> anyhow::Result<()> {
    try_apply(home, documents).await?.succeeded()?;
    synchronized(home).await
}

/// Waits until all members have the home cluster's catalog.
pub async fn synchronized(home: &LocalCluster) -> anyhow::Result<()> {
    let admin = crate::stored::administrator(home.seeds(), &home.certs()).await?;
    until("synchronized members", async || {
        let unconfirmed = admin.unconfirmed_clusters(LIMIT / 10).await?;
        ensure!(unconfirmed.is_empty(), "{unconfirmed:?}");
        Ok(())
    })
    .await
}

/// Waits until a cluster has mirrors, and all are streaming and on every replica.
pub async fn streaming(client: &Client) -> anyhow::Result<()> {
    until("streaming mirrors", async || {
        let mirrors = client.federation().await?.mirrors;
        ensure!(!mirrors.is_empty() && mirrors.iter().all(|of| of.state == MirrorState::Streaming), "{mirrors:?}");
        Ok(())
    })
    .await?;
    equal_digests(client).await.map(drop)
}

/// Writes items of a project through this client, whichever cluster it belongs to.
pub async fn write(client: &Client, project: &str, features: &[&str], rows: &[WriteRow]) -> anyhow::Result<()> {
    let options = WriterOptions { deadline: LIMIT, on_lost_answer: OnLostAnswer::Resend, ..WriterOptions::default() };
    let writer = client.group(&format!("{project}/item_stock@1")).await?.writer(features, options)?;
    position(client, &writer.write_rows(rows).await?).map(drop)
}

/// The units of [`READ_ITEMS`], all of which must be present.
pub async fn units(view: &View<QuicTransport>) -> anyhow::Result<Vec<i64>> {
    let mut rows = Rows::new(&["item_id"]);
    READ_ITEMS.into_iter().try_for_each(|item| rows.push(&[item.into()]))?;
    let answer = view.get(&rows, &ReadOptions { deadline: READ_DEADLINE, ..ReadOptions::default() }).await?;
    let units = answer.column("units").context("the view has no units")?;
    let read = |row| {
        ensure!(units.status(row) == ValueStatus::Present, "{}: {:?}", view.plan().name, units.status(row));
        units.i64(row).context("units are integers")
    };
    (0..answer.rows()).map(read).collect()
}

/// Reads views until it is dropped.
pub struct Readers {
    tasks: JoinSet<anyhow::Error>,
    counts: Vec<Arc<AtomicU64>>,
}

impl Readers {
    /// Starts a reader for each view.
    pub fn start<'v>(views: impl IntoIterator<Item = &'v View<QuicTransport>>) -> Self {
        let mut readers = Self { tasks: JoinSet::new(), counts: Vec::new() };
        for view in views {
            let view = view.clone();
            let count = Arc::new(AtomicU64::new(0));
            readers.counts.push(count.clone());
            readers.tasks.spawn(async move {
                let mut ticks = tokio::time::interval(Duration::from_millis(20));
                loop {
                    ticks.tick().await;
                    match units(&view).await {
                        Ok(_) => count.fetch_add(1, Ordering::Relaxed),
                        Err(error) => return error,
                    };
                }
            });
        }
        readers
    }

    /// Waits for 50 more reads of each view, and fails if any read has failed.
    pub async fn check(&mut self, stage: &str) -> anyhow::Result<()> {
        self.counts.iter().for_each(|count| count.store(0, Ordering::Relaxed));
        let more = until("more reads", async || {
            ensure!(self.counts.iter().all(|count| count.load(Ordering::Relaxed) >= 50));
            Ok(())
        });
        tokio::select! {
            biased;
            Some(failed) = self.tasks.join_next() => Err(failed?.context(format!("a read failed {stage}"))),
            done = more => done,
        }
    }
}
