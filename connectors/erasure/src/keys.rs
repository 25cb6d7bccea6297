//! Reads the keys to erase by the rules of a load, so that a key that was loaded is found again.

use std::collections::BTreeSet;
use std::path::Path;

use stoa_env::Transport;
use stoa_files::{CHUNK_ROWS_MAX, ColumnMap, Frame, LoadOptions, SourceFile};
use stoa_protocol::key::decode_key;
use stoa_protocol::{FeatureGroup, KeyValue};

use crate::ErasureError::Invalid;
use crate::{Erasure, ErasureError};

/// Keys in one run. They are held in memory, and each has a line in the receipt.
pub const KEYS_MAX: usize = 100_000;

impl<T: Transport> Erasure<T> {
    /// The distinct keys in a CSV or Parquet file. Fails if a row is invalid, or unless there are 1 to 100,000 keys.
    pub fn keys_of_file(&self, path: &Path, map: &[ColumnMap]) -> Result<Vec<Vec<KeyValue>>, ErasureError> {
        let (group, options) = (self.key_group(), LoadOptions { map: map.to_vec(), ..LoadOptions::new(0) });
        read(&SourceFile::open(path, &group, options)?, &group)
    }

    /// Like [`Self::keys_of_file`], for rows in memory.
    pub fn keys_of_frame(&self, frame: Frame) -> Result<Vec<Vec<KeyValue>>, ErasureError> {
        let group = self.key_group();
        read(&SourceFile::of_frame(frame, Path::new("the key list"), &group, LoadOptions::new(0))?, &group)
    }

    /// A feature group that has only the key columns.
    fn key_group(&self) -> FeatureGroup {
        let columns = Vec::from_iter(self.plan().scope.columns.iter().map(|column| (column.name.as_str(), column.ty)));
        FeatureGroup { project: "entity".into(), ..FeatureGroup::simple(0, &self.request.entity, &columns, &[]) }
    }
}

fn read(file: &SourceFile, group: &FeatureGroup) -> Result<Vec<Vec<KeyValue>>, ErasureError> {
    let (path, types, mut keys) = (file.path().display(), group.entity.key_types(), BTreeSet::new());
    for chunk in file.chunks(CHUNK_ROWS_MAX)? {
        let chunk = chunk?;
        if let Some(bad) = chunk.bad.first() {
            return Err(Invalid(format!("nothing was erased: row {} of {path} is invalid: {}", bad.line, bad.reason)));
        }
        for row in chunk.rows {
            keys.insert(decode_key(&types, &row.key).map_err(|error| Invalid(error.to_string()))?);
        }
        if keys.len() > KEYS_MAX {
            return Err(Invalid(format!("{path} has more than {KEYS_MAX} keys, the limit for one run")));
        }
    }
    if keys.is_empty() {
        return Err(Invalid(format!("{path} has no keys")));
    }
    Ok(keys.into_iter().collect())
}
