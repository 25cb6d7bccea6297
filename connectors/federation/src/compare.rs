//! Counts the rows that would be lost if one cluster's copy of a feature group were replaced by another's.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use stoa_client::WriteError;
use stoa_env::Transport;
use stoa_protocol::scan::{HashRange, ScanCursor, ScanPage};
use stoa_protocol::stored_rows::{Cell, RowHeader, StoredRow};
use stoa_protocol::{ErrorCode, FeatureGroup, OnExpired};

use crate::Client;

/// The rows that are held in memory at a time. A range of keys that has more is halved.
const RANGE_BYTES_MAX: usize = 256 << 20;

/// The result of [`compare`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The rows of the copy, without tombstones and expired rows.
    pub rows: u64,
    /// Those with a value that the primary lacks and has not superseded.
    pub unique: u64,
    /// Of those, the aggregates that have a newer event in the primary. It may well have counted the earlier ones too.
    pub overtaken: u64,
    /// Changes if any of the rows does.
    pub(crate) digest: u64,
}

/// Scans a feature group in both clusters. Without a primary, or if it lacks the feature group, all rows are unique.
///
/// # Errors
/// If a scan fails. The caller needs the permissions of a backup.
pub async fn compare(name: &str, copy: &Client, primary: Option<&Client>) -> anyhow::Result<Comparison> {
    compare_as(Reader::Backup, name, copy, primary).await
}

/// Whose permissions the primary is scanned with.
#[derive(Clone, Copy)]
pub(crate) enum Reader {
    Backup,
    Mirror,
}

pub(crate) async fn compare_as<T: Transport>(
    reader: Reader,
    name: &str,
    copy: &Client<T>,
    primary: Option<&Client<T>>,
) -> anyhow::Result<Comparison> {
    let ours = copy.group(name).await?.definition().clone();
    let theirs = match primary {
        Some(client) => find_group(client, name).await?.filter(|of| of.entity.keys == ours.entity.keys),
        None => None,
    };
    let serves_last = ours.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast);
    let (mut total, mut ranges) = (Comparison::default(), partitions(copy, &ours));
    while let Some(range) = ranges.pop() {
        let Some(pages) = read(copy, &ours, range).await? else {
            let middle = range.first.midpoint(range.last);
            ranges.extend([HashRange { last: middle, ..range }, HashRange { first: middle + 1, ..range }]);
            continue;
        };
        let mut rows = BTreeMap::new();
        for page in &pages {
            for row in page.rows.iter() {
                let RowHeader { key, event, deleted_us, .. } = RowHeader::parse(row)?;
                if deleted_us.is_none() && (serves_last || event.0 >= ours.expired_before(page.time_us)) {
                    rows.insert(key, (row, page.rows.layout()));
                    total.digest ^= BuildHasherDefault::<DefaultHasher>::new().hash_one(row);
                }
            }
        }
        let (count, mut covered) = (rows.len() as u64, 0);
        if let Some((client, theirs)) = primary.zip(theirs.as_ref()).filter(|_| count > 0) {
            let position = client.committed_position(theirs).await?;
            let mut scan = match reader {
                Reader::Backup => client.scan_for_backup(theirs, &position, range),
                Reader::Mirror => {
                    client
                        .resume_stored_scan(
                            name,
                            ScanCursor { position, remaining: Some(range), bookmarks: Vec::new() },
                        )
                        .await?
                }
            };
            while let Some(page) = scan.next().await? {
                for other in page.rows.decode(theirs)? {
                    let other = other?;
                    let Some((row, layout)) = rows.get(other.key) else { continue };
                    let row = StoredRow::decode(row, layout)?;
                    let is_covered = covers((theirs, &other), (&ours, &row));
                    covered += u64::from(is_covered);
                    total.overtaken += u64::from(!is_covered && ours.has_aggregates() && other.event > row.event);
                }
            }
        }
        total = Comparison { rows: total.rows + count, unique: total.unique + count.saturating_sub(covered), ..total };
    }
    Ok(total)
}

async fn find_group<T: Transport>(client: &Client<T>, name: &str) -> Result<Option<FeatureGroup>, WriteError> {
    match client.group(name).await {
        Err(WriteError::Group { error, .. }) if error.code == ErrorCode::NotFound => Ok(None),
        found => Ok(Some(found?.definition().clone())),
    }
}

fn partitions<T: Transport>(client: &Client<T>, group: &FeatureGroup) -> Vec<HashRange> {
    let map = client.map();
    let Some(set) = map.set(group.set) else { return vec![HashRange::ALL] };
    set.partitions
        .iter()
        .enumerate()
        .map(|(at, of)| HashRange { first: of.first_hash, last: set.last_hash(at) })
        .collect()
}

/// `None` if the range is too large.
async fn read<T: Transport>(
    client: &Client<T>,
    group: &FeatureGroup,
    range: HashRange,
) -> anyhow::Result<Option<Vec<ScanPage>>> {
    let mut scan = client.scan_for_backup(group, &client.committed_position(group).await?, range);
    let (mut pages, mut bytes) = (Vec::new(), 0);
    while let Some(page) = scan.next().await? {
        bytes += page.rows.bytes().len();
        if bytes > RANGE_BYTES_MAX && range.first < range.last {
            return Ok(None);
        }
        pages.push(page);
    }
    Ok(Some(pages))
}

/// Whether the first row has each value of the second, or a newer one.
fn covers((theirs, other): (&FeatureGroup, &StoredRow<'_>), (ours, row): (&FeatureGroup, &StoredRow<'_>)) -> bool {
    if other.event < row.event || other.deleted_us.is_some() {
        return other.event >= row.event;
    }
    let mut values = ours.features.iter().zip(&row.values).enumerate().filter(|(_, (_, of))| of.cell != Cell::Unset);
    values.all(|(at, (feature, value))| {
        let Some(known) = theirs.features.get(at).filter(|known| known.name == feature.name) else { return false };
        let found = &other.values[at];
        // A newer aggregate may still lack earlier events.
        let is_superseded = found.event > value.event && !feature.is_aggregate_state();
        let is_same = found.event == value.event && (found.cell == value.cell || known.ty != feature.ty);
        known.dropped || is_superseded || is_same
    })
}
