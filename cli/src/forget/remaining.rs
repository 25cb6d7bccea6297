//! Finds the copies that an erasure does not reach.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use stoa_client::Forgotten;
use stoa_env::QuicTransport;
use stoa_protocol::erasure::ErasurePlan;
use stoa_protocol::federation::mirror_consumer;
use stoa_protocol::history::HISTORY_CONSUMER;
use stoa_protocol::listing::ItemKind;
use stoa_protocol::text::timestamp;
use stoa_protocol::{NodeId, PartitionId};

use super::ForgetCommand;
use super::clusters::Erased;
use super::receipt::{Receipt, Remaining};

type Client = stoa_client::Client<QuicTransport>;
/// Each item as JSON and as text.
type Items = Vec<(Value, String)>;

/// It covers an election.
const DEADLINE: Duration = Duration::from_secs(30);

const NODES: &str = "Node logs and snapshots, until further writes make the nodes compact them. There is no deadline.";
const TOMBSTONES: &str = "Tombstones, which hold only the keys, until the late horizon.";
const VERSIONS: &str = "Old object versions and file system snapshots of the history tables, until they expire.";
const BACKUPS: &str = "Backups, and later ones that share their files. Take one with --full, then prune the others.";
const SETS: &str = "The labels and profiles of named training sets, until you drop them and delete these directories.";
const ELSEWHERE: &str = "History tables under other destinations, and copies of tables. Name them with --history DEST.";
const EXPORTS: &str = "Exported training sets, until you delete them or export them again.";
const CONSUMERS: &str = "Whatever these change stream consumers have stored. They receive the deletes.";
const TOPICS: &str = "Kafka topics and their dead letters, until Kafka's retention removes the records.";

pub(super) async fn list(command: &ForgetCommand, clusters: &[Erased], receipt: &mut Receipt) {
    // These consumers feed mirrors that have been erased too.
    let mirrors = Vec::from_iter(clusters.iter().filter_map(Erased::cluster).map(mirror_consumer));
    let tables = receipt.history.iter().map(|erased| (json!({"table": erased.table}), erased.table.clone()));
    let searched = match receipt.searched.is_empty() {
        true => "no destination was searched".to_owned(),
        false => format!("searched only {}", receipt.searched.join(", ")),
    };
    let found = [
        ("nodes", NODES, of_each(clusters, async |client, of| Ok(nodes(client, of))).await),
        ("tombstones", TOMBSTONES, of_each(clusters, tombstones).await),
        ("storage_versions", VERSIONS, Ok(tables.collect())),
        ("other_history", ELSEWHERE, Ok(vec![(json!({"searched": receipt.searched}), searched)])),
        ("backups", BACKUPS, Ok(backups(command, &clusters[0].plan, &mut receipt.problems).await)),
        ("training_sets", SETS, training_sets(clusters, &receipt.saved_sets, &mut receipt.problems).await),
        ("exports", EXPORTS, of_each(clusters, exports).await),
        ("consumers", CONSUMERS, of_each(clusters, async |client, of| consumers(client, of, &mirrors).await).await),
        ("kafka_topics", TOPICS, of_each(clusters, topics).await),
    ];
    for (kind, note, items) in found {
        match items {
            Ok(items) if items.is_empty() => {}
            Ok(items) => {
                let (items, lines) = items.into_iter().unzip();
                receipt.remaining.push(Remaining { kind, note, items, lines });
            }
            Err(error) => receipt.problems.push(format!("the {} were not listed: {error:#}", kind.replace('_', " "))),
        }
    }
}

/// The items of all clusters. In a federation, each names its cluster.
async fn of_each(
    clusters: &[Erased],
    find: impl AsyncFn(&Client, &Forgotten) -> anyhow::Result<Items>,
) -> anyhow::Result<Items> {
    let mut items = Items::new();
    for of in clusters {
        let found = find(&of.client, &of.forgotten).await;
        for (mut item, line) in found.map_err(|error| anyhow::anyhow!(of.label(format!("{error:#}"))))? {
            if let Some(cluster) = of.cluster() {
                item["cluster"] = cluster.into();
            }
            items.push((item, of.label(line)));
        }
    }
    Ok(items)
}

async fn tombstones(client: &Client, forgotten: &Forgotten) -> anyhow::Result<Items> {
    let (now_us, groups) = (client.cluster_time_us().await, forgotten.plan.groups.iter().zip(&forgotten.groups));
    let items = groups.filter(|(_, erased)| !erased.partitions.is_empty()).map(|(name, erased)| {
        let until = timestamp(now_us.saturating_add(erased.late_horizon_us));
        (json!({"group": name, "until": until}), format!("{name}: {until}"))
    });
    Ok(items.collect())
}

fn nodes(client: &Client, forgotten: &Forgotten) -> Items {
    let (map, mut nodes) = (client.map(), BTreeMap::<NodeId, BTreeSet<PartitionId>>::new());
    for partition in forgotten.groups.iter().flat_map(|group| &group.partitions).filter_map(|id| map.partition(*id)) {
        partition.replicas.iter().for_each(|replica| _ = nodes.entry(replica.node).or_default().insert(partition.id));
    }
    let item = |(node, partitions): (NodeId, BTreeSet<PartitionId>)| {
        let line = format!(
            "node {node}: partitions {}",
            Vec::from_iter(partitions.iter().map(ToString::to_string)).join(", ")
        );
        (json!({"node": node.0, "partitions": Vec::from_iter(partitions.iter().map(|id| id.0))}), line)
    };
    nodes.into_iter().map(item).collect()
}

async fn backups(command: &ForgetCommand, plan: &ErasurePlan, problems: &mut Vec<String>) -> Items {
    let mut items = Items::new();
    if command.backups.is_empty() {
        // The cluster has no record of backups of single projects.
        let last = plan.last_backup_us.map(timestamp);
        let known = last.as_ref().map(|last| format!(" (the last of the whole cluster began at {last})"));
        let line = format!("backups were not searched{}; pass --backups DEST to list them", known.unwrap_or_default());
        items.push((json!({"destination": null, "started": last}), line));
    }
    let is_affected = |project: &String| plan.groups.iter().any(|name| name.split('/').next() == Some(project));
    for destination in &command.backups {
        let listed = match async { anyhow::Ok(command.access.open(destination)?.list().await?) }.await {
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
                let line = format!(
                    "{destination}: backup {} of {}",
                    backup.number,
                    started.as_deref().unwrap_or("an unknown date")
                );
                items.push((json!({"destination": destination, "backup": backup.number, "started": started}), line));
            }
        }
    }
    items
}

async fn training_sets(
    clusters: &[Erased],
    directories: &[String],
    problems: &mut Vec<String>,
) -> anyhow::Result<Items> {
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
    let unrecorded = directories.iter().filter(|path| !sets.iter().any(|set| set.location == **path)).map(|path| {
        (json!({"name": null, "view": null, "location": path}), format!("{path}, of a dropped or hidden training set"))
    });
    let affected = sets.iter().filter(|set| forgotten.plan.views.contains(&set.view.to_string())).map(|set| {
        let line = format!("{}: {}", set.name, set.location);
        (json!({"name": set.name, "view": set.view.to_string(), "location": set.location}), line)
    });
    Ok(affected.chain(unrecorded).collect())
}

async fn exports(client: &Client, forgotten: &Forgotten) -> anyhow::Result<Items> {
    let (recorded, plan, mut items) = (client.training_exports(DEADLINE).await?, &forgotten.plan, Items::new());
    for export in recorded.exports {
        let (view, by, created) = (export.view.to_string(), export.created_by, timestamp(export.created_us));
        if plan.views.contains(&view) || export.entities.iter().any(|entity| plan.entities.contains(entity)) {
            let line = format!("{}, by {by} at {created}", export.path);
            items.push((json!({"path": export.path, "view": view, "created": created, "created_by": by}), line));
        }
    }
    if recorded.dropped > 0 {
        let line = format!("{} older exports of any view, whose records were discarded", recorded.dropped);
        items.push((json!({"path": null, "unrecorded": recorded.dropped}), line));
    }
    Ok(items)
}

async fn consumers(client: &Client, forgotten: &Forgotten, mirrors: &[String]) -> anyhow::Result<Items> {
    let mut items = Items::new();
    for group in &forgotten.plan.groups {
        let all = client.followers(group).await?;
        for consumer in all.into_iter().filter(|of| of.name != HISTORY_CONSUMER && !mirrors.contains(&of.name)) {
            let line = format!("{} of {group}, registered by {}", consumer.name, consumer.owner);
            items.push((json!({"group": group, "name": consumer.name, "owner": consumer.owner}), line));
        }
    }
    Ok(items)
}

async fn topics(client: &Client, forgotten: &Forgotten) -> anyhow::Result<Items> {
    let sources = client.sources(None, DEADLINE).await?.sources.into_iter().map(|source| source.definition);
    let affected = sources.filter(|source| forgotten.plan.groups.contains(&source.group.to_string())).map(|source| {
        let (name, dead_letters) = (source.full_name(), source.dead_letter_topic());
        let line = format!("{} and {dead_letters}, of source {name}", source.topic);
        (json!({"source": name, "topic": source.topic, "dead_letter_topic": dead_letters}), line)
    });
    Ok(affected.collect())
}
