//! Chooses the files to reuse, and divides a feature group into jobs of bounded memory.

use std::cmp::Reverse;

use stoa_protocol::scan::HashRange;

use crate::concurrency;
use crate::manifest::{DataFile, UsedFile};

/// A job compares against about this many earlier rows at most. A larger partition is scanned in several passes.
pub(super) const JOB_ROWS_MAX: u64 = 3 << 20;
/// Small partitions share a job, and so a data file, up to this many earlier rows.
const SHARED_JOB_ROWS_MAX: u64 = 1 << 20;
/// Each incremental backup adds small files. Beyond this many per key range, the smallest are merged into the new one.
const SMALL_FILES_MAX: usize = 16;
const SMALL_FILE_BYTES: u64 = 512 << 10;

/// Leaves out files that are mostly outdated or too numerous, so that their rows are written again.
pub(super) fn reusable(mut files: Vec<UsedFile>) -> Vec<UsedFile> {
    files.retain(|used| used.live >= used.file.rows.div_ceil(2));
    files.sort_by_key(|used| Reverse(used.bytes));
    let mut kept: Vec<UsedFile> = Vec::new();
    for used in files {
        let small = kept.iter().rev().take_while(|other| other.bytes < SMALL_FILE_BYTES);
        if small.filter(|other| other.file.hashes.overlaps(used.file.hashes)).count() < SMALL_FILES_MAX {
            kept.push(used);
        }
    }
    kept
}

/// Consecutive key ranges, grouped into jobs. `starts` has the first hash of each partition.
pub(super) fn jobs(starts: &[u64], files: &[DataFile]) -> Vec<Vec<HashRange>> {
    let width = |range: HashRange| u128::from(range.last.saturating_sub(range.first)) + 1;
    let ends = starts.iter().skip(1).map(|next| next - 1).chain([u64::MAX]);
    let (mut jobs, mut shared_rows) = (Vec::<Vec<HashRange>>::new(), u64::MAX);
    for partition in starts.iter().zip(ends).map(|(&first, last)| HashRange { first, last }) {
        let share = |DataFile { hashes, rows, .. }: &DataFile| {
            let both = HashRange { first: hashes.first.max(partition.first), last: hashes.last.min(partition.last) };
            (u128::from(*rows) * width(both) / width(*hashes)) as u64
        };
        let rows: u64 = files.iter().filter(|file| file.hashes.overlaps(partition)).map(share).sum();
        shared_rows = shared_rows.saturating_add(rows);
        match jobs.last_mut() {
            Some(job) if shared_rows <= SHARED_JOB_ROWS_MAX && job.len() < starts.len() / concurrency() => {
                job.push(partition)
            }
            _ => {
                shared_rows = rows;
                let passes = u128::from(rows.div_ceil(JOB_ROWS_MAX).max(1)).min(width(partition));
                let at = |pass| u128::from(partition.first) + width(partition) * pass / passes;
                let range = |pass| vec![HashRange { first: at(pass) as u64, last: (at(pass + 1) - 1) as u64 }];
                jobs.extend((0..passes).map(range));
            }
        }
    }
    jobs
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(rows: u32) -> DataFile {
        DataFile { backup: 1, group: 1, hashes: HashRange::ALL, rows, random: 0 }
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn jobs_cover_every_key_once_within_their_memory_limit(
            starts in prop::collection::btree_set(1u64.., 0..40),
            rows in 0u32..100_000_000,
        ) {
            let starts: Vec<u64> = [0].into_iter().chain(starts).collect();
            let mut next = 0u128;
            for job in jobs(&starts, &[file(rows)]) {
                let first = next;
                for range in job {
                    prop_assert!(u128::from(range.first) == next && range.first <= range.last);
                    next = u128::from(range.last) + 1;
                }
                prop_assert!((u128::from(rows) * (next - first)) >> 64 <= u128::from(JOB_ROWS_MAX) + 40);
            }
            prop_assert_eq!(next, 1 << 64);
        }
    }

    #[test]
    fn mostly_outdated_files_and_the_smallest_of_many_are_not_reused() {
        let used = |bytes, live| UsedFile { file: file(10), bytes, live };
        let large = vec![used(SMALL_FILE_BYTES, 5); 40];
        let small: Vec<_> = (1..=20).rev().map(|bytes| used(bytes, 10)).collect();
        let all = [&small[..], &[used(SMALL_FILE_BYTES, 4)], &large].concat();
        assert_eq!(reusable(all), [&large, &small[..SMALL_FILES_MAX]].concat());
    }
}
