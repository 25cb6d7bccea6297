//! The primary index: maps a key's hash to the number of its current row. It stores no keys and does not know the row
//! layout.
//!
//! The index uses extendible hashing. The first bits of the hash select a [`Segment`], which is a small open-addressing
//! table. A full segment splits on its own, so growth never pauses for the whole table. If the segment's local depth
//! (the length of its hash prefix) equals the directory's depth, the directory doubles, at 4 bytes per entry.
//! Compaction incrementally merges sparse segments, shrinks the directory and releases free memory
//! (`writer/compaction.rs`).
//!
//! All segments are in one slab, and the directory holds their addresses. A reader therefore goes from the directory,
//! which fits in the CPU caches, straight to the cache line with the tags and row numbers for its hash. Segments are
//! reclaimed by epochs, like rows. A reader that holds a segment from before a split or merge still finds every row
//! that existed when it started.
//!
//! The hash is XXH3-64 with a secret per-partition seed, so clients cannot compute colliding keys. The index stays
//! correct even if all hashes are equal, because a segment that cannot be split doubles in size instead.
//!
//! Start at [`IndexView`] for reads and at [`writer`] for updates.

pub(crate) mod segment;
pub(crate) mod writer;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::segment::{Segment, Segments};
use crate::memory::epoch_cell::EpochCell;
use crate::memory::epochs::Guard;
use crate::memory::prefetch::prefetch;
use crate::memory::report::ARC_BYTES;
use crate::memory::segment_addr::SegmentAddr;
use crate::memory::sync::{AtomicU32, Ordering};

/// Hashes a key for a partition's index. Unlike the partition hash, which uses seed 0, this hash is secret.
#[inline]
pub(crate) fn index_hash(seed: u64, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, seed)
}

/// Maps hash prefixes to segments.
struct Directory {
    depth: u32,
    addrs: Box<[AtomicU32]>,
}

impl Directory {
    fn new(depth: u32, addrs: impl Iterator<Item = SegmentAddr>) -> Self {
        Self { depth, addrs: addrs.map(|addr| AtomicU32::new(addr.number())).collect() }
    }

    fn bytes(&self) -> usize {
        ARC_BYTES + size_of::<Self>() + self.addrs.len() * size_of::<AtomicU32>()
    }

    #[inline]
    fn addr(&self, hash: u64) -> SegmentAddr {
        self.at(prefix(hash, self.depth))
    }

    #[inline]
    fn at(&self, entry: usize) -> SegmentAddr {
        addr_at(&self.addrs, entry)
    }
}

#[inline]
fn addr_at(addrs: &[AtomicU32], entry: usize) -> SegmentAddr {
    // Acquire: a segment is filled before its address is stored.
    SegmentAddr::of_number(addrs[entry].load(Ordering::Acquire))
}

/// The part of an index that readers and the writer share.
pub(crate) struct Index {
    segments: Segments,
    directory: EpochCell<Directory>,
}

impl Index {
    /// Returns a view that is at least as new as the index is now.
    #[inline]
    pub fn view<'g>(&'g self, guard: &'g Guard<'_>) -> IndexView<'g> {
        let Directory { depth, addrs } = self.directory.load(guard);
        IndexView { segments: &self.segments, depth: *depth, addrs }
    }

    #[inline]
    pub fn prefetch_directory(&self, guard: &Guard<'_>) {
        prefetch(self.directory.load(guard));
    }

    /// Prefetches the fields that a lookup reads first.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(&self.directory);
        self.segments.prefetch();
    }

    /// The rows of a segment, in no particular order. The caller must keep the segment from being reused.
    pub fn rows(&self, addr: SegmentAddr) -> impl Iterator<Item = u32> {
        self.segments.at(addr).rows()
    }

    /// Like [`Self::rows`], with each row's slot.
    pub fn entries(&self, addr: SegmentAddr) -> impl Iterator<Item = (usize, u32)> {
        self.segments.at(addr).entries()
    }
}

/// A reader's view of an index, valid while its guard is held.
#[derive(Clone, Copy)]
pub(crate) struct IndexView<'g> {
    segments: &'g Segments,
    /// Copied from the directory.
    depth: u32,
    addrs: &'g [AtomicU32],
}

impl<'g> IndexView<'g> {
    #[inline]
    pub fn segment(self, hash: u64) -> Segment<'g> {
        self.at(self.addr(hash))
    }

    #[inline]
    pub fn prefetch_directory_entry(self, hash: u64) {
        prefetch(&self.addrs[prefix(hash, self.depth)]);
    }

    #[inline]
    pub fn addr(self, hash: u64) -> SegmentAddr {
        addr_at(self.addrs, prefix(hash, self.depth))
    }

    #[inline]
    pub fn at(self, addr: SegmentAddr) -> Segment<'g> {
        self.segments.at(addr)
    }

    /// Returns the segment of a hash and the highest hash that maps to it. While the writer is replacing the segment,
    /// that bound may be too low; the hashes above it then map to the replacement.
    pub fn segment_with_end(self, hash: u64) -> (Segment<'g>, u64) {
        let Self { depth, addrs, .. } = self;
        let mut at = prefix(hash, depth);
        let addr = addr_at(addrs, at);
        while at + 1 < addrs.len() && addr_at(addrs, at + 1) == addr {
            at += 1;
        }
        (self.segments.at(addr), last_hash((at as u64).checked_shl(64 - depth).unwrap_or(0), depth))
    }
}

#[inline]
pub(crate) fn prefix(hash: u64, depth: u32) -> usize {
    // Two shifts, because a single shift by 64 would overflow at depth 0.
    (hash >> 1 >> (63 - depth)) as usize
}

/// The lowest hash that shares its first `depth` bits with `hash`.
fn first_hash(hash: u64, depth: u32) -> u64 {
    hash & !u64::MAX.checked_shr(depth).unwrap_or(0)
}

/// The highest hash that shares its first `depth` bits with `hash`.
fn last_hash(hash: u64, depth: u32) -> u64 {
    hash | u64::MAX.checked_shr(depth).unwrap_or(0)
}
