//! Exports a partition's rows to the target partitions of a split or merge.
//!
//! The copy runs in rounds, each of which exports the rows written since an earlier round. The last round follows the
//! source's seal, after which the source accepts no writes.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use stoa_planted::planted;
use stoa_protocol::codec::put_bytes;
use stoa_protocol::key::{key_prefix, partition_hash};
use stoa_protocol::{FeatureGroup, FeatureGroupId, LogIndex, PartitionId};

use super::rows::SortedRows;
use crate::command::repartition::{Finish, Import, Round};
use crate::format::chunk::ChunkLayout;
use crate::format::chunk_writer::ChunkWriter;
use crate::format::error::RestoreError;
use crate::memory::epochs::OwnedGuard;
use crate::partition::Partition;
use crate::table::Table;
use crate::table::context::SnapshotToken;

/// The maximum size of the rows in one command, unless a single row is larger. They take about 1 ms to encode and 2 ms
/// to apply.
const PIECE_BYTES: usize = 256 << 10;

/// The number of rows examined before the export returns [`ExportPart::Pause`].
const PIECE_ROWS: usize = 4_096;

/// One item of an [`Export`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportPart {
    /// The definition of the rows that follow.
    Group(FeatureGroup),
    /// Rows for the target with this number.
    Rows(usize, Import),
    /// The caller should yield to other tasks.
    Pause,
}

/// The changes to a partition up to one log index, produced lazily on any thread. It pins memory as a
/// [snapshot](Partition::snapshot) does. An error means that rows are corrupt in the snapshot that the partition was
/// opened from, and the export must then be discarded.
pub struct Export {
    round: Round,
    sessions: Vec<u128>,
    projects: Option<Vec<String>>,
    targets: Vec<RangeInclusive<u64>>,
    groups: VecDeque<GroupRows>,
    _guard: OwnedGuard,
    _token: SnapshotToken,
}

struct GroupRows {
    table: Arc<Table>,
    known_features: u16,
    /// `None` after the last row.
    rows: Option<SortedRows>,
    row: ChunkWriter,
    /// The pending rows for each target.
    pieces: Vec<Vec<u8>>,
    is_announced: bool,
}

impl Partition {
    /// Exports at least the rows and tombstones of the `wanted` feature groups that were written after the index
    /// `after`. `targets` gives each target's range of the partition hash, and `source` is this partition's ID.
    pub fn export(
        &self,
        source: PartitionId,
        after: LogIndex,
        targets: Vec<RangeInclusive<u64>>,
        wanted: impl Fn(FeatureGroupId) -> bool,
    ) -> Export {
        let mut groups = VecDeque::new();
        for (id, writer) in self.tables.iter().filter(|(id, _)| wanted(**id)) {
            let rows = if after > LogIndex(0) && after >= writer.dirty_rows.known_after() {
                let mut changed = writer.dirty_rows.changed_after(after);
                changed.removed.clear();
                if planted!(CopyLacksChanges) {
                    changed.rows.iter_mut().for_each(|word| *word &= word.wrapping_sub(1));
                }
                (changed.row_count() > 0).then(|| SortedRows::changed(writer, &self.ctx, changed))
            } else {
                Some(SortedRows::all(writer, &self.ctx))
            };
            groups.extend(rows.map(|rows| GroupRows {
                table: writer.table.clone(),
                known_features: writer.implicit_times.known_features,
                rows: Some(rows),
                row: ChunkWriter::new(*id, ChunkLayout::Ranges, 0),
                pieces: vec![Vec::new(); targets.len()],
                is_announced: false,
            }));
        }
        let (round, token) = (Round { source, as_of: self.applied }, self.ctx.begin_snapshot());
        Export {
            round,
            sessions: self.sessions.ids(),
            projects: self.sessions.projects(),
            targets,
            groups,
            _guard: self.shared.epochs.pin_owned(),
            _token: token,
        }
    }
}

impl Export {
    /// The source partition and the log index that the export reflects.
    pub fn round(&self) -> Round {
        self.round
    }

    /// The last message to a target, which follows the last round. `sources` is the number of that target's source
    /// partitions.
    pub fn finish(&self, sources: u8) -> Finish {
        Finish { round: self.round, sources, sessions: self.sessions.clone(), projects: self.projects.clone() }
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
            return Ok(Some(ExportPart::Group(self.table.definition.clone())));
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
            if let Some((target, full)) = self.route_row(targets) {
                return Ok(Some(self.part(round, target, full)));
            }
        }
        let Some(target) = self.pieces.iter().position(|piece| !piece.is_empty()) else { return Ok(None) };
        let rest = std::mem::take(&mut self.pieces[target]);
        Ok(Some(self.part(round, target, rest)))
    }

    /// Adds the row just encoded, if any, to the pending rows of its target. If it does not fit there, returns the
    /// target and its pending rows, and starts a new buffer with this row.
    fn route_row(&mut self, targets: &[RangeInclusive<u64>]) -> Option<(usize, Vec<u8>)> {
        let Table { definition, key_types, .. } = &*self.table;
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
        let FeatureGroup { id: group, schema_version, .. } = self.table.definition;
        let import = Import { round, group, schema_version, known_features: self.known_features, rows: rows.into() };
        ExportPart::Rows(target, import)
    }
}
