//! Counts the rows and Kafka checkpoints that a change deletes.

use std::fmt;
use std::time::Duration;

use stoa_client::{Client, Droppable};
use stoa_env::Transport;
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::history::HistoryReport;

/// Long enough for a leader election.
const METADATA_DEADLINE: Duration = Duration::from_secs(5);

/// The data that a change to one definition deletes.
#[derive(Debug, Clone, serde::Serialize, utoipa::ToSchema)]
pub struct Loss {
    /// `rows` of a deleted or offline-only feature group, `expired_rows` under a shorter TTL, or `checkpoints` of a source.
    kind: &'static str,
    /// How many, or null if they could not be counted.
    count: Option<u64>,
    /// The same in words, with the reason for a missing count.
    message: String,
}

impl Loss {
    /// What a drop deletes; `None` for definitions without data.
    pub async fn of_drop(client: &Client<impl Transport>, what: &Droppable) -> Option<Self> {
        match what {
            Droppable::Group(name) => {
                let mut loss = Self::new("rows", ["deletes", "row"], rows(client, name, None).await);
                if loss.count == Some(0)
                    && let Ok(Some(message)) = Box::pin(offline_rows(client, name)).await
                {
                    loss.message = message;
                }
                Some(loss)
            }
            Droppable::Source(name) => {
                Some(Self::new("checkpoints", ["deletes", "Kafka checkpoint"], checkpoints(client, name).await))
            }
            Droppable::View(_) | Droppable::Grant { .. } => None,
        }
    }

    /// How many rows or checkpoints, if they could be counted.
    pub fn count(&self) -> Option<u64> {
        self.count
    }

    /// What `online: false` deletes.
    pub(crate) async fn of_going_offline(client: &Client<impl Transport>, group: &str) -> Self {
        Self::new("rows", ["stops reads, and archives and deletes", "online row"], rows(client, group, None).await)
    }

    /// What replacing or deleting a definition deletes.
    pub(crate) async fn of_change(
        client: &Client<impl Transport>,
        before: &Definition,
        after: Option<&Definition>,
    ) -> Option<Self> {
        let name = |group: &GroupDefinition| format!("{}/{}@{}", group.project, group.name, group.version);
        let dropped = match (before, after) {
            (Definition::Group(old), Some(Definition::Group(new))) => {
                let ttl = new.ttl.filter(|new| old.ttl.is_none_or(|old| new.after_us < old.after_us))?;
                let count = rows(client, &name(old), Some(ttl.after_us)).await;
                return Some(Self::new("expired_rows", ["the shorter TTL expires", "row"], count));
            }
            (Definition::Group(old), _) => Droppable::Group(name(old)),
            (Definition::Source(old), Some(Definition::Source(new)))
                if old.topic == new.topic && old.group == new.group =>
            {
                return None;
            }
            (Definition::Source(old), _) => Droppable::Source(old.full_name()),
            _ => return None,
        };
        Self::of_drop(client, &dropped).await
    }

    /// A failed count is not an error, because a drop may be the remedy for the outage.
    fn new(kind: &'static str, [verb, noun]: [&str; 2], count: anyhow::Result<u64>) -> Self {
        let message = match &count {
            Ok(1) => format!("{verb} 1 {noun}"),
            Ok(count) => format!("{verb} {count} {noun}s"),
            Err(error) => format!("{verb} an unknown number of {noun}s ({error})"),
        };
        Self { kind, count: count.ok(), message }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

async fn rows(client: &Client<impl Transport>, group: &str, ttl_us: Option<i64>) -> anyhow::Result<u64> {
    Ok(client.for_project(group).await?.group(group).await?.count_rows(ttl_us).await?)
}

/// What a drop does to the rows of a feature group, if it is offline-only.
async fn offline_rows(client: &Client<impl Transport>, group: &str) -> anyhow::Result<Option<String>> {
    let client = client.for_project(group).await?;
    if !client.is_offline(group).await? {
        return Ok(None);
    }
    let histories = client.histories(METADATA_DEADLINE).await?;
    let report = histories.iter().find(|of| of.group.to_string() == group).map(|of| &of.report);
    Ok(Some(match report.filter(|report| !report.location.is_empty()) {
        Some(HistoryReport { rows, location, .. }) => format!(
            "deletes the rows that are not archived yet, and leaves {rows} stored {} in {location}",
            if *rows == 1 { "row" } else { "rows" }
        ),
        None => "deletes the rows that are not archived yet; no archiver has reported a table".to_owned(),
    }))
}

async fn checkpoints(client: &Client<impl Transport>, source: &str) -> anyhow::Result<u64> {
    let found = client.for_project(source).await?.sources(Some(source), METADATA_DEADLINE).await?;
    Ok(found.sources.iter().map(|source| source.partitions.len() as u64).sum())
}
