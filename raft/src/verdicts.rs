//! Which entries of a partition's log are void: apply refused them, or they repeated a step of a writer session. They look like any
//! other, and whoever follows changes must not get them.
//!
//! Every replica comes to the same verdicts as it applies, so a start finds those after its snapshot again. Those behind it are in a
//! file beside the snapshots, as long as the log is held for somebody:
//! 1. The file is replaced after a snapshot's end is fixed and before the snapshot is written. So it reaches at least as far.
//! 2. A start believes it if it does. If it does not, or is damaged, nothing behind the snapshot is told by this replica.
//!
//! ```text
//! "STOAVRD1", u64 known after, u64 known through, u32 count, u64 each void index; u32 CRC-32 of all before
//! ```

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_env::{Disk, DiskFile, planted};
use stoa_protocol::LogIndex;
use stoa_protocol::codec::Wire;
use stoa_store::Outcome;

const MAGIC: &[u8; 8] = b"STOAVRD1";
const FILE: &str = "verdicts";
/// A start removes what is called so.
const DRAFT: &str = "new-verdicts";
/// Void entries that are remembered, 2 MiB; they come of lost answers, and are few. Beyond, the oldest part of the log is not told.
const VOID_MAX: usize = 1 << 18;

/// What one replica knows of its entries, and from where on they are held.
#[derive(Debug, Default)]
pub struct Verdicts(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// Of all that was applied after this index.
    after: LogIndex,
    /// Ascending.
    void: VecDeque<LogIndex>,
    held_after: Option<LogIndex>,
}

struct Saved {
    after: LogIndex,
    through: LogIndex,
    void: Vec<LogIndex>,
}
stoa_protocol::wire_struct!(Saved { after, through, void: list });

impl Verdicts {
    /// Notes what became of an entry; one that was carried out costs nothing.
    #[inline]
    pub(crate) fn note(&self, index: LogIndex, outcome: &Outcome) {
        let repeats = matches!(outcome, Outcome::Wrote(answer) if answer.repeated && !planted!(DeliverRepeated));
        if repeats || matches!(outcome, Outcome::Refused(_)) {
            let mut known = self.lock();
            known.void.push_back(index);
            known.bound();
        }
    }

    /// Nothing is known up to here: the entries are gone, or a snapshot came in their place.
    pub(crate) fn forget(&self, through: LogIndex) {
        self.lock().forget(through);
    }

    /// Whether an entry that was applied is void; or the index after which that is known.
    pub(crate) fn is_void(&self, index: LogIndex) -> Result<bool, LogIndex> {
        let known = self.lock();
        if index > known.after { Ok(known.void.binary_search(&index).is_ok()) } else { Err(known.after) }
    }

    pub(crate) fn known_after(&self) -> LogIndex {
        self.lock().after
    }

    pub(crate) fn hold(&self, after: Option<LogIndex>) {
        self.lock().held_after = after;
    }

    pub(crate) fn held_after(&self) -> Option<LogIndex> {
        self.lock().held_after
    }

    /// Writes them down before a snapshot that ends at `through`, if the log is held. A failure must not keep the log from being cut.
    pub(crate) async fn save<D: Disk>(&self, disk: &D, dir: &Path, through: LogIndex) {
        let Some(bytes) = self.encode(through) else { return };
        if let Err(error) = replace(disk, dir, bytes).await {
            tracing::warn!(
                %error,
                "cannot save apply results; after a restart this replica cannot stream changes older than its snapshot"
            );
        }
    }

    /// Reads those behind the snapshot that was just restored.
    pub(crate) async fn load<D: Disk>(&self, disk: &D, dir: &Path) {
        match disk.read(&dir.join(FILE), 64 + 8 * VOID_MAX).await.map(|bytes| decode(&bytes)) {
            Ok(Some(saved)) => self.lock().take(saved),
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
        let known = self.lock();
        known.held_after?;
        let mut out = MAGIC.to_vec();
        Saved { after: known.after, through, void: known.void.iter().copied().collect() }.put(&mut out);
        crc32fast::hash(&out).put(&mut out);
        Some(out)
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn forget(&mut self, through: LogIndex) {
        self.after = self.after.max(through);
        self.void.drain(..self.void.partition_point(|index| *index <= through));
    }

    fn bound(&mut self) {
        if let Some(last) = self.void.len().checked_sub(VOID_MAX + 1) {
            self.forget(self.void[last]);
        }
    }

    fn take(&mut self, saved: Saved) {
        if (saved.after..=saved.through).contains(&self.after) {
            let earlier = saved.void.into_iter().filter(|index| *index <= self.after);
            self.void = earlier.chain(self.void.drain(..)).collect();
            self.after = saved.after;
            self.bound();
        }
    }
}

fn decode(file: &[u8]) -> Option<Saved> {
    let (body, crc) = file.split_last_chunk()?;
    Saved::from_bytes(body.strip_prefix(MAGIC)?).ok().filter(|_| crc32fast::hash(body).to_le_bytes() == *crc)
}

async fn replace<D: Disk>(disk: &D, dir: &Path, bytes: Vec<u8>) -> io::Result<()> {
    let draft = dir.join(DRAFT);
    match disk.remove(&draft).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = disk.create(&draft).await?;
    file.append(bytes.into()).await?;
    file.sync().await?;
    disk.rename(&draft, &dir.join(FILE)).await?;
    disk.sync_dir(dir).await
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{ErrorBody, ErrorCode};

    use super::*;

    fn refusing(indices: impl IntoIterator<Item = u64>) -> Verdicts {
        let (verdicts, refused) = (Verdicts::default(), Outcome::Refused(ErrorBody::new(ErrorCode::SessionGap, "")));
        indices.into_iter().for_each(|index| verdicts.note(LogIndex(index), &refused));
        verdicts
    }

    #[test]
    fn verdicts_behind_a_snapshot_are_believed_if_they_are_whole_and_reach_it() {
        let before = refusing([3, 12]);
        assert_eq!(before.encode(LogIndex(10)), None, "nobody follows");
        before.hold(Some(LogIndex(0)));
        let mut file = before.encode(LogIndex(10)).unwrap();
        let restarted = |snapshot| {
            let verdicts = refusing([12]);
            verdicts.forget(LogIndex(snapshot));
            verdicts.lock().take(decode(&file).unwrap());
            [3, 4, 12].map(|index| verdicts.is_void(LogIndex(index)))
        };
        assert_eq!([restarted(5), restarted(10)], [[Ok(true), Ok(false), Ok(true)]; 2]);
        assert_eq!(restarted(11), [Err(LogIndex(11)), Err(LogIndex(11)), Ok(true)]);
        file[28] ^= 1;
        assert!(decode(&file).is_none());
    }

    #[test]
    fn of_too_many_verdicts_the_oldest_are_unknown_and_not_taken_for_good() {
        let verdicts = refusing(1..=VOID_MAX as u64 + 2);
        assert_eq!([2, 3].map(|index| verdicts.is_void(LogIndex(index))), [Err(LogIndex(2)), Ok(true)]);
    }
}
