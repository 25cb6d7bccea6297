//! Takes a backup. Full, incremental and resumed backups are one operation: scan every row, and write those that are
//! not in the previous backup or in the files of an interrupted one.

mod claim;
mod group;
mod known_rows;
mod plan;
mod sources;

use std::collections::btree_map::{BTreeMap, Entry};

use futures_util::{StreamExt, TryStreamExt, stream};
use stoa_client::{ChangePosition, Client, ScanError};
use stoa_env::{Clock, Entropy, OsEntropy, RealClock, Transport};
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::backup::{BackupCommand, CatalogExport};
use stoa_protocol::extension::Extended;
use stoa_protocol::federation_status::FederationStatus;
use stoa_protocol::revoked_certificates::RevokedList;
use stoa_protocol::tagged::TaggedFields;
use stoa_protocol::training::TrainingRecords;
use stoa_protocol::{ClusterId, FeatureGroupId, PartitionSetId};
use tokio::sync::Mutex;

use self::claim::Claim;
use self::group::Copier;
use crate::copies::COPY;
use crate::erasures::{ERASURES, HISTORY_DESTINATIONS, HistoryDestinations, SavedErasures, covers};
use crate::federation::{LOCATIONS, check_rows, has_copy, locations};
use crate::manifest::{
    DataFile, EXTENSIONS, GroupData, Manifest, QUOTA_DEFAULTS, REVOCATIONS, REVOKED_CERTIFICATES, SavedCatalog,
    TRAINING, UsedFile, catalog_name, group_hash, number_of,
};
use crate::repository::Contents;
use crate::sources::{DEADLINE, statuses};
use crate::{Error, Phase, RecordedErasures, Repository, concurrency};

/// Feature groups that are created during a backup are scanned in another round.
const ROUNDS_MAX: usize = 16;

/// What to back up, and how.
#[derive(Debug, Clone, Default)]
pub struct BackupOptions {
    /// Only this project, instead of the whole cluster.
    pub project: Option<String>,
    /// Read this cluster's mirror or fenced copy of that project, if it is not the primary.
    pub mirror: bool,
    /// Write every row again, and share no file with earlier backups.
    pub full: bool,
    /// The most bytes per second to read from the cluster.
    pub bytes_per_s: Option<u64>,
    /// Complete the backup even if it has less than a tenth of the previous one's rows.
    pub allow_shrink: bool,
}

/// Takes a backup that holds every write acknowledged before this call.
///
/// # Errors
/// [`Error`]. The backup is then incomplete, and the next one reuses its files.
pub async fn back_up<T: Transport>(
    client: &Client<T>,
    repository: &Repository,
    options: &BackupOptions,
) -> Result<Manifest, Error> {
    let catalog = client.export_catalog_extended(options.project.as_deref()).await?;
    let federation = client.federation().await?;
    let mirrored_us = check_rows(client, repository, &federation, options).await?;
    let before = repository.contents().await?;
    let last_rows = check_destination(repository, &before, client.map().cluster, options).await?;
    Box::pin(repository.check_not_of_copy(client)).await?;
    check_restored(&catalog.base)?;
    check_switched(client, options).await?;
    Box::pin(reapply_erasures(client, repository, &catalog.base, options)).await?;
    let (claim, contents) = Claim::take(repository, &before).await?;
    let work = async {
        let earlier = if options.full { Earlier::default() } else { Earlier::find(repository, &contents).await? };
        repository.progress.start(Phase::Scanning, earlier.rows);
        let run = Run {
            client,
            options,
            copier: Copier::new(client, repository, claim.number, options.bytes_per_s),
            earlier,
            federation,
            positions: Mutex::default(),
        };
        let mut manifest = run.copy_all(repository, claim.number, catalog).await?;
        manifest.started_us = manifest.started_us.min(mirrored_us.unwrap_or(i64::MAX));
        // A replacement cluster that has not been restored yet would otherwise push out the good backups.
        let rows = manifest.totals().rows;
        if rows.saturating_mul(10) < last_rows && !options.allow_shrink {
            return Err(Error::Refused(format!(
                "the cluster has {rows} rows, but the last backup has {last_rows}; restore the cluster first, or use \
                 --allow-shrink if this is intended"
            )));
        }
        read_back(repository, &manifest).await.map(|()| manifest)
    };
    let manifest = tokio::select! {
        biased;
        manifest = work => manifest?,
        never = claim.keep_alive() => match never {},
    };
    claim.publish(&manifest).await?;
    if options.project.is_none()
        && let Err(error) = client.add_backup_destination(repository.location()).await
    {
        repository.progress.warn(&format!("`stoa forget` will need --backups to find this destination: {error}"));
    }
    if options.project.is_none()
        && let Err(error) = client.backup_command(&BackupCommand::Completed(manifest.started_us)).await
    {
        repository
            .progress
            .warn(&format!("the backup is complete, but stoa_backup_age_seconds was not reset: {error}"));
    }
    Ok(manifest)
}

/// Retention would delete the good backups in a destination that is being used for something else. Returns the rows of
/// the last backup.
async fn check_destination(
    repository: &Repository,
    contents: &Contents,
    cluster: ClusterId,
    options: &BackupOptions,
) -> Result<u64, Error> {
    let scope = |project: &Option<String>| {
        project.as_ref().map_or("the whole cluster".into(), |name| format!("project {name}"))
    };
    for &number in contents.complete.iter().rev() {
        let last = match repository.manifest(number).await {
            Err(Error::Damaged { .. }) => continue,
            last => last?,
        };
        let why = if last.cluster != cluster {
            format!("holds backups of another cluster ({}); use another destination", last.cluster)
        } else if last.project != options.project {
            let (existing, requested) = (scope(&last.project), scope(&options.project));
            format!("holds backups of {existing}; use another destination for {requested}")
        } else {
            return Ok(last.totals().rows);
        };
        return Err(Error::Refused(format!("{} {why}", repository.storage)));
    }
    Ok(0)
}

fn check_restored(catalog: &CatalogExport) -> Result<(), Error> {
    let Some((_, name)) = groups_of(catalog).find(|(id, _)| catalog.restoring.iter().any(|of| of.0 == *id)) else {
        return Ok(());
    };
    let remedy = "run `stoa restore` again to finish it, or drop the feature group";
    Err(Error::Refused(format!("{name} is only partly restored; {remedy}")))
}

/// A backup of the rows that a restore is replacing would become the newest, which a repeated restore then picks.
async fn check_switched<T: Transport>(client: &Client<T>, options: &BackupOptions) -> Result<(), Error> {
    let all = match client.all_generations(crate::sources::DEADLINE).await {
        // Earlier releases have no generations.
        Err(stoa_client::AdminError::Rejected { .. }) => return Ok(()),
        all => all?,
    };
    let is_included = |project| options.project.as_ref().is_none_or(|only| only == project);
    let Some(of) = all.iter().find(|of| of.is_restoring() && is_included(&of.name.project)) else { return Ok(()) };
    let cancel =
        of.staged.as_ref().map(|_| format!(", or cancel it with `stoa rollback {} --discard staged`", of.name));
    let (name, cancel) = (&of.name, cancel.unwrap_or_default());
    Err(Error::Refused(format!("{name} is only partly restored; run `stoa restore` again to finish it{cancel}")))
}

/// After a volume rollback, the cluster has rows that were erased since its snapshot.
async fn reapply_erasures<T: Transport>(
    client: &Client<T>,
    repository: &Repository,
    CatalogExport { entries, .. }: &CatalogExport,
    options: &BackupOptions,
) -> Result<(), Error> {
    let mut recorded = RecordedErasures::default();
    recorded.add_backups(repository, client.map().cluster).await?;
    let lost = recorded.lost(client, |list| options.project.is_none() || covers(list, entries, entries)).await?;
    let warning = lost.reapply_before_copy(client, &format!("--backups {}", repository.location())).await?;
    recorded.damage.iter().chain(&warning).for_each(|warning| repository.progress.warn(warning));
    Ok(())
}

fn groups_of(catalog: &CatalogExport) -> impl Iterator<Item = (FeatureGroupId, String)> {
    catalog.entries.iter().filter_map(|entry| match entry.definition.id() {
        DefinitionId::Of(Subject::Group(name)) => Some((entry.group?, name.to_string())),
        _ => None,
    })
}

/// The files that a backup may reuse. Pruning never deletes these.
#[derive(Default)]
struct Earlier {
    /// By [`group_hash`].
    files: BTreeMap<u64, Vec<UsedFile>>,
    rows: Option<u64>,
}

impl Earlier {
    /// Those of the newest complete backup, and those that were written after it.
    async fn find(repository: &Repository, contents: &Contents) -> Result<Self, Error> {
        let (mut earlier, newest) = (Self::default(), contents.complete.last().copied());
        if let Some(number) = newest {
            match repository.manifest(number).await {
                Ok(last) => {
                    earlier.rows = Some(last.totals().rows.saturating_add(last.totals().tombstones));
                    let files = |group: GroupData| (group_hash(&group.name), plan::reusable(group.files));
                    earlier.files = last.groups.into_iter().map(files).collect();
                }
                Err(error @ Error::Damaged { .. }) => {
                    repository.progress.warn(&format!("{error}; taking a full backup"))
                }
                Err(error) => return Err(error),
            }
        }
        for (name, &bytes) in &contents.data {
            if let Some(file) = DataFile::parse(name).filter(|file| Some(file.backup) > newest) {
                earlier.files.entry(file.group).or_default().push(UsedFile { file, bytes, live: file.rows });
            }
        }
        Ok(earlier)
    }
}

struct Run<'a, T: Transport> {
    client: &'a Client<T>,
    options: &'a BackupOptions,
    copier: Copier<'a, T>,
    earlier: Earlier,
    /// As of the start. The backup fails if a project moves meanwhile.
    federation: FederationStatus,
    /// For each partition set, a position after every write acknowledged before the current round.
    positions: Mutex<BTreeMap<PartitionSetId, ChangePosition>>,
}

impl<T: Transport> Run<'_, T> {
    async fn copy_all(
        &self,
        repository: &Repository,
        number: u64,
        Extended { base: mut catalog, mut extensions, .. }: Extended<CatalogExport>,
    ) -> Result<Manifest, Error> {
        let (started_us, started) = (catalog.now_us, RealClock.boot());
        // Checkpoints come first, so that the scans hold every record before them.
        let before = statuses(self.client, &catalog).await?;
        // A restore takes the entries to reflect these records, so the catalog is exported again after them.
        let revocations = self.client.revocations(self.options.project.as_deref()).await?;
        let mut copied = BTreeMap::new();
        // The catalog is saved last, so that its schemas are at least as new as every row.
        for round in 0.. {
            check_restored(&catalog)?;
            let missing: Vec<_> = groups_of(&catalog).filter(|(id, _)| !copied.contains_key(id)).collect();
            if missing.is_empty() && round > 0 {
                break;
            }
            if round == ROUNDS_MAX {
                return Err(Error::Refused(
                    "feature groups are being created faster than they can be backed up".into(),
                ));
            }
            self.positions.lock().await.clear();
            let mut groups =
                stream::iter(missing).map(|(id, name)| self.copy_group(id, name)).buffer_unordered(concurrency());
            while let Some(group) = groups.try_next().await? {
                copied.extend(group.map(|group| (group.0.position.group, group)));
            }
            Extended { base: catalog, extensions, .. } =
                self.client.export_catalog_extended(self.options.project.as_deref()).await?;
        }
        let (groups, masks): (Vec<_>, Vec<u64>) = groups_of(&catalog).filter_map(|(id, _)| copied.remove(&id)).unzip();
        let after = statuses(self.client, &catalog).await?;
        let sources = sources::saved(repository, &catalog, [&before, &after], started_us);
        let mut saved = SavedCatalog { entries: catalog.entries, sources, fields: TaggedFields::default() };
        saved.fields.set(EXTENSIONS, Some(&extensions).filter(|all| !all.is_empty()));
        saved.fields.set(LOCATIONS, locations(self.client, &self.federation, &groups, self.options).await?.as_ref());
        if self.options.project.is_none() {
            let defaults = self.client.default_quota(DEADLINE).await?.defaults;
            saved
                .fields
                .set(QUOTA_DEFAULTS, Some(&defaults).filter(|of| of.quota.is_some() || !of.creators.is_empty()));
        }
        let training = self.client.training_records(self.options.project.as_deref(), DEADLINE).await?;
        saved.fields.set(TRAINING, (training != TrainingRecords::default()).then_some(&training));
        let is_wanted = |list: &_| self.options.project.is_none() || covers(list, &saved.entries, &saved.entries);
        let erasures = SavedErasures { lists: self.client.export_erasures(is_wanted).await? };
        saved.fields.set(ERASURES, Some(&erasures).filter(|erasures| !erasures.lists.is_empty()));
        let has_keys = saved.entries.iter().any(|entry| !entry.keys.is_empty());
        saved.fields.set(REVOCATIONS, revocations.as_ref().filter(|list| has_keys || !list.records.is_empty()));
        if self.options.project.is_none() {
            let revoked = RevokedList::from_iter(self.client.revoked_certificates(DEADLINE).await?);
            saved.fields.set(REVOKED_CERTIFICATES, Some(&revoked).filter(|revoked| !revoked.records.is_empty()));
        }
        let has_history = saved.entries.iter().any(|entry| matches!(entry.definition.id(), DefinitionId::History(_)));
        let mut histories = if has_history { self.client.histories(DEADLINE).await? } else { Vec::new() };
        histories.retain(|of| self.options.project.as_ref().is_none_or(|project| *project == of.group.project));
        saved.fields.set(HISTORY_DESTINATIONS, HistoryDestinations::of(&histories).as_ref());
        saved.fields.set(COPY, Some(&self.client.directory_changes().await?.copy).filter(|copy| **copy != 0));
        let catalog_bytes = repository.write_as(saved.format(), &catalog_name(number), saved).await?;
        Ok(Manifest {
            number,
            id: OsEntropy.next_u64(),
            cluster: self.client.map().cluster,
            project: self.options.project.clone(),
            started_us,
            finished_us: started_us + RealClock.boot().since(started).as_micros() as i64,
            metadata_bytes: catalog_bytes + masks.iter().sum::<u64>(),
            groups,
        })
    }

    /// `None` if the feature group was dropped meanwhile.
    async fn copy_group(&self, id: FeatureGroupId, name: String) -> Result<Option<(GroupData, u64)>, Error> {
        let copy = async {
            let opened =
                self.client.group(&name).await.map_err(|source| Error::Group { group: name.clone(), source })?;
            let group = opened.definition();
            if group.id != id {
                return Ok(None);
            }
            if self.federation.elsewhere(&group.project).is_some()
                && !(self.options.mirror && has_copy(self.client, &group.project, &name).await?)
            {
                return Ok(Some((GroupData::definition_only(self.client.map().cluster, group), 0)));
            }
            let position = match self.positions.lock().await.entry(group.set) {
                Entry::Occupied(known) => known.get().clone(),
                Entry::Vacant(new) => {
                    let position = self.client.committed_position(group).await;
                    new.insert(position.map_err(|source| Error::Scan { group: name.clone(), source })?).clone()
                }
            };
            let earlier = self.earlier.files.get(&group_hash(&name)).map_or(&[][..], Vec::as_slice);
            self.copier.copy(group, &position, earlier).await.map(Some)
        };
        match copy.await {
            Err(error @ (Error::Group { .. } | Error::Scan { source: ScanError::Rejected(_), .. })) => {
                let catalog = self.client.export_catalog(self.options.project.as_deref()).await?;
                if groups_of(&catalog).any(|(existing, _)| existing == id) { Err(error) } else { Ok(None) }
            }
            copied => copied,
        }
    }
}

/// Catches storage that has acknowledged a file and then lost it, for example in a crash.
async fn read_back(repository: &Repository, manifest: &Manifest) -> Result<(), Error> {
    let present = repository.contents().await?.data;
    if let Some(name) = manifest.files().find(|name| !present.contains_key(name)) {
        return Err(repository.missing(&name));
    }
    let written: Vec<String> = manifest.files().filter(|name| number_of(name) == Some(manifest.number)).collect();
    repository.progress.start(Phase::Verifying, Some(written.len() as u64));
    let checks = stream::iter(&written).map(|name| repository.check(name)).buffer_unordered(concurrency());
    checks.map_ok(|()| repository.progress.advance(1)).try_collect().await
}
