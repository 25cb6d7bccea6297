//! Reads the erasure lists at backup and history destinations, to find those that a cluster has lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context, ensure};
use stoa_backup::{RecordedErasures, Repository, Silent, history_destinations};
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::ClusterId;
use stoa_storage::Storage;

use crate::Request;
use crate::destinations::UNNAMED_LIMIT;
use crate::history::DEADLINE;
use crate::remaining::open_backups;

/// What the destinations of a request, and those that the cluster knows, have recorded.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Search {
    /// The cluster's lists.
    pub recorded: RecordedErasures,
    /// The destinations that were read.
    pub searched: Vec<String>,
    /// Why erasures may be missing.
    pub problems: Vec<String>,
}

impl Search {
    /// Reads the destinations. The caller must be an operator.
    pub async fn run(client: &Client<impl Transport>, request: &Request) -> anyhow::Result<Self> {
        let (cluster, mut search) = (client.map().cluster, Self::default());
        let backups = client.backup_destinations(None).await?.0.locations;
        let histories = history_destinations(&client.histories(DEADLINE).await?);
        let backups = BTreeSet::from_iter(backups.iter().chain(&request.backups));
        let mut places = backups.clone();
        places.extend(histories.iter().chain(&request.history));
        ensure!(!places.is_empty(), "the cluster knows no destination; pass --backups or --history");
        for place in places {
            let read = async {
                if backups.contains(place) {
                    let repository = open_backups(request, place)?;
                    ensure!(repository.find(None).await?.cluster == cluster, "it holds backups of another cluster");
                    repository.check_not_of_copy(client).await?;
                    search.recorded.add_backups(&repository, cluster).await?;
                } else {
                    let storage = Storage::open(place)?;
                    let history = Repository::new(storage.clone(), None, Arc::new(Silent));
                    let has_lists = search.recorded.add_records(&history, cluster).await?;
                    ensure!(has_lists || !storage.list("").await?.is_empty(), "it is empty or missing");
                }
                Ok(())
            };
            match stoa_env::timeout(UNNAMED_LIMIT, read).await.ok().context("it did not respond").flatten() {
                Ok(()) => search.searched.push(place.clone()),
                Err(error) => search.problems.push(format!("{place} was not searched: {error:#}")),
            }
        }
        search.problems.append(&mut search.recorded.damage);
        Ok(search)
    }
}

/// Decodes the files of a history destination, given with their paths in it.
pub async fn decode_records(cluster: ClusterId, files: Vec<(String, Vec<u8>)>) -> anyhow::Result<RecordedErasures> {
    let (storage, mut recorded) = (Storage::in_memory(), RecordedErasures::default());
    for (path, content) in files {
        storage.put(&path, content.into()).await?;
    }
    recorded.add_records(&Repository::new(storage, None, Arc::new(Silent)), cluster).await?;
    Ok(recorded)
}
