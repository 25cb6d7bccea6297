//! Finds the copies that an erasure does not reach.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use stoa_backup::{Key, Repository, Silent};
use stoa_client::{Client, Forgotten};
use stoa_env::Transport;
use stoa_protocol::erasure::ErasurePlan;
use stoa_protocol::federation::mirror_consumer;
use stoa_protocol::history::HISTORY_CONSUMER;
use stoa_protocol::listing::ItemKind;
use stoa_protocol::text::timestamp;
use stoa_protocol::{NodeId, PartitionId};
use stoa_storage::Storage;

use crate::clusters::Erased;
use crate::destinations::Recorded;
use crate::{Holder, Receipt, Remaining, RemainingItem, Request};

type Items = Vec<RemainingItem>;

/// Long enough to outlast an election.
const DEADLINE: Duration = Duration::from_secs(30);

const NODES: &str = "Node logs and snapshots, until the next purge. `stoa forget purge` runs it now.";
const OLDER_NODES: &str =
    "Node logs and snapshots. A cluster before version 18 does not purge them until you upgrade it.";
const TOMBSTONES: &str = "Tombstones, which hold only the keys, until the late horizon.";
const VERSIONS: &str = "Old object versions and file system snapshots of the history tables, until they expire.";
const BACKUPS: &str = "Backups, and later ones that share their files, until you replace them all with \
    `stoa backup DEST --full --keep 1`.";
const SETS: &str = "The saved labels of named training sets, and exact minimums, maximums and quantiles in profiles \
    from older releases, until you drop the sets and delete these directories.";
const ELSEWHERE: &str = "History tables under other destinations, and copies of tables. Name them with --history DEST.";
const EXPORTS: &str = "Exported training sets, until you delete them or export them again.";
const CONSUMERS: &str = "Whatever these change stream consumers have stored. They receive the deletes.";
const KEY_FEATURES: &str =
    "The keys as values of these features, in the rows and history of other keys. Overwrite or erase those rows.";
const TOPICS: &str = "Kafka topics and their dead letters, until Kafka's retention removes the records.";

pub(super) async fn list(
    request: &Request,
    clusters: &[Erased<impl Transport>],
    recorded: &Recorded,
    receipt: &mut Receipt,
) {
    // These consumers feed mirrors that have been erased too.
    let mirrors = Vec::from_iter(clusters.iter().filter_map(Erased::cluster).map(mirror_consumer));
    let tables =
        Items::from_iter(receipt.history.iter().map(|of| Holder::StorageVersions { table: of.table.clone() }.into()));
    let features = receipt.status.iter().flat_map(|status| &status.key_features);
    let features = Items::from_iter(features.map(|name| Holder::KeyFeature { feature: name.clone() }.into()));
    let nodes_note = if clusters.iter().all(|of| of.forgotten.id.is_some()) { NODES } else { OLDER_NODES };
    let found = [
        ("nodes", nodes_note, of_each(clusters, |client, of| std::future::ready(Ok(nodes(client, of)))).await),
        ("tombstones", TOMBSTONES, of_each(clusters, tombstones).await),
        ("key_features", KEY_FEATURES, Ok(features)),
        ("storage_versions", VERSIONS, Ok(tables)),
        ("other_history", ELSEWHERE, Ok(vec![Holder::OtherHistory { searched: receipt.searched.clone() }.into()])),
        ("backups", BACKUPS, Ok(backups(request, recorded, &clusters[0].plan, &mut receipt.problems).await)),
        ("training_sets", SETS, training_sets(clusters, receipt).await),
        ("exports", EXPORTS, of_each(clusters, exports).await),
        ("consumers", CONSUMERS, of_each(clusters, |client, of| consumers(client, of, &mirrors)).await),
        ("kafka_topics", TOPICS, of_each(clusters, topics).await),
    ];
    for (kind, note, items) in found {
        match items {
            Ok(items) if items.is_empty() => {}
            Ok(items) => receipt.remaining.push(Remaining { kind, note, items }),
            Err(error) => receipt.problems.push(format!("the {} were not listed: {error:#}", kind.replace('_', " "))),
        }
    }
}

/// The items of all clusters. In a federation, each names its cluster.
async fn of_each<'a, T: Transport, F: Future<Output = anyhow::Result<Items>>>(
    clusters: &'a [Erased<T>],
    find: impl Fn(&'a Client<T>, &'a Forgotten) -> F,
) -> anyhow::Result<Items> {
    let mut items = Items::new();
    for of in clusters {
        let found = find(&of.client, &of.forgotten).await;
        for item in found.map_err(|error| anyhow::anyhow!(of.label(format!("{error:#}"))))? {
            items.push(RemainingItem { cluster: of.cluster().map(str::to_owned), ..item });
        }
    }
    Ok(items)
}

async fn tombstones(client: &Client<impl Transport>, forgotten: &Forgotten) -> anyhow::Result<Items> {
    let (now_us, groups) = (client.cluster_time_us().await, forgotten.plan.groups.iter().zip(&forgotten.groups));
    let items = groups.filter(|(_, erased)| !erased.partitions.is_empty() && !erased.is_log).map(|(name, erased)| {
        let until = timestamp(now_us.saturating_add(erased.late_horizon_us));
        Holder::Tombstones { group: name.clone(), until }.into()
    });
    Ok(items.collect())
}

fn nodes(client: &Client<impl Transport>, forgotten: &Forgotten) -> Items {
    let (map, mut nodes) = (client.map(), BTreeMap::<NodeId, BTreeSet<PartitionId>>::new());
    for partition in forgotten.groups.iter().flat_map(|group| &group.partitions).filter_map(|id| map.partition(*id)) {
        partition.replicas.iter().for_each(|replica| _ = nodes.entry(replica.node).or_default().insert(partition.id));
    }
    let item = |(node, partitions): (NodeId, BTreeSet<PartitionId>)| {
        Holder::Node { node: node.0, partitions: partitions.iter().map(|id| id.0).collect() }.into()
    };
    nodes.into_iter().map(item).collect()
}

async fn backups(request: &Request, recorded: &Recorded, plan: &ErasurePlan, problems: &mut Vec<String>) -> Items {
    let mut items = Items::new();
    if request.backups.is_empty() || !recorded.warnings.is_empty() {
        // The cluster has no record of backups of single projects. A warning names a destination out of reach.
        items.push(Holder::UnlistedBackups { destination: (), started: plan.last_backup_us.map(timestamp) }.into());
    }
    let is_affected = |project: &String| plan.groups.iter().any(|name| name.split('/').next() == Some(project));
    let unnamed = recorded.unnamed_backups.iter().filter(|_| !request.backups.is_empty());
    for destination in request.backups.iter().chain(unnamed) {
        let listed = match async { anyhow::Ok(open_backups(request, destination)?.list().await?) }.await {
            Ok(listed) if listed.is_empty() => Err("there are none".to_owned()),
            listed => listed.map_err(|error| format!("{error:#}")),
        };
        let listed =
            listed.inspect_err(|why| problems.push(format!("the backups in {destination} were not listed: {why}")));
        for backup in listed.unwrap_or_default() {
            // A backup with a damaged manifest still has its data files.
            let manifest = backup.manifest.ok();
            if manifest.as_ref().and_then(|of| of.project.as_ref()).is_none_or(is_affected) {
                let started = manifest.map(|of| timestamp(of.started_us));
                items.push(Holder::Backup { destination: destination.clone(), backup: backup.number, started }.into());
            }
        }
    }
    items
}

pub(crate) fn open_backups(request: &Request, destination: &str) -> anyhow::Result<Repository> {
    let read = |path: &PathBuf| std::fs::read(path).with_context(|| format!("reading {}", path.display()));
    let secret = request.backup_key_file.as_ref().map(read).transpose()?;
    let key = secret.as_deref().map(Key::derive).transpose()?;
    Ok(Repository::new(Storage::open(destination)?, key, Arc::new(Silent)))
}

async fn training_sets(clusters: &[Erased<impl Transport>], receipt: &mut Receipt) -> anyhow::Result<Items> {
    let Receipt { saved_sets: directories, keyed_sets, problems, .. } = receipt;
    let Erased { client, forgotten, .. } = &clusters[0];
    let mut hidden = BTreeSet::from_iter(&forgotten.plan.views);
    if hidden.is_empty() && directories.is_empty() {
        return Ok(Items::new());
    }
    client
        .list()
        .await?
        .iter()
        .filter(|item| item.kind == ItemKind::View)
        .for_each(|view| _ = hidden.remove(&view.name));
    problems.extend(
        hidden
            .iter()
            .map(|view| format!("the training sets and exports of {view} are visible only to its project and admin")),
    );
    let mut sets = Vec::new();
    for of in clusters {
        sets.extend(of.client.training_sets(None, DEADLINE).await?);
    }
    // After a move, both clusters have the record.
    let mut listed = BTreeSet::new();
    sets.retain(|set| listed.insert((set.name.clone(), set.location.clone())));
    let unrecorded = directories
        .iter()
        .filter(|path| !sets.iter().any(|set| set.location == **path))
        .map(|path| Holder::TrainingSet { name: None, view: None, location: path.clone() }.into());
    let affected = sets
        .iter()
        .filter(|set| forgotten.plan.views.contains(&set.view.to_string()) || keyed_sets.contains(&set.location));
    let affected = affected.map(|set| {
        let (name, view) = (Some(set.name.clone()), Some(set.view.to_string()));
        Holder::TrainingSet { name, view, location: set.location.clone() }.into()
    });
    Ok(affected.chain(unrecorded).collect())
}

async fn exports(client: &Client<impl Transport>, forgotten: &Forgotten) -> anyhow::Result<Items> {
    let (recorded, plan, mut items) = (client.training_exports(DEADLINE).await?, &forgotten.plan, Items::new());
    for export in recorded.exports {
        let (view, created_by, created) = (export.view.to_string(), export.created_by, timestamp(export.created_us));
        if plan.views.contains(&view) || export.entities.iter().any(|entity| plan.entities.contains(entity)) {
            items.push(Holder::Export { path: export.path, view, created, created_by }.into());
        }
    }
    if recorded.dropped > 0 {
        items.push(Holder::UnrecordedExports { path: (), unrecorded: recorded.dropped }.into());
    }
    Ok(items)
}

async fn consumers(
    client: &Client<impl Transport>,
    forgotten: &Forgotten,
    mirrors: &[String],
) -> anyhow::Result<Items> {
    let mut items = Items::new();
    for group in &forgotten.plan.groups {
        let all = client.consumers(group).await?;
        for consumer in all.into_iter().filter(|of| of.name != HISTORY_CONSUMER && !mirrors.contains(&of.name)) {
            items.push(Holder::Consumer { group: group.clone(), name: consumer.name, owner: consumer.owner }.into());
        }
    }
    Ok(items)
}

async fn topics(client: &Client<impl Transport>, forgotten: &Forgotten) -> anyhow::Result<Items> {
    let sources = client.sources(None, DEADLINE).await?.sources.into_iter().map(|source| source.definition);
    let affected = sources.filter(|source| forgotten.plan.groups.contains(&source.group.to_string())).map(|source| {
        let (name, dead_letter_topic) = (source.full_name(), source.dead_letter_topic());
        Holder::Topic { source: name, topic: source.topic, dead_letter_topic }.into()
    });
    Ok(affected.collect())
}
