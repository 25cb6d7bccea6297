//! Gathers the revocations that were made after the chosen backup.

use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::ClusterId;
use stoa_protocol::revocation::Revocations;
use stoa_protocol::revoked_certificates::RevokedList;
use stoa_protocol::tagged::TaggedFields;

use crate::external_record::{SavedRevocations, newest, revocations_directory, revocations_in};
use crate::manifest::{REVOCATIONS, REVOKED_CERTIFICATES, SavedCatalog};
use crate::{Error, Manifest, Repository};

/// The revocations of the newest backup, merged with the external record of the cluster that was backed up.
pub(super) struct LaterRevocations {
    /// Has only the fields with revocations.
    pub catalog: SavedCatalog,
    /// Whether the cluster kept its record here, and all of it could be read. The destination then also has every
    /// erasure. A copy of the destination may be older.
    pub is_complete: bool,
}

impl LaterRevocations {
    pub async fn read(
        repository: &Repository,
        cluster: ClusterId,
        newest_backup: Option<&SavedCatalog>,
    ) -> Result<Self, Error> {
        let recorded = repository.read_all::<SavedRevocations>(&revocations_directory(cluster)).await?;
        for error in &recorded.damage {
            repository.progress.warn(&format!("{error}; the revocations recorded there are not applied"));
        }
        let is_original = recorded.contents.iter().any(|file| file.location == repository.location());
        let saved = newest_backup.map(|catalog| revocations_in(&catalog.fields)).unwrap_or_default();
        let all = newest(saved.into_iter().chain(recorded.contents.into_iter().flat_map(|file| file.records)));
        let certificates = RevokedList::from_iter(all.keys().filter_map(|rule| rule.certificates().cloned()));
        let (mut others, mut fields) = (Revocations::default(), TaggedFields::default());
        others.records.extend(all.into_values().filter(|record| record.rule.certificates().is_none()));
        fields.set(REVOCATIONS, Some(&others));
        fields.set(REVOKED_CERTIFICATES, Some(&certificates));
        Ok(Self {
            catalog: SavedCatalog { entries: Vec::new(), sources: Vec::new(), fields },
            is_complete: is_original && recorded.damage.is_empty(),
        })
    }

    /// Makes a cluster that was rebuilt with its old ID keep the record here, without waiting for its first backup.
    pub async fn continue_record<T: Transport>(
        &self,
        client: &Client<T>,
        repository: &Repository,
        manifest: &Manifest,
    ) -> Result<(), Error> {
        let is_own = self.is_complete && manifest.cluster == client.map().cluster && manifest.project.is_none();
        // A cluster that has taken a backup was not rebuilt. Without destinations, it is a copy that has left them.
        if is_own && matches!(client.backup_destinations(None).await?, (known, None) if known.locations.is_empty()) {
            client.add_backup_destination(repository.location()).await?;
            repository.progress.warn(&format!(
                "this cluster has the ID of the original, so it continues the external record in {}. If the original \
                 still runs, rebuild this cluster with another ID, or its revocations and erasures will apply to both",
                repository.location()
            ));
        }
        Ok(())
    }
}
