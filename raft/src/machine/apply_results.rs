//! Records which entries of a partition's log had no effect, because apply rejected them or they repeated a batch of a
//! writer session. These *skipped* entries look like any other in the log, but change streams must not deliver them. In
//! a packed entry, each write has its own result.
//!
//! Apply is deterministic, so replaying the log after a restart rebuilds the results after the snapshot. While the log
//! is retained for a consumer, earlier results are saved in a file next to the snapshots:
//! 1. The file is replaced after a snapshot's last index is fixed and before the snapshot is written. So it reaches at
//!    least as far as the snapshot.
//! 2. Startup uses the file only if it is intact and reaches the snapshot. Otherwise this replica streams no changes
//!    from before the snapshot.
//!
//! ```text
//! "STOAVRD1", u64 known after, u64 known through, u32 count, u64 each skipped index; u32 CRC-32 of all before
//! "STOAVRD2", the same with a u64 mask after each index, if some entry is partly skipped (cluster version 20)
//! ```

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_env::{BoxedDisk, Disk, planted};
use stoa_protocol::LogIndex;
use stoa_protocol::codec::{Reader, Wire, get_list, put_list};
use stoa_store::Outcome;

use crate::snapshot::replace_file;

const MAGIC: &[u8; 8] = b"STOAVRD1";
const MAGIC_MASKS: &[u8; 8] = b"STOAVRD2";
/// The mask of an entry that was skipped entirely.
const ALL: u64 = u64::MAX;
const FILE: &str = "verdicts";
/// Startup removes files with the prefix `new-`.
const DRAFT: &str = "new-verdicts";
/// The maximum number of skipped entries that are remembered (4 MiB). They come from lost responses and are rare.
/// Beyond the limit, the oldest part of the log is no longer streamed.
const SKIPPED_MAX: usize = 1 << 18;

/// The skipped entries of one replica's log, and the index from which consumers retain the log.
#[derive(Debug, Default)]
pub struct ApplyResults(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The results are known for all applied entries after this index.
    after: LogIndex,
    /// In ascending order, each with a bit for every skipped write of the entry.
    skipped: VecDeque<(LogIndex, u64)>,
    retained_after: Option<LogIndex>,
}

struct Saved {
    after: LogIndex,
    through: LogIndex,
    skipped: Vec<(LogIndex, u64)>,
}

impl ApplyResults {
    /// Remembers which writes of an entry were skipped. An entry without any needs no memory or lock.
    #[inline]
    pub(crate) fn record(&self, index: LogIndex, outcome: &Outcome) {
        let is_skipped = |outcome: &Outcome| match outcome {
            Outcome::Wrote(answer) => answer.repeated && !planted!(DeliverRepeated),
            other => matches!(other, Outcome::Refused(_)),
        };
        let mask = match outcome {
            Outcome::Packed(_) if planted!(DeliverWholePack) => 0,
            Outcome::Packed(outcomes) => {
                outcomes.iter().rfold(0, |mask, outcome| mask << 1 | u64::from(is_skipped(outcome)))
            }
            _ if is_skipped(outcome) => ALL,
            _ => 0,
        };
        if mask != 0 {
            let mut state = self.lock();
            state.skipped.push_back((index, mask));
            state.enforce_limit();
        }
    }

    /// Forgets the results up to `through`, because the entries were purged or replaced by a snapshot.
    pub(crate) fn forget(&self, through: LogIndex) {
        self.lock().forget(through);
    }

    /// Returns a bit for each skipped write of an applied entry, lowest bit first. If that is unknown, the error is the
    /// index after which results are known.
    pub(crate) fn skipped_mask(&self, index: LogIndex) -> Result<u64, LogIndex> {
        let state = self.lock();
        let mask = state.skipped.binary_search_by_key(&index, |(index, _)| *index).map_or(0, |at| state.skipped[at].1);
        if index > state.after { Ok(mask) } else { Err(state.after) }
    }

    pub(crate) fn known_after(&self) -> LogIndex {
        self.lock().after
    }

    pub(crate) fn set_retained_after(&self, after: Option<LogIndex>) {
        self.lock().retained_after = after;
    }

    pub(crate) fn retained_after(&self) -> Option<LogIndex> {
        self.lock().retained_after
    }

    /// Call before writing a snapshot that ends at `through`. Saves the results if a consumer retains the log. A
    /// failure is only logged, because it must not block log compaction.
    pub(crate) async fn save(&self, disk: &BoxedDisk, dir: &Path, through: LogIndex) {
        let Some(bytes) = self.encode(through) else { return };
        if let Err(error) = replace_file(disk, dir, DRAFT, FILE, bytes).await {
            tracing::warn!(
                %error,
                "cannot save apply results; after a restart this replica cannot stream changes older than its snapshot"
            );
        }
    }

    /// Loads the results from before the snapshot that was just restored.
    pub(crate) async fn load(&self, disk: &BoxedDisk, dir: &Path) {
        match disk.read(&dir.join(FILE), 64 + 16 * SKIPPED_MAX).await.map(|bytes| decode(&bytes)) {
            Ok(Some(saved)) => self.lock().merge(saved),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => {
                tracing::warn!(
                    ?dir,
                    "cannot read apply results; other replicas must stream changes older than the snapshot"
                )
            }
        }
    }

    fn encode(&self, through: LogIndex) -> Option<Vec<u8>> {
        let state = self.lock();
        state.retained_after?;
        let has_masks = state.skipped.iter().any(|(_, mask)| *mask != ALL);
        let mut out = if has_masks { MAGIC_MASKS } else { MAGIC }.to_vec();
        (state.after, through).put(&mut out);
        match has_masks {
            true => put_list(&Vec::from_iter(state.skipped.iter().copied()), &mut out),
            false => put_list(&Vec::from_iter(state.skipped.iter().map(|(index, _)| *index)), &mut out),
        }
        crc32fast::hash(&out).put(&mut out);
        Some(out)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn forget(&mut self, through: LogIndex) {
        self.after = self.after.max(through);
        self.skipped.drain(..self.skipped.partition_point(|(index, _)| *index <= through));
    }

    fn enforce_limit(&mut self) {
        if let Some(last) = self.skipped.len().checked_sub(SKIPPED_MAX + 1) {
            self.forget(self.skipped[last].0);
        }
    }

    fn merge(&mut self, saved: Saved) {
        if (saved.after..=saved.through).contains(&self.after) {
            let earlier = saved.skipped.into_iter().filter(|(index, _)| *index <= self.after);
            self.skipped = earlier.chain(self.skipped.drain(..)).collect();
            self.after = saved.after;
            self.enforce_limit();
        }
    }
}

fn decode(file: &[u8]) -> Option<Saved> {
    let (body, crc) = file.split_last_chunk()?;
    let (magic, rest) = body.split_first_chunk().filter(|_| crc32fast::hash(body).to_le_bytes() == *crc)?;
    let mut input = Reader::new(rest);
    let (after, through) = Wire::get(&mut input).ok()?;
    let skipped = match magic {
        MAGIC => get_list(&mut input, "entries").ok()?.into_iter().map(|index| (index, ALL)).collect(),
        MAGIC_MASKS => get_list(&mut input, "entries").ok()?,
        _ => return None,
    };
    input.finish().ok().map(|()| Saved { after, through, skipped })
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{ErrorBody, ErrorCode};

    use super::*;

    fn with_rejected(indices: impl IntoIterator<Item = u64>) -> ApplyResults {
        let (apply_results, rejected) =
            (ApplyResults::default(), Outcome::Refused(ErrorBody::new(ErrorCode::SessionGap, "")));
        indices.into_iter().for_each(|index| apply_results.record(LogIndex(index), &rejected));
        apply_results
    }

    #[test]
    fn saved_results_are_used_if_they_are_intact_and_reach_the_snapshot() {
        let before = with_rejected([3, 12]);
        assert_eq!(before.encode(LogIndex(10)), None, "nobody follows");
        before.set_retained_after(Some(LogIndex(0)));
        let mut file = before.encode(LogIndex(10)).unwrap();
        let restarted = |snapshot| {
            let apply_results = with_rejected([12]);
            apply_results.forget(LogIndex(snapshot));
            apply_results.lock().merge(decode(&file).unwrap());
            [3, 4, 12].map(|index| apply_results.skipped_mask(LogIndex(index)))
        };
        assert_eq!([restarted(5), restarted(10)], [[Ok(ALL), Ok(0), Ok(ALL)]; 2]);
        assert_eq!(restarted(11), [Err(LogIndex(11)), Err(LogIndex(11)), Ok(ALL)]);
        file[28] ^= 1;
        assert!(decode(&file).is_none());
    }

    #[test]
    fn the_file_has_masks_only_once_an_entry_is_partly_skipped() {
        let (apply_results, rejected) =
            (with_rejected([3]), Outcome::Refused(ErrorBody::new(ErrorCode::SessionGap, "")));
        apply_results.set_retained_after(Some(LogIndex(0)));
        assert!(apply_results.encode(LogIndex(3)).unwrap().starts_with(MAGIC));
        apply_results.record(LogIndex(4), &Outcome::Packed(vec![Outcome::Noop, rejected.clone(), rejected]));
        let saved = decode(&apply_results.encode(LogIndex(4)).unwrap()).unwrap();
        assert_eq!(saved.skipped, [(LogIndex(3), ALL), (LogIndex(4), 0b110)]);
    }

    #[test]
    fn results_beyond_the_limit_become_unknown_instead_of_applied() {
        let apply_results = with_rejected(1..=SKIPPED_MAX as u64 + 2);
        assert_eq!([2, 3].map(|index| apply_results.skipped_mask(LogIndex(index))), [Err(LogIndex(2)), Ok(ALL)]);
    }
}
