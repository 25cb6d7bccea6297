//! A version of a Delta table as the input of a load. The caller reads the log; this module reads the data files.

mod changes;
mod data_file;
mod scan;
mod schema;
mod tally;
mod ties;
mod widening;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{DataType, Field, Schema};
use serde::Deserialize;
use stoa_protocol::{FeatureGroup, RowOp};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::data_file::DataFile;
use self::data_file::Side;
use self::schema::Column;
pub(crate) use self::schema::Shape;
pub use self::tally::{TableRows, Tally};
use crate::column_formats::{Role, read_columns};
use crate::columns::Columns;
use crate::origin::Origin;
use crate::parts::DELTA_LOG;
use crate::remote::RemoteLoad;
use crate::{Frame, LoadError, LoadOptions, Remote};

/// What to do when the changes of a table cannot be applied.
pub const RELOAD_TABLE: &str = "Load the table once with --replace instead of --changes, which makes the feature group \
    equal to it. If it has other writers, use neither option; keys that the table has lost then stay";

pub(crate) const NULLS_NOTE: &str =
    "the table lacks some features, so removed keys keep those and get null for the others";

/// The files of a table version, as `python/package/stoa/offline/_delta/listing.py` lists them.
#[derive(Debug, Deserialize)]
pub struct Table {
    /// Changes when the table is recreated.
    pub id: String,
    /// The version that was listed.
    pub version: u64,
    /// Whether keys are removed as of the commit that deleted them, so that earlier labels keep their values.
    /// Otherwise a removal has the event time of the removed row, which hides the fewest later inserts.
    #[serde(skip)]
    pub removes_at_commit: bool,
    /// Whether rows that earlier loads have skipped may be valid now, so that a load of changes must read all rows.
    #[serde(skip)]
    pub retries_skipped: bool,
    /// What the caller adds to the notes of the report.
    #[serde(skip)]
    pub notes: Vec<String>,
    columns: Vec<Column>,
    files: Vec<ListedFile>,
    /// Equivalent descriptions of the changes since an earlier version, the cheapest first.
    differences: Vec<Difference>,
}

/// A row may be on both sides, and then cancels out.
#[derive(Debug, Deserialize)]
struct Difference {
    added: Vec<ListedFile>,
    removed: Vec<ListedFile>,
    /// For each column of the table, where the removed files have it.
    removed_columns: Vec<Column>,
}

#[derive(Debug, Deserialize)]
struct ListedFile {
    /// Relative to the table, or absolute.
    path: String,
    /// By physical column name.
    partition: BTreeMap<String, Option<String>>,
    /// The rows that count, as a bitmap in Base64 whose last bit repeats. `None` for all.
    rows: Option<String>,
    is_change_data: bool,
    /// The time of the commit that removed its rows, or of the earliest one that can have.
    removed_us: Option<i64>,
}

/// An earlier load of the same table.
#[derive(Debug, Clone, Copy)]
pub struct Since {
    /// The version that it loaded.
    pub version: u64,
    /// Its [`TableRead::reading`].
    pub reading: u64,
}

/// What a source reads of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableRead {
    /// The table version.
    pub version: u64,
    /// The earlier version, if only the changes are read.
    pub since: Option<u64>,
    /// Whether all rows of that version are read, with or without the keys that were removed since the earlier one.
    pub has_all_rows: bool,
    /// A hash of what turns the table's rows into stored values. If it changes, all rows must be written again.
    pub reading: u64,
    /// Rows of the source that remove a key.
    pub rows_removed: u64,
    /// The rows of that version, if any key is removed.
    pub rows_left: u64,
}

/// A table whose columns fit a feature group.
#[derive(Clone, Copy)]
pub(crate) struct TableReader<'a> {
    pub origin: &'a Origin,
    pub path: &'a Path,
    pub table: &'a Table,
    pub columns: &'a Columns,
    pub group: &'a FeatureGroup,
    pub options: &'a LoadOptions,
}

impl Table {
    /// Whether a path is the root of a Delta table. Blocks.
    ///
    /// # Errors
    /// If the object storage fails.
    pub fn is_at(remote: Option<&Remote>, path: &Path) -> Result<bool, LoadError> {
        let origin = remote.cloned().map(RemoteLoad::new).map_or(Origin::Local, Origin::Remote);
        // A log with a checkpoint may take many requests to list.
        let log = path.join(DELTA_LOG);
        let has_log = || origin.open(&log.join("_last_checkpoint")).is_ok() || origin.exists(&log);
        origin.checked(Ok(origin.is_dir(path).unwrap_or(false) && has_log()))
    }

    /// The column names, without types or rows.
    pub(crate) fn header(&self) -> Frame {
        let fields = Vec::from_iter(self.columns.iter().map(|column| Field::new(&column.name, DataType::Null, true)));
        Frame::new(RecordBatch::new_empty(Arc::new(Schema::new(fields))))
    }
}

impl TableReader<'_> {
    /// The files to load: those of the snapshot, or the changes since an earlier load. The last result describes a key
    /// that has different rows with the same event time in them.
    pub fn read(
        &self,
        since: Option<Since>,
        notes: &mut Vec<String>,
    ) -> Result<(Vec<DataFile>, TableRead, Option<String>), LoadError> {
        notes.extend_from_slice(&self.table.notes);
        let (mut files, removed) = match since {
            Some(since) => self.changes(since, notes)?,
            None => (self.snapshot()?, Vec::new()),
        };
        let rows_removed = removed.iter().map(DataFile::rows).sum();
        let rows_left = if rows_removed > 0 { self.snapshot()?.iter().map(DataFile::rows).sum() } else { 0 };
        let is_whole = self.columns.features.len() == self.group.writable_features().count();
        if rows_removed > 0 && !is_whole {
            notes.push(NULLS_NOTE.into());
        }
        files.retain(|file| file.rows() > 0);
        DataFile::read_in_order(&mut files);
        let tie = ties::find(self, &files)?;
        let op = if is_whole { RowOp::Delete } else { RowOp::Upsert };
        files
            .extend(removed.into_iter().filter(|file| file.rows() > 0).map(|file| file.into_removal(self.columns, op)));
        Ok((
            files,
            TableRead {
                version: self.table.version,
                since: since.map(|since| since.version),
                has_all_rows: since.is_none_or(|since| self.why_all_rows(since).is_some()),
                reading: self.reading(),
                rows_removed,
                rows_left,
            },
            tie,
        ))
    }

    fn snapshot(&self) -> Result<Vec<DataFile>, LoadError> {
        self.open(&self.table.files, &self.table.columns, Side::Added).map_err(|error| match error {
            LoadError::Read { path, reason } if reason.kind() == ErrorKind::NotFound => self.refused(format!(
                "version {} needs {}, which is missing. If it was vacuumed, load a newer version with --replace",
                self.table.version,
                path.display()
            )),
            other => other,
        })
    }

    /// The rows to write, and the rows whose keys to remove.
    fn changes(&self, since: Since, notes: &mut Vec<String>) -> Result<(Vec<DataFile>, Vec<DataFile>), LoadError> {
        let Some(why) = self.why_all_rows(since) else {
            let (added, removed) = self.difference(since)?;
            return changes::reduce(self, added, removed);
        };
        notes.push(format!("all rows of the table are loaded, because {why}"));
        let keys = Columns { features: Vec::new(), ..self.columns.clone() };
        let of_keys = TableReader { columns: &keys, ..*self };
        let (added, removed) = of_keys.difference(since)?;
        Ok((self.snapshot()?, changes::reduce(&of_keys, added, removed)?.1))
    }

    fn why_all_rows(&self, since: Since) -> Option<&'static str> {
        if self.group.has_aggregates() {
            return None;
        }
        if self.group.event_time.is_none() && self.group.ttl.is_some() {
            return Some("the feature group has a TTL and no event time, so unchanged rows would expire");
        }
        if self.table.retries_skipped {
            return Some("rows that an earlier load has skipped may be valid now");
        }
        (since.reading != self.reading()).then_some("its columns, the feature group or the options have changed")
    }

    /// The added and the removed rows, from the first description whose files all exist.
    fn difference(&self, since: Since) -> Result<(Vec<DataFile>, Vec<DataFile>), LoadError> {
        let mut missing = "part of its log";
        for Difference { added, removed, removed_columns } in &self.table.differences {
            let added = self.open(added, &self.table.columns, Side::Added);
            match added.and_then(|added| Ok((added, self.open(removed, removed_columns, Side::Removed)?))) {
                Err(LoadError::Read { reason, .. }) if reason.kind() == ErrorKind::NotFound => missing = "their files",
                other => return other,
            }
        }
        Err(self.refused(format!(
            "the changes since version {} cannot be read, because vacuum or log cleanup has removed {missing}. \
             {RELOAD_TABLE}",
            since.version
        )))
    }

    fn reading(&self) -> u64 {
        let text = &self.options.text;
        let mut described = format!("{:?}", (text.decimal, text.dates, self.group.ttl));
        for read in read_columns(self.columns) {
            described += &format!("{:?}", (read.role, read.wanted, read.declared_unit));
            described += &self.table.columns[read.column].identity();
        }
        xxh3_64(described.as_bytes())
    }

    fn check_columns(&self, columns: &[Column]) -> Result<(), LoadError> {
        read_columns(self.columns).try_for_each(|read| match &columns[read.column] {
            Column { unsupported: Some(what), name, .. } => {
                Err(self.refused(format!("column {name} is {what}, which cannot be loaded; convert it in Spark")))
            }
            Column { physical: None, name, .. } if !matches!(read.role, Role::Feature(_)) => {
                Err(self.refused(format!("the table had no column {name} when it was last loaded. {RELOAD_TABLE}")))
            }
            _ => Ok(()),
        })
    }

    fn refused(&self, why: String) -> LoadError {
        LoadError::Csv { path: self.path.to_owned(), why }
    }
}
