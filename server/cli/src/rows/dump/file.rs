//! A Parquet file that is written under a temporary name.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::ensure;
use arrow_array::{RecordBatch, make_array};
use arrow_buffer::Buffer;
use arrow_data::ArrayData;
use arrow_schema::{ArrowError, Field, Schema, SchemaRef};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use stoa_client::arrow::{ArrowBatch, ArrowColumn, ArrowValues};
use stoa_files::arrow_type;
use tempfile::TempPath;

/// A row group is held in memory, and written when it uses this much beyond the fixed cost of each column's encoder.
const ROW_GROUP_BYTES_MAX: usize = 64 << 20;
const ENCODER_BYTES: usize = 128 << 10;

/// Whether the file may already exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    New,
    Replace,
}

impl Destination {
    /// Rejects a path before any row is read.
    pub fn check(self, path: &Path) -> anyhow::Result<()> {
        ensure!(path.extension().is_some_and(|end| end == "parquet"), "the file name must end in .parquet");
        ensure!(!path.starts_with("s3:"), "a dump is a local file; to write to S3, use `stoa backup`");
        ensure!(!path.is_dir(), "it is a directory");
        ensure!(self == Self::Replace || path.symlink_metadata().is_err(), "it exists; use --overwrite to replace it");
        Ok(())
    }
}

/// A file with fixed columns. Dropping it removes what was written.
pub struct DumpFile {
    writer: ArrowWriter<File>,
    schema: SchemaRef,
    temporary: TempPath,
    path: PathBuf,
}

impl DumpFile {
    pub fn create(path: &Path, empty: ArrowBatch) -> anyhow::Result<Self> {
        let fields = empty.into_columns().into_iter().map(|(name, of)| Field::new(name, arrow_type(of.ty), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        // Readers of a directory skip names that start with a dot. The umask applies to the mode.
        let (file, temporary) = tempfile::Builder::new()
            .prefix(".stoa-dump-")
            .permissions(Permissions::from_mode(0o666))
            .tempfile_in(directory_of(path))?
            .into_parts();
        // Rows are in no order, so statistics per page would only take memory.
        let properties = WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_statistics_enabled(EnabledStatistics::Chunk);
        let writer = ArrowWriter::try_new(file, schema.clone(), Some(properties.build()))?;
        Ok(Self { writer, schema, temporary, path: path.to_owned() })
    }

    /// Appends rows, without the features that were added since the file was created.
    pub fn write(&mut self, batch: ArrowBatch) -> anyhow::Result<()> {
        let (mut columns, mut arrays) = (batch.into_columns().into_iter(), Vec::new());
        for field in self.schema.fields() {
            let same =
                columns.next().filter(|(name, of)| name == field.name() && arrow_type(of.ty) == *field.data_type());
            let Some((_, column)) = same else {
                anyhow::bail!("feature {} was dropped or widened during the dump; run it again", field.name())
            };
            arrays.push(make_array(array_data(column)?));
        }
        self.writer.write(&RecordBatch::try_new(self.schema.clone(), arrays)?)?;
        if self.writer.memory_size() >= ROW_GROUP_BYTES_MAX + ENCODER_BYTES * self.schema.fields().len() {
            self.writer.flush()?;
        }
        Ok(())
    }

    /// Makes the file durable, gives it its name and returns its size.
    pub fn finish(self, destination: Destination) -> anyhow::Result<u64> {
        let file = self.writer.into_inner()?;
        file.sync_all()?;
        let renamed = match destination {
            Destination::New => self.temporary.persist_noclobber(&self.path),
            Destination::Replace => self.temporary.persist(&self.path),
        };
        renamed.map_err(|failure| failure.error)?;
        File::open(directory_of(&self.path))?.sync_all()?;
        Ok(file.metadata()?.len())
    }
}

pub(crate) fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn array_data(column: ArrowColumn) -> Result<ArrayData, ArrowError> {
    let builder = ArrayData::builder(arrow_type(column.ty))
        .len(column.rows)
        .null_bit_buffer(Some(Buffer::from_vec(column.validity)))
        .buffers(column.offsets.into_iter().map(Buffer::from_vec).collect())
        .align_buffers(true);
    match column.values {
        ArrowValues::Bytes(bytes) => builder.add_buffer(Buffer::from_vec(bytes)).build(),
        ArrowValues::Items(items) => builder.add_child_data(array_data(*items)?).build(),
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{Feature, FeatureGroup, FeatureType, KeyType};

    use super::*;

    fn group() -> FeatureGroup {
        FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &[("a", FeatureType::Int8), ("b", FeatureType::Int8)])
    }

    #[test]
    fn added_features_are_left_out_and_other_schema_changes_are_errors() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = DumpFile::create(&directory.path().join("g.parquet"), ArrowBatch::empty(&group())).unwrap();
        let mut write = |change: fn(&mut Vec<Feature>)| {
            let mut group = group();
            change(&mut group.features);
            file.write(ArrowBatch::empty(&group)).map_err(|error| error.to_string())
        };
        assert_eq!(write(|features| features.push(Feature::new("c", FeatureType::Bool))), Ok(()));
        assert!(write(|features| features[0].dropped = true).unwrap_err().starts_with("feature a was"));
        assert!(write(|features| features[1].ty = FeatureType::Int16).unwrap_err().starts_with("feature b was"));
    }

    #[test]
    fn a_file_that_appears_during_the_dump_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("g.parquet");
        let file = DumpFile::create(&path, ArrowBatch::empty(&group())).unwrap();
        std::fs::write(&path, "other").unwrap();
        assert!(file.finish(Destination::New).is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"other");
        assert_eq!(directory.path().read_dir().unwrap().count(), 1);
    }
}
