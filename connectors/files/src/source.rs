//! An input that was opened for a feature group: a file, a directory of part files, a table or a frame.

mod chunks;
mod columns;
mod labels;
mod order;
mod part;
mod sorter;
mod table_rows;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use stoa_protocol::FeatureGroup;
use stoa_protocol::checks::{CheckResults, Checker};
use xxhash_rust::xxh3::Xxh3Default;

pub use self::chunks::{Chunk, Chunks, ColumnChunks};
pub use self::columns::SourceColumn;
pub use self::labels::{CsvLabels, LabelColumn, parse_label_columns};
use self::order::Order;
pub use self::order::OrderCheck;
use self::part::{Part, finish_inference, infer_column_formats};
use super::column_formats::ColumnFormats;
use super::columns::Columns;
use super::csv::TableInference;
use super::error::LoadError;
use super::frame::Frame;
use super::options::LoadOptions;
use super::origin::Origin;
use super::parts::{PartFile, files_at};
use super::remote::{Remote, RemoteLoad};
use super::row::RowCheck;
use super::table::{Since, Table, TableRead, TableReader};

/// The maximum number of rows in a [`Chunk`].
pub const CHUNK_ROWS_MAX: usize = 65_536;

/// An input whose columns match a feature group.
#[derive(Debug)]
pub struct SourceFile {
    origin: Origin,
    path: PathBuf,
    /// At least one; all have the same features.
    parts: Vec<Part>,
    /// The formats of the columns in Parquet files and frames.
    formats: ColumnFormats,
    check: RowCheck,
    checker: Arc<Checker>,
    check_results: OnceLock<CheckResults>,
    rows_total: Option<u64>,
    notes: Vec<String>,
    order: Order,
    /// The ID of the table, and what is read of it.
    table: Option<(String, TableRead)>,
}

impl SourceFile {
    /// Opens a Parquet or CSV file, or a directory of part files, and maps its columns to `group`. The input must have
    /// every key column, the event time column if the group has one, and at least one feature. A load leaves the
    /// features that the input lacks unchanged.
    pub fn open(path: impl AsRef<Path>, group: &FeatureGroup, options: LoadOptions) -> Result<Self, LoadError> {
        Self::open_from(None, path, group, options)
    }

    /// Like [`Self::open`]. With `remote`, the path is the URL of an object or a prefix in that storage.
    pub fn open_from(
        remote: Option<&Remote>,
        path: impl AsRef<Path>,
        group: &FeatureGroup,
        options: LoadOptions,
    ) -> Result<Self, LoadError> {
        let origin = remote.cloned().map(RemoteLoad::new).map_or(Origin::Local, Origin::Remote);
        origin.checked(Self::inspect(&origin, path.as_ref().to_owned(), group, options))
    }

    /// Like [`Self::open`], for rows that are in memory. `name` takes the place of the path in messages.
    pub fn of_frame(frame: Frame, name: &Path, group: &FeatureGroup, options: LoadOptions) -> Result<Self, LoadError> {
        let part = Part::of_frame(frame, name, group, &options)?;
        Self::of_parts(&Origin::Local, name.to_owned(), vec![part], group, &options)
    }

    /// Like [`Self::open_from`], for the table at `path`. With `since`, the rows are its changes; see
    /// [`ColumnChunks::op`].
    pub fn of_table(
        remote: Option<&Remote>,
        path: &Path,
        (table, since): (&Table, Option<Since>),
        group: &FeatureGroup,
        options: LoadOptions,
    ) -> Result<Self, LoadError> {
        let origin = remote.cloned().map(RemoteLoad::new).map_or(Origin::Local, Origin::Remote);
        let mut source = Self::of_frame(table.header(), path, group, options.clone())?;
        let header = &source.parts[0];
        let reader = TableReader { origin: &origin, path, table, columns: &header.columns, group, options: &options };
        let (files, read, tie) = origin.checked(reader.read(since, &mut source.notes))?;
        files.iter().take(1).for_each(|first| source.formats.clone_from(&first.formats));
        let parts = Vec::from_iter(files.into_iter().map(|file| header.with_data(file)));
        source.rows_total = parts.iter().map(Part::rows_total).sum();
        source.parts.extend(parts);
        source.check.names_keys = true;
        Ok(Self { origin, order: source.order.of_table(tie), table: Some((table.id.clone(), read)), ..source })
    }

    /// What is read of a table, if the source is one.
    pub fn table(&self) -> Option<TableRead> {
        self.table.as_ref().map(|(_, read)| *read)
    }

    fn inspect(origin: &Origin, path: PathBuf, group: &FeatureGroup, options: LoadOptions) -> Result<Self, LoadError> {
        let inspected = part::inspect_all(files_at(origin, &path)?, group, &options)?;
        Self::of_parts(origin, path, inspected, group, &options)
    }

    fn of_parts(
        origin: &Origin,
        path: PathBuf,
        inspected: Vec<Part<TableInference>>,
        group: &FeatureGroup,
        options: &LoadOptions,
    ) -> Result<Self, LoadError> {
        let formats = infer_column_formats(&path, &inspected, options)?;
        let (parts, mut notes) = finish_inference(&path, inspected, options)?;
        notes.extend(Columns::note_on_extra(parts.iter().map(|part| &*part.columns), group));
        let check = RowCheck::new(group, &parts[0].columns.features, options.load_time_us);
        let rows_total = parts.iter().map(Part::rows_total).sum();
        let (checker, check_results) = Default::default();
        Ok(Self {
            origin: origin.clone(),
            path,
            order: Order::of(parts.iter().map(|part| &*part.columns), group),
            parts,
            formats,
            check,
            checker,
            check_results,
            rows_total,
            notes,
            table: None,
        })
    }

    /// Overrides the load time from the options. A resumed load needs the time of its first run.
    pub fn set_load_time(&mut self, load_time_us: i64) {
        self.check.load_time_us = load_time_us;
    }

    /// Makes the rows invalid that these checks reject.
    pub fn set_checker(&mut self, checker: Arc<Checker>) {
        if !Arc::ptr_eq(&self.checker, &checker) {
            (self.checker, self.check_results) = (checker, OnceLock::new());
        }
    }

    /// The results of the first complete reading. They count the rows that are otherwise valid.
    pub fn check_results(&self) -> CheckResults {
        self.check_results.get().cloned().unwrap_or_else(|| self.checker.no_results())
    }

    /// The positions of the input's features in the feature group, in ascending order. Rows have their values in this
    /// order.
    pub fn features(&self) -> Vec<u16> {
        self.parts[0].columns.features.iter().map(|column| column.feature).collect()
    }

    /// The file columns that are not read.
    pub fn ignored_columns(&self) -> &[String] {
        &self.parts[0].columns.ignored
    }

    /// Notes for the user on what was guessed or skipped.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// The number of rows, if it is known without reading them. It is not for CSV.
    pub fn rows_total(&self) -> Option<u64> {
        self.rows_total
    }

    /// The size in bytes of the file, or of all parts.
    pub fn bytes_total(&self) -> u64 {
        self.parts.iter().map(Part::bytes).sum()
    }

    /// The file or the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the whole input, and returns an XXH3-128 hash of everything that determines its rows. For a single file,
    /// that is its contents. For a directory, it is the names and contents of its parts. Partition columns from
    /// enclosing directories are included if they are loaded.
    pub fn digest(&self) -> Result<u128, LoadError> {
        if let [part] = self.parts.as_slice()
            && part.file.path == self.path
            && !part.reads_folders()
        {
            return part.digest();
        }
        let mut hash = Xxh3Default::new();
        if let Some((id, read)) = &self.table {
            hash.update(format!("{id} {}", read.version).as_bytes());
        }
        let above = self.folders_above();
        if !above.is_empty() {
            hash.update(format!("{above:?}").as_bytes());
        }
        for part in &self.parts {
            let name = part.file.path.strip_prefix(&self.path).unwrap_or(&part.file.path);
            // For a single file, hash only the partition values, because the rest of its path can differ between runs.
            let name = if name.as_os_str().is_empty() {
                format!("{:?}", part.file.folders)
            } else {
                name.display().to_string()
            };
            hash.update(&(name.len() as u64).to_le_bytes());
            hash.update(name.as_bytes());
            hash.update(&part.digest()?.to_le_bytes());
        }
        Ok(hash.digest128())
    }

    /// The loaded partition columns in the path of the directory itself. Those in its subdirectories are covered by the
    /// names of the parts.
    fn folders_above(&self) -> Vec<(String, Option<String>)> {
        if self.parts[0].file.path == self.path {
            return Vec::new();
        }
        let mut folders = PartFile::single(&self.origin, &self.path.join("part")).folders;
        folders.retain(|(name, _)| self.parts.iter().any(|part| part.reads_folder(name)));
        folders
    }

    /// Reads the input from the start, one part after another. Large files are read on several threads. Memory use is
    /// bounded regardless of the size of the input.
    pub fn column_chunks(&self) -> Result<ColumnChunks<'_>, LoadError> {
        self.origin.checked(ColumnChunks::new(self))
    }

    /// Like [`Self::column_chunks`], but returns individual rows, for callers that inspect values. `rows_per_chunk` is
    /// clamped to between 1 and [`CHUNK_ROWS_MAX`].
    pub fn chunks(&self, rows_per_chunk: usize) -> Result<Chunks<'_>, LoadError> {
        Ok(Chunks::new(self.column_chunks()?, rows_per_chunk))
    }
}

#[cfg(test)]
mod directories;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(test)]
mod texts;
#[cfg(test)]
mod times;
