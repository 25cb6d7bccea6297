//! Memory accounting: the report of a partition's usage, and size estimates for common containers.

use stoa_protocol::{Feature, FeatureGroup};

/// The memory of a partition or one of its feature groups by purpose, in bytes. It counts heap allocations and the
/// written pages of mappings. Slabs grow by doubling, but the unwritten part of a mapping is only address space.
///
/// The feature groups of a partition share its arena and garbage queue. Free and retired arena slots, free lists and
/// shared structures are counted only for the partition, so the sum over feature groups is less than the partition's
/// total.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryReport {
    /// Inline keys, and the references to keys in the arena.
    pub keys: u64,
    /// Index segments in use, and directories.
    pub index: u64,
    /// The column groups without their keys: event times, validity bits and values.
    pub lanes: u64,
    /// Slots of values and keys in the arena.
    pub arena: u64,
    /// Dictionaries of repeated strings. The strings themselves are counted once, in the arena.
    pub dictionaries: u64,
    /// Rows, arena slots and index segments that are free or await reclamation. During a snapshot, it grows by
    /// everything that is overwritten. The caller should abandon the snapshot if this exceeds its reserve.
    pub dead: u64,
    /// Everything else: definitions, sessions, free lists, the garbage queue and the unused ends of slabs.
    pub overhead: u64,
    /// The sum of the above.
    pub total: u64,
    /// The number of rows, without tombstones.
    pub rows: u64,
    /// The number of tombstones.
    pub tombstones: u64,
    /// The size that counts toward the limit on writes. It is equal on all replicas.
    pub logical_bytes: u64,
}

impl MemoryReport {
    /// Returns the report with `total` filled in.
    pub(crate) fn summed(self) -> Self {
        let total = self.keys + self.index + self.lanes + self.arena + self.dictionaries + self.dead + self.overhead;
        Self { total, ..self }
    }

    /// Adds another report to this one.
    pub fn add(&mut self, other: &Self) {
        self.each(other, |sum, bytes| *sum += bytes);
    }

    /// Subtracts a report that was added earlier.
    pub fn subtract(&mut self, other: &Self) {
        self.each(other, |sum, bytes| *sum -= bytes);
    }

    fn each(&mut self, other: &Self, change: impl Fn(&mut u64, u64)) {
        let Self { keys, index, lanes, arena, dictionaries, dead, overhead, total, rows, tombstones, logical_bytes } =
            self;
        change(keys, other.keys);
        change(index, other.index);
        change(lanes, other.lanes);
        change(arena, other.arena);
        change(dictionaries, other.dictionaries);
        change(dead, other.dead);
        change(overhead, other.overhead);
        change(total, other.total);
        change(rows, other.rows);
        change(tombstones, other.tombstones);
        change(logical_bytes, other.logical_bytes);
    }
}

/// The size of an `Arc`'s reference counts.
pub(crate) const ARC_BYTES: usize = 2 * size_of::<usize>();

/// Estimates the size of a std `BTreeMap`. A node holds 11 entries and a small header. The first 11 entries fit in one
/// node. After that, nodes hold about six each, because in-order insertion splits them in the middle.
pub(crate) fn map_bytes(entries: usize, entry_bytes: usize) -> usize {
    let nodes = if entries <= 11 { entries.min(1) } else { entries.div_ceil(6) };
    nodes * (11 * entry_bytes + 16)
}

/// The heap memory of a vector in bytes.
pub(crate) fn vec_bytes<T>(vec: &Vec<T>) -> usize {
    vec.capacity() * size_of::<T>()
}

/// The heap memory of a definition in bytes.
pub(crate) fn definition_bytes(group: &FeatureGroup) -> usize {
    let FeatureGroup { project, name, entity, event_time, features, description, .. } = group;
    let texts = [project, name, description, &entity.name, &entity.description];
    let of_feature = |feature: &Feature| {
        let Feature { name, ty: _, storage: _, unit: _, description, aliases, default, dropped: _, earlier } = feature;
        name.capacity()
            + description.capacity()
            + vec_bytes(aliases)
            + aliases.iter().map(String::capacity).sum::<usize>()
            + default.as_ref().map_or(0, Vec::capacity)
            + vec_bytes(earlier)
    };
    texts.into_iter().chain(event_time).map(String::capacity).sum::<usize>()
        + vec_bytes(&entity.keys)
        + entity.keys.iter().map(|column| column.name.capacity()).sum::<usize>()
        + vec_bytes(features)
        + features.iter().map(of_feature).sum::<usize>()
}
