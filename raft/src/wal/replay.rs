//! Replays WAL frames in order to rebuild the state of each Raft group. This module does no I/O: `recovery.rs` reads
//! the files and decides which bytes are durable.
//!
//! Corruption does not stop the replay. Each group that may have lost a vote or an entry is marked as *suspect*, with a
//! [`Suspicion`] that records the evidence.

use std::collections::BTreeMap;

use bytes::Bytes;
use stoa_env::planted;

use super::frame::{FrameHeader, Item, Kind};
use super::hard_state::{HardState, Suspicion, SuspicionCause};
use super::retained::SHARED_BYTES_MIN;

/// The state of one group during replay.
#[derive(Debug, Default, Clone)]
pub(super) struct GroupReplay {
    pub state: HardState,
    /// The entries by index, each with the ID of its segment.
    pub entries: BTreeMap<u64, (u64, Bytes)>,
}

/// The state of all groups during replay.
#[derive(Debug, Default)]
pub(super) struct Replay {
    pub groups: BTreeMap<u64, GroupReplay>,
    /// The first damage whose group is unknown, because no intact frame header names one. The damaged bytes may have
    /// held the only frames of some group.
    pub unattributed: Option<Suspicion>,
}

impl Replay {
    /// Replays the next intact frame. `payload` is a slice of `segment`.
    pub(super) fn frame(&mut self, header: &FrameHeader, payload: &[u8], segment: &Bytes, first_segment: bool) {
        match header.kind {
            Kind::Segment | Kind::Mark => {}
            Kind::HardState => match HardState::decode(payload) {
                Some(state) => self.hard_state(header, state, first_segment),
                None => self.suspect(header.group, header, SuspicionCause::DamagedFrame),
            },
            Kind::Forget => {
                self.groups.remove(&header.group);
            }
            _ => {
                self.advance(header);
                let is_shared = matches!(header.kind, Kind::Entry | Kind::Moved) && payload.len() >= SHARED_BYTES_MIN;
                let payload = if is_shared { segment.slice_ref(payload) } else { Bytes::copy_from_slice(payload) };
                self.group(header.group).take(header, payload);
            }
        }
    }

    /// Records durable bytes that are not an intact frame. `listed_groups` has the groups that the segment's header
    /// lists.
    pub(super) fn damage(&mut self, segment: u64, offset: u64, header: Option<&FrameHeader>, listed_groups: &[u64]) {
        match header {
            Some(header) if header.kind == Kind::Mark => {} // This frame only records a durable position.
            Some(header) if header.kind != Kind::Segment => {
                self.suspect(header.group, header, SuspicionCause::DamagedFrame);
                self.group(header.group).state.next_sequence = header.sequence.wrapping_add(1);
            }
            _ => {
                let found = Suspicion { segment, offset, cause: SuspicionCause::UnattributedDamage };
                // This also covers a group that is new in this segment and appears only in the damaged frame.
                self.unattributed.get_or_insert(found);
                for group in listed_groups {
                    self.groups.entry(*group).or_default();
                }
                for group in self.groups.values_mut() {
                    group.state.suspect.get_or_insert(found);
                }
            }
        }
    }

    /// Call after the last frame. Marks a group as suspect if entries that its hard state lists are missing.
    pub(super) fn finish(&mut self, segment: u64) {
        for group in self.groups.values_mut() {
            let Some((first, last)) = group.state.entries else { continue };
            // `HardState::decode` has checked that `first <= last`, and all updates preserve that.
            let count = group.entries.range(first..=last).count() as u64;
            let expected = (last - first).saturating_add(1);
            if count != expected {
                let found = Suspicion { segment, offset: 0, cause: SuspicionCause::MissingEntries };
                group.state.suspect.get_or_insert(found);
            }
        }
    }

    /// The entries of all groups.
    pub(super) fn entries(&mut self) -> impl Iterator<Item = &mut Bytes> {
        self.groups.values_mut().flat_map(|group| group.entries.values_mut().map(|(_, bytes)| bytes))
    }

    fn group(&mut self, group: u64) -> &mut GroupReplay {
        self.groups.entry(group).or_default()
    }

    fn suspect(&mut self, group: u64, header: &FrameHeader, cause: SuspicionCause) {
        if planted!(BelieveRottenLog) {
            return;
        }
        let found = Suspicion { segment: header.at.segment, offset: header.at.offset, cause };
        self.group(group).state.suspect.get_or_insert(found);
    }

    /// Checks the frame's sequence number against the group's, and continues from the frame's.
    fn advance(&mut self, header: &FrameHeader) {
        if self.group(header.group).state.next_sequence != header.sequence {
            self.suspect(header.group, header, SuspicionCause::BrokenSequence);
        }
        self.group(header.group).state.next_sequence = header.sequence.wrapping_add(1);
    }

    /// Replays the hard state with which a segment starts. In the oldest segment, it is the only record of the deleted
    /// segments and is adopted. In later segments, it must agree with the state replayed so far.
    fn hard_state(&mut self, header: &FrameHeader, state: HardState, first_segment: bool) {
        if first_segment {
            self.groups.insert(header.group, GroupReplay { state, entries: BTreeMap::new() });
            return;
        }
        let group = self.group(header.group);
        let carried = state.suspect.or(group.state.suspect);
        let agrees = group.state.next_sequence == state.next_sequence && group.state.entries == state.entries;
        group.state = HardState { suspect: group.state.suspect.or(carried), ..state };
        if !agrees {
            self.suspect(header.group, header, SuspicionCause::BrokenSequence);
        }
    }
}

impl GroupReplay {
    fn take(&mut self, header: &FrameHeader, payload: Bytes) {
        match header.kind {
            Kind::Entry => {
                self.state.appended(header.index);
                self.entries.insert(header.index, (header.at.segment, payload));
            }
            // The entry was live when it was copied from an older segment. If it no longer is, a purge or truncation
            // has removed it.
            Kind::Moved if self.state.holds(header.index) => {
                self.entries.insert(header.index, (header.at.segment, payload));
            }
            Kind::Moved => {}
            Kind::Vote => self.state.vote = Some(payload),
            Kind::Committed => self.state.committed = Some(payload),
            Kind::Truncate => {
                let keep = (!payload.is_empty()).then_some(header.index);
                self.state.truncated(keep);
                match keep.and_then(|keep| keep.checked_add(1)) {
                    Some(from) => drop(self.entries.split_off(&from)),
                    None if keep.is_none() => self.entries.clear(),
                    None => {}
                }
            }
            Kind::Purge => {
                self.state.purged(header.index, payload);
                self.entries = match header.index.checked_add(1) {
                    Some(from) => self.entries.split_off(&from),
                    None => BTreeMap::new(),
                };
            }
            Kind::Segment | Kind::HardState | Kind::Forget | Kind::Mark => {
                unreachable!("`Replay::frame` takes these itself")
            }
        }
    }
}

/// A frame that recovery copies from the last segment into the new segment that it starts.
pub(super) type Copied = (FrameHeader, Bytes);

/// Returns the frame if it changes a group. No other frames need to be copied.
pub(super) fn frame_to_copy<'a>(item: &Item<'a>) -> Option<(FrameHeader, &'a [u8])> {
    let Item::Frame(header, payload) = *item else { return None };
    (!matches!(header.kind, Kind::Segment | Kind::HardState | Kind::Mark)).then_some((header, payload))
}
