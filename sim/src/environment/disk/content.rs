//! The content of one file, in the page cache (`cached`) and on the disk (`synced`).

use std::ops::Range;

/// The sector size in bytes. A crash loses a sector entirely or not at all.
const SECTOR: usize = 512;

#[derive(Debug, Default)]
pub(super) struct Content {
    pub(super) now: Vec<u8>,
    pub(super) synced: Vec<u8>,
    /// Whether the file was truncated since the last sync. Otherwise it was only appended to.
    pub(super) cut: bool,
    /// Bytes dropped by a failed sync. The cache still returns them until a crash, but no later sync writes them.
    pub(super) given_up: Range<usize>,
}

/// Zeroes the part of `range` that lies within `bytes`.
fn clear(bytes: &mut [u8], range: &Range<usize>) {
    let end = range.end.min(bytes.len());
    bytes[range.start.min(end)..end].fill(0);
}

impl Content {
    pub(super) fn sync(&mut self) {
        match std::mem::take(&mut self.cut) || self.synced.len() > self.now.len() {
            true => self.synced.clone_from(&self.now),
            false => self.synced.extend_from_slice(&self.now[self.synced.len()..]),
        }
        clear(&mut self.synced, &self.given_up);
    }

    /// Handles a failed sync. Like a kernel, the cache marks the unwritten bytes as clean.
    pub(super) fn give_up(&mut self) {
        let from = if self.given_up.is_empty() { self.synced.len() } else { self.given_up.start };
        self.given_up = from..self.now.len();
    }

    pub(super) fn crash(&mut self, choose: &mut dyn FnMut(u64) -> u64) {
        clear(&mut self.now, &std::mem::take(&mut self.given_up));
        let kept = self.synced.len();
        let longer = self.now.len() >= kept && self.now[..kept] == self.synced[..];
        if !longer {
            // After an unsynced truncation, or if a removed file reappears, either the old or the new bytes survive.
            if self.now.is_empty() || choose(2) == 0 {
                self.now = self.synced.clone();
            }
        } else {
            let unsynced = (self.now.len() - kept) as u64;
            self.now.truncate(kept + choose(unsynced + 1) as usize);
            if choose(4) == 0 {
                self.lose_sectors(kept, choose);
            }
        }
        self.synced = self.now.clone();
        self.cut = false;
    }

    /// Zeroes random sectors after `from`: the new file size reached the disk, but they did not.
    fn lose_sectors(&mut self, from: usize, choose: &mut dyn FnMut(u64) -> u64) {
        let mut start = from;
        while start < self.now.len() {
            let end = (start + 1).next_multiple_of(SECTOR).min(self.now.len());
            if choose(2) == 0 {
                self.now[start..end].fill(0);
            }
            start = end;
        }
    }
}
