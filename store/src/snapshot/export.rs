//! The rows of a partition on their way to those that take its place.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use stoa_planted::planted;
use stoa_protocol::codec::put_bytes;
use stoa_protocol::key::{key_prefix, partition_hash};
use stoa_protocol::{FeatureGroup, FeatureGroupId, LogIndex, PartitionId};

use super::chunk::Layout;
use super::chunk_writer::ChunkWriter;
use super::restore::RestoreError;
use super::rows::SortedRows;
use crate::Partition;
use crate::group::Group;
use crate::lanes::LongGuard;
use crate::transfer::{Finish, Import, Round};

/// Bytes of the rows of one command, unless one row has more: about a millisecond to make, and two to apply.
const PIECE_BYTES: usize = 256 << 10;

/// Rows that are looked at between two pauses.
const PIECE_ROWS: usize = 4_096;

/// A piece of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportPart {
    /// The rows that follow are of this definition.
    Group(FeatureGroup),
    /// Rows for the target at this place.
    Rows(usize, Import),
    /// Others may have the thread.
    Pause,
}

/// What has changed of a partition up to one index, in pieces that are made as they are asked for, on whatever thread. It holds memory
/// as a [snapshot](Partition::snapshot) does. After an error, which is damage of the snapshot that rows still lie in, it is of no use.
pub struct Export {
    round: Round,
    sessions: Vec<u128>,
    targets: Vec<RangeInclusive<u64>>,
    groups: VecDeque<GroupRows>,
    _guard: LongGuard,
    _token: Arc<()>,
}

struct GroupRows {
    group: Arc<Group>,
    known: u16,
    /// `None` after the last one.
    rows: Option<SortedRows>,
    row: ChunkWriter,
    /// For each target.
    pieces: Vec<Vec<u8>>,
    is_announced: bool,
}

impl Partition {
    /// The rows and tombstones of the `wanted` groups that were written after an index, and maybe others, for targets with these ranges of
    /// the partition hash. `source` is this partition.
    pub fn export(
        &self,
        source: PartitionId,
        after: LogIndex,
        targets: Vec<RangeInclusive<u64>>,
        wanted: impl Fn(FeatureGroupId) -> bool,
    ) -> Export {
        let mut groups = VecDeque::new();
        for (id, writer) in self.groups.iter().filter(|(id, _)| wanted(**id)) {
            let rows = if after > LogIndex(0) && after >= writer.eras.known_after() {
                let mut changed = writer.eras.changed_after(after);
                changed.removed.clear();
                if planted!(CopyLacksChanges) {
                    changed.rows.iter_mut().for_each(|word| *word &= word.wrapping_sub(1));
                }
                (changed.row_count() > 0).then(|| SortedRows::changed(writer, &self.space, changed))
            } else {
                Some(SortedRows::all(writer, &self.space))
            };
            groups.extend(rows.map(|rows| GroupRows {
                group: writer.group.clone(),
                known: writer.whole.known,
                rows: Some(rows),
                row: ChunkWriter::new(*id, Layout::Ranges, 0),
                pieces: vec![Vec::new(); targets.len()],
                is_announced: false,
            }));
        }
        let (round, token) = (Round { source, as_of: self.applied }, self.space.begin_snapshot());
        Export {
            round,
            sessions: self.sessions.numbers(),
            targets,
            groups,
            _guard: self.shared.epochs.pin_long(),
            _token: token,
        }
    }
}

impl Export {
    /// Whose rows these are, and as of when.
    pub fn round(&self) -> Round {
        self.round
    }

    /// What ends the rows of a sealed partition, which is one of so many sources.
    pub fn finish(&self, sources: u8) -> Finish {
        Finish { round: self.round, sources, sessions: self.sessions.clone() }
    }
}

impl Iterator for Export {
    type Item = Result<ExportPart, RestoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.groups.front_mut()?.next_part(self.round, &self.targets).transpose() {
                None => drop(self.groups.pop_front()),
                part => return part,
            }
        }
    }
}

impl GroupRows {
    fn next_part(&mut self, round: Round, targets: &[RangeInclusive<u64>]) -> Result<Option<ExportPart>, RestoreError> {
        if !std::mem::replace(&mut self.is_announced, true) {
            return Ok(Some(ExportPart::Group(self.group.definition.clone())));
        }
        let mut work = 0;
        while let Some(rows) = &mut self.rows {
            if work >= PIECE_ROWS {
                return Ok(Some(ExportPart::Pause));
            }
            match rows.step(u64::MAX, &mut self.row)? {
                Some(more) => work += more,
                None => self.rows = None,
            }
            if let Some((target, full)) = self.sort_row(targets) {
                return Ok(Some(self.part(round, target, full)));
            }
        }
        let Some(target) = self.pieces.iter().position(|piece| !piece.is_empty()) else { return Ok(None) };
        let rest = std::mem::take(&mut self.pieces[target]);
        Ok(Some(self.part(round, target, rest)))
    }

    /// Gives the row that was written last, if any, to its target; and gives back the piece that had no room for it.
    fn sort_row(&mut self, targets: &[RangeInclusive<u64>]) -> Option<(usize, Vec<u8>)> {
        let Group { definition, key_types, .. } = &*self.group;
        self.row.take_row(|key, row| {
            let prefix = key_prefix(key_types, key, usize::from(definition.entity.partition_by));
            let hash = partition_hash(prefix.unwrap_or(key));
            let target = targets.iter().position(|hashes| hashes.contains(&hash))?;
            let piece = &mut self.pieces[target];
            let is_full = !piece.is_empty() && piece.len() + row.len() > PIECE_BYTES;
            let full = is_full.then(|| (target, std::mem::take(piece)));
            put_bytes(row, piece);
            full
        })?
    }

    fn part(&self, round: Round, target: usize, rows: Vec<u8>) -> ExportPart {
        let FeatureGroup { id: group, schema_version, .. } = self.group.definition;
        ExportPart::Rows(target, Import { round, group, schema_version, known: self.known, rows: rows.into() })
    }
}
