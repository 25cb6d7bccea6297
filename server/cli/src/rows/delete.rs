//! `stoa delete`: deletes rows of a feature group by key.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use stoa_client::{Group, Rows, WriteRow, WriterOptions};
use stoa_env::{Entropy, OsEntropy, QuicTransport};
use stoa_protocol::key_status::{Deletion, KeyStatus};
use stoa_protocol::text::timestamp;
use stoa_protocol::{KeyValue, escape};
use stoa_runtime::cli::keys::{KEYS_HELP, parse_keys};

use crate::common::options::Options;
use crate::common::terminal::{print_line, print_text};
use crate::common::{python, values};

/// The deadline of each key status lookup and of the delete.
const DELETE_DEADLINE: Duration = Duration::from_secs(10);

const EXAMPLES: &str = "Examples:
  stoa delete shop/household_activity@1 household_id=1,2
  stoa delete shop/product_store_promo@1 product_id=1029743 store_id=367 --at 2026-11-30T17:05:00Z";

/// Delete rows from a feature group and report each result. Events older than the delete cannot restore a row during
/// the tombstone retention period (the late horizon in `stoa describe`); newer events restore it immediately.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct DeleteCommand {
    /// Feature group, as PROJECT/NAME@VERSION.
    group: String,
    #[arg(required = true, value_name = "NAME=VALUE,VALUE…", help = KEYS_HELP)]
    keys: Vec<String>,
    /// Event time of the delete. Rows with a newer event time are kept. Default: now.
    #[arg(long, value_name = "TIME", value_parser = crate::common::time::parse_event_time)]
    at: Option<i64>,
    #[command(flatten)]
    options: Options,
}

/// The result of deleting one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The row was deleted, or it is unknown whether it existed.
    Deleted,
    /// There was no row. The tombstone still blocks older events.
    NotFound,
    /// The stored row is newer than the delete.
    Newer,
}

struct Row {
    key: Vec<KeyValue>,
    outcome: Outcome,
    status: Option<KeyStatus>,
}

impl DeleteCommand {
    /// Exits with status 1 if a row is newer than the delete.
    pub async fn run(self) -> anyhow::Result<u8> {
        let client = crate::common::locate::client_for(&self.options.connect, &self.group).await?;
        let group = client.group(&self.group).await?;
        anyhow::ensure!(
            !group.definition().has_aggregates(),
            "{} has aggregates, so its events cannot be deleted; use `stoa forget` to erase a key",
            self.group
        );
        let columns = &group.definition().entity.keys;
        let rows = parse_keys(&format!("group {}", self.group), columns, &self.keys)?;
        if client.is_offline(&self.group).await? {
            let batches = group.delete_batches(&distinct_keys(&group, &rows), time_of(&group, self.at).await)?;
            let batches = Vec::from_iter(batches.iter().map(|batch| stoa_protocol::text::binary(batch.bytes())));
            let Options { json, connect } = &self.options;
            let job = serde_json::json!({"command": "delete", "group": self.group, "batches": batches, "json": json});
            return python::execute(connect, job);
        }
        let (rows, event_time) = delete(&group, distinct_keys(&group, &rows), self.at).await?;
        match self.options.json {
            true => print_line(&json(&group, &rows, event_time).to_string())?,
            false => print_text(&escape::join_lines(rows.iter().map(|row| line(&group, row))))?,
        }
        Ok(u8::from(rows.iter().any(|row| row.outcome == Outcome::Newer)))
    }
}

/// The distinct keys, with their values in the order of the entity's key columns.
fn distinct_keys(group: &Group<QuicTransport>, rows: &Rows) -> Vec<Vec<KeyValue>> {
    let position = |name: &String| rows.columns().iter().position(|column| column == name);
    let positions: Vec<usize> = group.definition().entity.keys.iter().filter_map(|key| position(&key.name)).collect();
    let mut keys: Vec<Vec<KeyValue>> = Vec::with_capacity(rows.len());
    for row in 0..rows.len() {
        let key = positions.iter().map(|at| rows.value(row, *at).clone()).collect();
        if !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
}

async fn time_of(group: &Group<QuicTransport>, at: Option<i64>) -> i64 {
    match at {
        Some(us) => us,
        None => group.delete_time_us().await,
    }
}

/// Also returns the event time of the delete.
async fn delete(
    group: &Group<QuicTransport>,
    keys: Vec<Vec<KeyValue>>,
    at: Option<i64>,
) -> anyhow::Result<(Vec<Row>, i64)> {
    let canonical: Vec<Vec<u8>> = keys.iter().map(|key| group.key(key)).collect::<Result<_, _>>()?;
    let stored = group.stored_rows(&canonical, DELETE_DEADLINE).await;
    let event_time = time_of(group, at).await;
    // With a session, a batch whose response is lost is resent and applied once.
    let session = Some(OsEntropy.next_u128());
    let writer = group.writer(&[], WriterOptions { deadline: DELETE_DEADLINE, session, ..WriterOptions::default() })?;
    let row = |key: &Vec<KeyValue>| WriteRow { key: key.clone(), event_time, sequence: 0, values: None };
    let mut older = BTreeSet::new();
    for batch in writer.write_rows(&keys.iter().map(row).collect::<Vec<_>>()).await? {
        let answer = batch.result.context("some rows may not have been deleted; it is safe to retry the command")?;
        older.extend(answer.older.iter().map(|at| batch.rows[*at as usize] as usize));
    }
    let kept = stored.kept_rows(event_time, &older).map_or(Vec::new(), |kept| kept.rows);
    // This improves the message, and stands in for the first lookup if that has failed.
    let after = group.key_statuses(&canonical, DELETE_DEADLINE).await.ok();
    let rows = keys.into_iter().enumerate().map(|(row, key)| {
        let status = after.as_ref().map(|after| after[row]);
        let outcome = match stored.status(row) {
            None if matches!(status, Some(KeyStatus::Row(time_us)) if time_us > event_time) => Outcome::Newer,
            _ if kept.contains(&row) || (at.is_some() && older.contains(&row)) => Outcome::Newer,
            None | Some(KeyStatus::Row(_)) => Outcome::Deleted,
            Some(_) => Outcome::NotFound,
        };
        Row { key, outcome, status }
    });
    Ok((rows.collect(), event_time))
}

/// A tombstone does not tell a delete from an erasure, and not every reader may see the erasure list.
pub(crate) fn describe_block(deletion: Deletion) -> String {
    format!("older events are ignored until {}, or permanently if they were erased", timestamp(deletion.until_us))
}

fn line(group: &Group<QuicTransport>, row: &Row) -> String {
    let columns = group.definition().entity.keys.iter();
    let key =
        columns.zip(&row.key).map(|(column, value)| format!("{}={value}", column.name)).collect::<Vec<_>>().join(" ");
    let until = match row.status {
        Some(KeyStatus::Deleted(deletion)) => {
            format!("; {}", describe_block(deletion))
        }
        _ => String::new(),
    };
    match (row.outcome, row.status) {
        (Outcome::Deleted, _) => format!("{key}: deleted{until}"),
        (Outcome::NotFound, _) => format!("{key}: row not found{until}"),
        (Outcome::Newer, Some(KeyStatus::Row(event_time))) => {
            format!("{key}: not deleted: the row has a newer event time, {}; use a later --at", timestamp(event_time))
        }
        (Outcome::Newer, _) => format!("{key}: nothing to do: a newer write or delete exists{until}"),
    }
}

fn json(group: &Group<QuicTransport>, rows: &[Row], event_time: i64) -> serde_json::Value {
    let columns = &group.definition().entity.keys;
    let row = |row: &Row| {
        let until = match row.status {
            Some(KeyStatus::Deleted(deletion)) => Some(deletion.until_us),
            _ => None,
        };
        let outcome = match row.outcome {
            Outcome::Deleted => "deleted",
            Outcome::NotFound => "not_found",
            Outcome::Newer => "newer",
        };
        let mut json = serde_json::json!({
            "outcome": outcome,
            "older_events_until": until,
            "older_events_until_text": until.map(timestamp),
        });
        values::add_key(&mut json, columns.iter().map(|column| column.name.as_str()).zip(&row.key));
        json
    };
    serde_json::json!({
        "group": group.definition().full_name(),
        "event_time": event_time,
        "event_time_text": timestamp(event_time),
        "rows": rows.iter().map(row).collect::<Vec<_>>(),
    })
}
