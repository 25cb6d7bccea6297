//! The content of one file, in the page cache (`cached`) and on the disk (`synced`).

use std::ops::Range;

/// The sector size in bytes. A crash loses a sector entirely or not at all.
const SECTOR: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) cached: Vec<u8>,
    pub(super) synced: Vec<u8>,
    /// Whether the file was truncated since the last sync. Otherwise it was only appended to.
    pub(super) truncated: bool,
    /// Bytes dropped by a failed sync. The cache still returns them until a crash, but no later sync writes them.
    pub(super) dropped: Range<usize>,
}

/// Zeroes the part of `range` that lies within `bytes`.
fn clear(bytes: &mut [u8], range: &Range<usize>) {
    let end = range.end.min(bytes.len());
    bytes[range.start.min(end)..end].fill(0);
}

impl Content {
    pub(super) fn sync(&mut self) {
        match std::mem::take(&mut self.truncated) || self.synced.len() > self.cached.len() {
            true => self.synced.clone_from(&self.cached),
            false => self.synced.extend_from_slice(&self.cached[self.synced.len()..]),
        }
        clear(&mut self.synced, &self.dropped);
    }

    /// Handles a failed sync. Like a kernel, the cache marks the unwritten bytes as clean.
    pub(super) fn drop_unsynced(&mut self) {
        let from = if self.dropped.is_empty() { self.synced.len() } else { self.dropped.start };
        self.dropped = from..self.cached.len();
    }

    pub(super) fn crash(&mut self, choose: &mut dyn FnMut(u64) -> u64) {
        clear(&mut self.cached, &std::mem::take(&mut self.dropped));
        let kept = self.synced.len();
        let longer = self.cached.len() >= kept && self.cached[..kept] == self.synced[..];
        if !longer {
            // After an unsynced truncation, or if a removed file reappears, either the old or the new bytes survive.
            if self.cached.is_empty() || choose(2) == 0 {
                self.cached = self.synced.clone();
            }
        } else {
            let unsynced = (self.cached.len() - kept) as u64;
            self.cached.truncate(kept + choose(unsynced + 1) as usize);
            if choose(4) == 0 {
                self.lose_sectors(kept, choose);
            }
        }
        self.synced = self.cached.clone();
        self.truncated = false;
    }

    /// Zeroes random sectors after `from`: the new file size reached the disk, but they did not.
    fn lose_sectors(&mut self, from: usize, choose: &mut dyn FnMut(u64) -> u64) {
        let mut start = from;
        while start < self.cached.len() {
            let end = (start + 1).next_multiple_of(SECTOR).min(self.cached.len());
            if choose(2) == 0 {
                self.cached[start..end].fill(0);
            }
            start = end;
        }
    }
}
