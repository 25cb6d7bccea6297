//! The messages and the cursor of a scan.
//!
//! A partition returns its rows in the order of its index, which is the same on all replicas. Nodes keep no state for
//! a scan. The order depends on a secret seed, so a [`Bookmark`] holds a key and not its hash. After a split or merge
//! the new partitions have other orders, and skip the rows that come before a bookmark in the old one.

use crate::model::catalog::Entity;
use crate::rows::stored_rows::StoredRows;
use crate::topology::change_position::ChangePosition;
use crate::values::key::{key_prefix, partition_hash};
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_list};
use crate::wire::ids::{FeatureGroupId, LogIndex, PartitionId};
use crate::wire::tagged::Tag;

/// Maximum number of bookmarks in one request. Each split or merge of the partition being read adds one.
pub const BOOKMARKS_MAX: usize = 64;

/// Maximum number of keys in one [`KeyList`]. Looking them up takes less time than reading a page.
pub const SCAN_KEYS_MAX: usize = 256;
/// Limits a [`ScanRequest`] to some keys. Nodes before cluster version 15 reject it.
pub const SCAN_KEYS: Tag<KeyList> = Tag::new(36);
/// With [`SCAN_KEYS`], asks for event times and sequences without values, which every writer may read. Nodes before
/// cluster version 17 ignore it.
pub const SCAN_TIMES_ONLY: Tag<bool> = Tag::new(78);

const CURSOR_VERSION: u8 = 1;

/// An inclusive range of partition hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HashRange {
    /// The smallest hash.
    pub first: u64,
    /// The largest hash.
    pub last: u64,
}
crate::wire_struct!(HashRange { first, last });

impl HashRange {
    /// Every hash.
    pub const ALL: Self = Self { first: 0, last: u64::MAX };

    /// Whether a hash is in the range.
    #[inline]
    pub fn contains(self, hash: u64) -> bool {
        (self.first..=self.last).contains(&hash)
    }

    /// Whether the ranges share a hash.
    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }
}

/// Returns a function from an entity's canonical keys to their partition hashes.
pub fn key_hasher(entity: &Entity) -> impl Fn(&[u8]) -> u64 + Send + Sync + use<> {
    let (types, columns) = (entity.key_types(), usize::from(entity.partition_by));
    move |key| partition_hash(key_prefix(&types, key, columns).unwrap_or(key))
}

/// How far a partition has been read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bookmark {
    /// The partition, which may no longer exist.
    pub partition: PartitionId,
    /// Its keys.
    pub hashes: HashRange,
    /// The last key read, in its order.
    pub key: Vec<u8>,
}
crate::wire_struct!(Bookmark { partition, hashes, key });

/// Asks any replica for the next rows of a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanRequest {
    /// The feature group.
    pub group: FeatureGroupId,
    /// The incarnation of its partition set when the scan began.
    pub incarnation: u32,
    /// The partition.
    pub partition: PartitionId,
    /// The index that the replica must have applied. `None` for a partition that was created after the scan began.
    pub at_least: Option<LogIndex>,
    /// The keys that are left.
    pub hashes: HashRange,
    /// How far those keys have been read.
    pub bookmarks: Vec<Bookmark>,
    /// Whether the permissions for backups apply, instead of those for change streams.
    pub for_backup: bool,
}
crate::wire_struct!(ScanRequest { group, incarnation, partition, at_least, hashes, bookmarks: list, for_backup });

/// The value of [`SCAN_KEYS`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyList {
    /// Canonical keys, in any order.
    pub keys: Vec<Vec<u8>>,
}
crate::wire_struct!(KeyList { keys: list });

/// Some rows of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanPage {
    /// The partition.
    pub partition: PartitionId,
    /// The schema version of the rows.
    pub schema_version: u32,
    /// The partition time, which decides what has expired.
    pub time_us: i64,
    /// The rows and tombstones.
    pub rows: StoredRows,
    /// The key to continue after, or `None` at the end of the partition.
    pub bookmark: Option<Vec<u8>>,
}
crate::wire_struct!(ScanPage { partition, schema_version, time_us, rows, bookmark });

/// The progress of a scan. Save it with [`Wire::to_bytes`]. It contains entity keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanCursor {
    /// Every row is at least as new as this.
    pub position: ChangePosition,
    /// The keys that are left, or `None` at the end.
    pub remaining: Option<HashRange>,
    /// How far those keys have been read.
    pub bookmarks: Vec<Bookmark>,
}

impl ScanCursor {
    /// Moves past a page of the partition that holds `hashes`.
    pub fn advance(&mut self, hashes: HashRange, page: &ScanPage) {
        self.bookmarks.retain(|bookmark| bookmark.partition != page.partition);
        if let Some(key) = page.bookmark.clone() {
            return self.bookmarks.push(Bookmark { partition: page.partition, hashes, key });
        }
        let beyond = self.remaining.filter(|remaining| remaining.last > hashes.last);
        self.remaining = beyond.map(|remaining| HashRange { first: hashes.last + 1, ..remaining });
        self.bookmarks.retain(|bookmark| bookmark.hashes.last > hashes.last);
    }
}

impl Wire for ScanCursor {
    fn put(&self, out: &mut Vec<u8>) {
        let start = out.len();
        (CURSOR_VERSION, self.remaining).put(out);
        self.position.put(out);
        put_list(&self.bookmarks, out);
        crc32fast::hash(&out[start..]).put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let version = u8::get(input)?;
        if version != CURSOR_VERSION {
            return Err(DecodeError::invalid("the scan cursor's version", version, CURSOR_VERSION));
        }
        let (remaining, position) = Wire::get(input)?;
        let cursor = Self { position, remaining, bookmarks: get_list(input, "bookmarks")? };
        match cursor.to_bytes().ends_with(input.take(4, "the checksum")?) {
            true => Ok(cursor),
            false => Err(DecodeError::invalid("the scan cursor's checksum", "wrong", "one that matches its contents")),
        }
    }
}
