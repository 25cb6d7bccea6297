//! Reconstructs the log of each Raft group that a disk would hold after a power loss. Frames are read incrementally as
//! they become durable, and are applied in the order that docs/internals/storage.md specifies.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::frames::{self, Frame, FrameBody, LogId, Members, Owner, Vote};
use xxhash_rust::xxh3::xxh3_64;

use crate::environment::disk::SimDisk;

/// A durable log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DurableEntry {
    /// The entry's term.
    pub term: u64,
    /// The hash of its bytes.
    pub hash: u64,
    segment: u64,
}

/// The durable state of one Raft group on one disk.
#[derive(Debug, Clone, Default)]
pub struct GroupLog {
    /// The entries, by index.
    pub entries: BTreeMap<u64, DurableEntry>,
    /// The membership entries, by index.
    pub members: BTreeMap<u64, Members>,
    /// The vote.
    pub vote: Option<Vote>,
    /// The latest term whose leader the replica knew. Whatever it considers committed was committed by that term.
    pub led: Option<u64>,
    /// The commit position.
    pub committed: Option<LogId>,
    /// The purge point.
    pub purged: Option<LogId>,
    /// The last index that the newest complete snapshot covers.
    pub snapshot: Option<u64>,
    /// Whether the log is marked as damaged or may be affected by corruption, so that the node does not trust it.
    pub suspect: bool,
    /// The first and last index of the log, according to its frames.
    pub range: Option<(u64, u64)>,
}

impl DurableEntry {
    /// An entry outside any segment, for tests of checkers.
    pub fn new(term: u64, hash: u64) -> Self {
        Self { term, hash, segment: 0 }
    }
}

impl GroupLog {
    /// The term of the entry at `index`, or of the purge point if it is there.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        let purged = self.purged.filter(|purged| purged.index == index).map(|purged| purged.term);
        self.entries.get(&index).map(|entry| entry.term).or(purged)
    }

    /// Whether a snapshot covers `index`.
    pub fn is_covered(&self, index: u64) -> bool {
        self.snapshot.is_some_and(|end| end >= index)
    }

    /// Describes the extent of the log, for violation messages.
    pub fn extent(&self) -> String {
        let ends = self.entries.first_key_value().zip(self.entries.last_key_value());
        let ends = ends.map(|((first, _), (last, entry))| {
            format!("{} entries, {first} to {last} in segment {}", self.entries.len(), entry.segment)
        });
        format!("{ends:?}, range {:?}, purged {:?}, snapshot {:?}", self.range, self.purged, self.snapshot)
    }

    /// Resets everything but the snapshot, which is stored outside the log.
    fn forget_log(&mut self) {
        *self = Self { snapshot: self.snapshot, ..Self::default() };
    }

    fn take_vote(&mut self, vote: Option<Vote>) {
        self.vote = vote;
        self.led = self.led.max(vote.filter(|vote| vote.committed).map(|vote| vote.term));
    }

    /// The latest term in which an entry of `term` that this replica considers committed can have been committed. If
    /// the committed vote is no longer in the log, the current vote is a sufficient bound.
    pub fn committed_by(&self, term: u64) -> u64 {
        self.led.or(self.vote.map(|vote| vote.term)).unwrap_or(term).max(term)
    }

    fn take(&mut self, frame: &Frame, segment: u64) {
        match &frame.body {
            FrameBody::Entry { term, hash, moved, members, .. } => {
                let in_range = |(first, last): (u64, u64)| (first..=last).contains(&frame.index);
                // A moved entry outside the current range has been dropped since.
                if !moved {
                    let first = self.range.map_or(frame.index, |(first, _)| first.min(frame.index));
                    self.range = Some((first, frame.index));
                }
                if !moved || self.range.is_some_and(in_range) {
                    match members {
                        Some(members) => drop(self.members.insert(frame.index, members.as_ref().clone())),
                        None => drop(self.members.remove(&frame.index)),
                    }
                    self.entries.insert(frame.index, DurableEntry { term: *term, hash: *hash, segment });
                }
            }
            FrameBody::Vote(vote) => self.take_vote(Some(*vote)),
            FrameBody::Committed(id) => self.committed = Some(*id),
            FrameBody::Truncate(keep) => {
                self.entries =
                    std::mem::take(&mut self.entries).into_iter().filter(|(at, _)| Some(*at) <= *keep).collect();
                self.members.retain(|at, _| Some(*at) <= *keep);
                self.range = self.range.zip(*keep).map(|((first, last), keep)| (first, last.min(keep)));
                self.range = self.range.filter(|(first, last)| first <= last);
            }
            FrameBody::Purge(id) => {
                self.entries = self.entries.split_off(&(id.index + 1));
                self.members = self.members.split_off(&(id.index + 1));
                self.purged = Some(*id);
                self.range = self.range.map(|(first, last)| (first.max(id.index + 1), last));
                self.range = self.range.filter(|(first, last)| first <= last);
            }
            FrameBody::HardState { vote, committed, purged, entries, suspect } => {
                self.take_vote(*vote);
                (self.committed, self.purged, self.suspect) = (*committed, *purged, *suspect);
                self.range = *entries;
            }
            FrameBody::Segment { .. } | FrameBody::Forget | FrameBody::Mark => {}
        }
    }
}

/// Remembers which frames were already seen. A frame that is reread is recognized by its position. A frame that the
/// node copied at startup, even one of an erased replica, has a new position, and is recognized by its Raft group,
/// sequence and content.
#[derive(Debug, Clone, Default)]
struct SeenFrames {
    known: BTreeSet<(u64, u64, u64)>,
    /// The segment and offset of the last frame.
    upto: Option<(u64, usize)>,
}

impl SeenFrames {
    /// Records a frame and returns whether it is new. `copied` is whether it may be a copy.
    fn is_new(&mut self, frame: &Frame, segment: u64, copied: bool) -> bool {
        let place = Some((segment, frame.offset));
        if place <= self.upto {
            return false;
        }
        self.upto = place;
        let content_hash = xxh3_64(format!("{:?} {}", frame.body, frame.index).as_bytes());
        let unknown = self.known.insert((frame.group, frame.sequence, content_hash));
        // Two successive replicas can be erased at the same sequence number.
        unknown || frame.body == FrameBody::Forget && !copied
    }
}

/// Called once for each frame that has become durable, with the state of its Raft group before the frame.
pub type FrameVisitor<'a> = &'a mut dyn FnMut(&GroupLog, &Frame);

/// The durable part of a node's log.
#[derive(Debug, Clone, Default)]
pub struct DiskLog {
    changes: Option<u64>,
    epoch: u64,
    segments: BTreeMap<u64, Segment>,
    groups: BTreeMap<u64, GroupLog>,
    seen: SeenFrames,
    /// The segment, offset and owner of each corruption in durable data. An item stays until its Raft group is erased,
    /// even if the segment is deleted, because the node must detect the corruption itself.
    corruption: BTreeSet<(u64, usize, Owner)>,
    empty: GroupLog,
}

#[derive(Debug, Clone)]
struct Segment {
    file: u64,
    read: usize,
    salt: u32,
    previous: u64,
    previous_valid: u64,
    /// The length of the prefix that is recorded as durable: by the file's name, by one of its frames, or by the next
    /// segment.
    recorded_durable: u64,
    frames: Vec<Frame>,
    /// Whether the segment's header or end is damaged.
    damaged: bool,
    /// The offset and owner of every other corrupt frame in the durable part.
    corruption: Vec<(usize, Owner)>,
}

impl DiskLog {
    /// The durable state of a Raft group. It is empty for an unknown group.
    pub fn group(&self, group: u64) -> &GroupLog {
        self.groups.get(&group).unwrap_or(&self.empty)
    }

    /// The durable state of all Raft groups.
    pub fn groups(&self) -> impl Iterator<Item = (u64, &GroupLog)> {
        self.groups.iter().map(|(id, group)| (*id, group))
    }

    /// Whether corruption was found in durable data, other than that of Raft groups that were erased since.
    pub fn is_damaged(&self) -> bool {
        !self.corruption.is_empty()
    }

    /// Reads the frames that have become durable since the last call. After a process has ended, rereads the whole log,
    /// as the next process will.
    pub fn refresh(&mut self, disk: &SimDisk, visit: FrameVisitor<'_>) {
        disk.durable(|durable| {
            if self.changes == Some(durable.changes()) && self.epoch == durable.epoch() {
                return;
            }
            self.changes = Some(durable.changes());
            if std::mem::replace(&mut self.epoch, durable.epoch()) != durable.epoch() {
                self.segments.clear();
            }
            self.groups.values_mut().for_each(|group| group.snapshot = None);
            for (path, _, bytes) in durable.below(Path::new("snapshots")) {
                if let Some((group, end)) = snapshot(path).filter(|_| !bytes.is_empty()) {
                    let group = self.groups.entry(group).or_default();
                    group.snapshot = group.snapshot.max(Some(end));
                }
            }
            self.read_segments(durable.below(Path::new("wal")), visit);
        });
    }

    fn read_segments<'a>(&mut self, files: impl Iterator<Item = (&'a Path, u64, &'a [u8])>, visit: FrameVisitor<'_>) {
        let files: Vec<(u64, u64, &[u8])> =
            files.filter_map(|(path, file, bytes)| Some((segment_id(path)?, file, bytes))).collect();
        let present: Vec<u64> = files.iter().map(|(id, ..)| *id).collect();
        let mut needs_replay = false;
        let mut last = self.segments.last_key_value().map(|(id, _)| *id);
        for &(id, file, bytes) in &files {
            let known = self.segments.get(&id);
            if known.is_none_or(|known| known.file != file || known.read > bytes.len()) {
                let segment = Segment::begin(file, bytes, id);
                needs_replay |= last.is_none_or(|last| segment.previous != last || id < last);
                self.segments.insert(id, segment);
                last = last.max(Some(id));
            }
        }
        let continued = self.segments.values().map(|segment| (segment.previous, segment.previous_valid));
        let sealed: BTreeMap<u64, u64> = continued.collect();
        let mut appended: Vec<(u64, usize)> = Vec::new();
        for &(id, _, bytes) in &files {
            let segment = self.segments.get_mut(&id).expect("known, or just put there");
            let from = segment.read_new_frames(bytes, id, sealed.get(&id).copied().unwrap_or(0));
            if from < segment.frames.len() {
                appended.push((id, from));
            }
        }
        let gone: Vec<u64> = self.segments.keys().filter(|id| !present.contains(id)).copied().collect();
        let older_stay = |id: &u64| present.first().is_some_and(|first| first < id);
        needs_replay |= present.is_empty() || gone.iter().any(older_stay);
        for id in &gone {
            self.segments.remove(id);
        }
        if needs_replay {
            return self.replay(visit);
        }
        for (id, from) in appended {
            self.record_corruption(id);
            let segment = &self.segments[&id];
            for frame in &segment.frames[from..] {
                take(&mut self.groups, &mut self.seen, frame, id, false, visit);
            }
        }
        self.suspect();
        // The live entries of deleted segments were rewritten, and those copies were applied above.
        for group in self.groups.values_mut().filter(|_| !gone.is_empty()) {
            group.entries.retain(|_, entry| !gone.contains(&entry.segment));
        }
    }

    /// The position of each Raft group's last `Forget` frame.
    fn forgotten(&self) -> BTreeMap<u64, (u64, usize)> {
        let frames = self.segments.iter().flat_map(|(id, segment)| segment.frames.iter().map(|frame| (*id, frame)));
        let forgets = frames.filter(|(_, frame)| frame.body == FrameBody::Forget);
        forgets.map(|(id, frame)| (frame.group, (id, frame.offset))).collect()
    }

    /// Records the corruption in a segment, except in frames that belong to no Raft group.
    fn record_corruption(&mut self, id: u64) {
        let segment = &self.segments[&id];
        let of_segment = segment.damaged.then_some((id, 0, Owner::Unknown));
        let frames = segment.corruption.iter().filter(|(_, owner)| *owner != Owner::Nobody);
        self.corruption.extend(frames.map(|(offset, owner)| (id, *offset, *owner)).chain(of_segment));
    }

    /// Drops corruption whose Raft group was erased later, and marks the groups that the rest may affect as suspect.
    fn suspect(&mut self) {
        let forgotten = if self.corruption.is_empty() { BTreeMap::new() } else { self.forgotten() };
        let erased = |group: u64, at: (u64, usize)| forgotten.get(&group).is_some_and(|forgot| *forgot > at);
        self.corruption.retain(|&(id, at, owner)| !matches!(owner, Owner::Group(group) if erased(group, (id, at))));
        mark_suspect(&mut self.groups, &self.corruption);
    }

    /// Reapplies all frames from the start. It skips segments that a later one replaces, and frames beyond the length
    /// that the next segment declares valid. A break in the chain of segments restarts the log.
    fn replay(&mut self, visit: FrameVisitor<'_>) {
        // Reset the state that checkers see along with each frame.
        self.groups.values_mut().for_each(GroupLog::forget_log);
        self.suspect();
        if self.segments.is_empty() {
            // An empty disk starts a new history.
            self.seen = SeenFrames::default();
            return;
        }
        let ids: Vec<u64> = self.segments.keys().copied().collect();
        let forgotten = self.forgotten();
        let (mut before, mut chain) = (0, Vec::new());
        for (place, &id) in ids.iter().enumerate() {
            let later = ids.get(place + 1).map(|next| &self.segments[next]);
            if later.is_some_and(|later| later.previous < id) {
                continue;
            }
            let segment = &self.segments[&id];
            let first = segment.previous != before || before == 0;
            if first {
                chain.clear();
                self.groups.values_mut().for_each(GroupLog::forget_log);
                mark_suspect(&mut self.groups, &self.corruption);
            }
            chain.push(id);
            let valid = later.filter(|later| later.previous == id).map_or(u64::MAX, |later| later.previous_valid);
            for frame in segment.frames.iter().take_while(|frame| (frame.offset as u64) < valid) {
                // The older segments of an erased replica may be gone, so its frames cannot be checked.
                let gone = forgotten.get(&frame.group).is_some_and(|at| (id, frame.offset) < *at);
                let visit: FrameVisitor<'_> = if gone { &mut |_, _| {} } else { visit };
                take(&mut self.groups, &mut self.seen, frame, id, first, visit);
            }
            before = id;
        }
        chain.into_iter().for_each(|id| self.record_corruption(id));
        self.suspect();
    }
}

/// Marks the Raft groups that corruption may affect as suspect.
fn mark_suspect(groups: &mut BTreeMap<u64, GroupLog>, corruption: &BTreeSet<(u64, usize, Owner)>) {
    let hit = |id: u64| corruption.iter().any(|(.., owner)| [Owner::Unknown, Owner::Group(id)].contains(owner));
    groups.iter_mut().for_each(|(id, group)| group.suspect |= hit(*id));
}

fn take(
    groups: &mut BTreeMap<u64, GroupLog>,
    seen: &mut SeenFrames,
    frame: &Frame,
    segment: u64,
    first_segment: bool,
    visit: FrameVisitor<'_>,
) {
    match frame.body {
        FrameBody::Segment { .. } | FrameBody::Mark => return,
        FrameBody::HardState { .. } => {
            // The hard states of later segments only repeat what is known.
            if first_segment {
                groups.entry(frame.group).or_default().take(frame, segment);
            }
            return;
        }
        _ => {}
    }
    let group = groups.entry(frame.group).or_default();
    if seen.is_new(frame, segment, first_segment) {
        visit(group, frame);
    }
    if frame.body == FrameBody::Forget {
        // Keep the snapshot: it is a separate file, and may belong to the next replica.
        group.forget_log();
    } else {
        group.take(frame, segment);
    }
}

impl Segment {
    fn begin(file: u64, bytes: &[u8], id: u64) -> Self {
        let begun = frames::read(bytes, id, 0, 0).map(|frame| frame.body);
        let (previous, previous_valid, recorded_durable, salt) = match begun {
            Some(FrameBody::Segment { previous, previous_valid, preamble, salt }) => {
                (previous, previous_valid, preamble, salt)
            }
            _ => (0, 0, 0, 0),
        };
        // A segment's name becomes durable after its header, so an unreadable header is corruption.
        let damaged = salt == 0;
        Self {
            file,
            read: 0,
            salt,
            previous,
            previous_valid,
            recorded_durable,
            frames: Vec::new(),
            damaged,
            corruption: Vec::new(),
        }
    }

    /// Continues reading where the last call stopped, and returns the index of the first new frame. `sealed` is the
    /// length that the next segment declares durable.
    fn read_new_frames(&mut self, bytes: &[u8], id: u64, sealed: u64) -> usize {
        let from = self.frames.len();
        self.recorded_durable = self.recorded_durable.max(sealed);
        while self.read < bytes.len() {
            let valid = frames::read(bytes, id, self.read, self.salt);
            let corrupt = valid.is_none();
            let Some(frame) = valid.or_else(|| self.after_damage(bytes, id)) else { break };
            if corrupt {
                // The damage may span several frames, some of whose headers are intact.
                let owner = |at: usize| (at, frames::owner(bytes, id, at, self.salt));
                let named = (self.read + 8..frame.offset).step_by(8).map(owner);
                self.corruption.push(owner(self.read));
                self.corruption.extend(named.filter(|(_, owner)| *owner != Owner::Unknown));
            }
            self.read = frame.end;
            self.frames.push(frame);
        }
        // The last frame of a sealed segment has no successor, but an intact header still identifies its owner.
        let is_last = |end: &usize| *end as u64 == sealed && *end <= bytes.len();
        if let Some(end) = frames::end(bytes, id, self.read, self.salt).filter(is_last) {
            self.corruption.push((self.read, frames::owner(bytes, id, self.read, self.salt)));
            self.read = end;
        }
        self.damaged |= (self.read as u64) < self.recorded_durable;
        from
    }

    /// The next valid frame after an invalid one, if the invalid one is recorded as durable. Otherwise it is a torn
    /// tail. All later frames are consulted, because the very next one may have been written in the same batch.
    fn after_damage(&mut self, bytes: &[u8], id: u64) -> Option<Frame> {
        let (mut at, mut next) = (self.read + 8, None);
        while at < bytes.len() {
            let Some(frame) = frames::read(bytes, id, at, self.salt) else {
                at += 8;
                continue;
            };
            at = frame.end;
            if frame.durable.0 == id {
                self.recorded_durable = self.recorded_durable.max(frame.durable.1);
            }
            next.get_or_insert(frame);
        }
        next.filter(|_| self.recorded_durable > self.read as u64)
    }
}

fn segment_id(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    u64::from_str_radix(name.strip_suffix(".wal")?, 16).ok()
}

/// The Raft group and last index of a complete snapshot, if `path` is its manifest.
fn snapshot(path: &Path) -> Option<(u64, u64)> {
    let mut parts = path.iter().map(|part| part.to_str().unwrap_or_default());
    let (_, group, name, file) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
    // The name of a snapshot that is being written or deleted starts with a word.
    let end = name.split('-').next()?.parse().ok()?;
    (file == "manifest").then_some((group.parse().ok()?, end))
}
