//! Hydration: the writer loads [mapped rows](super::mapped) into memory.

use std::sync::Arc;

use stoa_protocol::key::check_key;
use stoa_protocol::{DecodeError, RowBatch};

use super::Group;
use super::context::Space;
use super::mapped::batch_lookup::Finder;
use super::mapped::cursor::Cursor;
use super::mapped::{Cold, ignores_damage};
use super::writer::GroupWriter;
use crate::format::error::RestoreError;
use crate::format::row::ColdRow;
use crate::format::trailer::GroupTable;
use crate::index::index_hash;
use crate::layout::digest::{GroupDigest, Scratch, range_of, row_digest};
use crate::layout::row::RowBuffer;

/// Rows per step when a whole hash range must be hydrated: about one chunk.
const CHUNK_ROWS: usize = 4_096;

/// Keys of a batch that are looked up together. The data prefetched for them fits in the L1 and L2 caches.
const KEYS_AT_ONCE: usize = 64;

/// The hydration progress of one table.
pub(crate) struct Thaw {
    cold: Arc<Cold>,
    /// The next key to hydrate.
    cursor: Cursor,
    finder: Finder,
    /// The number of rows that are not in memory yet.
    left: u64,
    /// The totals of the rows that the cursor has passed, and those that the snapshot's trailer promises.
    seen: Sums,
    expected: Sums,
    version: RowBuffer,
    scratch: Scratch,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Sums {
    digest: GroupDigest,
    rows: u64,
    tombstones: u64,
    variable_bytes: u64,
}

impl Thaw {
    /// Starts with no row hydrated. `summary` supplies the totals to verify at the end.
    pub fn new(cold: Arc<Cold>, table: &GroupTable, seed: u64) -> Self {
        let expected = Sums {
            digest: table.digest.clone(),
            rows: table.rows,
            tombstones: table.tombstones,
            variable_bytes: table.variable_bytes,
        };
        let (version, scratch) = (RowBuffer::default(), Scratch::default());
        let left = table.rows + table.tombstones;
        let (cursor, finder) = (Cursor::new(&cold, seed), Finder::new(&cold));
        Self { cursor, finder, cold, left, seen: Sums::default(), expected, version, scratch }
    }

    pub fn left(&self) -> u64 {
        self.left
    }

    /// Rows and tombstones that the cursor has not reached.
    pub fn unseen(&self) -> u64 {
        (self.expected.rows + self.expected.tombstones).saturating_sub(self.seen.rows + self.seen.tombstones)
    }

    /// The keys that the cursor has not reached. Those that commands have touched are also in memory.
    pub fn rest(&self) -> (Arc<Cold>, Cursor) {
        (self.cold.clone(), self.cursor.clone())
    }

    /// Heap memory in bytes, without the chunk data.
    pub fn bytes(&self) -> usize {
        let buffers = self.version.bytes.capacity() + self.scratch.bytes();
        size_of::<Self>() + buffers + self.cursor.bytes() + self.finder.bytes() + self.cold.bytes()
    }
}

impl GroupWriter {
    /// Hydrates the rows that a batch touches, so that apply finds them in memory.
    pub fn thaw_batch(&mut self, space: &mut Space, batch: &RowBatch) -> Result<(), RestoreError> {
        self.thaw_each(space, &(0..batch.rows()).map(|row| batch.key(row)).collect::<Vec<_>>())
    }

    /// Hydrates the rows with these keys.
    pub fn thaw_each(&mut self, space: &mut Space, keys: &[&[u8]]) -> Result<(), RestoreError> {
        let Some(mut thaw) = self.thaw.take() else { return Ok(()) };
        self.stale = true;
        let taken = keys.chunks(KEYS_AT_ONCE).try_for_each(|keys| self.thaw_touched(space, &mut thaw, keys));
        self.thaw = Some(thaw);
        taken
    }

    fn thaw_touched(&mut self, space: &mut Space, thaw: &mut Thaw, keys: &[&[u8]]) -> Result<(), RestoreError> {
        let cold = thaw.cold.clone();
        let hashed = keys.iter().map(|key| (index_hash(space.seed, key), *key));
        let (hashes, keys): (Vec<u64>, Vec<&[u8]>) = hashed.filter(|(hash, _)| !cold.is_thawed(*hash)).unzip();
        hashes.iter().for_each(|hash| self.index.prefetch(*hash));
        for ((lead, hash), key) in thaw.finder.leads(&cold, &hashes)?.into_iter().zip(hashes).zip(keys) {
            if let Some(lead) = lead
                && !self.is_in_memory(space, hash, key)
                && let Some(row) = lead.follow(&cold, hash, key)?
            {
                self.take_in(space, thaw, row, hash)?;
            }
        }
        Ok(())
    }

    /// Advances hydration by up to `rows_max` keys and returns how many it examined. After the last key, it verifies
    /// the totals and replaces the table by one without mapped rows, which the caller must publish.
    pub fn thaw_some(&mut self, space: &mut Space, rows_max: usize) -> Result<usize, RestoreError> {
        let Some(mut thaw) = self.thaw.take() else { return Ok(0) };
        self.stale = true;
        let seen = match self.thaw_keys(space, &mut thaw, rows_max) {
            Ok(Some(seen)) => seen,
            unfinished => {
                self.thaw = Some(thaw);
                return unfinished.map(|_| rows_max);
            }
        };
        if (thaw.seen != thaw.expected || thaw.left > 0) && !ignores_damage() {
            let what = format!("the rows of feature group {}", self.group.definition.id);
            self.thaw = Some(thaw);
            return Err(RestoreError::Digest { what });
        }
        self.group = Arc::new(self.group.without_cold());
        Ok(seen)
    }

    /// Hydrates all rows up to and including `last_hash`.
    pub fn thaw_to(&mut self, space: &mut Space, last_hash: u64) -> Result<(), RestoreError> {
        while self.thaw.as_ref().is_some_and(|thaw| !thaw.cold.is_thawed(last_hash)) {
            self.thaw_some(space, CHUNK_ROWS)?;
        }
        Ok(())
    }

    /// Hydrates up to `keys_max` keys. Returns their number if it reached the end, and `None` otherwise.
    fn thaw_keys(
        &mut self,
        space: &mut Space,
        thaw: &mut Thaw,
        keys_max: usize,
    ) -> Result<Option<usize>, RestoreError> {
        let (cold, mut seen) = (thaw.cold.clone(), 0);
        while let Some((hash, row)) = thaw.cursor.peek(&cold)? {
            if seen == keys_max {
                cold.set_thawed_below(hash);
                return Ok(None);
            }
            if !row.is_removed() {
                self.thaw_row(space, thaw, row, hash)?;
            }
            thaw.cursor.pass(&cold, hash, row.key);
            seen += 1;
        }
        cold.set_thawed_below(u64::MAX);
        Ok(Some(seen))
    }

    /// Adds a row to the totals, and loads it unless a command already has.
    fn thaw_row(
        &mut self,
        space: &mut Space,
        thaw: &mut Thaw,
        row: ColdRow<'_>,
        hash: u64,
    ) -> Result<(), RestoreError> {
        let Group { definition, key_types, plan, .. } = &*self.group;
        check_key(key_types, row.key).map_err(|error| DecodeError::invalid("a key", error, "canonical encoding"))?;
        let range = range_of(key_types, definition.entity.partition_by, row.key);
        let Thaw { version, scratch, .. } = thaw;
        let (digest, bytes) = match row.lay_out_full(plan, version) {
            true => (row_digest(definition.id, row.key, version, plan, space.arena.shared(), scratch), 0),
            false => row.digest(definition.id, plan, &mut scratch.any)?,
        };
        if !self.is_in_memory(space, hash, row.key) {
            self.take_in(space, thaw, row, hash)?;
        }
        thaw.seen.digest.add(range, digest);
        thaw.seen.variable_bytes += (row.key.len() + bytes) as u64;
        let count = if row.is_tombstone() { &mut thaw.seen.tombstones } else { &mut thaw.seen.rows };
        *count += 1;
        Ok(())
    }

    /// Visits the rows that are not in memory. Stops at the first corrupt one.
    pub fn visit_cold(&self, space: &Space, mut visit: impl FnMut(ColdRow<'_>)) {
        let Some((cold, mut cursor)) = self.thaw.as_deref().map(Thaw::rest) else { return };
        while let Ok(Some((hash, row))) = cursor.peek(&cold) {
            if !row.is_removed() && !self.is_in_memory(space, hash, row.key) {
                visit(row);
            }
            cursor.pass(&cold, hash, row.key);
        }
    }

    fn is_in_memory(&self, space: &Space, hash: u64, key: &[u8]) -> bool {
        let arena = space.arena.shared();
        self.index.find(hash, |row| self.group.is_key(row, key, arena)).is_some()
    }

    /// Loads one row whose key is not in memory. The table's digest and counts already include it.
    fn take_in(&mut self, space: &mut Space, thaw: &mut Thaw, row: ColdRow<'_>, hash: u64) -> Result<(), RestoreError> {
        let plan = &self.group.plan;
        // Decode the whole row first, so that an error leaks no arena slots.
        row.lay_out(plan, &mut thaw.version)?;
        thaw.left = thaw.left.checked_sub(1).ok_or_else(|| RestoreError::Digest {
            what: format!("the row count of feature group {}", self.group.definition.id),
        })?;
        if thaw.version.tombstone(plan).is_none() && Some(thaw.version.event_time()) > self.latest.event_us {
            (self.latest.event_us, self.latest.hashes[0]) = (Some(thaw.version.event_time()), hash);
        }
        self.add_cold(space, row, hash, &mut thaw.version);
        Ok(())
    }
}

impl Group {
    fn without_cold(&self) -> Self {
        Self {
            definition: self.definition.clone(),
            key_types: self.key_types.clone(),
            plan: self.plan.clone(),
            aggregates: self.aggregates.clone(),
            lanes: self.lanes.clone(),
            index: self.index.clone(),
            cold: None,
        }
    }
}
