//! Segment cleaning: copies the live entries of an old segment to the current one, as `Moved` frames, so that the old
//! one can be deleted.
//!
//! A Raft group purges only entries that its snapshot covers, and retains even some of those. An idle group, or one
//! without a quorum, would therefore pin the oldest segment and all later ones forever. The log would reach its size
//! limit, and the node would reject all writes. So the writer cleans segments when space runs low.
//!
//! A crash is safe after each step:
//! 1. Read the old segment, and append its live entries to the current one.
//! 2. Sync. Each entry now exists twice, which replay tolerates.
//! 3. Delete the old segment like any other that is no longer needed, oldest first.
//!
//! At most half of the freed bytes are copied, so cleaning at most doubles the bytes written. While the live entries
//! take less than a quarter of the size limit, some segments can always be freed.
//!
//! Only the part of a segment that recovery would replay is read, so a torn tail is irrelevant. Damage within that part
//! matters only if it may have hit a live entry. The groups still have their entries in memory, so they can then take
//! snapshots and purge them, after which the segment is deleted without being read.

use std::collections::BTreeMap;

use bytes::Bytes;
use stoa_env::{Disk, planted};

use super::{GroupEntries, Writer};
use crate::wal::WalError;
use crate::wal::frame::{self, Item, Kind};
use crate::wal::options::SEGMENT_FILE_BYTES_MAX;
use crate::wal::segment::segment_name;

impl Writer {
    /// Whether the log has reached half of its size limit, or the disk is full.
    fn is_low_on_space(&self) -> bool {
        self.live_bytes() > self.options.max_live_bytes / 2 || self.lacks_reserve()
    }

    /// The oldest segment, if it predates the last `Wal::rewrite` call. It is then cleaned however much of it is live.
    pub(super) fn segment_to_rewrite(&self) -> Option<u64> {
        self.segments.front().map(|oldest| oldest.id).filter(|id| *id < self.rewrite_before)
    }

    /// Whether to clean the oldest segment now. When space is low, that is worthwhile if, for some n, the n oldest
    /// segments are at most half live. Segment preambles do not count as freed, because the segment that receives the
    /// copies has one too.
    pub(super) fn wants_cleaning(&self) -> bool {
        if self.segments.front().is_some_and(|oldest| oldest.is_damaged) {
            return false;
        }
        if self.segment_to_rewrite().is_some_and(|id| id < self.first_pinned_segment() && !self.lacks_reserve()) {
            return true;
        }
        if !self.is_low_on_space() {
            return false;
        }
        let first_pinned = self.first_pinned_segment();
        let older = self.segments.iter().take(self.segments.len() - 1).take_while(|segment| segment.id < first_pinned);
        let (mut moved, mut freed) = (0, 0);
        for segment in older {
            let live: u64 =
                self.live_groups(segment).map(|(group, entries)| entries.live_bytes(self.purged(group))).sum();
            // On a full disk, only the released reserve space is free. The copy must fit in it and leave room for
            // votes.
            if self.lacks_reserve() && live > self.options.reserve_bytes / 16 {
                return false;
            }
            moved += live;
            freed += segment.record_bytes();
            if moved <= freed / 2 {
                return true;
            }
        }
        false
    }

    /// Copies the live entries of the oldest segment, and deletes it.
    pub(super) async fn clean_oldest(&mut self) -> Result<(), WalError> {
        let operation = "reading an old segment to reclaim it";
        let oldest = self.segments.front().expect("there is always a current segment");
        let (id, ranges) = (oldest.id, self.live_ranges(oldest));
        let valid = if planted!(CleanTornTail) { oldest.bytes } else { oldest.bytes - oldest.ignored_bytes };
        let path = self.dir.join(segment_name(id));
        let file = self.disk.read(&path, SEGMENT_FILE_BYTES_MAX).await.map_err(|e| WalError::failed(operation, e))?;
        let valid = file.get(..valid as usize).map(|valid| file.slice_ref(valid));
        let Some(entries) = valid.and_then(|valid| live_entries(&valid, id, self.salt, &ranges)) else {
            tracing::error!(
                segment = id,
                "an old write-ahead log segment is damaged; snapshots will replace its entries. Check the disk"
            );
            self.segments.front_mut().expect("there is always a current segment").is_damaged = true;
            self.queue.update_stats(|stats| stats.segments_damaged += 1);
            self.publish();
            return Ok(());
        };
        for (group, index, payload) in entries {
            self.push(Kind::Moved, group, index, &payload).await?;
            self.segments.back_mut().expect("there is always a current segment").add_entry(group, index, payload.len());
            if self.buffer.bytes() >= self.options.round_bytes {
                self.flush().await?;
            }
        }
        self.flush().await?;
        self.sync().await?;
        let oldest = self.segments.front_mut().expect("there is always a current segment");
        assert_eq!(oldest.id, id, "only the writer lets segments go");
        oldest.entries_by_group.clear();
        self.queue.update_stats(|stats| stats.segments_cleaned += 1);
        self.delete_unneeded().await.map_err(|e| WalError::failed("deleting old segments", e))?;
        self.publish();
        Ok(())
    }

    /// The index range of each group's live entries in a segment, as an exclusive lower and an inclusive upper bound.
    fn live_ranges(&self, segment: &super::Segment) -> BTreeMap<u64, (Option<u64>, u64)> {
        let live_groups =
            self.live_groups(segment).map(|(group, GroupEntries { last, .. })| (group, (self.purged(group), last)));
        live_groups.collect()
    }

    /// The group's last purged index.
    fn purged(&self, group: u64) -> Option<u64> {
        self.groups.get(&group)?.purged.as_ref().map(|(upto, _)| *upto)
    }
}

/// The live entries of a segment, or `None` if one may be damaged. If an index was truncated and appended again in the
/// same segment, the last version counts.
fn live_entries(
    file: &Bytes,
    segment: u64,
    salt: u32,
    ranges: &BTreeMap<u64, (Option<u64>, u64)>,
) -> Option<Vec<(u64, u64, Bytes)>> {
    let mut groups: BTreeMap<u64, BTreeMap<u64, Option<Bytes>>> = BTreeMap::new();
    for item in frame::scan(file, segment, salt) {
        let header = item.header()?;
        let payload = if let Item::Frame(_, payload) = item { Some(payload) } else { None };
        if !ranges.contains_key(&header.group) {
            continue;
        }
        let entries = groups.entry(header.group).or_default();
        match header.kind {
            Kind::Entry | Kind::Moved => drop(entries.insert(header.index, payload.map(|bytes| file.slice_ref(bytes)))),
            Kind::Truncate if header.payload_len == 0 => entries.clear(),
            Kind::Truncate => entries.retain(|index, _| *index <= header.index),
            Kind::Forget => entries.clear(),
            _ => {}
        }
    }
    let mut live = Vec::new();
    for (group, entries) in groups {
        let (purged, last) = ranges[&group];
        let needed = entries.into_iter().filter(|(index, _)| purged.is_none_or(|upto| *index > upto) && *index <= last);
        for (index, payload) in needed {
            live.push((group, index, payload?));
        }
    }
    Some(live)
}
