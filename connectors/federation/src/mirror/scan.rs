//! Makes a mirror's rows equal to its source's, one range of key hashes at a time, while it stays readable.
//!
//! Pages alternate with the change stream, so the source need not retain its log for the whole scan. Each page is at
//! least as new as the changes written so far, and replaces the local rows; the stream then repeats what is newer.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use stoa_env::Transport;
use stoa_protocol::scan::{HashRange, ScanCursor, key_hasher};
use stoa_protocol::stored_rows::{RowHeader, StoredRows};
use stoa_protocol::{FeatureGroup, RowBatch};

use super::stream::Stream;
use crate::Client;

/// The memory for the local keys of one range. A range that needs more is halved.
const SUSPECT_BYTES_MAX: usize = 128 << 20;
/// The memory of a map entry besides its key.
const ENTRY_BYTES: usize = 48;
/// Pages of 256 KiB that a scan writes at once, for each thread of the agent.
const PAGES_PER_THREAD: usize = 2;
/// Keys that are removed with one call.
const REMOVED_AT_ONCE: usize = 8_192;

/// The local keys that the source has not returned yet, each with whether the stream has written it since.
/// The source may have deleted them during a gap, and discarded the tombstones.
#[derive(Default)]
pub(super) struct Suspects(BTreeMap<Box<[u8]>, bool>);

impl Suspects {
    pub fn note_written(&mut self, batch: &RowBatch) {
        for row in 0..if self.0.is_empty() { 0 } else { batch.rows() } {
            self.0.get_mut(batch.key(row)).into_iter().for_each(|is_written| *is_written = true);
        }
    }
}

/// The pages of the source that a pass writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pages {
    All,
    WithSuspects,
}

impl<T: Transport> Stream<'_, T> {
    pub async fn scan(&mut self) -> anyhow::Result<()> {
        while let Some(first) = self.checkpoint.scan_from {
            let (ours, theirs) = (&self.group, self.changes.definition());
            let last = partition_end(&self.local, ours, first)?.max(partition_end(&self.source, theirs, first)?);
            let gaps = self.gaps;
            let range = self.find_suspects(HashRange { first, last }).await?;
            self.copy(range, Pages::All).await?;
            // A key that was written again may still have old values of other features. Only such keys stay suspects:
            // where rows keep expiring and returning, a full comparison would always find new ones.
            while self.gaps == gaps && self.remove_absent().await? {
                self.copy(range, Pages::WithSuspects).await?;
            }
            self.suspects.0.clear();
            if self.gaps == gaps {
                self.checkpoint.scan_from = range.last.checked_add(1);
            }
            self.save().await?;
        }
        Ok(())
    }

    /// Removes the rows of the suspects that were not written meanwhile. Returns whether any suspects remain.
    async fn remove_absent(&mut self) -> anyhow::Result<bool> {
        let gone =
            Vec::from_iter(self.suspects.0.iter().filter(|(_, is_written)| !**is_written).map(|(key, _)| &**key));
        for keys in gone.chunks(REMOVED_AT_ONCE) {
            self.local.replace_rows(&self.group, &StoredRows::absent(&self.group, keys)?).await?;
        }
        self.suspects.0.retain(|_, is_written| std::mem::take(is_written));
        Ok(!self.suspects.0.is_empty())
    }

    /// Collects the local keys of a range, and returns the part of the range that they cover.
    async fn find_suspects(&mut self, mut range: HashRange) -> anyhow::Result<HashRange> {
        let (group, mut bytes) = (&self.group, 0);
        let hash_of = key_hasher(&group.entity);
        let position = self.local.committed_position(group).await?;
        let cursor = ScanCursor { position, remaining: Some(range), bookmarks: Vec::new() };
        let mut scan = self.local.for_generation(group.id).resume_stored_scan(&group.full_name(), cursor).await?;
        while let Some(page) = scan.next().await? {
            for row in page.rows.iter() {
                let key = RowHeader::parse(row)?.key;
                if range.contains(hash_of(key)) {
                    self.suspects.0.insert(key.into(), false);
                    bytes += key.len() + ENTRY_BYTES;
                }
            }
            while bytes > SUSPECT_BYTES_MAX && range.first < range.last {
                range.last = range.first.midpoint(range.last);
                self.suspects.0.retain(|key, _| range.contains(hash_of(key)));
                bytes = self.suspects.0.keys().map(|key| key.len() + ENTRY_BYTES).sum();
            }
            self.catch_up().await?;
        }
        Ok(range)
    }

    async fn copy(&mut self, range: HashRange, pages: Pages) -> anyhow::Result<()> {
        let position = self.checkpoint.position.clone();
        let cursor = ScanCursor { position, remaining: Some(range), bookmarks: Vec::new() };
        let mut scan = self.source.resume_stored_scan(&self.job.name, cursor).await?;
        let mut is_done = false;
        while !is_done {
            // No change is applied between reading these pages and writing them, and no key is in two of them.
            let mut needed = Vec::new();
            for _ in 0..PAGES_PER_THREAD * stoa_env::background::cores() {
                let Some(page) = scan.next().await? else {
                    is_done = true;
                    break;
                };
                self.check_source(scan.definition(), page.schema_version)?;
                let mut is_needed = pages == Pages::All;
                for row in page.rows.iter() {
                    is_needed |= self.suspects.0.remove(RowHeader::parse(row)?.key).is_some();
                }
                needed.extend(is_needed.then_some(page.rows));
            }
            let writes = Vec::from_iter(needed.iter().map(|rows| self.local.replace_rows(&self.group, rows)));
            for written in join_all(writes).await {
                written.context("writing to the mirror")?;
            }
            self.catch_up().await?;
            scan.require(&self.checkpoint.position);
        }
        Ok(())
    }

    async fn catch_up(&mut self) -> anyhow::Result<()> {
        while self.apply_changes(Duration::ZERO).await? {}
        Ok(())
    }
}

/// The last hash of the partition that holds `hash`.
fn partition_end<T: Transport>(client: &Client<T>, group: &FeatureGroup, hash: u64) -> anyhow::Result<u64> {
    let end = client.map().set(group.set).and_then(|set| Some(set.last_hash(set.place_of(hash)?)));
    end.context("the partition map is out of date")
}
