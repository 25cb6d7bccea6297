//! The messages of backup and restore, other than [scans](crate::scan).

use crate::control::ingest::source_status::Checkpoint;
use crate::model::about::About;
use crate::model::catalog::{Definition, GrantDefinition};
use crate::model::permissions::ApiKey;
use crate::model::source::StartPosition;
use crate::rows::stored_rows::StoredRows;
use crate::wire::ids::{FeatureGroupId, MapVersion, PartitionId};

/// A definition together with its permissions. It is restored atomically, so it never exists without them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogEntry {
    /// A project, entity, feature group, view, source or history setting.
    pub definition: Definition,
    /// The ID of a feature group in the cluster that exported it.
    pub group: Option<FeatureGroupId>,
    /// Its annotations, access rules, quota and pool.
    pub about: Option<About>,
    /// The grants of a feature group. In a restore, a project may carry grants that it receives.
    pub grants: Vec<GrantDefinition>,
    /// The API keys of a project, with their hashes.
    pub keys: Vec<ApiKey>,
}
crate::wire_struct!(CatalogEntry { definition, group, about, grants: list, keys: list });

/// Asks for a page of the catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportRequest {
    /// Limits the export to one project and all entities. `None` exports everything.
    pub project: Option<String>,
    /// [`CatalogExport::next`] of the previous page.
    pub after: Option<(MapVersion, u32)>,
}
crate::wire_struct!(ExportRequest { project, after });

/// One version of the catalog, or a page of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogExport {
    /// The entries, each after those that it refers to.
    pub entries: Vec<CatalogEntry>,
    /// Where the next page starts.
    pub next: Option<(MapVersion, u32)>,
    /// Feature groups whose restore has not finished, each with the ID of its backup.
    pub restoring: Vec<(FeatureGroupId, u64)>,
    /// Whether the caller remains an operator once a project is closed.
    pub is_administrator: bool,
    /// The node's clock, in microseconds since 1970.
    pub now_us: i64,
}
crate::wire_struct!(CatalogExport { entries: list, next, restoring: list, is_administrator, now_us });

/// A change to the cluster metadata by a backup or restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupCommand {
    /// A backup of the whole cluster that began at this time is complete.
    Completed(i64),
    /// Restores definitions, and marks the feature groups among them as being restored.
    RestoreCatalog(RestoreCatalog),
    /// Removes those marks.
    FinishRestore(FinishRestore),
    /// Starts a new epoch of a source, at the checkpoints of a backup.
    RestoreSource(RestoreSource),
}
crate::wire_enum!(BackupCommand {
    1 => Completed(x), 2 => RestoreCatalog(x), 3 => FinishRestore(x), 4 => RestoreSource(x),
});

/// Definitions to restore, all or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreCatalog {
    /// The ID of the backup.
    pub backup: u64,
    /// Whether existing definitions are replaced. A replaced feature group loses its rows.
    pub overwrite: bool,
    /// The definitions.
    pub entries: Vec<CatalogEntry>,
}
crate::wire_struct!(RestoreCatalog { backup, overwrite, entries: list });

/// The state of a source in a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSource {
    /// `project/name`.
    pub name: String,
    /// Where it starts if there are no checkpoints.
    pub start: StartPosition,
    /// Whether it is paused.
    pub paused: bool,
    /// When the checkpoints were read, less the source's delay at that time, in microseconds since 1970. The delay of the
    /// restored source counts from then.
    pub taken_us: i64,
    /// The checkpoints, one per Kafka partition.
    pub checkpoints: Vec<Checkpoint>,
}
crate::wire_struct!(RestoreSource { name, start, paused, taken_us, checkpoints: list });

/// The end of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishRestore {
    /// The feature groups that have all their rows.
    pub groups: Vec<FeatureGroupId>,
}
crate::wire_struct!(FinishRestore { groups: list });

/// Rows to [merge](crate::stored_rows::StoredRow::merge) into a partition. Repeating the request changes nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreRows {
    /// The partition of all the keys.
    pub partition: PartitionId,
    /// The feature group.
    pub group: FeatureGroupId,
    /// The rows, in its current schema or an earlier one.
    pub rows: StoredRows,
}
crate::wire_struct!(RestoreRows { partition, group, rows });

/// Where a cluster has been backed up to, so that erasures can be recorded there.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupDestinations {
    /// Absolute paths or URLs, most recently used first.
    pub locations: Vec<String>,
}
crate::wire_struct!(BackupDestinations { locations: list });

/// How a development cluster was moved and copied. Its older backups name the paths from before that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DirectoryChanges {
    /// A random number that tells a copy from the other clusters with its ID. It is 0 in the original.
    pub copy: u64,
    /// Each former destination of backups or history with its current path, or `None` if it stayed with the original.
    pub paths: Vec<(String, Option<String>)>,
}
crate::wire_struct!(DirectoryChanges { copy, paths: list });
