//! Rust writers of an offline-only feature group.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use stoa::definitions::parse_extended;
use stoa_client::{After, BufferOptions, Change, WriteRow, WriterOptions};
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::extension::Extended;
use stoa_protocol::{FeatureType, Value};
use stoa_tests::items::FIRST_EVENT_US;
use stoa_tests::wait::LIMIT;

use crate::client::change_stream::start;

const GROUP: &str = "past/scores@1";
const DEFINITIONS: &str = "
{kind: project, name: past}
---
{kind: entity, name: player, keys: [{name: player_id, type: Int64}]}
---
kind: feature_group
project: past
name: scores
version: 1
entity: player
online: false
history: true
features: [{name: points, type: Int64}]
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_and_buffered_rows_reach_the_change_stream_but_not_the_store() -> anyhow::Result<()> {
    let (_cluster, client) = start("offline_writers", 1).await?;
    let Extended { base: definitions, extensions, .. } = parse_extended("scores.yaml", DEFINITIONS)?;
    let change = ChangeRequest { definitions, gone: Vec::new(), seen: Vec::new() };
    client.change_extended(&Extended::new(change, extensions), LIMIT).await?;
    ensure!(client.unconfirmed_nodes(LIMIT).await?.is_empty());
    let (group, mut changes) = (client.group(GROUP).await?, client.changes(GROUP, After::Now).await?);

    // The second and the last row are deletes.
    let points = [Some(10), None, Some(30), Some(40), None];
    let rows = Vec::from_iter((0_i64..).zip(points).map(|(player, points)| WriteRow {
        key: vec![player.into()],
        event_time: FIRST_EVENT_US + player,
        sequence: 0,
        values: points.map(|points| vec![Value::Int(points)]),
    }));
    let plain = group.writer(&["points"], WriterOptions { deadline: LIMIT, ..WriterOptions::default() })?;
    for batch in plain.write_rows(&rows[..2]).await? {
        batch.result?;
    }
    let buffered = group.row_writer(&["points"], BufferOptions::default())?;
    for row in &rows[2..] {
        buffered.write(row).await?;
    }
    buffered.close().await?;

    // A change stream can show a retried row twice.
    let mut streamed = BTreeMap::new();
    while streamed.len() < rows.len() {
        let batch = match changes.next(LIMIT).await?.context("rows are missing")? {
            Change::Batch { batch, .. } => batch.rows,
            other => bail!("{other:?}"),
        };
        for row in 0..batch.rows() {
            let bytes = batch.columns().first().and_then(|_| batch.value(0, row));
            let value = bytes.map(|bytes| Value::decode(FeatureType::Int64, bytes)).transpose()?;
            streamed.insert(batch.event_time(row), value);
        }
    }
    assert_eq!(Vec::from_iter(streamed.into_values()), points.map(|points| points.map(Value::Int)));
    assert_eq!(group.count_rows(None).await?, 0);
    Ok(())
}
