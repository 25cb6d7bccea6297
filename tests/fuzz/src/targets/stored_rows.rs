//! `protocol::stored_rows` and `protocol::scan`: rows from a scan or a backup, and saved cursors.

use stoa_protocol::change_position::{ChangePosition, RangePosition};
use stoa_protocol::scan::{Bookmark, HashRange, ScanCursor, ScanPage};
use stoa_protocol::stored_rows::{StoredRow, StoredRows};
use stoa_protocol::{ClusterId, DecodeError, FeatureGroup, FeatureGroupId, FeatureType, LogIndex, PartitionId, Wire};
use stoa_store::{Command, StoreOptions};

use super::Seed;
use crate::round_trip::{canonical, taken};
use crate::{Input, sample};

/// A byte that selects a cursor, or the schema of rows, and then their bytes.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let group = match input.below(4) {
        0 => return cursor(input.rest()),
        1 => sample::grown(&sample::product(), FeatureType::Binary),
        2 => sample::visitor(),
        _ => sample::grown(&sample::grown(&sample::visitor(), FeatureType::Int32), FeatureType::Float32),
    };
    let Some(rows) = canonical::<StoredRows>(input.rest()) else { return };
    assert_eq!(rows.iter().count(), rows.count());
    // Clients decode rows that they have not checked.
    taken(rows.visit_current::<DecodeError>(&group, 0, |_, _, _| Ok(())));
    taken(rows.to_batches(&group, 0));
    let is_valid = taken(rows.check(|_| true)).is_some();
    if let Some(converted) = taken(rows.convert(&group)).filter(|_| is_valid) {
        converted.check(|_| true).expect("valid rows stay valid in a newer schema");
        encode_again(&converted);
        restore(&group, converted);
    }
}

fn encode_again(rows: &StoredRows) {
    for row in rows.iter() {
        let (row, mut bytes) = (StoredRow::decode(row, rows.layout()).expect("it was checked"), Vec::new());
        row.encode(rows.layout(), &mut bytes);
        assert_eq!(StoredRow::decode(&bytes[4..], rows.layout()).as_ref(), Ok(&row));
        assert_eq!(row.clone().split(8).into_iter().reduce(StoredRow::merge).map(|of| of.event), Some(row.event));
    }
}

/// Merges rows into a partition that has some of their keys, which must stay sound and scan as valid rows.
fn restore(group: &FeatureGroup, rows: StoredRows) {
    let (mut partition, _) = sample::partition(StoreOptions::default());
    let restore = Command::Restore { stamp_us: 105, group: group.id, rows };
    for command in [&Command::Define(group.clone()), &restore, &restore] {
        partition.apply(LogIndex(partition.applied().0 + 1), command);
        partition.check();
    }
    let scanned = partition.scan(group.id, None, |_| true).expect("nothing is cold").expect("it was defined");
    scanned.rows.check(|_| true).expect("a partition holds valid rows");
}

/// The checksum is appended, so that inputs get past it.
fn cursor(bytes: &[u8]) {
    canonical::<ScanCursor>(bytes);
    let Some(mut cursor) = canonical::<ScanCursor>(&[bytes, &crc32fast::hash(bytes).to_le_bytes()].concat()) else {
        return;
    };
    for bookmark in cursor.bookmarks.clone() {
        cursor.advance(bookmark.hashes, &ScanPage { partition: bookmark.partition, ..page(7) });
    }
}

/// The rows of a feature group of the sample partition.
pub(super) fn page(group: u64) -> ScanPage {
    let (partition, _) = sample::partition(StoreOptions::default());
    let scanned = partition.scan(FeatureGroupId(group), None, |_| true).expect("nothing is cold");
    let rows = scanned.expect("the sample has the group").rows;
    ScanPage { partition: PartitionId(2), schema_version: 1, time_us: 105, rows, bookmark: None }
}

/// The middle of a scan.
pub(super) fn bookmark() -> Bookmark {
    Bookmark { partition: PartitionId(2), hashes: HashRange::ALL, key: sample::key(&sample::product(), 3) }
}

/// A cursor, and rows in their own schema and in a newer one.
pub fn seeds() -> Vec<Seed> {
    let ranges = vec![RangePosition { first_hash: 0, partition: PartitionId(2), index: LogIndex(9) }];
    let position = ChangePosition { cluster: ClusterId(1), group: FeatureGroupId(7), incarnation: 0, ranges };
    let cursor = ScanCursor { position, remaining: Some(HashRange::ALL), bookmarks: vec![bookmark()] }.to_bytes();
    let rows = |schema: u8, group| [vec![schema], page(group).rows.to_bytes()].concat();
    let cursor = [&[0], &cursor[..cursor.len() - 4]].concat();
    vec![("cursor", cursor), ("product", rows(1, 7)), ("visitor", rows(2, 9)), ("grown", rows(3, 9))]
}
