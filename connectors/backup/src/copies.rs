//! Keeps a copied development cluster and its original, which have the same ID, out of each other's destinations.

use stoa_catalog::Relocation;
use stoa_client::Client;
use stoa_env::Transport;
use stoa_protocol::tagged::Tag;

use crate::{Error, Manifest, Repository};

/// A field of a backup's catalog: the number of the copy that has written it. The original writes none.
pub(crate) const COPY: Tag<u64> = Tag::new(230);

impl Repository {
    /// Checks that the newest backup is not from a cluster that only shares the client's cluster ID.
    ///
    /// # Errors
    /// [`Error::Refused`] if it is, or the storage or a request fails.
    pub async fn check_not_of_copy<T: Transport>(&self, client: &Client<T>) -> Result<(), Error> {
        let (own, location) = (client.directory_changes().await?, self.location());
        if own.paths.iter().any(|(_, current)| current.as_ref() == Some(&location)) {
            return Ok(());
        }
        for number in self.contents().await?.complete.into_iter().rev() {
            let read = async {
                let manifest = self.manifest(number).await?;
                let copy = self.catalog(&manifest).await?.fields.value(COPY).ok().flatten().unwrap_or(0);
                Ok(manifest.cluster == client.map().cluster && copy != own.copy)
            };
            match read.await {
                Err(Error::Damaged { .. } | Error::Unreadable { .. }) => {}
                Err(error) => return Err(error),
                Ok(false) => break,
                Ok(true) => {
                    return Err(Error::Refused(format!(
                        "{location} holds backups of another copy of this cluster's directory; use another destination"
                    )));
                }
            }
        }
        Ok(())
    }
}

/// Where the client's cluster has the files that one of its backups names.
pub(crate) async fn relocation_since<T: Transport>(
    client: &Client<T>,
    manifest: &Manifest,
) -> Result<Relocation, Error> {
    let is_own = manifest.cluster == client.map().cluster;
    Ok(Relocation { paths: if is_own { client.directory_changes().await?.paths } else { Vec::new() } })
}
