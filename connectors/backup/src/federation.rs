//! Backups of federated clusters: where the projects are, and which of their rows are included.

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::federation::Location;
use stoa_protocol::federation_status::FederationStatus;
use stoa_protocol::tagged::Tag;

use crate::manifest::GroupData;
use crate::{BackupOptions, Error, Repository};

/// In the catalog of a backup of a whole federated cluster.
pub(crate) const LOCATIONS: Tag<SavedLocations> = Tag::new(32);

/// It has no addresses or CAs, so a cluster that is restored as a drill contacts no other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SavedLocations {
    /// The name of the cluster that was backed up.
    pub cluster: String,
    pub locations: Vec<Location>,
}
stoa_protocol::wire_struct!(SavedLocations { cluster, locations: list });

/// Checks that the cluster has the rows to back up. For a mirror, returns the time up to which it has all writes.
pub(crate) async fn check_rows<T: Transport>(
    client: &Client<T>,
    repository: &Repository,
    federation: &FederationStatus,
    options: &BackupOptions,
) -> Result<Option<i64>, Error> {
    let Some((project, cluster)) = options.project.as_ref().and_then(|name| Some((name, federation.elsewhere(name)?)))
    else {
        return Ok(None);
    };
    if !options.mirror {
        return Err(Error::Refused(format!(
            "the rows of project {project} are in cluster {cluster}; back it up there"
        )));
    }
    let groups = client.project_copy(project).await?.groups;
    if groups.iter().all(|group| !group.features.all) {
        return Err(Error::Refused(format!(
            "this cluster has no complete mirror of project {project}; save granted features with `stoa dump --mirror`"
        )));
    }
    for group in &groups {
        repository.progress.warn(&match group.features.all {
            true => group.to_string(),
            false => format!("the rows of {} are not included, because its mirror is incomplete", group.name),
        });
    }
    Ok(groups.iter().filter(|group| group.features.all).filter_map(|group| group.complete_us).min())
}

/// Whether the cluster has all features of a feature group, in a mirror or a fenced copy.
pub(crate) async fn has_copy<T: Transport>(client: &Client<T>, project: &str, group: &str) -> Result<bool, Error> {
    Ok(client
        .project_copy(project)
        .await?
        .groups
        .iter()
        .any(|copy| copy.features.all && copy.name.to_string() == group))
}

/// The locations at the end of a backup. Fails if a project has moved, because the rows would not match them.
pub(crate) async fn locations<T: Transport>(
    client: &Client<T>,
    before: &FederationStatus,
    groups: &[GroupData],
    options: &BackupOptions,
) -> Result<Option<SavedLocations>, Error> {
    let after = client.federation().await?;
    let has_moved = |group: &&GroupData| {
        let project = group.name.split('/').next().unwrap_or_default();
        before.elsewhere(project).is_some() != after.elsewhere(project).is_some()
    };
    if let Some(GroupData { name, .. }) = groups.iter().find(has_moved) {
        return Err(Error::Refused(format!("{name} moved to another cluster during the backup; run it again")));
    }
    let is_saved = options.project.is_none() && !after.projects.is_empty();
    Ok(is_saved.then_some(SavedLocations { cluster: after.name, locations: after.projects }))
}
