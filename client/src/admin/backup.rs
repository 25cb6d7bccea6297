//! The calls of backup and restore, other than [scans](crate::scan). Joins also use those for the
//! [revocation list](stoa_protocol::revocation).

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stoa_env::Transport;
use stoa_protocol::added_operations::{
    AddBackupDestination, BackupExtended, GetDirectoryChanges, ListBackupDestinations, ListRevocations,
    MergeRevocations,
};
use stoa_protocol::backup::{
    BackupCommand, BackupDestinations, CatalogExport, DirectoryChanges, ExportRequest, RestoreRows,
};
use stoa_protocol::codec::put_bytes;
use stoa_protocol::erasure::ErasureScope;
use stoa_protocol::extension::Extended;
use stoa_protocol::generation::{RESTORE_COUNTS, RestoreCounts};
use stoa_protocol::limits::BATCH_BYTES_MAX;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::message::{Empty, Kind};
use stoa_protocol::operations::CLIENT_VERSION;
use stoa_protocol::revocation::{Effect, Revocation, Revocations};
use stoa_protocol::scan::key_hasher;
use stoa_protocol::stored_rows::{RowHeader, StoredRow, StoredRows};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{DecodeError, ErrorClass, FeatureGroup};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::cluster::leader_call::{Resend, ask_metadata_leader};
use crate::cluster::older_nodes::or_empty;
use crate::cluster::routes::partition_set;
use crate::error::{AdminError, WriteError, admin_error};

const DEADLINE: Duration = Duration::from_secs(20);
/// How long calls are retried without progress.
pub(crate) const RETRY_LIMIT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The size of one request, which takes about a millisecond to apply, and the number that one call keeps in flight.
const REQUEST_BYTES: usize = 256 << 10;
const REQUEST_ROWS: usize = 2_048;
const REQUESTS_IN_FLIGHT_MAX: usize = 4;

impl<T: Transport> Client<T> {
    /// The catalog, or one project of it, including every change that was acknowledged before this call.
    /// Use [`Self::export_catalog_extended`] for a backup: this omits the extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator or owns the project.
    pub async fn export_catalog(&self, project: Option<&str>) -> Result<CatalogExport, AdminError> {
        Ok(self.export_catalog_extended(project).await?.base)
    }

    /// [`Self::export_catalog`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: also rejected if an extension is newer than this client.
    pub async fn export_catalog_extended(&self, project: Option<&str>) -> Result<Extended<CatalogExport>, AdminError> {
        let end = self.inner.shared.now().plus(RETRY_LIMIT);
        loop {
            match self.try_export(project).await {
                Err(AdminError::NotDone { .. }) if self.inner.shared.now() < end => stoa_env::sleep(RETRY_PAUSE).await,
                done => return done,
            }
        }
    }

    /// [`Self::backup_command`] with extensions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator.
    pub async fn backup_command_extended(&self, command: &Extended<BackupCommand>) -> Result<(), AdminError> {
        if command.extensions.is_empty() {
            return self.backup_command(&command.base).await;
        }
        self.ask_added::<BackupExtended>("metadata update", command, RETRY_LIMIT).await.map(drop)
    }

    /// The revocation list of one project, or of all. `None` before cluster version 15, which introduced the list.
    /// It omits the [revoked certificates](Self::revoked_certificates).
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator or owns the project.
    pub async fn revocations(&self, project: Option<&str>) -> Result<Option<Revocations>, AdminError> {
        let mut all = Revocations::default();
        loop {
            let request = (project.map(str::to_owned), all.records.last().map(|last| last.rule.clone()));
            match or_empty(self.ask_added::<ListRevocations>("revocation list request", &request, RETRY_LIMIT).await)? {
                Some(page) if !page.records.is_empty() => all.records.extend(page.records),
                end => return Ok(end.map(|_| all)),
            }
        }
    }

    /// Merges entries into the revocation list, in as many requests as it takes. Revoked certificates are passed to
    /// [`Self::merge_revoked_certificates`], and left out if the cluster version is too low for them.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator. Repeating the call is safe.
    pub async fn merge_revocations(&self, records: &[Revocation], effect: Effect) -> Result<(), AdminError> {
        let certificates = Vec::from_iter(records.iter().filter_map(|record| record.rule.certificates().cloned()));
        or_empty(self.merge_revoked_certificates(&certificates, RETRY_LIMIT).await)?;
        let mut rest = Vec::from_iter(records.iter().filter(|record| record.rule.certificates().is_none())).into_iter();
        while rest.len() > 0 {
            let request = (Revocations::page(&mut rest), effect);
            self.ask_added::<MergeRevocations>("revocation list update", &request, RETRY_LIMIT).await?;
        }
        Ok(())
    }

    async fn try_export(&self, project: Option<&str>) -> Result<Extended<CatalogExport>, AdminError> {
        let shared = &self.inner.shared;
        let newest = ask_metadata_leader(shared, Kind::Version, &Empty, shared.now().plus(DEADLINE)).await;
        let newest: stoa_protocol::message::VersionAnswer =
            newest.map_err(|failure| admin_error("catalog export", failure.last, DEADLINE, failure.attempts))?;
        shared.observe_version(newest.version);
        let fetch = |after| async move {
            let request = ExportRequest { project: project.map(str::to_owned), after };
            let page = self.fetch_no_sync(Kind::ExportCatalog, &request).await;
            let page = page.map_err(|error| admin_error("catalog export", error, OPEN_DEADLINE, 1))?;
            Extended::<CatalogExport>::from_response(page).map_err(AdminError::from)
        };
        let mut export = fetch(None).await?;
        while export.base.next.is_some() {
            let page = fetch(export.base.next).await?;
            export.base.entries.extend(page.base.entries);
            export.extensions.extend(page.extensions);
            export.base.next = page.base.next;
        }
        Ok(export)
    }

    /// Records a backup, or restores definitions.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator.
    pub async fn backup_command(&self, command: &BackupCommand) -> Result<(), AdminError> {
        let shared = &self.inner.shared;
        let done = ask_metadata_leader(shared, Kind::Backup, command, shared.now().plus(RETRY_LIMIT)).await;
        done.map(|Empty| ())
            .map_err(|failure| admin_error("metadata update", failure.last, RETRY_LIMIT, failure.attempts))
    }

    /// Where the whole cluster has been backed up to, and when the last such backup began.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator, or may erase keys in `scope`.
    pub async fn backup_destinations(
        &self,
        scope: Option<&ErasureScope>,
    ) -> Result<(BackupDestinations, Option<i64>), AdminError> {
        or_empty(self.ask_added::<ListBackupDestinations>("backup status request", &scope.cloned(), RETRY_LIMIT).await)
    }

    /// How the directory of a development cluster was moved and copied. It is empty for any other cluster.
    ///
    /// # Errors
    /// [`AdminError`].
    pub async fn directory_changes(&self) -> Result<DirectoryChanges, AdminError> {
        or_empty(self.ask_added::<GetDirectoryChanges>("backup status request", &Empty, RETRY_LIMIT).await)
    }

    /// Adds to [`Self::backup_destinations`]. It does nothing before cluster version 15.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller is an operator.
    pub async fn add_backup_destination(&self, location: String) -> Result<(), AdminError> {
        or_empty(
            self.ask_added::<AddBackupDestination>("metadata update", &location, RETRY_LIMIT).await.map(|Empty| ()),
        )
    }

    /// Merges scanned rows with distinct keys into a feature group, following failovers, splits and merges. For each
    /// value the newer event wins, and the existing value wins a tie, so the call can be repeated.
    ///
    /// # Errors
    /// [`WriteError`]: rejected unless the caller is an operator. Some rows may have been written.
    pub async fn restore_rows(&self, group: &FeatureGroup, rows: &StoredRows) -> Result<(), WriteError> {
        self.restore_rows_counted(group, rows).await.map(drop)
    }

    /// Like [`Self::restore_rows`], and counts the outcomes of the rows. Leaders of earlier releases report no counts.
    ///
    /// # Errors
    /// As for [`Self::restore_rows`].
    pub async fn restore_rows_counted(
        &self,
        group: &FeatureGroup,
        rows: &StoredRows,
    ) -> Result<RestoreCounts, WriteError> {
        self.send_rows(group, rows, (Kind::Restore, Resend::Always)).await
    }

    /// Replaces rows of a mirror. A request whose outcome is unknown is not repeated: it could arrive after later
    /// writes.
    ///
    /// # Errors
    /// [`WriteError`]: rejected unless the caller is the mirror's writer. Some rows may have been written.
    pub async fn replace_rows(&self, group: &FeatureGroup, rows: &StoredRows) -> Result<(), WriteError> {
        if rows.iter().all(|row| row.len() <= BATCH_BYTES_MAX) {
            return self.send_rows(group, rows, (Kind::Replace, Resend::Never)).await.map(drop);
        }
        // A row that exceeds a log entry is replaced by its first part, and then merged with the others.
        let mut firsts = Vec::new();
        for row in rows.iter() {
            let parts = StoredRow::decode(row, rows.layout())?.split(BATCH_BYTES_MAX / 2);
            parts[0].encode(rows.layout(), &mut firsts);
        }
        self.send_rows(group, &StoredRows::new(rows.layout().clone(), firsts.into())?, (Kind::Replace, Resend::Never))
            .await?;
        self.restore_rows(group, rows).await
    }

    async fn send_rows(
        &self,
        group: &FeatureGroup,
        rows: &StoredRows,
        (kind, resend): (Kind, Resend),
    ) -> Result<RestoreCounts, WriteError> {
        let shared = &self.inner.shared;
        let route = |rows: &StoredRows| {
            let routes = shared.routes();
            let set = partition_set(routes.map(), group.set)?;
            requests(group, set, rows).map_err(WriteError::Name)
        };
        let send = |(request, is_counted): (RestoreRows, bool)| async move {
            let mut request = Tagged::from(request);
            request.fields.set(CLIENT_VERSION, is_counted.then_some(&SUPPORTED_VERSIONS.1));
            let partition = request.message.partition;
            (
                self.ask_leader::<_, Tagged<Empty>>(partition, kind, &request, DEADLINE, resend).await,
                (request.message, is_counted),
            )
        };
        let mut counts = RestoreCounts::default();
        let (mut queue, mut sent, mut progress) = (route(rows)?, FuturesUnordered::new(), shared.now());
        loop {
            while sent.len() < REQUESTS_IN_FLIGHT_MAX
                && let Some(request) = queue.pop()
            {
                sent.push(send(request));
            }
            match sent.next().await {
                None => return Ok(counts),
                Some((Ok(response), _)) => {
                    counts += response.fields.value(RESTORE_COUNTS)?.unwrap_or_default();
                    progress = shared.now();
                }
                Some((Err(error), _))
                    if error.class() == ErrorClass::Reject
                        || stoa_protocol::memory_quota::mentions_refusal(&error.to_string())
                        || (resend == Resend::Never && error.may_have_happened())
                        || shared.now().since(progress) > RETRY_LIMIT =>
                {
                    return Err(error);
                }
                Some((Err(_), (request, is_counted))) => {
                    stoa_env::sleep(RETRY_PAUSE).await;
                    queue.extend(
                        route(&request.rows)?.into_iter().map(|(request, is_first)| (request, is_first && is_counted)),
                    );
                }
            }
        }
    }
}

/// Divides rows by partition and size. The flag is false for the later parts of a row, which must not be counted.
fn requests(
    group: &FeatureGroup,
    set: &PartitionSet,
    rows: &StoredRows,
) -> Result<Vec<(RestoreRows, bool)>, DecodeError> {
    let (hash_of, layout) = (key_hasher(&group.entity), rows.layout());
    let (mut open, mut full) = (BTreeMap::<_, (Vec<u8>, usize)>::new(), Vec::new());
    for row in rows.iter() {
        let owner = set.partition_of(hash_of(RowHeader::parse(row)?.key));
        let partition = owner.ok_or_else(|| DecodeError::invalid("the partition map", "incomplete", "every key"))?.id;
        // Partial updates can grow a row beyond the size of a log entry.
        if row.len() > BATCH_BYTES_MAX {
            for (at, part) in StoredRow::decode(row, layout)?.split(BATCH_BYTES_MAX / 2).into_iter().enumerate() {
                let mut bytes = Vec::new();
                part.encode(layout, &mut bytes);
                full.push((partition, bytes, at == 0));
            }
            continue;
        }
        let (bytes, count) = open.entry(partition).or_default();
        if *count == REQUEST_ROWS || (*count > 0 && bytes.len() + 4 + row.len() > REQUEST_BYTES) {
            full.push((partition, std::mem::replace(bytes, Vec::with_capacity(bytes.len())), true));
            *count = 0;
        }
        put_bytes(row, bytes);
        *count += 1;
    }
    full.extend(open.into_iter().map(|(partition, (bytes, _))| (partition, bytes, true)));
    let request = |(partition, bytes, is_first): (_, Vec<u8>, _)| {
        Ok((RestoreRows { partition, group: group.id, rows: StoredRows::new(layout.clone(), bytes.into())? }, is_first))
    };
    full.into_iter().map(request).collect()
}
