//! Reads the status of Kafka sources for backups and restores.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::backup::CatalogExport;
use stoa_protocol::source::StartPosition;
use stoa_protocol::source_status::{Checkpoint, SourceStatus};

use crate::Error;

/// Long enough to outlast an election.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// By `project/name`.
pub(crate) type Statuses = BTreeMap<String, SourceStatus>;

/// Asks the metadata leader, unless `catalog` has no sources: the cluster may be too old for the request.
pub(crate) async fn statuses<T: Transport>(client: &Client<T>, catalog: &CatalogExport) -> Result<Statuses, Error> {
    if !catalog.entries.iter().any(|entry| entry.definition.id().is_source()) {
        return Ok(Statuses::new());
    }
    let sources = client.sources(None, DEADLINE).await?.sources;
    Ok(sources.into_iter().map(|source| (source.definition.full_name(), source)).collect())
}

pub(crate) fn checkpoints(source: &SourceStatus) -> Vec<Checkpoint> {
    source.partitions.iter().map(|partition| partition.progress.checkpoint).collect()
}

/// Where a source without checkpoints replays from. `Latest` would skip everything since the backup.
pub(crate) fn replay_start(start: StartPosition) -> StartPosition {
    if start == StartPosition::Latest { StartPosition::Earliest } else { start }
}
