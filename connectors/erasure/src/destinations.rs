//! Records the erasure lists at backup and history destinations, where a restore finds them if the cluster is lost.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use stoa_backup::{ERASURES_DIRECTORY, Repository, Silent};
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::erasure::ErasureScope;
use stoa_storage::Storage;

use crate::Request;
use crate::remaining::open_backups;

/// The time for a destination that the request does not name, and that this machine may have no route to.
pub(crate) const UNNAMED_LIMIT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Recorded {
    pub destinations: BTreeSet<String>,
    /// Those of them that hold a cluster's backups, and that the request does not name.
    pub unnamed_backups: BTreeSet<String>,
    /// Failures at destinations that the caller is known to have access to.
    pub problems: Vec<String>,
    /// Failures at the others.
    pub warnings: Vec<String>,
}

impl Recorded {
    /// Records a cluster's lists at the given history destinations, the request's backups and the cluster's own.
    pub async fn add(
        &mut self,
        client: &Client<impl Transport>,
        request: &Request,
        scope: &ErasureScope,
        histories: &[String],
    ) {
        if let Err(error) = self.try_add(client, request, scope, histories).await {
            self.problems.push(format!("the erasure list was not recorded outside the cluster: {error:#}"));
        }
    }

    async fn try_add(
        &mut self,
        client: &Client<impl Transport>,
        request: &Request,
        scope: &ErasureScope,
        histories: &[String],
    ) -> anyhow::Result<()> {
        let (cluster, mut own) = (client.map().cluster, client.backup_destinations(Some(scope)).await?.0.locations);
        if own.is_empty() && histories.is_empty() && request.backups.is_empty() {
            return Ok(());
        }
        let lists = client.export_erasures(|list| list.scope.columns == scope.columns).await?;
        let failed =
            |place: &str, error: anyhow::Error| format!("the erasure list was not recorded in {place}: {error:#}");
        for place in histories {
            let record = async {
                let history = Repository::new(Storage::open(place)?, None, Arc::new(Silent));
                history.record_erasures(cluster, &lists).await?;
                inherit_permissions(&Path::new(&history.location()).join(ERASURES_DIRECTORY));
                anyhow::Ok(())
            };
            match record.await {
                Ok(()) => _ = self.destinations.insert(place.clone()),
                Err(error) => self.problems.push(failed(place, error)),
            }
        }
        for place in &request.backups {
            let record = async {
                let backups = open_backups(request, place)?;
                own.retain(|location| *location != backups.location());
                // Listing checks the encryption key.
                ensure!(!backups.list().await?.is_empty(), "it holds no backups");
                backups.check_not_of_copy(client).await?;
                backups.record_erasures(cluster, &lists).await?;
                Ok(backups.location())
            };
            match record.await {
                Ok(location) => _ = self.destinations.insert(location),
                Err(error) => self.problems.push(failed(place, error)),
            }
        }
        for place in own {
            let record = async {
                let backups = open_backups(request, &place)?;
                ensure!(backups.find(None).await?.cluster == cluster, "it holds backups of another cluster");
                Ok(backups.record_erasures(cluster, &lists).await?)
            };
            match stoa_env::timeout(UNNAMED_LIMIT, record).await.ok().context("it did not respond").flatten() {
                Ok(()) => {
                    self.unnamed_backups.insert(place.clone());
                    self.destinations.insert(place);
                }
                Err(error) => self.warnings.push(format!(
                    "{}. Unless the nodes keep their external record there, take a backup, so that a restore into a \
                     new cluster has this change",
                    failed(&place, error)
                )),
            }
        }
        Ok(())
    }
}

/// [`Storage`] creates private files, but several users can share a history directory. Each adjusts its own files.
fn inherit_permissions(path: &Path) {
    let (Some(Ok(parent)), Ok(own)) = (path.parent().map(Path::metadata), path.symlink_metadata()) else { return };
    let mode = parent.permissions().mode();
    if own.is_file() {
        _ = std::fs::set_permissions(path, Permissions::from_mode(mode & 0o644));
    } else if own.is_dir() {
        _ = std::fs::set_permissions(path, Permissions::from_mode(mode));
        path.read_dir().into_iter().flatten().flatten().for_each(|entry| inherit_permissions(&entry.path()));
    }
}
