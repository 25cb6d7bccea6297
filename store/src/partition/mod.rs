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
use stoa_protocol::message::{SessionAnswer, SessionStep, WriteAnswer};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, LogIndex, RowBatch, Wire};
use xxhash_rust::xxh3::xxh3_128;

use self::compaction::Tidy;
use self::outcome::Outcome;
use self::restore::Existing;
use crate::command::Command;
use crate::command::purge::PurgeMark;
use crate::command::repartition::{Transfer, Transfers};
use crate::command::sessions::{Sessions, StepVerdict, content_hash};
use crate::format::error::RestoreError;
use crate::layout::digest::{Digest, GroupDigest, STATE_DIGEST_ID, state_digest};
use crate::memory::epochs::Epochs;
use crate::memory::garbage::Dead;
use crate::memory::report::{MemoryReport, map_bytes};
use crate::options::StoreOptions;
use crate::read::reader::PartitionReader;
use crate::table::context::Space;
use crate::table::list::Groups;
use crate::table::shared::{PublishedGroup, Shared};
use crate::table::writer::GroupWriter;
use crate::table::writer::apply::Rule;

/// The single writer of a partition. The same commands always produce the same logical state.
pub struct Partition {
    pub(crate) shared: Arc<Shared>,
    pub(crate) space: Space,
    /// Boxed, because a B-tree node reserves room for eleven values even if it holds one.
    pub(crate) groups: BTreeMap<FeatureGroupId, Box<GroupWriter>>,
    pub(crate) tidy: Tidy,
    /// The sum of the tables' memory reports.
    groups_memory: MemoryReport,
    pub(crate) sessions: Sessions,
    pub(crate) transfers: Transfers,
    pub(crate) purge: PurgeMark,
    /// The partition time: the largest command timestamp so far.
    pub(crate) time_us: i64,
    pub(crate) applied: LogIndex,
    pub(crate) definitions: u128,
}

impl Partition {
    /// Creates an empty partition at log index 0, and a reader for it.
    pub fn new(options: StoreOptions) -> (Partition, PartitionReader) {
        let (epochs, trash) = Epochs::new();
        let space = Space::new(options.index_seed, trash);
        let shared = Arc::new(Shared::new(&options, epochs, space.arena.shared().clone()));
        let reader = PartitionReader::new(shared.clone());
        let mut partition = Self {
            shared,
            space,
            groups: BTreeMap::new(),
            tidy: Tidy::default(),
            groups_memory: MemoryReport::default(),
            sessions: Sessions::default(),
            transfers: Transfers::default(),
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
        if self.is_cold()
            && let Err(error) = self.thaw_for(command)
        {
            return Outcome::Damaged(error);
        }
        let outcome = self.execute(index, command);
        self.applied = index;
        self.tidy_after(command.unpacked().iter().filter_map(Command::batch).map(RowBatch::rows).sum());
        self.publish();
        outcome
    }

    fn execute(&mut self, index: LogIndex, command: &Command) -> Outcome {
        match command {
            _ if let Some(error) = self.refuse_unchecked(command) => Outcome::Refused(error),
            Command::Noop => Outcome::Noop,
            Command::Packed(pack) => {
                let outcomes = pack.writes().iter().map(|write| {
                    // Otherwise each write to a hot key would keep another copy of its aggregates in memory.
                    self.reclaim();
                    self.execute(index, write)
                });
                Outcome::Packed(outcomes.collect())
            }
            Command::Define(group) => self.define(index, group, Rule::ByValue),
            Command::DefineByRow(group) => self.define(index, group, Rule::ByRow),
            Command::Write { stamp_us, step, batch } => {
                self.raise_time(*stamp_us);
                self.write(index, *step, batch, Rule::ByValue)
            }
            Command::WriteByRow { stamp_us, step, batch } => {
                self.raise_time(*stamp_us);
                self.write(index, *step, batch, Rule::ByRow)
            }
            Command::WriteRemainder { stamp_us, step, content, batch } => {
                self.raise_time(*stamp_us);
                self.write_step(index, (*step, *content), batch.as_ref(), Rule::ByValue)
            }
            Command::WriteCopied { stamp_us, step, content, batch, copy } => {
                self.raise_time(*stamp_us);
                let outcome = self.write_step(index, (*step, *content), Some(batch), Rule::ByValue);
                if matches!(&outcome, Outcome::Wrote(answer) if !answer.repeated) {
                    // The leader has logged the staged schema, and checked the copy against it.
                    self.write(index, None, &copy.1, Rule::ByValue);
                }
                outcome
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
                let legal_us = if matches!(command, Command::Rewind { .. }) { 0 } else { EVENT_FUTURE_US_MAX };
                self.rewind(index, *stamp_us, legal_us).map_or_else(Outcome::Refused, |()| Outcome::Noop)
            }
            Command::GuardedSweep { sweep, schema_version }
                if self.group(sweep.group).is_some_and(|group| group.schema_version != *schema_version) =>
            {
                Outcome::Swept(0)
            }
            Command::Sweep(sweep) | Command::GuardedSweep { sweep, .. } => {
                self.raise_time(sweep.stamp_us);
                let writer = self.groups.get_mut(&sweep.group).filter(|_| self.transfers.leaving.is_none());
                let removed = writer.map_or(0, |writer| writer.sweep(&mut self.space, sweep, index));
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
            Command::Transfer { stamp_us, transfer } => {
                self.raise_time(*stamp_us);
                self.transfer(index, transfer)
            }
        }
    }

    /// The index of the last command applied.
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// The definition of a feature group.
    pub fn group(&self, id: FeatureGroupId) -> Option<&FeatureGroup> {
        self.groups.get(&id).map(|writer| &writer.group.definition)
    }

    /// The definitions of all feature groups, sorted by ID.
    pub fn groups(&self) -> impl Iterator<Item = &FeatureGroup> {
        self.groups.values().map(|writer| &writer.group.definition)
    }

    /// The last batch applied for a writer session.
    pub fn session(&self, session: u128) -> SessionAnswer {
        self.sessions.answer(session)
    }

    /// The most recently used of the tracked writer sessions whose IDs have this upper half.
    pub fn newest_session(&self, upper_half: u64) -> Option<u128> {
        self.sessions.newest_with(upper_half)
    }

    /// The partition time: the largest command timestamp so far, in microseconds since 1970. It is `i64::MIN` before
    /// the first.
    pub fn time_us(&self) -> i64 {
        self.time_us
    }

    /// Whether the limit on logical bytes leaves room for a batch. See [`PartitionReader::admits`].
    pub fn admits(&self, batch: &RowBatch) -> Result<(), ErrorBody> {
        crate::read::reader::admits(&self.shared, batch)
    }

    /// Loads up to `rows_max` rows into memory from the snapshot that the partition was restored from. Returns whether
    /// any remain. Reads and commands work before and between calls.
    ///
    /// # Errors
    /// The rows are corrupt or do not match the snapshot's digest. The partition must then be discarded.
    pub fn thaw(&mut self, rows_max: usize) -> Result<bool, RestoreError> {
        self.reclaim();
        let mut left = rows_max;
        let ids: Vec<FeatureGroupId> = self.groups.keys().copied().collect();
        for id in ids {
            let writer = self.groups.get_mut(&id).expect("it was there above");
            if writer.thaw.is_none() {
                continue;
            }
            let old_bytes = writer.group.replaced_bytes();
            left = left.saturating_sub(writer.thaw_some(&mut self.space, left)?);
            if writer.thaw.is_none() {
                self.publish_groups(old_bytes);
            }
            if left == 0 {
                break;
            }
        }
        self.publish();
        Ok(self.is_cold())
    }

    /// Verifies one snapshot chunk ahead of its first reader. Returns false if all have been checked. Corruption is
    /// reported by whatever reads or hydrates the chunk.
    pub fn verify_next_chunk(&self) -> bool {
        self.groups.values().filter_map(|writer| writer.group.cold.as_ref()).any(|cold| cold.verify_next())
    }

    /// Whether some rows are still only in the snapshot that the partition was restored from.
    pub fn is_cold(&self) -> bool {
        self.groups.values().any(|writer| writer.thaw.is_some())
    }

    /// Whether this definition would replace an existing one: it differs and is a valid successor.
    fn changes_schema(&self, group: &FeatureGroup) -> bool {
        let known = self.groups.get(&group.id).map(|writer| &writer.group.definition);
        known.is_some_and(|known| known != group && group.check().is_ok() && group.follows(known).is_ok())
    }

    /// Hydrates a feature group's rows up to and including `last_hash`.
    fn thaw_to(&mut self, group: FeatureGroupId, last_hash: u64) -> Result<(), RestoreError> {
        let Some(writer) = self.groups.get_mut(&group).filter(|writer| writer.thaw.is_some()) else { return Ok(()) };
        let old_bytes = writer.group.replaced_bytes();
        writer.thaw_to(&mut self.space, last_hash)?;
        if writer.thaw.is_none() {
            self.publish_groups(old_bytes);
        }
        Ok(())
    }

    /// Hydrates the rows that a command touches. A schema change needs its whole feature group, and a sweep needs all
    /// hashes up to the end of its range.
    fn thaw_for(&mut self, command: &Command) -> Result<(), RestoreError> {
        match command {
            Command::Transfer { transfer: Transfer::Rows(import), .. } => self.thaw_imported(import),
            Command::Restore { group, rows, .. }
            | Command::Replace { group, rows, .. }
            | Command::Insert { group, rows, .. } => self.thaw_restored(*group, rows),
            Command::Noop | Command::Stamp { .. } | Command::Transfer { .. } | Command::Purge { .. } => Ok(()),
            Command::WriteRemainder { batch: None, .. } => Ok(()),
            Command::Packed(pack) => pack.writes().iter().try_for_each(|write| self.thaw_for(write)),
            Command::Define(group) | Command::DefineByRow(group) if self.changes_schema(group) => {
                self.thaw_to(group.id, u64::MAX)
            }
            Command::Define(_) | Command::DefineByRow(_) => Ok(()),
            Command::Rewind { .. } | Command::RewindClock { .. } => {
                Vec::from_iter(self.groups.keys().copied()).into_iter().try_for_each(|id| self.thaw_to(id, u64::MAX))
            }
            Command::Sweep(sweep) | Command::GuardedSweep { sweep, .. } => self.thaw_to(sweep.group, sweep.last_hash),
            Command::Write { batch, .. }
            | Command::WriteByRow { batch, .. }
            | Command::WriteRemainder { batch: Some(batch), .. } => self.thaw_batch(batch),
            Command::WriteCopied { batch, copy, .. } => self.thaw_batch(batch).and_then(|()| self.thaw_batch(&copy.1)),
        }
    }

    fn thaw_batch(&mut self, batch: &RowBatch) -> Result<(), RestoreError> {
        self.groups.get_mut(&batch.group()).map_or(Ok(()), |writer| writer.thaw_batch(&mut self.space, batch))
    }

    /// The digest, which every change maintains incrementally.
    pub fn digest(&self) -> Digest {
        self.digest_with(|writer| writer.digest.clone())
    }

    /// Recomputes the digest from the rows. A difference from [`Partition::digest`] indicates corruption.
    pub fn recompute_digest(&self) -> Digest {
        self.digest_with(|writer| writer.recompute_digest(&self.space))
    }

    /// The partition's memory usage.
    pub fn memory(&self) -> MemoryReport {
        let mut report = self.groups_memory;
        report.add(&self.common_memory());
        report
    }

    /// The memory that belongs to no single table.
    fn common_memory(&self) -> MemoryReport {
        let arena = self.space.arena.bytes();
        let trash = &self.space.trash;
        let maps = Shared::maps_bytes(self.groups.len())
            + map_bytes(self.groups.len(), size_of::<(FeatureGroupId, Box<GroupWriter>)>());
        let made_of = size_of::<Self>() + Shared::BYTES + self.shared.epochs.bytes() + maps;
        MemoryReport {
            // The tables count the arena slots that they use. Retired and free slots are counted here.
            dead: arena.free + self.space.waiting_bytes + trash.memory_bytes() as u64,
            overhead: arena.overhead + (made_of + trash.list_bytes() + self.sessions.bytes()) as u64,
            ..MemoryReport::default()
        }
        .summed()
    }

    /// Asserts all invariants. Costs as much as reading everything.
    pub fn check(&self) {
        self.sessions.check();
        let mut live = Vec::new();
        self.groups.values().for_each(|writer| writer.check(&self.space, &self.space.trash, &mut live));
        let waiting = |dead: &Dead| match dead {
            Dead::Value(reference) => Some(*reference),
            Dead::Row(..) | Dead::Segment(..) | Dead::Memory(_) => None,
        };
        let waiting: Vec<_> = self.space.trash.iter().filter_map(waiting).collect();
        let waiting_bytes: usize = waiting.iter().map(|reference| reference.slot_bytes()).sum();
        assert_eq!(waiting_bytes as u64, self.space.waiting_bytes);
        live.extend(waiting);
        self.space.arena.check(&mut live);
        assert_eq!(self.digest(), self.recompute_digest(), "the digest is that of the rows");
        assert_eq!(self.sum_definitions(), self.definitions);
        let published = self.shared.published();
        assert_eq!((published.applied, published.memory.rows), (self.applied, self.memory().rows));
        let mut groups = MemoryReport::default();
        self.groups.values().for_each(|writer| groups.add(&writer.memory()));
        assert_eq!(groups, self.groups_memory, "the sum is that of the groups");
        assert_eq!(groups.arena + self.space.waiting_bytes, self.space.arena.bytes().used);
    }

    fn digest_with(&self, of: impl Fn(&GroupWriter) -> GroupDigest) -> Digest {
        Digest {
            state: self.state_digest(),
            groups: self.groups.iter().map(|(id, writer)| (*id, of(writer))).collect(),
        }
    }

    fn state_digest(&self) -> u128 {
        let transfers = if self.transfers.is_empty() { 0 } else { xxh3_128(&self.transfers.to_bytes()) };
        state_digest(self.sessions.digest(), self.definitions, self.time_us).wrapping_add(transfers)
    }

    /// Time never goes back, even if a new leader's clock is behind. Only a rewind lowers it.
    fn raise_time(&mut self, stamp_us: i64) {
        self.time_us = self.time_us.max(stamp_us);
    }

    /// Recomputes the digest of all definitions.
    pub(crate) fn sum_definitions(&self) -> u128 {
        self.groups.values().fold(0, |sum: u128, writer| sum.wrapping_add(writer.definition_digest()))
    }

    fn define(&mut self, index: LogIndex, group: &FeatureGroup, rule: Rule) -> Outcome {
        let refused = |code, message: String| Outcome::Refused(ErrorBody::new(code, message));
        if let Err(error) = group.check() {
            return refused(ErrorCode::BadRequest, error.to_string());
        }
        if group.id == STATE_DIGEST_ID {
            return refused(ErrorCode::BadRequest, "a feature group ID must be at least 1".into());
        }
        let Some(writer) = self.groups.get(&group.id) else {
            self.add_group(group.clone());
            return Outcome::Defined;
        };
        let known = &writer.group.definition;
        if known == group {
            return Outcome::Defined;
        }
        if let Err(why) = group.follows(known) {
            let name = known.full_name();
            return refused(ErrorCode::Conflict, format!("{name} is at schema {}: {why}", known.schema_version));
        }
        let writer = self.groups.get_mut(&group.id).expect("it was there above");
        let (old_bytes, before) = (writer.group.replaced_bytes(), writer.definition_digest());
        writer.extend(group.clone(), index, rule);
        self.definitions = self.definitions.wrapping_sub(before).wrapping_add(writer.definition_digest());
        self.publish_groups(old_bytes);
        Outcome::Defined
    }

    pub(crate) fn add_group(&mut self, group: FeatureGroup) {
        let writer = Box::new(GroupWriter::new(group, &self.shared));
        self.definitions = self.definitions.wrapping_add(writer.definition_digest());
        self.groups.insert(writer.group.definition.id, writer);
        self.publish_groups(0);
    }

    fn write(&mut self, index: LogIndex, step: Option<SessionStep>, batch: &RowBatch, rule: Rule) -> Outcome {
        self.write_step(index, (step, step.map_or(0, |_| content_hash(batch))), Some(batch), rule)
    }

    /// Without a batch, only the session advances.
    fn write_step(
        &mut self,
        index: LogIndex,
        (step, content): (Option<SessionStep>, u64),
        batch: Option<&RowBatch>,
        rule: Rule,
    ) -> Outcome {
        // Check this first: a retry of an applied batch must succeed even if the schema has changed since.
        if let Some(outcome) = step.and_then(|step| self.settled(step, content)) {
            return outcome;
        }
        if let Some(error) = self.transfers.refusal() {
            return Outcome::Refused(error);
        }
        let Some(batch) = batch else {
            step.into_iter().for_each(|step| self.sessions.record(step, index, content));
            let incarnation = self.shared.incarnation;
            return Outcome::Wrote(WriteAnswer { index, incarnation, applied: 0, older: Vec::new(), repeated: false });
        };
        let Some(writer) = self.groups.get_mut(&batch.group()) else {
            let message = format!("the partition has no feature group {}", batch.group());
            return Outcome::Refused(ErrorBody::new(ErrorCode::SchemaMismatch, message));
        };
        if let Err(error) = fits(batch, &writer.group.definition, &writer.group.key_types) {
            return Outcome::Refused(error);
        }
        if let Some(step) = step {
            self.sessions.record(step, index, content);
        }
        // If existing rows predate some features, a late event can still set those. Per-value times must then be
        // recorded, whichever rule the entry was logged with.
        let rule = if writer.knows_all() { rule } else { Rule::ByValue };
        if rule == Rule::ByValue && writer.lacks_times(batch) {
            self.add_times(batch.group());
        }
        let writer = self.groups.get_mut(&batch.group()).expect("it was there above");
        let (older, unchecked) = writer.apply(&mut self.space, batch, self.time_us, index, rule);
        let applied = (batch.rows() - older.len() - unchecked) as u32;
        Outcome::Wrote(WriteAnswer { index, incarnation: self.shared.incarnation, applied, older, repeated: false })
    }

    /// Publishes the column group for per-value times before any row uses it, so that a reader that sees such a row
    /// also sees the new plan.
    fn add_times(&mut self, group: FeatureGroupId) {
        let writer = self.groups.get_mut(&group).expect("rows are written to it");
        let old_bytes = writer.group.replaced_bytes();
        writer.add_times();
        self.publish_groups(old_bytes);
    }

    /// Returns the outcome for a batch that is not the next one in its session, or `None` if it is.
    fn settled(&self, step: SessionStep, content: u64) -> Option<Outcome> {
        let SessionStep { session, sequence } = step;
        let (code, message) = match self.sessions.verdict(step, content) {
            StepVerdict::Next => return None,
            StepVerdict::Repeated(index) => {
                let incarnation = self.shared.incarnation;
                let answer = WriteAnswer { index, incarnation, applied: 0, older: Vec::new(), repeated: true };
                return Some(Outcome::Wrote(answer));
            }
            StepVerdict::Gap(last) => (
                ErrorCode::SessionGap,
                format!(
                    "batch {sequence} of writer session {session:032x} is out of sequence: the last one applied was \
                     {last} (0: none, or the session was evicted), so the next must be {}",
                    last.saturating_add(1)
                ),
            ),
            StepVerdict::Other => (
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
        let Space { arena, trash, waiting_bytes, .. } = &mut self.space;
        trash.collect(|dead| match dead {
            Dead::Row(group, row) => {
                self.groups.get_mut(&group).expect("groups are never dropped").free(row);
            }
            Dead::Value(reference) => {
                *waiting_bytes -= reference.slot_bytes() as u64;
                arena.free(reference);
            }
            Dead::Segment(group, place) => {
                self.groups.get_mut(&group).expect("groups are never dropped").free_segment(place);
            }
            Dead::Memory(retired) => drop(retired),
        });
        self.space.notice_snapshots();
    }

    /// Publishes the current list of tables to readers. `old_bytes` is the memory freed with the old list, besides the
    /// list itself.
    pub(crate) fn publish_groups(&mut self, old_bytes: usize) {
        let table = Groups::new(self.groups.values().map(|writer| &writer.group));
        let old_bytes = old_bytes + Shared::table_bytes(self.groups.len());
        self.shared.groups.replace(Arc::new(table), old_bytes, &mut self.space.trash);
    }

    /// Publishes the applied index and the statistics to readers.
    pub(crate) fn publish(&mut self) {
        let mut published = self.shared.published();
        published.rows_to_hydrate = 0;
        for (id, writer) in &mut self.groups {
            published.rows_to_hydrate += writer.thaw.as_ref().map_or(0, |thaw| thaw.unseen());
            if let Some((before, memory)) = writer.reaccount() {
                self.groups_memory.subtract(&before);
                self.groups_memory.add(&memory);
                published.groups.insert(
                    *id,
                    PublishedGroup {
                        digest: writer.digest.total(),
                        latest: writer.latest,
                        known: writer.whole.known,
                        memory,
                    },
                );
            }
        }
        let memory = self.memory();
        published.applied = self.applied;
        published.memory = memory;
        published.sessions = self.sessions.len();
        published.leaving = self.transfers.leaving;
        published.purge = self.purge;
        published.state_digest = self.state_digest();
        self.shared.sealed.store(self.transfers.sealed.unwrap_or_default().0, Ordering::Release);
        self.shared.retired.store(self.transfers.retired.unwrap_or_default().0, Ordering::Release);
        self.shared.opened.store(self.transfers.opened.unwrap_or_default().0, Ordering::Release);
        self.shared.untidy.store(self.is_untidy(), Ordering::Relaxed);
        self.shared.logical_bytes.store(memory.logical_bytes, Ordering::Relaxed);
        self.shared.time_us.store(self.time_us, Ordering::Relaxed);
        // Release: a reader that sees this index also sees all rows written up to it.
        self.shared.applied.store(self.applied.0, Ordering::Release);
    }
}

/// Checks again what apply relies on: the schema version, features, types, keys, and that values fit their storage
/// precision. Only the leader checks the rest, such as string contents and event times.
fn fits(batch: &RowBatch, group: &FeatureGroup, keys: &[stoa_protocol::KeyType]) -> Result<(), ErrorBody> {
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
