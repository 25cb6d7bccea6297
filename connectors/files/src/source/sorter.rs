//! Sorts more hashes than fit in memory: sorted runs go to one temporary file, and are merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// 32 MiB.
const RUN_HASHES: usize = 2 << 20;
/// The merge holds this much of each run, which makes 8 MiB for a billion hashes.
const READ_BYTES: u64 = 16 << 10;
const HASH_BYTES: u64 = size_of::<u128>() as u64;

pub(super) struct Sorter {
    run_hashes: usize,
    /// The hashes that are in no run yet.
    pending: Vec<u128>,
    file: Option<BufWriter<File>>,
    runs: Vec<Run>,
}

struct Run {
    /// Its bytes in the file that have not been read.
    unread: Range<u64>,
    /// The next hashes, the smallest last.
    buffer: Vec<u128>,
}

impl Default for Sorter {
    fn default() -> Self {
        Self { run_hashes: RUN_HASHES, pending: Vec::new(), file: None, runs: Vec::new() }
    }
}

impl Sorter {
    pub fn push(&mut self, hash: u128) -> io::Result<()> {
        if self.pending.len() == self.run_hashes {
            self.write_run()?;
        }
        self.pending.push(hash);
        Ok(())
    }

    /// The smallest hash that `matches` the next one in sorted order.
    pub fn find_neighbors(mut self, matches: impl Fn(u128, u128) -> bool) -> io::Result<Option<u128>> {
        if self.runs.is_empty() {
            self.pending.sort_unstable();
            return Ok(self.pending.windows(2).find(|pair| matches(pair[0], pair[1])).map(|pair| pair[0]));
        }
        self.write_run()?;
        let file = self.file.expect("a run was written").into_inner()?;
        let (mut heads, mut previous) = (BinaryHeap::new(), None);
        for (at, run) in self.runs.iter_mut().enumerate() {
            heads.extend(run.next(&file)?.map(|hash| Reverse((hash, at))));
        }
        while let Some(Reverse((hash, at))) = heads.pop() {
            if let Some(found) = previous.replace(hash).filter(|previous| matches(*previous, hash)) {
                return Ok(Some(found));
            }
            heads.extend(self.runs[at].next(&file)?.map(|hash| Reverse((hash, at))));
        }
        Ok(None)
    }

    fn write_run(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(BufWriter::new(tempfile::tempfile()?)),
        };
        let start = self.runs.last().map_or(0, |run| run.unread.end);
        self.runs.push(Run { unread: start..start + self.pending.len() as u64 * HASH_BYTES, buffer: Vec::new() });
        self.pending.sort_unstable();
        self.pending.drain(..).try_for_each(|hash| file.write_all(&hash.to_le_bytes()))
    }
}

impl Run {
    fn next(&mut self, file: &File) -> io::Result<Option<u128>> {
        if self.buffer.is_empty() && !self.unread.is_empty() {
            let mut bytes = vec![0; READ_BYTES.min(self.unread.end - self.unread.start) as usize];
            file.read_exact_at(&mut bytes, self.unread.start)?;
            self.unread.start += bytes.len() as u64;
            self.buffer.extend(bytes.as_chunks().0.iter().rev().copied().map(u128::from_le_bytes));
        }
        Ok(self.buffer.pop())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbors_in_different_runs_are_found_in_bounded_memory() {
        for (last, expected) in [(None, None), (Some(1), Some(0)), (Some(19_997), Some(19_996))] {
            let mut sorter = Sorter { run_hashes: 2_048, ..Sorter::default() };
            (0..5_000).map(|at| at * 7 % 5_000 * 4).chain(last).for_each(|hash| sorter.push(hash).unwrap());
            assert!(sorter.runs.len() == 2 && sorter.pending.capacity() <= 2_048);
            assert_eq!(sorter.find_neighbors(|a, b| b != a + 4).unwrap(), expected);
        }
    }
}
