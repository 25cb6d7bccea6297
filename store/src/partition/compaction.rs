//! Memory compaction: returns memory to the operating system after a mass delete, or after a snapshot during which many
//! rows were overwritten. It is incremental and local to a replica, and affects no query result, digest or snapshot.
//!
//! 1. It starts when more than a quarter of a table's row numbers, of its index units or of an arena size class are
//!    free, and they amount to 256 KiB ([`crate::StoreOptions`]). The [allocators](crate::memory::slot_allocator) then
//!    set boundaries. It also starts if merging index segments would free that much.
//! 2. It walks the index, one segment per step.
//!
//!    | Object | Condition | Action |
//!    |---|---|---|
//!    | Segments | They and their neighbors are sparse | They merge (`index/writer/compaction.rs`) |
//!    | A segment | It is above the unit boundary | A copy replaces it |
//!    | A row | It is above the row boundary | It is rewritten as an identical new version |
//!    | An arena value or key | It is above its class's boundary | It moves with a new version of its row |
//!
//!    At the end, the directory shrinks to what the deepest segment needs. Readers see no difference.
//! 3. The vacated slots are freed once no reader can access them, like any overwritten data. If that frees many index
//!    units, compaction starts again with a boundary for them.
//! 4. Once all slots above a boundary are free, their pages are released, 4 MiB per step.
//!
//! Nothing moves during a snapshot, which would pin the old versions and make memory grow. Each written row pays for a
//! fixed amount of compaction work, which bounds the slowdown of apply. When no commands arrive, the node calls
//! [`crate::Partition::compact_memory`].

use stoa_protocol::FeatureGroupId;

use super::Partition;
use crate::table::writer::ArenaValues;

/// The compaction work that each written row pays for, in units of examined rows.
const WORK_PER_ROW: usize = 8;

/// The limit on accumulated credit: enough for a few segments.
const CREDIT_MAX: i64 = 1 << 14;

/// The bytes released per step, which takes the kernel a few hundred microseconds.
const RELEASE_BYTES: usize = 4 << 20;

/// The cost of one such step, in units of examined rows.
const RELEASE_COST: usize = 2_000;

/// The progress of a partition's memory compaction.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    phase: Phase,
    /// The work that may still be done, in units of examined rows.
    credit: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    Idle,
    /// The next step handles the segment of the hash `from` in this feature group.
    Moving { group: FeatureGroupId, from: u64, values: ArenaValues },
    /// Everything has moved. The vacated slots are being freed and then released.
    Releasing,
}

impl Partition {
    /// Does some memory compaction, if enough memory is free: about as much work as examining `rows_max` rows, or a few
    /// hundred more. Returns whether work remains, now or later. Call it when no commands arrive, since commands do
    /// this work themselves.
    pub fn compact_memory(&mut self, rows_max: usize) -> bool {
        self.reclaim();
        let credit = std::mem::replace(&mut self.compaction.credit, rows_max as i64);
        self.spend();
        self.compaction.credit = credit;
        self.publish();
        self.needs_compaction()
    }

    /// Whether retired objects await reclamation, or [`Partition::compact_memory`] has work to do.
    pub(crate) fn needs_compaction(&self) -> bool {
        self.compaction.phase != Phase::Idle || self.ctx.garbage.iter().next().is_some() || self.should_compact()
    }

    /// Does the compaction work that a command with `rows` rows pays for.
    pub(crate) fn compact_after(&mut self, rows: usize) {
        self.compaction.credit = (self.compaction.credit + (rows * WORK_PER_ROW) as i64).min(CREDIT_MAX);
        self.spend();
    }

    fn spend(&mut self) {
        while self.compaction.credit > 0 {
            let Some(cost) = self.step() else { return };
            self.compaction.credit -= cost as i64;
        }
    }

    /// Runs one step. Returns its cost, or `None` if nothing can be done now.
    fn step(&mut self) -> Option<usize> {
        match self.compaction.phase {
            Phase::Idle => self.begin(),
            Phase::Moving { .. } if self.ctx.has_snapshots() => None,
            Phase::Moving { group, from, values } => Some(self.move_segment(group, from, values)),
            Phase::Releasing => self.release(),
        }
    }

    fn should_compact(&self) -> bool {
        let bytes_min = self.shared.compaction_bytes_min;
        !self.ctx.has_snapshots()
            && (self.tables.values().any(|writer| writer.should_compact(bytes_min))
                || self.ctx.arena.should_compact(bytes_min))
    }

    fn begin(&mut self) -> Option<usize> {
        if !self.should_compact() {
            return None;
        }
        let bytes_min = self.shared.compaction_bytes_min;
        let values = if self.ctx.arena.begin_compaction(bytes_min) { ArenaValues::Move } else { ArenaValues::Keep };
        self.tables.values_mut().for_each(|writer| writer.begin_compaction(bytes_min));
        self.compaction.phase = self.next_group(FeatureGroupId(0), values);
        Some(1)
    }

    /// The phase that starts on the next feature group after `after` that has something to move, or else the release
    /// phase.
    fn next_group(&self, after: FeatureGroupId, values: ArenaValues) -> Phase {
        let mut later = self.tables.iter().filter(|(id, _)| **id > after);
        let bytes_min = self.shared.compaction_bytes_min;
        let found = later.find(|(_, writer)| {
            writer.is_compacting()
                || writer.is_index_sparse(bytes_min)
                || (values == ArenaValues::Move && writer.uses_arena())
        });
        found.map_or(Phase::Releasing, |(id, _)| Phase::Moving { group: *id, from: 0, values })
    }

    fn move_segment(&mut self, group: FeatureGroupId, from: u64, values: ArenaValues) -> usize {
        let writer = self.tables.get_mut(&group).expect("groups are never dropped");
        let (cost, next) = writer.move_segment(&mut self.ctx, from, values);
        self.compaction.phase = match next {
            Some(from) => Phase::Moving { group, from, values },
            None => self.next_group(group, values),
        };
        cost
    }

    /// Releases pages that nothing can access any more.
    fn release(&mut self) -> Option<usize> {
        let groups = &mut self.tables;
        let of_rows = groups.values_mut().map(|writer| writer.release(RELEASE_BYTES)).find(|bytes| *bytes > 0);
        if of_rows.unwrap_or_else(|| self.ctx.arena.release(RELEASE_BYTES)) > 0 {
            return Some(RELEASE_COST);
        }
        let waits = self.tables.values().any(|writer| writer.is_compacting()) || self.ctx.arena.is_compacting();
        if !waits {
            self.compaction.phase = Phase::Idle;
        }
        None
    }
}
