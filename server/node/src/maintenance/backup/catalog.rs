//! Exports the catalog in pages for a backup, and commits the metadata commands of backups and restores.
//!
//! It also records the destinations of the cluster's backups. Nodes only store their names.

use serde_json::json;
use std::time::Duration;
use stoa_catalog::Principal;
use stoa_protocol::about::DefinitionId;
use stoa_protocol::backup::{BackupCommand, CatalogExport, ExportRequest};
use stoa_protocol::erasure::ErasureScope;
use stoa_protocol::extension::options::OfflineOnly;
use stoa_protocol::extension::{Extended, ExtensionMap};
use stoa_protocol::{ErrorBody, ErrorCode, Wire};
use stoa_raft::metadata::MetadataCommand;

use super::Backups;
use crate::metadata::Attempt;
use crate::metadata::catalog::definitions::check_json_defaults;

/// A page ends after this many bytes or examined definitions, so that building it does not delay reads.
const PAGE_BYTES: usize = 256 << 10;
const PAGE_DEFINITIONS: u32 = 256;

impl Backups {
    pub(crate) async fn export_catalog(
        &self,
        (who, request): (Principal, ExportRequest),
    ) -> Result<Extended<CatalogExport>, ErrorBody> {
        let (current, only) = (self.ctx.state(), request.project.as_deref());
        current.catalog.may_back_up(&who, only)?;
        if let Some(project) = only.filter(|project| current.catalog.project(project).is_none()) {
            return Err(ErrorBody::new(ErrorCode::NotFound, format!("there is no project {project}")));
        }
        self.metadata.access.audit_bulk(&who, "export catalog", only.unwrap_or("*")).await?;
        let (version, skip) = request.after.unwrap_or((current.map.version, 0));
        let state = Some(current).filter(|state| state.map.version == version);
        let state = state.or_else(|| self.metadata.sync_server.history().get(version).cloned()).ok_or_else(|| {
            ErrorBody::new(ErrorCode::NotReady, format!("catalog version {version} is not available on this node"))
        })?;
        let mut export = CatalogExport {
            entries: Vec::new(),
            next: None,
            restoring: if skip == 0 { state.backups().restoring } else { Vec::new() },
            is_administrator: who.is_administrator(),
            now_us: self.clock.cluster_time_us(),
        };
        let (mut extensions, mut bytes) = (ExtensionMap::new(), 0);
        for (examined, definition) in (0..).zip(state.catalog.definitions_from(skip as usize)) {
            if bytes >= PAGE_BYTES || examined == PAGE_DEFINITIONS {
                export.next = Some((version, skip + examined));
                break;
            }
            if let DefinitionId::Of(subject) = definition.id().document()
                && only.zip(subject.project()).is_none_or(|(only, project)| only == project)
                && let Some(entry) = state.catalog.export(definition)
            {
                let extended = state.catalog.extension_entry(&entry.definition);
                bytes += entry.to_bytes().len() + extended.as_ref().map_or(0, |of| of.to_bytes().len());
                extensions.extend(extended);
                // A feature group that serves no reads yet is exported as offline-only. If it were restored as an
                // online one, it would report its keys as missing.
                if let Some((id, subject)) = entry.group.zip(entry.definition.subject())
                    && state.check_served(id).is_err()
                {
                    extensions.entry(subject).or_default().set(&OfflineOnly::default());
                }
                export.entries.push(entry);
            }
        }
        Ok(Extended::new(export, extensions))
    }

    pub(crate) async fn backup_command(
        &self,
        (who, mut command): (Principal, Extended<BackupCommand>),
        client_version: Option<u32>,
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let (what, details) = match &mut command.base {
            BackupCommand::Completed(started_us) => {
                // A time in the future would silence the alert on the age of backups until that time.
                *started_us = self.clock.cluster_time_us().min(*started_us);
                ("backup complete", json!({"started_us": started_us}))
            }
            BackupCommand::RestoreCatalog(restore) => {
                let withheld =
                    client_version.is_none() && self.withhold_revoked(&who, restore, attempt.timeout).await?;
                if withheld {
                    command.extensions.retain(|subject, _| {
                        restore.entries.iter().any(|of| of.definition.subject().as_ref() == Some(subject))
                    });
                }
                let definitions = restore.entries.iter().map(|entry| &entry.definition);
                definitions.clone().try_for_each(|one| check_json_defaults(std::slice::from_ref(one)))?;
                let names: Vec<String> = definitions.map(|definition| definition.id().to_string()).collect();
                let details =
                    json!({"definitions": names, "overwrite": restore.overwrite, "access_withheld": withheld});
                ("restore catalog", details)
            }
            BackupCommand::RestoreSource(source) => ("restore source", json!({"source": source.name})),
            BackupCommand::FinishRestore(finish) => ("restore complete", json!({"groups": finish.groups.len()})),
        };
        let command = MetadataCommand::Backup(command.base).with(command.extensions);
        self.metadata.change_audited(&who, what, details, command, attempt).await
    }

    pub(crate) async fn backup_destinations(
        &self,
        (who, scope): (Principal, Option<ErasureScope>),
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        let state = self.metadata.read_metadata(timeout, |machine| machine.state().versioned()).await?;
        scope.map_or_else(|| state.catalog.may_operate(&who), |scope| state.catalog.may_erase(&who, &scope))?;
        Ok((state.backup_destinations(), state.backups().last_us).to_bytes())
    }

    pub(crate) async fn add_backup_destination(
        &self,
        (who, location): (Principal, String),
        attempt: Attempt,
    ) -> Result<Vec<u8>, ErrorBody> {
        let details = serde_json::json!({"destination": location});
        let command = MetadataCommand::AddBackupDestination(location);
        self.metadata.change_audited(&who, "backup destination", details, command, attempt).await
    }
}
