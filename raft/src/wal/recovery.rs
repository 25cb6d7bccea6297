//! Crash recovery: reads the segment files and rebuilds the state of each group. The rule numbers below refer to
//! docs/internals/storage.md.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::timeout_disk::WalDisk;
use bytes::Bytes;
use stoa_env::{Disk, planted};

use super::frame::{self, Item, Kind, Position};
use super::hard_state::HardState;
use super::options::SEGMENT_FILE_BYTES_MAX;
use super::replay::{Copied, GroupReplay, Replay, frame_to_copy};
use super::retained::RetainedSegments;
use super::segment::{self, HeaderError, Name, SegmentHeader, segment_name};
use super::{Suspicion, WalError, WalIdentity, WalOptions};

/// The recovered state, and the files that must be written and removed before it may be used.
#[derive(Debug)]
pub(super) struct Loaded {
    pub groups: BTreeMap<u64, GroupReplay>,
    pub unattributed: Option<Suspicion>,
    /// The end of the intact data.
    pub found: Position,
    /// The ID of the segment to create.
    pub next_segment: u64,
    /// The position that the new segment continues from. Everything before it is valid.
    pub continues: Position,
    /// The hard state of all groups at that position.
    pub base: BTreeMap<u64, HardState>,
    /// The frames after that position, which are copied into the new segment.
    pub copied: Vec<Copied>,
    /// The segments to keep, oldest first.
    pub segments: Vec<LoadedSegment>,
    /// The files that can be deleted as soon as the directory is synced.
    pub obsolete: Vec<PathBuf>,
    /// The segment that can be deleted once the new one is durable.
    pub replaced: Option<PathBuf>,
}

/// One segment file in memory.
struct File {
    id: u64,
    bytes: Bytes,
    header: Option<SegmentHeader>,
}

/// A segment file to keep.
#[derive(Debug, Clone, Copy)]
pub(super) struct LoadedSegment {
    pub id: u64,
    /// The size of the file.
    pub bytes: u64,
    /// The size of its preamble, which holds the state at the time that it was created.
    pub preamble: u64,
    /// The bytes at its end that are not part of the log: a tail that was torn, or copied to the next segment.
    pub ignored_bytes: u64,
}

/// Reads the log in `dir` without modifying it.
pub(super) async fn load(
    disk: &WalDisk,
    dir: &Path,
    identity: WalIdentity,
    options: &WalOptions,
) -> Result<Loaded, WalError> {
    let (ids, drafts, highest) = names(disk, dir).await?;
    let next_segment = highest.checked_add(1).ok_or_else(|| {
        let text =
            "a segment has the highest possible number and was not written by Stoa; move the file out of the directory";
        WalError::io(dir, std::io::Error::other(text))
    })?;
    let mut walk = Walk { salt: identity.salt(), next_segment, ..Walk::default() };
    let (mut current, mut retained) = (None::<File>, RetainedSegments::default());
    for id in ids {
        let next = read(disk, dir, id, identity).await?;
        if let Some(file) = current.replace(next) {
            let next = current.as_ref().expect("just replaced");
            walk.sealed(&file, next);
            if retained.add(file.bytes) {
                retained.release_sparse(walk.replay.entries());
            }
        }
    }
    if let Some(last) = current {
        walk.last(&last, options.supersede_bytes_max());
        retained.add(last.bytes);
        retained.release_sparse(walk.replay.entries());
    }
    Ok(walk.finish(dir, drafts))
}

/// Returns the sorted IDs of the segments, the paths of the drafts, and the highest ID of either kind.
async fn names(disk: &WalDisk, dir: &Path) -> Result<(Vec<u64>, Vec<PathBuf>, u64), WalError> {
    let (mut ids, mut drafts, mut highest) = (Vec::new(), Vec::new(), 0);
    for name in disk.list(dir).await.map_err(|e| WalError::io(dir, e))? {
        match segment::parse_name(&name) {
            Name::Segment(id) => {
                ids.push(id);
                highest = highest.max(id);
            }
            Name::Draft(id) => {
                drafts.push(dir.join(name));
                highest = highest.max(id);
            }
            Name::Other => {}
        }
    }
    ids.sort_unstable();
    Ok((ids, drafts, highest))
}

async fn read(disk: &WalDisk, dir: &Path, id: u64, identity: WalIdentity) -> Result<File, WalError> {
    let path = dir.join(segment_name(id));
    let bytes = disk.read(&path, SEGMENT_FILE_BYTES_MAX).await.map_err(|e| WalError::io(&path, e))?;
    let at = Position { segment: id, offset: 0 };
    let header = frame::decode_header(&bytes, at, identity.salt())
        .filter(|header| header.kind == Kind::Segment)
        .and_then(|header| frame::decode_payload(&bytes, &header))
        .map(SegmentHeader::decode);
    let header = match header {
        Some(Ok(header)) if header.identity != identity => {
            return Err(WalError::Foreign { path, found: header.identity, expected: identity });
        }
        Some(Err(HeaderError::Version(found))) => {
            return Err(WalError::Version { path, found, supported: segment::FORMAT });
        }
        // A predecessor always has a lower ID. Stoa cannot have written a header that says otherwise.
        Some(Ok(header)) => Some(header).filter(|header| header.previous < id),
        Some(Err(HeaderError::Malformed)) | None => None,
    };
    Ok(File { id, bytes, header })
}

/// The pass over all segments, oldest first.
#[derive(Default)]
struct Walk {
    salt: u32,
    next_segment: u64,
    replay: Replay,
    /// The chain: the segments since the last one whose header did not name the segment before it as its predecessor.
    chain: Vec<LoadedSegment>,
    /// The segments that a later one replaces.
    superseded: Vec<u64>,
    /// The segments before a break in the chain.
    stale: Vec<u64>,
    /// The last segment, if it is copied into the new one completely.
    replaced: Option<u64>,
    found: Position,
    continues: Position,
    base: BTreeMap<u64, HardState>,
    copied: Vec<Copied>,
}

impl Walk {
    /// Rule 3: replays a segment that has a successor, whose header says how much of this one is valid.
    fn sealed(&mut self, file: &File, next: &File) {
        if next.header.as_ref().is_some_and(|header| header.previous < file.id) {
            self.superseded.push(file.id);
            return;
        }
        let items = frame::scan(&file.bytes, file.id, self.salt);
        let valid = match &next.header {
            Some(header) if header.previous == file.id => header.previous_valid,
            // The next header is damaged or refers to a missing segment, so rely on what is attested or intact here.
            _ => durable_end(file, &items).max(tail_end(&items, 0, file.bytes.len())),
        };
        let first = self.enter(file, valid);
        self.durable(file, &items, valid, first);
    }

    /// Rules 4 and 5: replays the last segment. Anything that is not attested as durable may be a torn tail.
    fn last(&mut self, file: &File, supersede_bytes_max: u64) {
        let items = frame::scan(&file.bytes, file.id, self.salt);
        let durable = durable_end(file, &items);
        let end = tail_end(&items, durable, file.bytes.len());
        self.found = Position { segment: file.id, offset: end };
        let is_undamaged = file.header.is_some()
            && durable <= file.bytes.len() as u64
            && !items.iter().any(|item| item.offset() < durable && matches!(item, Item::Damage { .. }));
        let first = self.enter(file, durable);
        let body: u64 = items.iter().filter_map(frame_to_copy).map(|(_, bytes)| frame::frame_bytes(bytes.len())).sum();
        let split = match &file.header {
            // Rule 8: a small intact segment is copied into the new one and deleted.
            Some(header) if is_undamaged && body <= supersede_bytes_max => {
                self.continues = Position { segment: header.previous, offset: header.previous_valid };
                self.chain.pop();
                self.replaced = Some(file.id);
                let body = items.iter().find(|item| frame_to_copy(item).is_some());
                body.map_or(durable, |item| item.offset()).min(durable)
            }
            _ => {
                self.continues = Position { segment: file.id, offset: durable };
                durable
            }
        };
        self.durable(file, &items, split, first);
        self.base = self.replay.groups.iter().map(|(id, group)| (*id, group.state.clone())).collect();
        for item in items.iter().filter(|item| (split..end).contains(&item.offset())) {
            let Item::Frame(header, payload) = item else { continue };
            let mut header = *header;
            header.at.segment = self.next_segment; // The frame is copied to the new segment.
            self.replay.frame(&header, payload, &file.bytes, first);
            self.copied.extend(frame_to_copy(item).map(|(header, payload)| (header, Bytes::copy_from_slice(payload))));
        }
    }

    /// Starts a segment that ends at the offset `valid`, and returns whether it is the first of its chain. Rule 2: a
    /// break starts a new chain, whose first hard state reveals whether any needed entries are missing.
    fn enter(&mut self, file: &File, valid: u64) -> bool {
        let before = self.chain.last().map_or(0, |segment| segment.id);
        let continues = file.header.as_ref().is_none_or(|header| header.previous == before);
        if !continues {
            self.stale.extend(self.chain.drain(..).map(|segment| segment.id));
            self.replay = Replay::default();
        }
        let preamble = file.header.as_ref().map_or(0, |header| header.preamble);
        let bytes = file.bytes.len() as u64;
        self.chain.push(LoadedSegment { id: file.id, bytes, preamble, ignored_bytes: bytes.saturating_sub(valid) });
        self.chain.len() == 1
    }

    /// Replays the durable part of a segment, before the offset `valid`. Damage there is corruption, not a torn write.
    fn durable(&mut self, file: &File, items: &[Item<'_>], valid: u64, first: bool) {
        let listed_groups = file.header.as_ref().map_or(&[][..], |header| &header.groups);
        let mut unattributed = None;
        if file.header.is_none() {
            unattributed = Some(0);
            self.replay.damage(file.id, 0, None, listed_groups);
        }
        for item in items.iter().take_while(|item| item.offset() < valid) {
            match item {
                Item::Frame(header, payload) => self.replay.frame(header, payload, &file.bytes, first),
                Item::Damage { offset, header } => {
                    self.replay.damage(file.id, *offset, header.as_ref(), listed_groups);
                    if header.is_none() {
                        unattributed.get_or_insert(*offset);
                    }
                }
            }
        }
        if (file.bytes.len() as u64) < valid {
            unattributed.get_or_insert(file.bytes.len() as u64);
            self.replay.damage(file.id, file.bytes.len() as u64, None, listed_groups);
        }
        // Repeat at the end, because groups that first appear after the damage may also have had frames in it.
        if let Some(offset) = unattributed {
            self.replay.damage(file.id, offset, None, &[]);
        }
    }

    fn finish(mut self, dir: &Path, drafts: Vec<PathBuf>) -> Loaded {
        // The chain is empty if the only segment is being copied into the new one.
        let oldest = self.chain.first().map_or(self.next_segment - 1, |segment| segment.id);
        self.replay.finish(oldest);
        for (id, state) in &mut self.base {
            let found = self.replay.groups.get(id).and_then(|group| group.state.suspect);
            state.suspect = state.suspect.or(found);
        }
        let is_intact =
            self.replay.unattributed.is_none() && self.replay.groups.values().all(|g| g.state.suspect.is_none());
        // Keep superseded segments if there is damage, because an operator may need the older copy.
        let mut obsolete = drafts;
        if is_intact {
            let older = self.superseded.iter().chain(&self.stale);
            obsolete.extend(older.map(|id| dir.join(segment_name(*id))));
        }
        Loaded {
            groups: self.replay.groups,
            unattributed: self.replay.unattributed,
            found: self.found,
            next_segment: self.next_segment,
            continues: self.continues,
            base: self.base,
            copied: self.copied,
            segments: self.chain,
            obsolete,
            replaced: self.replaced.map(|id| dir.join(segment_name(id))),
        }
    }
}

/// The length of a segment that is attested as durable. The file's name attests its preamble, and every intact header
/// attests its durable position, whether it comes before or after any damage.
fn durable_end(file: &File, items: &[Item<'_>]) -> u64 {
    let preamble = file.header.as_ref().map_or(0, |header| header.preamble);
    if planted!(TruncateMiddle) {
        return preamble;
    }
    let ends = items.iter().filter_map(Item::header).map(|header| header.durable);
    ends.filter(|durable| durable.segment == file.id).map(|durable| durable.offset).max().unwrap_or(0).max(preamble)
}

/// The offset of the first damage at or after `from`, or the end of the file.
fn tail_end(items: &[Item<'_>], from: u64, len: usize) -> u64 {
    let damage = items.iter().find(|item| item.offset() >= from && matches!(item, Item::Damage { .. }));
    damage.map_or(len as u64, Item::offset)
}
