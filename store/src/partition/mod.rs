//! A partition's state machine: the single writer that applies log commands to tables and publishes the results to
//! readers.
//!
//! It does not know how snapshots are assembled: the `snapshot` module adds those methods to [`Partition`]. Start at
//! [`Partition::apply`].

mod compaction;
mod event_ids;
pub(crate) mod outcome;
mod purge;
mod repartition;
mod restore;
mod rewind;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use stoa_planted::planted;
use stoa_protocol::key::check_key;
use stoa_protocol::limits::EVENT_FUTURE_US_MAX;
use stoa_protocol::message::{SessionAnswer, SessionSequence, WriteAnswer};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, LogIndex, RowBatch, Wire};
use xxhash_rust::xxh3::xxh3_128;

use self::compaction::Compaction;
use self::outcome::Outcome;
use self::restore::Existing;
use crate::command::Command;
use crate::command::purge::PurgeMark;
use crate::command::repartition::{RepartitionState, RepartitionStep};
use crate::command::sessions::{SequenceCheck, Sessions, content_hash};
use crate::format::error::RestoreError;
use crate::layout::digest::{Digest, GroupDigest, STATE_DIGEST_ID, state_digest};
use crate::memory::epochs::Epochs;
use crate::memory::garbage::Garbage;
use crate::memory::report::{MemoryReport, map_bytes};
use crate::options::StoreOptions;
use crate::read::growth::PART_BYTES_MAX;
use crate::read::reader::PartitionReader;
use crate::table::context::WriteContext;
use crate::table::list::TableList;
use crate::table::shared::{PublishedGroup, SharedState};
use crate::table::writer::TableWriter;
use crate::table::writer::apply::WriteRule;

/// The single writer of a partition. The same commands always produce the same logical state.
pub struct Partition {
    pub(crate) shared: Arc<SharedState>,
    pub(crate) ctx: WriteContext,
    /// Boxed, because a B-tree node reserves room for eleven values even if it holds one.
    pub(crate) tables: BTreeMap<FeatureGroupId, Box<TableWriter>>,
    pub(crate) compaction: Compaction,
    /// The sum of the tables' memory reports.
    tables_memory: MemoryReport,
    pub(crate) sessions: Sessions,
    pub(crate) repartition: RepartitionState,
    pub(crate) purge: PurgeMark,
    /// The partition time: the largest command timestamp so far.
    pub(crate) time_us: i64,
    pub(crate) applied: LogIndex,
    pub(crate) definitions: u128,
}

impl Partition {
    /// Creates an empty partition at log index 0, and a reader for it.
    pub fn new(options: StoreOptions) -> (Partition, PartitionReader) {
        let (epochs, garbage) = Epochs::new();
        let ctx = WriteContext::new(options.index_seed, garbage);
        let shared = Arc::new(SharedState::new(&options, epochs, ctx.arena.shared().clone()));
        let reader = PartitionReader::new(shared.clone());
        let mut partition = Self {
            shared,
            ctx,
            tables: BTreeMap::new(),
            compaction: Compaction::default(),
            tables_memory: MemoryReport::default(),
            sessions: Sessions::default(),
            repartition: RepartitionState::default(),
            purge: PurgeMark::default(),
            time_us: i64::MIN,
            applied: LogIndex(0),
            definitions: 0,
        };
        partition.publish();
        (partition, reader)
    }

    /// Applies a log command. An invalid command is rejected with the same error on every replica. The only local
    /// failure is corruption of this replica's snapshot ([`Outcome::Damaged`]).
    ///
    /// Panics unless `index` is greater than the last applied index.
    pub fn apply(&mut self, index: LogIndex, command: &Command) -> Outcome {
        assert!(index > self.applied, "entry {index} comes after {}: the log is applied in its order", self.applied);
        self.reclaim();
        if self.is_hydrating()
            && let Err(error) = self.hydrate_for(command)
        {
            return Outcome::Damaged(error);
        }
        let outcome = self.execute(index, command);
        self.applied = index;
        self.compact_after(command.unpacked().iter().filter_map(Command::batch).map(RowBatch::rows).sum());
        self.publish();
        outcome
    }

    fn execute(&mut self, index: LogIndex, command: &Command) -> Outcome {
        match command {
            _ if let Some(error) = self.reject_unchecked(command) => Outcome::Refused(error),
            Command::Noop => Outcome::Noop,
            Command::SeparateSessions => {
                self.sessions.separate_projects();
                Outcome::Noop
            }
            Command::Packed(pack) => {
                let outcomes = pack.writes().iter().map(|write| {
                    // Reclaim memory between the writes. Otherwise each write to a hot key would keep another copy of
                    // its aggregates in memory.
                    self.reclaim();
                    self.execute(index, write)
                });
                Outcome::Packed(outcomes.collect())
            }
            Command::Define(group) => self.define(index, group, WriteRule::ByValue),
            Command::DefineByRow(group) => self.define(index, group, WriteRule::ByRow),
            Command::Write { stamp_us, step, batch } => {
                self.raise_time(*stamp_us);
                self.write(index, *step, batch, WriteRule::ByValue)
            }
            Command::WriteByRow { stamp_us, step, batch } => {
                self.raise_time(*stamp_us);
                self.write(index, *step, batch, WriteRule::ByRow)
            }
            Command::WriteRemainder { stamp_us, step, content, batch, group } => {
                self.raise_time(*stamp_us);
                self.write_in_session(index, (*step, *content), batch.as_ref().ok_or(*group), WriteRule::ByValue)
            }
            Command::WriteCopied { stamp_us, step, content, batch, copy } => {
                self.raise_time(*stamp_us);
                let outcome = self.write_in_session(index, (*step, *content), Ok(batch), WriteRule::ByValue);
                if matches!(&outcome, Outcome::Wrote(answer) if !answer.repeated) {
                    // This outcome is ignored: the leader has logged the staged schema and checked the copy against it.
                    self.write(index, None, &copy.1, WriteRule::ByValue);
                }
                outcome
            }
            Command::Append { stamp_us, step, content, batch } => {
                self.raise_time(*stamp_us);
                match self.write_in_session(index, (*step, *content), Err(Some(batch.group())), WriteRule::ByValue) {
                    Outcome::Wrote(answer) if !answer.repeated => {
                        if let Some(writer) = self.tables.get_mut(&batch.group()) {
                            writer.note_appended(batch, self.time_us);
                        }
                        Outcome::Wrote(WriteAnswer { applied: batch.rows() as u32, ..answer })
                    }
                    outcome => outcome,
                }
            }
            Command::Purge { round, groups } => {
                self.mark_purge(index, *round, groups);
                Outcome::Noop
            }
            Command::Stamp { stamp_us } => {
                self.raise_time(*stamp_us);
                Outcome::Noop
            }
            Command::Rewind { stamp_us } | Command::RewindClock { stamp_us } => {
                let future_us_max = if matches!(command, Command::Rewind { .. }) { 0 } else { EVENT_FUTURE_US_MAX };
                self.rewind(index, *stamp_us, future_us_max).map_or_else(Outcome::Refused, |()| Outcome::Noop)
            }
            Command::GuardedSweep { sweep, schema_version }
                if self.group(sweep.group).is_some_and(|group| group.schema_version != *schema_version) =>
            {
                Outcome::Swept(0)
            }
            Command::Sweep(sweep) | Command::GuardedSweep { sweep, .. } => {
                self.raise_time(sweep.stamp_us);
                let writer = self.tables.get_mut(&sweep.group).filter(|_| self.repartition.source_of.is_none());
                let removed = writer.map_or(0, |writer| writer.sweep(&mut self.ctx, sweep, index));
                Outcome::Swept(removed)
            }
            Command::Restore { stamp_us, group, rows }
            | Command::Replace { stamp_us, group, rows }
            | Command::Insert { stamp_us, group, rows } => {
                self.raise_time(*stamp_us);
                let existing = match command {
                    Command::Replace { .. } => Existing::Replace,
                    Command::Insert { .. } => Existing::Keep,
                    _ => Existing::Merge,
                };
                self.restore_rows(index, *group, rows, existing).map_or_else(Outcome::Refused, Outcome::Restored)
            }
            Command::Repartition { stamp_us, transfer } => {
                self.raise_time(*stamp_us);
                self.apply_repartition_step(index, transfer)
            }
        }
    }

    /// The index of the last command applied.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The definition of a feature group.
    pub fn group(&self, id: FeatureGroupId) -> Option<&FeatureGroup> {
        self.tables.get(&id).map(|writer| &writer.table.definition)
    }

    /// The definitions of all feature groups, sorted by ID.
    pub fn groups(&self) -> impl Iterator<Item = &FeatureGroup> {
        self.tables.values().map(|writer| &writer.table.definition)
    }

    /// The last batch applied for a writer session.
    pub fn session(&self, session: u128) -> SessionAnswer {
        self.sessions.answer(session)
    }

    /// The most recently used of the tracked writer sessions whose IDs have these upper 64 bits.
    pub fn newest_session(&self, upper_half: u64) -> Option<u128> {
        self.sessions.newest_with(upper_half)
    }

    /// No writer session of the project has been evicted whose last batch is after this index. `None` before
    /// [`Command::SeparateSessions`].
    pub fn evicted_through(&self, project: &str) -> Option<LogIndex> {
        self.sessions.evicted_through(project)
    }

    /// The partition time: the largest command timestamp so far, in microseconds since 1970. It is `i64::MIN` before
    /// the first.
    pub fn time_us(&self) -> i64 {
        self.time_us
    }

    /// Loads up to `rows_max` rows into memory from the snapshot that the partition was restored from, smallest feature
    /// group first. Returns whether any remain. Reads and commands work before and between calls.
    ///
    /// # Errors
    /// The rows are corrupt or do not match the snapshot's digest. The partition must then be discarded.
    pub fn hydrate(&mut self, rows_max: usize) -> Result<bool, RestoreError> {
        self.reclaim();
        let mut left = rows_max;
        let rows_left =
            self.tables.iter().filter_map(|(id, writer)| Some((writer.hydration.as_ref()?.remaining(), *id)));
        let mut smallest_first = Vec::from_iter(rows_left);
        smallest_first.sort_unstable();
        for (_, id) in smallest_first {
            let writer = self.tables.get_mut(&id).expect("it was there above");
            let old_bytes = writer.table.replaced_bytes();
            left = left.saturating_sub(writer.hydrate_some(&mut self.ctx, left)?);
            if writer.hydration.is_none() {
                self.publish_tables(old_bytes);
            }
            if left == 0 {
                break;
            }
        }
        self.publish();
        Ok(self.is_hydrating())
    }

    /// Verifies one snapshot chunk ahead of its first reader. Returns false if none was left to verify. Corruption is
    /// reported by whatever reads or hydrates the chunk.
    pub fn verify_next_chunk(&self) -> bool {
        self.tables.values().filter_map(|writer| writer.table.mapped.as_ref()).any(|mapped| mapped.verify_next())
    }

    /// Whether some rows are still only in the snapshot that the partition was restored from.
    pub fn is_hydrating(&self) -> bool {
        self.tables.values().any(|writer| writer.hydration.is_some())
    }

    /// Whether this definition would replace an existing one: it differs and is a valid successor.
    fn changes_schema(&self, group: &FeatureGroup) -> bool {
        let current = self.tables.get(&group.id).map(|writer| &writer.table.definition);
        current.is_some_and(|current| current != group && group.check().is_ok() && group.follows(current).is_ok())
    }

    /// Hydrates a feature group's rows up to and including `last_hash`.
    fn hydrate_to(&mut self, group: FeatureGroupId, last_hash: u64) -> Result<(), RestoreError> {
        let Some(writer) = self.tables.get_mut(&group).filter(|writer| writer.hydration.is_some()) else {
            return Ok(());
        };
        let old_bytes = writer.table.replaced_bytes();
        writer.hydrate_to(&mut self.ctx, last_hash)?;
        if writer.hydration.is_none() {
            self.publish_tables(old_bytes);
        }
        Ok(())
    }

    /// Hydrates the rows that a command touches. A schema change needs its whole feature group, and a sweep needs all
    /// hashes up to the end of its range.
    fn hydrate_for(&mut self, command: &Command) -> Result<(), RestoreError> {
        match command {
            Command::Repartition { transfer: RepartitionStep::Rows(import), .. } => self.hydrate_imported(import),
            Command::Restore { group, rows, .. }
            | Command::Replace { group, rows, .. }
            | Command::Insert { group, rows, .. } => self.hydrate_restored(*group, rows),
            Command::Noop | Command::Stamp { .. } | Command::Repartition { .. } | Command::Purge { .. } => Ok(()),
            Command::SeparateSessions | Command::WriteRemainder { batch: None, .. } | Command::Append { .. } => Ok(()),
            Command::Packed(pack) => pack.writes().iter().try_for_each(|write| self.hydrate_for(write)),
            Command::Define(group) | Command::DefineByRow(group) if self.changes_schema(group) => {
                self.hydrate_to(group.id, u64::MAX)
            }
            Command::Define(_) | Command::DefineByRow(_) => Ok(()),
            Command::Rewind { .. } | Command::RewindClock { .. } => {
                Vec::from_iter(self.tables.keys().copied()).into_iter().try_for_each(|id| self.hydrate_to(id, u64::MAX))
            }
            Command::Sweep(sweep) | Command::GuardedSweep { sweep, .. } => {
                self.hydrate_to(sweep.group, sweep.last_hash)
            }
            Command::Write { batch, .. }
            | Command::WriteByRow { batch, .. }
            | Command::WriteRemainder { batch: Some(batch), .. } => self.hydrate_batch(batch),
            Command::WriteCopied { batch, copy, .. } => {
                self.hydrate_batch(batch).and_then(|()| self.hydrate_batch(&copy.1))
            }
        }
    }

    fn hydrate_batch(&mut self, batch: &RowBatch) -> Result<(), RestoreError> {
        let Some(writer) = self.tables.get_mut(&batch.group()) else { return Ok(()) };
        writer.hydrate_keys(&mut self.ctx, &Vec::from_iter((0..batch.rows()).map(|row| batch.key(row))))
    }

    /// The digest, which every change maintains incrementally.
    pub fn digest(&self) -> Digest {
        self.digest_with(|writer| writer.digest.clone())
    }

    /// Recomputes the digest from the rows. A difference from [`Partition::digest`] indicates corruption.
    pub fn recompute_digest(&self) -> Digest {
        self.digest_with(|writer| writer.recompute_digest(&self.ctx))
    }

    /// The partition's memory usage.
    pub fn memory(&self) -> MemoryReport {
        let mut report = self.tables_memory;
        report.add(&self.common_memory());
        report
    }

    /// The memory that belongs to no single table.
    fn common_memory(&self) -> MemoryReport {
        let arena = self.ctx.arena.bytes();
        let garbage = &self.ctx.garbage;
        let maps = SharedState::maps_bytes(self.tables.len())
            + map_bytes(self.tables.len(), size_of::<(FeatureGroupId, Box<TableWriter>)>());
        let structures = size_of::<Self>() + SharedState::BYTES + self.shared.epochs.bytes() + maps;
        MemoryReport {
            // The tables count the arena slots that they use. Retired and free slots are counted here.
            dead: arena.free + self.ctx.retired_bytes + garbage.memory_bytes() as u64,
            overhead: arena.overhead + (structures + garbage.list_bytes() + self.sessions.bytes()) as u64,
            ..MemoryReport::default()
        }
        .summed()
    }

    /// Asserts all invariants. Costs as much as reading everything.
    pub fn check(&self) {
        self.sessions.check();
        let mut live = Vec::new();
        self.tables.values().for_each(|writer| writer.check(&self.ctx, &self.ctx.garbage, &mut live));
        let waiting = |item: &Garbage| match item {
            Garbage::Value(reference) => Some(*reference),
            Garbage::Row(..) | Garbage::Segment(..) | Garbage::Memory(_) => None,
        };
        let waiting: Vec<_> = self.ctx.garbage.iter().filter_map(waiting).collect();
        let retired_bytes: usize = waiting.iter().map(|reference| reference.slot_bytes()).sum();
        assert_eq!(retired_bytes as u64, self.ctx.retired_bytes);
        live.extend(waiting);
        self.ctx.arena.check(&mut live);
        assert_eq!(self.digest(), self.recompute_digest(), "the digest is that of the rows");
        assert_eq!(self.sum_definitions(), self.definitions);
        let published = self.shared.published();
        assert_eq!((published.applied, published.memory.rows), (self.applied, self.memory().rows));
        let mut groups = MemoryReport::default();
        self.tables.values().for_each(|writer| groups.add(&writer.memory()));
        assert_eq!(groups, self.tables_memory, "the sum is that of the groups");
        assert_eq!(groups.arena + self.ctx.retired_bytes, self.ctx.arena.bytes().used);
    }

    fn digest_with(&self, digest_of: impl Fn(&TableWriter) -> GroupDigest) -> Digest {
        Digest {
            state: self.state_digest(),
            groups: self.tables.iter().map(|(id, writer)| (*id, digest_of(writer))).collect(),
        }
    }

    fn state_digest(&self) -> u128 {
        let repartition = if self.repartition.is_empty() { 0 } else { xxh3_128(&self.repartition.to_bytes()) };
        state_digest(self.sessions.digest(), self.definitions, self.time_us).wrapping_add(repartition)
    }

    /// Time never goes back, even if a new leader's clock is behind. Only a rewind lowers it.
    fn raise_time(&mut self, stamp_us: i64) {
        self.time_us = self.time_us.max(stamp_us);
    }

    /// Recomputes the digest of all definitions.
    pub(crate) fn sum_definitions(&self) -> u128 {
        self.tables.values().fold(0, |sum: u128, writer| sum.wrapping_add(writer.definition_digest()))
    }

    fn define(&mut self, index: LogIndex, group: &FeatureGroup, rule: WriteRule) -> Outcome {
        let refused = |code, message: String| Outcome::Refused(ErrorBody::new(code, message));
        if let Err(error) = group.check() {
            return refused(ErrorCode::BadRequest, error.to_string());
        }
        if group.id == STATE_DIGEST_ID {
            return refused(ErrorCode::BadRequest, "a feature group ID must be at least 1".into());
        }
        let Some(writer) = self.tables.get(&group.id) else {
            self.add_group(group.clone());
            return Outcome::Defined;
        };
        let current = &writer.table.definition;
        if current == group {
            return Outcome::Defined;
        }
        if let Err(why) = group.follows(current) {
            let name = current.full_name();
            return refused(ErrorCode::Conflict, format!("{name} is at schema {}: {why}", current.schema_version));
        }
        let writer = self.tables.get_mut(&group.id).expect("it was there above");
        let (old_bytes, before) = (writer.table.replaced_bytes(), writer.definition_digest());
        writer.extend(group.clone(), index, rule);
        self.definitions = self.definitions.wrapping_sub(before).wrapping_add(writer.definition_digest());
        self.publish_tables(old_bytes);
        Outcome::Defined
    }

    pub(crate) fn add_group(&mut self, group: FeatureGroup) {
        let writer = Box::new(TableWriter::new(group, &self.shared));
        self.definitions = self.definitions.wrapping_add(writer.definition_digest());
        self.tables.insert(writer.table.definition.id, writer);
        self.publish_tables(0);
    }

    fn write(&mut self, index: LogIndex, step: Option<SessionSequence>, batch: &RowBatch, rule: WriteRule) -> Outcome {
        self.write_in_session(index, (step, step.map_or(0, |_| content_hash(batch))), Ok(batch), rule)
    }

    /// Applies a batch, and records `step` and the hash `content` in its session. Without a batch, it only records,
    /// for the feature group that the command names instead.
    fn write_in_session(
        &mut self,
        index: LogIndex,
        (step, content): (Option<SessionSequence>, u64),
        batch: Result<&RowBatch, Option<FeatureGroupId>>,
        rule: WriteRule,
    ) -> Outcome {
        // Check this first: a retry of an applied batch must succeed even if the schema has changed since.
        if let Some(outcome) = step.and_then(|step| self.out_of_sequence_outcome(step, content)) {
            return outcome;
        }
        if let Some(error) = self.repartition.write_rejection() {
            return Outcome::Refused(error);
        }
        let Ok(batch) = batch else {
            let writer = batch.err().flatten().and_then(|group| self.tables.get(&group));
            let project = writer.map(|writer| writer.table.definition.project.as_str());
            step.into_iter().for_each(|step| self.sessions.record(step, index, content, project));
            let incarnation = self.shared.incarnation;
            return Outcome::Wrote(WriteAnswer { index, incarnation, applied: 0, older: Vec::new(), repeated: false });
        };
        let Some(writer) = self.tables.get_mut(&batch.group()) else {
            let message = format!("the partition has no feature group {}", batch.group());
            return Outcome::Refused(ErrorBody::new(ErrorCode::SchemaMismatch, message));
        };
        if let Err(error) = check_batch(batch, &writer.table.definition, &writer.table.key_types) {
            return Outcome::Refused(error);
        }
        if let Some(step) = step {
            self.sessions.record(step, index, content, Some(&writer.table.definition.project));
        }
        // If existing rows predate some features, a late event can still set those. Per-value times must then be
        // recorded, whichever rule the entry was logged with.
        let rule = if writer.knows_all_features() { rule } else { WriteRule::ByValue };
        if rule == WriteRule::ByValue && writer.lacks_times(batch) {
            self.add_times(batch.group());
        }
        let (older, unchecked) = self.apply_in_parts(index, batch, rule);
        let applied = (batch.rows() - older.len() - unchecked) as u32;
        Outcome::Wrote(WriteAnswer { index, incarnation: self.shared.incarnation, applied, older, repeated: false })
    }

    /// Applies the rows of a batch, and reclaims their old versions in between. A small batch of deletes or partial
    /// updates could otherwise hold a second copy of thousands of wide rows. Returns what [`TableWriter::apply`] does.
    fn apply_in_parts(&mut self, index: LogIndex, batch: &RowBatch, rule: WriteRule) -> (Vec<u32>, usize) {
        let writer = self.tables.get_mut(&batch.group()).expect("rows are written to it");
        let part_rows = PART_BYTES_MAX / writer.table.plan.row_bytes();
        // The events of a key must be applied together, and they create only one version.
        if batch.rows() <= part_rows.max(1) || writer.table.aggregates.is_some() {
            return writer.apply(&mut self.ctx, batch, self.time_us, index, rule);
        }
        let mut older = Vec::new();
        for rows in Vec::from_iter(0..batch.rows() as u32).chunks(part_rows.max(1)) {
            self.reclaim();
            let part = batch.select(rows).expect("a part has rows");
            let writer = self.tables.get_mut(&batch.group()).expect("it was there above");
            let (superseded, _) = writer.apply(&mut self.ctx, &part, self.time_us, index, rule);
            older.extend(superseded.into_iter().map(|at| rows[at as usize]));
        }
        (older, 0)
    }

    /// Publishes the column group for per-value times before any row uses it, so that a reader that sees such a row
    /// also sees the new plan.
    fn add_times(&mut self, group: FeatureGroupId) {
        let writer = self.tables.get_mut(&group).expect("rows are written to it");
        let old_bytes = writer.table.replaced_bytes();
        writer.add_times();
        self.publish_tables(old_bytes);
    }

    /// Returns the outcome for a batch that is not the next one in its session, or `None` if it is.
    fn out_of_sequence_outcome(&self, step: SessionSequence, content: u64) -> Option<Outcome> {
        let SessionSequence { session, sequence } = step;
        let (code, message) = match self.sessions.check_sequence(step, content) {
            SequenceCheck::Next => return None,
            SequenceCheck::Repeated(index) => {
                let incarnation = self.shared.incarnation;
                let answer = WriteAnswer { index, incarnation, applied: 0, older: Vec::new(), repeated: true };
                return Some(Outcome::Wrote(answer));
            }
            SequenceCheck::Gap(last) => (
                ErrorCode::SessionGap,
                format!(
                    "batch {sequence} of writer session {session:032x} is out of sequence: the last one applied was \
                     {last} (0: none, or the session was evicted), so the next must be {}",
                    last.saturating_add(1)
                ),
            ),
            SequenceCheck::Conflict => (
                ErrorCode::SessionConflict,
                format!(
                    "batch {sequence} of writer session {session:032x} was already applied with different rows: two \
                     writers share a session, or a sequence number was reused; write these rows in a new session"
                ),
            ),
        };
        Some(Outcome::Refused(ErrorBody::new(code, message)))
    }

    /// Frees the retired objects that no reader can still access.
    pub(crate) fn reclaim(&mut self) {
        let WriteContext { arena, garbage, retired_bytes, .. } = &mut self.ctx;
        garbage.collect(|item| match item {
            Garbage::Row(group, row) => {
                self.tables.get_mut(&group).expect("groups are never dropped").free(row);
            }
            Garbage::Value(reference) => {
                *retired_bytes -= reference.slot_bytes() as u64;
                arena.free(reference);
            }
            Garbage::Segment(group, addr) => {
                self.tables.get_mut(&group).expect("groups are never dropped").free_segment(addr);
            }
            Garbage::Memory(retired) => drop(retired),
        });
        self.ctx.refresh_snapshots();
    }

    /// Publishes the current list of tables to readers. `old_bytes` is the memory freed with the old list, besides the
    /// list itself.
    pub(crate) fn publish_tables(&mut self, old_bytes: usize) {
        let list = TableList::new(self.tables.values().map(|writer| &writer.table));
        let old_bytes = old_bytes + SharedState::table_bytes(self.tables.len());
        self.shared.tables.replace(Arc::new(list), old_bytes, &mut self.ctx.garbage);
        // It only becomes true during a restore, before there are readers.
        self.shared.has_mapped_rows.store(self.tables.values().any(|of| of.table.mapped.is_some()), Ordering::Release);
    }

    /// Publishes the applied index and the statistics to readers.
    pub(crate) fn publish(&mut self) {
        let mut published = self.shared.published();
        published.rows_to_hydrate = 0;
        for (id, writer) in &mut self.tables {
            published.rows_to_hydrate += writer.hydration.as_ref().map_or(0, |hydration| hydration.remaining());
            if let Some((before, memory)) = writer.reaccount() {
                self.tables_memory.subtract(&before);
                self.tables_memory.add(&memory);
                match writer.forgotten_ids.needed_until_us() {
                    Some(until_us) => published.forgotten_ids.insert(*id, until_us),
                    None => published.forgotten_ids.remove(id),
                };
                published.groups.insert(
                    *id,
                    PublishedGroup {
                        digest: writer.digest.total(),
                        latest: writer.latest,
                        known_features: writer.implicit_times.known_features,
                        memory,
                    },
                );
            }
        }
        let memory = self.memory();
        published.applied = self.applied;
        published.memory = memory;
        published.sessions = self.sessions.len();
        published.separates_sessions = self.sessions.is_by_project();
        published.source_of = self.repartition.source_of;
        published.purge = self.purge;
        published.state_digest = self.state_digest();
        self.shared.sealed.store(self.repartition.sealed.unwrap_or_default().0, Ordering::Release);
        self.shared.retired.store(self.repartition.retired.unwrap_or_default().0, Ordering::Release);
        self.shared.opened.store(self.repartition.opened.unwrap_or_default().0, Ordering::Release);
        self.shared.needs_compaction.store(self.needs_compaction(), Ordering::Relaxed);
        self.shared.logical_bytes.store(memory.logical_bytes, Ordering::Relaxed);
        // Release: a reader that expires rows by this time also sees the writes that have renewed them.
        self.shared.time_us.store(self.time_us, Ordering::Release);
        // Release: a reader that sees this index also sees all rows written up to it.
        self.shared.applied.store(self.applied.0, Ordering::Release);
    }
}

/// Checks again what apply relies on: the schema version, features, types, keys, and that values fit their storage
/// precision. Only the leader checks the rest, such as string contents and event times.
fn check_batch(batch: &RowBatch, group: &FeatureGroup, keys: &[stoa_protocol::KeyType]) -> Result<(), ErrorBody> {
    let mismatch = |message| Err(ErrorBody::new(ErrorCode::SchemaMismatch, message));
    // Feature numbers never change and the definition records each feature's past types, so a batch with an earlier
    // schema is valid.
    let earlier_fits = !planted!(RefuseEarlierSchema);
    if batch.schema_version() > group.schema_version || (batch.schema_version() < group.schema_version && !earlier_fits)
    {
        return mismatch(format!(
            "the batch uses schema {}, but {} is at schema {}",
            batch.schema_version(),
            group.full_name(),
            group.schema_version
        ));
    }
    for column in batch.columns() {
        match group.features.get(usize::from(column.feature)) {
            Some(feature) if feature.type_at(batch.schema_version()) == column.ty => {}
            Some(feature) => {
                let (name, schema) = (&feature.name, batch.schema_version());
                let ty = feature.type_at(schema);
                return mismatch(format!("feature {name} is {ty} in schema {schema}, but the batch has {}", column.ty));
            }
            None => return mismatch(format!("{} has no feature {}", group.full_name(), column.feature)),
        }
    }
    for row in 0..batch.rows() {
        if let Err(error) = check_key(keys, batch.key(row)) {
            return Err(ErrorBody::new(ErrorCode::BadKey, format!("row {row} of the batch: {error}")));
        }
    }
    batch.check_storage(group)
}
