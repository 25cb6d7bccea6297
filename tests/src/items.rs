//! Test rows for the feature group `shop/item_stock@1` (`catalog/items.yaml`). Each row repeats its key and its write
//! count (`units`) in a string, so a read can detect a lost, invented or torn row.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use stoa::definitions::load_definitions;
use stoa_client::{
    BatchResult, Client, GroupWriter, OnLostAnswer, ReadOptions, Rows, ValueStatus, View, WriteRow, WriterOptions,
};
use stoa_env::QuicTransport;
use stoa_protocol::catalog::FeatureGroup;
use stoa_protocol::key::{encode_key, key_prefix, partition_hash};
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::{PartitionId, Position, RowBatchBuilder, Value};

use crate::repository;
use crate::wait::{LIMIT, until};

/// The feature group.
pub const GROUP: &str = "shop/item_stock@1";
/// The view of the feature group.
pub const VIEW: &str = "shop/item@1";
/// The base event time, in microseconds since 1970. The `units`-th write of an item is `units` microseconds later.
pub const FIRST_EVENT_US: i64 = 1_700_000_000_000_000;
/// The maximum number of rows per read.
const READ_ROWS: usize = 1_000;
/// The deadline of a read. It leaves time for an election.
const READ_DEADLINE: Duration = Duration::from_secs(20);

/// The path of the definitions.
pub fn catalog() -> PathBuf {
    repository("tests/catalog/items.yaml")
}

/// The `note` of an item after its `units`-th write.
pub fn note(item: i64, units: i64) -> String {
    format!("item {item} was written {units} times")
}

/// Applies the definitions, and waits until every node has them.
pub async fn define(client: &Client<QuicTransport>) -> anyhow::Result<()> {
    let taken = client.apply(load_definitions(&catalog())?, LIMIT).await?;
    until("a catalog known everywhere", async || {
        for node in &client.map().nodes {
            let known = client.status(node.id, LIMIT).await?.map_version;
            ensure!(known >= taken.version, "node {} has version {known}, and not {}", node.id, taken.version);
        }
        Ok(())
    })
    .await
}

/// A writer of the feature group that resends a batch if its response is lost.
pub async fn writer(client: &Client<QuicTransport>) -> anyhow::Result<GroupWriter<QuicTransport>> {
    let options = WriterOptions { deadline: LIMIT, on_lost_answer: OnLostAnswer::Resend, ..WriterOptions::default() };
    Ok(client.group(GROUP).await?.writer(&["units", "note"], options)?)
}

/// The rows for the `units`-th write of these items.
pub fn rows(items: impl IntoIterator<Item = i64>, units: i64) -> Vec<WriteRow> {
    let row = |item: i64| WriteRow {
        key: vec![item.into()],
        event_time: FIRST_EVENT_US + units,
        sequence: 0,
        values: Some(vec![Value::Int(units), Value::String(note(item, units))]),
    };
    items.into_iter().map(row).collect()
}

/// The position of a write. Fails unless all its batches were acknowledged.
pub fn position(client: &Client<QuicTransport>, results: &[BatchResult]) -> anyhow::Result<Position> {
    let map = client.map();
    let mut position = Position::new();
    for BatchResult { partition, result, .. } in results {
        let answer = result.as_ref().map_err(Clone::clone)?;
        let set = map.sets.iter().find(|set| set.partitions.iter().any(|p| p.id == *partition));
        let set = set.with_context(|| format!("no set has partition {partition}"))?;
        let incarnation = answer.incarnation;
        position.raise(PartitionPosition { set: set.id, incarnation, partition: *partition, index: answer.index });
    }
    Ok(position)
}

/// Reads how many times each item was written, or 0 if it has no row. Fails if a value is unavailable, or if a row's
/// note does not match its key and units.
pub async fn read(
    client: &Client<QuicTransport>,
    items: &[i64],
    at_least: Option<&Position>,
) -> anyhow::Result<BTreeMap<i64, i64>> {
    read_view(&client.view(VIEW).await?, items, at_least).await
}

/// [`read`] through a view that is already open.
pub async fn read_view(
    view: &View<QuicTransport>,
    items: &[i64],
    at_least: Option<&Position>,
) -> anyhow::Result<BTreeMap<i64, i64>> {
    let options = ReadOptions { deadline: READ_DEADLINE, at_least: at_least.cloned(), ..ReadOptions::default() };
    let mut out = BTreeMap::new();
    for items in items.chunks(READ_ROWS) {
        let mut rows = Rows::new(&["item_id"]);
        items.iter().try_for_each(|item| rows.push(&[(*item).into()]))?;
        let answer = view.get(&rows, &options).await?;
        let (units, notes) = (answer.column("units"), answer.column("note"));
        let (units, notes) = units.zip(notes).context("the view has other columns than the catalog says")?;
        for (row, &item) in items.iter().enumerate() {
            let found = match units.status(row) {
                ValueStatus::NotFound => 0,
                ValueStatus::Present => units.i64(row).context("units are an integer")?,
                ValueStatus::Stale => units.i64(row).unwrap_or(0),
                other => bail!("item {item} is {other:?}: {:?}", answer.stats()),
            };
            if found > 0 {
                let text = notes.str(row);
                ensure!(text == Some(&note(item, found)), "item {item} has {found} units and the note {text:?}");
            }
            out.insert(item, found);
        }
    }
    Ok(out)
}

/// The partition of an item.
pub fn partition_of(client: &Client<QuicTransport>, group: &FeatureGroup, item: i64) -> anyhow::Result<PartitionId> {
    let (map, types, key) = (client.map(), group.entity.key_types(), key(group, item)?);
    let prefix = key_prefix(&types, &key, usize::from(group.entity.partition_by)).context("the key is incomplete")?;
    let set = map.set(group.set).context("the map has the group's set")?;
    let partition = set.partition_of(partition_hash(prefix)).context("the set has partitions")?;
    Ok(partition.id)
}

/// An encoded batch with the `units`-th write of one item.
pub fn batch(group: &FeatureGroup, item: i64, units: i64) -> anyhow::Result<Vec<u8>> {
    let mut columns = Vec::new();
    for (name, value) in [("units", Value::Int(units)), ("note", Value::String(note(item, units)))] {
        columns.push((group.feature(name).with_context(|| format!("no feature {name}"))?, value));
    }
    columns.sort_by_key(|(place, _)| *place);
    let (places, values): (Vec<u16>, Vec<Value>) = columns.into_iter().unzip();
    let mut builder = RowBatchBuilder::new(group, &places);
    let added = builder.upsert(&key(group, item)?, FIRST_EVENT_US + units, 0, &values);
    added.map_err(|(feature, error)| anyhow::anyhow!("feature {feature}: {error}"))?;
    Ok(builder.finish().context("the batch has a row")?.bytes().to_vec())
}

/// The encoded key of an item.
pub fn key(group: &FeatureGroup, item: i64) -> anyhow::Result<Vec<u8>> {
    let mut key = Vec::new();
    encode_key(&group.entity.key_types(), &[item.into()], &mut key)?;
    Ok(key)
}
