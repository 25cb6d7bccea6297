//! The writer's side of a table: allocates row numbers, publishes row versions, and maintains the digest and counts.

pub(crate) mod apply;
mod import;

use self::apply::Rule;

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_planted::planted;
use stoa_protocol::types::Width;
use stoa_protocol::{Feature, FeatureGroup, FeatureGroupId, LogIndex};

use super::Group;
use super::context::Space;
use super::dirty_ranges::Changes;
use super::dirty_rows::{Era, Eras};
use super::hydration::Thaw;
use super::mapped::Cold;
use super::shared::{Latest, Shared};
use crate::command::sweep::Sweep;
use crate::format::row::ColdRow;
use crate::format::trailer::{GroupTable, KNOWS_ALL, depth_of};
use crate::index::index_hash;
use crate::index::writer::{Found, IndexWriter, Rehash};
use crate::layout::digest::{GroupDigest, Scratch, definition_digest, range_of, row_digest};
use crate::layout::row::RowBuffer;
use crate::layout::times::Whole;
use crate::memory::arena::{Arena, ArenaRef};
use crate::memory::dictionary::Dictionary;
use crate::memory::garbage::{Dead, Trash};
use crate::memory::report::{MemoryReport, vec_bytes};
use crate::memory::segment_addr::Place;
use crate::memory::slot_allocator::Numbers;

/// The logical size of a row without key and values: event time, sequence, flags and its share of the index.
const ROW_LOGICAL_BYTES: u64 = 32;

/// The cost of moving a row, relative to examining one.
const MOVE_COST: usize = 8;

pub(crate) struct GroupWriter {
    pub group: Arc<Group>,
    /// The event times implied by rows that store no per-value times.
    pub whole: Whole,
    pub index: IndexWriter,
    pub digest: GroupDigest,
    numbers: Numbers,
    rows: u64,
    tombstones: u64,
    /// The number of rows that store per-value event times.
    timed: u64,
    /// The total length of keys and variable-length values.
    variable_bytes: u64,
    /// The total size of the arena slots that hold them.
    arena_bytes: u64,
    /// One for each variable-width feature, and one for the per-value event times.
    dictionaries: Vec<Dictionary>,
    dictionary_bytes: usize,
    /// `None` once all rows are in memory.
    pub thaw: Option<Box<Thaw>>,
    pub changes: Changes,
    pub eras: Eras,
    old: RowBuffer,
    new: RowBuffer,
    scratch: Scratch,
    times: Vec<u8>,
    /// The aggregate state to store in the next row version.
    next_state: Option<ArenaRef>,
    /// The last memory report that was added to the partition's total, and whether it may be outdated.
    accounted: MemoryReport,
    pub stale: bool,
    pub latest: Latest,
}

impl GroupWriter {
    /// Creates an empty table with the partition's options.
    pub fn new(definition: FeatureGroup, shared: &Shared) -> Self {
        let index = IndexWriter::new(definition.id, shared.segment_entries_max);
        let order = shared.lane_orders.of(definition.id, definition.features.len());
        let mut writer = Self {
            whole: Whole::new(&definition, definition.features.len() as u16),
            group: Arc::new(Group::new(definition, index.shared().clone(), shared.lane_bytes_max, &order)),
            index,
            digest: GroupDigest::default(),
            numbers: Numbers::default(),
            rows: 0,
            tombstones: 0,
            timed: 0,
            variable_bytes: 0,
            arena_bytes: 0,
            dictionaries: Vec::new(),
            dictionary_bytes: 0,
            thaw: None,
            changes: Changes::default(),
            eras: Eras::default(),
            old: RowBuffer::default(),
            new: RowBuffer::default(),
            scratch: Scratch::default(),
            times: Vec::new(),
            next_state: None,
            accounted: MemoryReport::default(),
            stale: true,
            latest: Latest::default(),
        };
        writer.add_dictionaries();
        writer
    }

    fn id(&self) -> FeatureGroupId {
        self.group.definition.id
    }

    /// Applies the schema change at `index`. All rows must be hydrated. No row is rewritten, so the cost does not
    /// depend on their number.
    pub fn extend(&mut self, definition: FeatureGroup, index: LogIndex, rule: Rule) {
        self.stale = true;
        let known = match self.rows == 0 || (rule == Rule::ByRow && self.knows_all()) {
            true => definition.features.len() as u16,
            false => self.whole.known,
        };
        self.whole = Whole::new(&definition, known);
        self.group = Arc::new(self.group.extended(definition, self.numbers.end()));
        self.add_dictionaries();
        // The snapshot encoding of every row has changed.
        self.forget_changes(index);
    }

    /// Prevents later snapshots from reusing any chunk from before `index`.
    pub fn forget_changes(&mut self, index: LogIndex) {
        (self.changes, self.eras) = (Changes::new(index), Eras::after(index));
        self.stale = true;
    }

    /// Adds a column group for per-value event times.
    pub fn add_times(&mut self) {
        self.stale = true;
        self.group = Arc::new(self.group.with_times(self.numbers.end()));
        self.add_dictionaries();
    }

    /// Whether rows without per-value times were written with all current features.
    pub fn knows_all(&self) -> bool {
        usize::from(self.whole.known) == self.group.definition.features.len()
    }

    /// The hash of the definition and of the implicit event times.
    pub fn definition_digest(&self) -> u128 {
        definition_digest(&self.group.definition, self.whole.known)
    }

    fn add_dictionaries(&mut self) {
        self.dictionaries.resize_with(self.group.plan.dictionaries, Dictionary::default);
    }

    /// Initializes an empty table from a snapshot at `index`, given its summary and its mapped rows.
    pub fn begin_cold(&mut self, space: &mut Space, table: &GroupTable, cold: Cold, index: LogIndex) {
        let rows = table.rows.saturating_add(table.tombstones).min(cold.rows_max());
        self.index.expect(rows, &mut space.trash);
        let features = self.group.definition.features.len() as u16;
        self.whole = Whole::new(&self.group.definition, table.known.min(features));
        if table.timed > 0 {
            self.add_times();
        }
        let (group, cold) = (&self.group, Arc::new(cold));
        self.thaw = (cold.len() > 0).then(|| Box::new(Thaw::new(cold.clone(), table, space.seed)));
        self.group = Arc::new(Group {
            definition: group.definition.clone(),
            key_types: group.key_types.clone(),
            plan: group.plan.clone(),
            aggregates: group.aggregates.clone(),
            lanes: group.lanes.clone(),
            index: group.index.clone(),
            cold: (cold.len() > 0).then_some(cold),
        });
        self.stale = true;
        self.digest = table.digest.clone();
        (self.rows, self.tombstones, self.variable_bytes) = (table.rows, table.tombstones, table.variable_bytes);
        self.timed = table.timed;
        self.forget_changes(index);
    }

    /// Inserts a row decoded from a snapshot chunk, whose key is not in the index. The digest and counts already
    /// include it.
    pub fn add_cold(&mut self, space: &mut Space, row: ColdRow<'_>, hash: u64, version: &mut RowBuffer) {
        self.stale = true;
        let group = self.group.clone();
        for place in &group.plan.variable {
            if let Some(here) = version.reference(&group.plan, place) {
                let there = self.put_value(space, place.dictionary, row.value(here)).0.to_le_bytes();
                version.put(&group.plan, place, Some(&there));
            }
        }
        std::mem::swap(&mut self.new, version);
        self.set_key(space, row.key, false);
        self.publish(space, hash, None, Era::NONE);
        std::mem::swap(&mut self.new, version);
    }

    /// The table's summary for a snapshot trailer, without chunks and runs.
    pub fn table(&self) -> GroupTable {
        GroupTable {
            id: self.id(),
            digest: self.digest.clone(),
            rows: self.rows,
            tombstones: self.tombstones,
            variable_bytes: self.variable_bytes,
            timed: self.timed,
            known: if self.knows_all() { KNOWS_ALL } else { self.whole.known },
            depth: depth_of(self.logical_bytes()),
            chunks: Vec::new(),
            runs: Vec::new(),
        }
    }

    /// The logical size of `rows` average rows.
    pub fn logical_bytes_of(&self, rows: u64) -> u64 {
        rows * self.logical_bytes().div_ceil((self.rows + self.tombstones).max(1))
    }

    pub fn logical_bytes(&self) -> u64 {
        (self.rows + self.tombstones) * row_logical_bytes(&self.group.definition) + self.variable_bytes
    }

    /// The number of rows and tombstones, without those that are not hydrated yet.
    fn rows_in_memory(&self) -> u64 {
        self.rows + self.tombstones - self.thaw.as_deref().map_or(0, Thaw::left)
    }

    /// Applies the sweep at `index` and returns the number of rows removed. Its hash range must be hydrated.
    ///
    /// 1. Finds the rows, and sorts them so that every replica selects the same ones.
    /// 2. Replaces their index segments, so that new readers do not find them.
    /// 3. Updates the digest and counts, and retires the row numbers, values and keys.
    pub fn sweep(&mut self, space: &mut Space, sweep: &Sweep, index: LogIndex) -> u32 {
        let rows = self.removable(space, sweep);
        let (group, arena, seed) = (self.group.clone(), space.arena.shared().clone(), space.seed);
        let entries: Vec<(u64, u32)> = rows.iter().map(|(hash, _, row)| (*hash, *row)).collect();
        self.index.remove(&entries, Keys { group: &group, arena: &arena, seed }, space.generation, &mut space.trash);
        for (hash, key, row) in &rows {
            group.load(*row, &mut self.old);
            self.account(space, key, Side::Old);
            self.changes.note(*hash, index);
            self.eras.set(*row, Era::NONE);
            space.trash.push(Dead::Row(self.id(), *row));
            let values: Vec<_> = self.old.values_apart(&group.plan).collect();
            values.into_iter().for_each(|(dictionary, value)| self.retire_value(space, dictionary, value));
            if let Some(key) = self.old.key_reference(&group.plan) {
                self.arena_bytes -= key.slot_bytes() as u64;
                space.retire_value(key);
            }
        }
        self.eras.note_removed(index, rows.iter().map(|(_, key, _)| &key[..]), self.rows + self.tombstones);
        self.stale = true;
        rows.len() as u32
    }

    /// The rows and tombstones in memory whose event time or delete time is after `time_us`.
    pub fn rows_after(&self, time_us: i64) -> Vec<u32> {
        let is_later = |event_us, deleted_us| event_us > time_us || deleted_us > Some(time_us);
        let mut found = Vec::new();
        for place in self.index.places_between(0, u64::MAX) {
            let rows: Vec<u32> = self.group.index.rows(place).collect();
            found.extend(self.group.filter_by_time(&rows, is_later));
        }
        found
    }

    /// The hash, key and number of each row that a sweep removes, ordered by hash and key.
    fn removable(&self, space: &Space, sweep: &Sweep) -> Vec<(u64, Vec<u8>, u32)> {
        let (group, arena) = (&self.group, space.arena.shared());
        let mut found = Vec::new();
        for place in self.index.places_between(sweep.first_hash, sweep.last_hash) {
            let rows: Vec<u32> = group.index.rows(place).collect();
            for row in group.removable(&rows, sweep.stamp_us) {
                let mut key = Vec::new();
                group.key_of(row, arena, &mut key);
                let hash = index_hash(space.seed, &key);
                if (sweep.first_hash..=sweep.last_hash).contains(&hash) {
                    found.push((hash, key, row));
                }
            }
        }
        found.sort_unstable();
        found.truncate(sweep.rows_max as usize);
        found
    }

    /// Inserts a row from a format 1 snapshot. Its key must not be in the index.
    pub fn restore_row(&mut self, space: &mut Space, key: &[u8], hash: u64, row: &RestoredRow<'_, '_>) {
        self.stale = true;
        let group = self.group.clone();
        let plan = &group.plan;
        self.new.clear(plan);
        self.set_key(space, key, false);
        self.new.set_event(row.event_time, row.sequence);
        if let Some(stamp_us) = row.tombstone {
            self.new.set_tombstone(plan, stamp_us);
        } else {
            self.latest.event_us = self.latest.event_us.max(Some(row.event_time));
        }
        for (feature, value) in row.values.iter().enumerate() {
            let place = &plan.features[feature];
            match *value {
                Restored::Value(bytes) if place.variable => {
                    let reference = self.put_value(space, place.dictionary, bytes).0.to_le_bytes();
                    self.new.set_value(plan, feature, Some(&reference));
                }
                Restored::Value(bytes) => self.new.set_value(plan, feature, Some(bytes)),
                Restored::Null => self.new.set_value(plan, feature, None),
                Restored::Nothing => {}
            }
        }
        self.account(space, key, Side::New);
        self.publish(space, hash, None, Era::NONE);
    }

    /// Stores a variable-width value in the arena, sharing an existing slot if the dictionary has one.
    fn put_value(&mut self, space: &mut Space, dictionary: usize, bytes: &[u8]) -> ArenaRef {
        let seed = space.seed;
        let (reference, new) = self.ask(dictionary, |dictionary| dictionary.put(bytes, seed, &mut space.arena));
        if new {
            self.arena_bytes += reference.slot_bytes() as u64;
        }
        reference
    }

    /// Drops a reference held by a row version that new readers can no longer reach.
    fn retire_value(&mut self, space: &mut Space, dictionary: usize, reference: ArenaRef) {
        if self.ask(dictionary, |dictionary| dictionary.retire(reference, space.seed, space.arena.shared())) {
            self.arena_bytes -= reference.slot_bytes() as u64;
            space.retire_value(reference);
        }
    }

    /// Runs an operation on a dictionary and accounts for the change in its size.
    fn ask<R>(&mut self, dictionary: usize, question: impl FnOnce(&mut Dictionary) -> R) -> R {
        let dictionary = &mut self.dictionaries[dictionary];
        let before = dictionary.bytes();
        let answer = question(dictionary);
        self.dictionary_bytes = self.dictionary_bytes - before + dictionary.bytes();
        answer
    }

    fn set_key(&mut self, space: &mut Space, key: &[u8], exists: bool) {
        let group = &self.group;
        if group.plan.key.inline {
            self.new.set_key_bytes(&group.plan, key);
        } else if exists {
            let reference = self.old.key_bytes(&group.plan);
            self.new.set_key_bytes(&group.plan, reference);
        } else {
            let reference = space.arena.put(key);
            self.arena_bytes += reference.slot_bytes() as u64;
            let reference = reference.0.to_le_bytes();
            self.new.set_key_bytes(&self.group.plan, &reference);
        }
    }

    /// Subtracts the old version from the digest and counts, or adds the new one.
    fn account(&mut self, space: &Space, key: &[u8], side: Side) {
        let group = &*self.group;
        let version = match side {
            Side::Old => &self.old,
            Side::New => &self.new,
        };
        let plan = &group.plan;
        let range = range_of(&group.key_types, group.definition.entity.partition_by, key);
        let arena = space.arena.shared();
        let digest = row_digest(group.definition.id, key, version, plan, arena, &mut self.scratch);
        let bytes = (key.len() + version.references(plan).map(ArenaRef::len).sum::<usize>()) as u64;
        let count = if version.tombstone(plan).is_some() { &mut self.tombstones } else { &mut self.rows };
        let timed = u64::from(version.times(plan).is_some());
        match side {
            Side::Old => {
                self.digest.subtract(range, digest);
                self.variable_bytes -= bytes;
                self.timed -= timed;
                *count -= 1;
            }
            Side::New => {
                self.digest.add(range, digest);
                self.variable_bytes += bytes;
                self.timed += timed;
                *count += 1;
            }
        }
    }

    /// Stores the new version and makes it visible to readers.
    fn publish(&mut self, space: &mut Space, hash: u64, found: Option<Found>, era: Era) {
        let row = self.allocate();
        self.eras.set(row, era);
        self.group.store(row, &self.new);
        let (generation, shared_before) = (space.generation, space.shared_before);
        let Some(found) = found else {
            let rehash = Keys { group: &self.group, arena: space.arena.shared(), seed: space.seed };
            return self.index.insert(hash, row, rehash, generation, shared_before, &mut space.trash);
        };
        self.index.replace(hash, found, row, generation, shared_before, &mut space.trash);
        self.eras.set(found.row, Era::NONE);
        if planted!(ReuseTooEarly) {
            return self.free(found.row);
        }
        space.trash.push(Dead::Row(self.id(), found.row));
    }

    fn allocate(&mut self) -> u32 {
        self.numbers.take().unwrap_or_else(|| {
            let row = self.numbers.grow("rows");
            self.group.lanes.iter().for_each(|lane| lane.reserve(row));
            row
        })
    }

    /// Frees a row number that no reader can still hold.
    pub fn free(&mut self, row: u32) {
        self.stale = true;
        self.numbers.give_back(row);
    }

    /// Frees an index segment that no reader can still hold.
    pub fn free_segment(&mut self, place: Place) {
        self.stale = true;
        self.index.free(place);
    }

    /// Whether the rows or the index are fragmented enough to compact, with at least `bytes_min` to reclaim.
    pub fn is_worth_moving(&self, bytes_min: usize) -> bool {
        self.are_rows_worth_moving(bytes_min) || (self.thaw.is_none() && self.index.is_worth_walking(bytes_min))
    }

    /// Whether index segments should be merged. During hydration, the index keeps its size for the rows still to come.
    pub fn is_index_sparse(&self, bytes_min: usize) -> bool {
        self.thaw.is_none() && self.index.is_sparse(bytes_min)
    }

    fn are_rows_worth_moving(&self, bytes_min: usize) -> bool {
        self.numbers.is_worth(self.group.plan.row_bytes(), bytes_min)
    }

    /// Sets compaction boundaries for the rows and the index, where at least `bytes_min` can be reclaimed.
    pub fn begin_moving(&mut self, bytes_min: usize) {
        self.stale = true;
        if self.are_rows_worth_moving(bytes_min) {
            self.numbers.begin();
        }
        if self.thaw.is_none() {
            self.index.begin_moving(bytes_min);
        }
    }

    /// Whether some rows or segments above a compaction boundary have not been freed yet.
    pub fn is_moving(&self) -> bool {
        self.numbers.is_moving() || self.index.is_moving()
    }

    /// Whether the table can store keys or values in the arena.
    pub fn has_values_apart(&self) -> bool {
        !self.group.plan.variable.is_empty() || !self.group.plan.key.inline
    }

    /// Compacts the index segment of the hash `from`, and its rows. Returns the cost, in units of examined rows, and
    /// the first hash of the next segment, if any.
    ///
    /// 1. The segment merges with its neighbors, or moves if it is above the index's boundary.
    /// 2. Its rows move if they are above the row boundary or, when `values` says so, if they have arena values above
    ///    theirs. A row moves like an update, as a new version with the same content.
    pub fn move_segment(&mut self, space: &mut Space, from: u64, values: Values) -> (usize, Option<u64>) {
        self.stale = true;
        let mut cost = 1;
        let (group, arena) = (self.group.clone(), space.arena.shared().clone());
        if self.thaw.is_none() {
            if from == 0 {
                self.index.begin_walk();
            }
            let rehash = Keys { group: &group, arena: &arena, seed: space.seed };
            cost += self.index.tidy(from, rehash, space.generation, &mut space.trash);
        }
        let (place, next) = self.index.place_from(from);
        if self.numbers.is_moving() || values == Values::Move {
            for (slot, row) in group.index.entries(place) {
                cost += 1;
                if self.move_row(space, from, Found { slot, row }, values) {
                    cost += MOVE_COST;
                }
            }
        }
        if next.is_none() && self.thaw.is_none() {
            self.index.end_walk(&mut space.trash);
        }
        (cost, next)
    }

    fn move_row(&mut self, space: &mut Space, hash: u64, found: Found, values: Values) -> bool {
        let row_leaves = self.numbers.leaves(found.row);
        if !row_leaves && values == Values::Stay {
            return false;
        }
        let group = self.group.clone();
        let plan = &group.plan;
        group.load(found.row, &mut self.old);
        let left_key = self.old.key_reference(plan).filter(|key| space.arena.leaves(*key));
        let leaves = |reference| space.arena.leaves(reference);
        if !row_leaves && left_key.is_none() && !self.old.references(plan).any(leaves) {
            return false;
        }
        self.new.copy_from(&self.old);
        let mut left = Vec::new();
        for place in &plan.variable {
            let Some(value) = self.old.reference(plan, place).filter(|value| space.arena.leaves(*value)) else {
                continue;
            };
            let seed = space.seed;
            let (moved, new) =
                self.ask(place.dictionary, |dictionary| dictionary.move_user(value, seed, &mut space.arena));
            if new {
                self.arena_bytes += moved.slot_bytes() as u64;
            }
            self.new.put(plan, place, Some(&moved.0.to_le_bytes()));
            left.push((place.dictionary, value));
        }
        if let Some(key) = left_key {
            let mut bytes = Vec::with_capacity(key.len());
            space.arena.shared().read(key, &mut bytes);
            let moved = space.arena.put(&bytes);
            self.arena_bytes += moved.slot_bytes() as u64;
            self.new.set_key_bytes(plan, &moved.0.to_le_bytes());
        }
        self.publish(space, hash, Some(found), self.eras.of(found.row));
        left.into_iter().for_each(|(dictionary, value)| self.retire_value(space, dictionary, value));
        if let Some(key) = left_key {
            self.arena_bytes -= key.slot_bytes() as u64;
            space.retire_value(key);
        }
        true
    }

    /// Returns up to `bytes_max` of drained rows or segments to the operating system. Returns the number of bytes
    /// released.
    pub fn release(&mut self, bytes_max: usize) -> usize {
        let bytes = match self.release_rows(bytes_max) {
            0 => self.index.release(bytes_max),
            bytes => bytes,
        };
        self.stale |= bytes > 0;
        bytes
    }

    fn release_rows(&mut self, bytes_max: usize) -> usize {
        if !self.numbers.drained() {
            return 0;
        }
        let row_bytes = self.group.plan.row_bytes();
        let rows = self.numbers.release((bytes_max / row_bytes).max(1) as u32);
        self.eras.release(rows.start);
        let bytes = rows.len() * row_bytes;
        self.group.lanes.iter().for_each(|lane| lane.release(rows.clone()));
        bytes
    }

    /// Recomputes the digest from the rows in memory and those that are not hydrated yet.
    pub fn recompute_digest(&self, space: &Space) -> GroupDigest {
        let arena = space.arena.shared();
        let (mut digest, mut version) = (GroupDigest::default(), RowBuffer::default());
        let (mut key, mut scratch) = (Vec::new(), Scratch::default());
        let definition = &self.group.definition;
        for row in self.index.rows() {
            self.group.load(row, &mut version);
            key.clear();
            version.key(&self.group.plan, arena, &mut key);
            let range = range_of(&self.group.key_types, definition.entity.partition_by, &key);
            digest.add(range, row_digest(definition.id, &key, &version, &self.group.plan, arena, &mut scratch));
        }
        self.visit_cold(space, |row| {
            let range = range_of(&self.group.key_types, definition.entity.partition_by, row.key);
            if let Ok((row, _)) = row.digest(definition.id, &self.group.plan, &mut scratch.any) {
                digest.add(range, row);
            }
        });
        digest
    }

    /// The table's memory usage. Free arena slots belong to the partition and are not included.
    pub fn memory(&self) -> MemoryReport {
        let used = self.rows_in_memory();
        let row_bytes = self.group.plan.row_bytes() as u64;
        let keys = used * self.group.plan.key.width as u64;
        let touched = u64::from(self.numbers.end()) * row_bytes;
        let slabs: usize = self.group.lanes.iter().map(|lane| lane.bytes(self.numbers.end())).sum();
        let buffers =
            [self.old.bytes.capacity(), self.new.bytes.capacity(), self.scratch.bytes(), self.times.capacity()];
        let cold = self.thaw.as_deref().map_or(0, Thaw::bytes);
        let made_of = cold
            + size_of::<Self>()
            + self.group.bytes()
            + self.numbers.list_bytes()
            + self.changes.bytes()
            + self.eras.bytes()
            + self.whole.bytes()
            + buffers.iter().sum::<usize>();
        MemoryReport {
            keys,
            index: (self.index.bytes() - self.index.dead_bytes()) as u64,
            lanes: used * row_bytes - keys,
            arena: self.arena_bytes,
            dictionaries: (self.dictionary_bytes + vec_bytes(&self.dictionaries)) as u64,
            dead: touched - used * row_bytes + self.index.dead_bytes() as u64,
            overhead: slabs as u64 - touched + made_of as u64,
            rows: self.rows,
            tombstones: self.tombstones,
            logical_bytes: self.logical_bytes(),
            ..MemoryReport::default()
        }
        .summed()
    }

    /// Returns the previous and the current memory report, if memory usage may have changed.
    pub fn reaccount(&mut self) -> Option<(MemoryReport, MemoryReport)> {
        if !std::mem::take(&mut self.stale) {
            return None;
        }
        let now = self.memory();
        Some((std::mem::replace(&mut self.accounted, now), now))
    }

    /// Asserts the table's invariants, and appends the arena references in use to `live`.
    pub fn check(&self, space: &Space, trash: &Trash, live: &mut Vec<ArenaRef>) {
        let arena = space.arena.shared();
        let plan = &self.group.plan;
        let hash_of = |row| {
            let mut key = Vec::new();
            self.group.key_of(row, arena, &mut key);
            index_hash(space.seed, &key)
        };
        self.index.check(hash_of, trash);
        let mut numbers: Vec<u32> = self.index.rows().collect();
        self.eras.check(&numbers);
        let (mut rows, mut tombstones, mut timed, mut variable, others) = (0, 0, 0, 0, live.len());
        let mut users: Vec<BTreeMap<ArenaRef, u32>> = vec![BTreeMap::new(); self.dictionaries.len()];
        let mut version = RowBuffer::default();
        for &row in &numbers {
            self.group.load(row, &mut version);
            match version.tombstone(plan) {
                None => rows += 1,
                Some(_) => tombstones += 1,
            }
            timed += u64::from(version.times(plan).is_some());
            let mut key = Vec::new();
            version.key(plan, arena, &mut key);
            variable += (key.len() + version.references(plan).map(ArenaRef::len).sum::<usize>()) as u64;
            live.extend(version.key_reference(plan));
            for (dictionary, reference) in version.values_apart(plan) {
                match reference.is_shared() {
                    true => *users[dictionary].entry(reference).or_default() += 1,
                    false => live.push(reference),
                }
            }
        }
        for (dictionary, users) in self.dictionaries.iter().zip(&users) {
            dictionary.check(users, space.seed, arena);
            live.extend(users.keys());
        }
        assert_eq!(self.dictionaries.iter().map(Dictionary::bytes).sum::<usize>(), self.dictionary_bytes);
        let mut cold = 0;
        self.visit_cold(space, |row| {
            let (_, bytes) = row.digest(self.id(), plan, &mut Vec::new()).expect("a row that was verified");
            variable += (row.key.len() + bytes) as u64;
            let count = if row.is_tombstone() { &mut tombstones } else { &mut rows };
            *count += 1;
            timed += u64::from(row.has_times());
            cold += 1;
        });
        assert_eq!(cold, self.thaw.as_deref().map_or(0, Thaw::left), "rows that are not in memory");
        assert_eq!((rows, tombstones, variable), (self.rows, self.tombstones, self.variable_bytes), "counts");
        assert_eq!(timed, self.timed, "rows that say when their values were written");
        let slots: usize = live[others..].iter().map(|reference| reference.slot_bytes()).sum();
        assert_eq!(slots as u64, self.arena_bytes, "bytes in the arena");
        assert!(self.stale || self.accounted == self.memory(), "what changes is accounted for");
        numbers.extend(trash.iter().filter_map(|dead| match dead {
            Dead::Row(group, row) if *group == self.id() => Some(*row),
            _ => None,
        }));
        self.numbers.check("row number", numbers);
    }
}

/// Recomputes key hashes from a table's rows.
struct Keys<'a> {
    group: &'a Group,
    arena: &'a Arena,
    seed: u64,
}

impl Rehash for Keys<'_> {
    fn hash(&self, row: u32) -> u64 {
        self.group.with_key(row, self.arena, |key| index_hash(self.seed, key))
    }

    fn prefetch(&self, row: u32) {
        self.group.prefetch_key(row);
    }
}

/// Whether a compaction pass also moves arena values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Values {
    Move,
    Stay,
}

/// A row from a format 1 snapshot, without its key.
pub(crate) struct RestoredRow<'a, 'v> {
    pub event_time: i64,
    pub sequence: u64,
    /// For a tombstone, the partition time of the delete.
    pub tombstone: Option<i64>,
    /// Indexed by feature. Empty for a tombstone.
    pub values: &'a [Restored<'v>],
}

/// One feature of a [`RestoredRow`].
#[derive(Clone, Copy)]
pub(crate) enum Restored<'a> {
    Nothing,
    /// An explicit null that overrides a default.
    Null,
    Value(&'a [u8]),
}

#[derive(Clone, Copy)]
enum Side {
    Old,
    New,
}

/// The logical size of a row without its key and variable-length values.
pub(crate) fn row_logical_bytes(definition: &FeatureGroup) -> u64 {
    let width = |feature: &Feature| match feature.stored_width() {
        Width::Fixed(width) => width as u64,
        Width::Variable => 8,
    };
    ROW_LOGICAL_BYTES + definition.features.iter().map(width).sum::<u64>()
}
