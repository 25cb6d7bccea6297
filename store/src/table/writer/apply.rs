//! Applies the rows of a write batch, each as a new row version.

mod events;

use std::cell::{OnceCell, RefCell};

use stoa_planted::planted;
use stoa_protocol::message::RowOutcome;
use stoa_protocol::widen::widen;
use stoa_protocol::{LogIndex, RowBatch, RowOp};

use super::{Side, TableWriter};
use crate::format::trailer::depth_of;
use crate::index::index_hash;
use crate::index::writer::IndexEntry;
use crate::layout::batch_columns::{BatchColumns, Column, individual_columns};
use crate::layout::plan::LayoutPlan;
use crate::layout::row::ValueSetter;
use crate::layout::times::{EventStamp, FeatureSet, ImplicitTimes, ValueTimes, visit_times};
use crate::memory::arena::ArenaRef;
use crate::table::Table;
use crate::table::context::WriteContext;

/// The prefetch distance in rows. Index lines are prefetched twice as far ahead.
const AHEAD: usize = 8;

/// The conflict resolution rule. A command is always applied by the rule that it was logged with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteRule {
    /// For each feature, the newest event that sets it wins. Used since cluster version 5.
    ByValue,
    /// The rule of older releases: an event older than its row changes nothing. A newer one gives the whole row its
    /// event time.
    ByRow,
}

/// A batch that is being applied, with the data derived from it.
struct IncomingBatch<'a> {
    batch: &'a RowBatch,
    rule: WriteRule,
    time_us: i64,
    columns: BatchColumns<'a>,
    /// The individual columns, for late events, which may set only some of their features.
    individual_columns: OnceCell<Vec<Column<'a>>>,
    implicit: ImplicitTimes,
    /// The features that the batch's upserts set.
    supplied: FeatureSet,
    /// The encoded times of a row that the batch overwrites completely. `None` if the batch lacks some features.
    times_of_full_write: Option<Vec<u8>>,
    /// The inputs and result of the last computation of per-value times. Rows from the same job usually repeat them.
    last: RefCell<Option<(TimesKey, Vec<u8>)>>,
}

/// The inputs that determine a row's new per-value times: the event, the key's state, the row's newest event and the
/// reference to its old times. References can be compared, because no arena slot is reused within a batch.
type TimesKey = (EventStamp, KeyState, Option<EventStamp>, Option<ArenaRef>);

impl<'a> IncomingBatch<'a> {
    fn new(plan: &LayoutPlan, implicit: &ImplicitTimes, batch: &'a RowBatch, rule: WriteRule, time_us: i64) -> Self {
        let supplied = supplied_features(batch, implicit);
        let times_of_full_write = supplied.contains_all(&implicit.live).then(|| {
            let mut times = Vec::new();
            ValueTimes::of_one_event().write(implicit, &mut times);
            times
        });
        let (columns, individual_columns) = (BatchColumns::new(plan, batch), OnceCell::new());
        let (implicit, last) = (implicit.clone(), RefCell::new(None));
        Self { batch, rule, time_us, columns, individual_columns, implicit, supplied, times_of_full_write, last }
    }
}

/// The features that a batch's upserts set, without dropped ones.
fn supplied_features(batch: &RowBatch, implicit: &ImplicitTimes) -> FeatureSet {
    FeatureSet::of_each(&implicit.live, batch.columns().iter().map(|column| column.feature.into()))
}

/// The old values that a new version no longer uses, each with the number of its dictionary.
pub(super) type Retired = Vec<(usize, ArenaRef)>;

impl TableWriter {
    /// Records the times of a batch whose rows are not stored.
    pub fn note_appended(&mut self, batch: &RowBatch, time_us: i64) {
        let upserts = (0..batch.rows()).filter(|row| batch.op(*row) == RowOp::Upsert);
        let (newest_us, latest) = (upserts.map(|row| batch.event_time(row)).max(), &mut self.latest);
        (latest.written_us, latest.event_us) = (Some(time_us), latest.event_us.max(newest_us));
        latest.appended_us = latest.appended_us.max(newest_us.map(|us| us.min(time_us)));
        // Only tables with this flag are published again.
        self.memory_changed = true;
    }

    /// Whether the batch may need per-value event times, and the table has no column group for them yet.
    pub fn lacks_times(&self, batch: &RowBatch) -> bool {
        let is_partial = || !supplied_features(batch, &self.implicit_times).contains_all(&self.implicit_times.live);
        let updates = || (0..batch.rows()).any(|row| batch.op(row) == RowOp::Upsert);
        self.table.plan.times.is_none() && (!self.implicit_times.covers_all_features() || (is_partial() && updates()))
    }

    /// Applies the rows of a validated batch in order. Readers see each row change atomically, but not the whole batch.
    ///
    /// Returns the positions of the rows that newer events had fully superseded, and the number of events whose IDs
    /// could not be checked.
    pub fn apply(
        &mut self,
        ctx: &mut WriteContext,
        batch: &RowBatch,
        time_us: i64,
        index: LogIndex,
        rule: WriteRule,
    ) -> (Vec<u32>, usize) {
        let hashes: Vec<u64> = (0..batch.rows()).map(|row| index_hash(ctx.seed, batch.key(row))).collect();
        self.dirty_ranges.refine(depth_of(self.logical_bytes()));
        self.dirty_rows.begin_write(index, ctx.generation);
        self.memory_changed = true;
        let table = self.table.clone();
        // A write that is spread over many partitions has few rows for each, so this initial prefetch often covers most
        // of them.
        hashes.iter().take(2 * AHEAD).for_each(|hash| self.index.prefetch(*hash));
        let incoming = IncomingBatch::new(&table.plan, &self.implicit_times, batch, rule, time_us);
        let (mut older, mut unchecked) = (Vec::new(), 0);
        if let Some(layout) = table.aggregates.as_deref() {
            (older, unchecked) = self.apply_events(ctx, (&table, layout), &incoming, &hashes, index);
        } else {
            hashes.iter().take(AHEAD).enumerate().for_each(|(ahead, hash)| self.prefetch_rows(*hash, ahead));
            for (row, &hash) in hashes.iter().enumerate() {
                self.prefetch_ahead(&hashes, row);
                match self.apply_row(ctx, &table, &incoming, (row, hash)) {
                    RowOutcome::Older => older.push(row as u32),
                    _ => self.dirty_ranges.mark(hash, index),
                }
            }
        }
        if older.len() < batch.rows() {
            let events =
                (0..batch.rows()).filter(|row| batch.op(*row) == RowOp::Upsert).map(|row| batch.event_time(row));
            let latest = &mut self.latest;
            (latest.written_us, latest.event_us) = (Some(time_us), latest.event_us.max(events.max()));
            let is_written =
                |row: &usize| batch.op(*row) == RowOp::Upsert && older.binary_search(&(*row as u32)).is_err();
            if let (Some(row), Some(column)) = ((0..batch.rows()).rfind(is_written), batch.columns().first()) {
                latest.hashes[usize::from(column.feature) % latest.hashes.len()] = hashes[row];
            }
        }
        (older, unchecked)
    }

    #[inline(always)]
    fn prefetch_ahead(&self, hashes: &[u64], at: usize) {
        if let Some(&far) = hashes.get(at + 2 * AHEAD) {
            self.index.prefetch(far);
        }
        if let Some(&near) = hashes.get(at + AHEAD) {
            self.prefetch_rows(near, AHEAD);
        }
    }

    /// Prefetches the likely row for a hash, and the free slot that its new version will get, `ahead` allocations from
    /// now.
    fn prefetch_rows(&self, hash: u64, ahead: usize) {
        let existing = self.index.find(hash, |_| true).map(|found| found.row);
        for row in existing.into_iter().chain(self.row_allocator.upcoming(ahead)) {
            self.table.prefetch_row(row);
            self.dirty_rows.prefetch(row);
        }
    }

    /// 1. Finds the current version and rejects an older event, or passes that event to [`TableWriter::apply_late`].
    /// 2. Builds the new version from the old values, or nulls, and the batch's values. Values are reduced to their
    ///    storage precision only here, so digests, storage and reads all see the reduced value.
    /// 3. Updates the digest and counts.
    /// 4. Stores the version under a free row number and publishes it.
    /// 5. Retires the old row number and the values that the new version no longer uses.
    #[inline(always)]
    fn apply_row(
        &mut self,
        ctx: &mut WriteContext,
        table: &Table,
        incoming: &IncomingBatch<'_>,
        (row, hash): (usize, u64),
    ) -> RowOutcome {
        let IncomingBatch { batch, rule, time_us, .. } = *incoming;
        let (key, event) = (batch.key(row), (batch.event_time(row), batch.sequence(row)));
        let (definition, plan) = (&table.definition, &table.plan);
        let found = self.index.find(hash, |row| table.is_key(row, key, ctx.arena.shared()));
        let mut existing = KeyState::Nothing;
        if let Some(found) = found {
            table.load(found.row, &mut self.old);
            let tombstone = self.old.tombstone(plan);
            // A tombstone past its retention counts as no row, whether or not it has been swept.
            let in_force = tombstone.is_none_or(|stamp_us| !definition.forgets_delete(stamp_us, time_us));
            let sequence = if planted!(TieIgnoresSequence) { event.1 } else { self.old.sequence() };
            if in_force && event < (self.old.event_time(), sequence) && !planted!(OlderEventWins) {
                return match (rule, tombstone) {
                    (WriteRule::ByValue, None) if !planted!(LateIsLost) => {
                        self.apply_late(ctx, table, incoming, (row, hash), found)
                    }
                    _ => RowOutcome::Older,
                };
            }
            existing = match tombstone {
                None => KeyState::Row,
                Some(_) if in_force => KeyState::Tombstone,
                Some(_) => KeyState::Nothing,
            };
        }
        let delete = batch.op(row) == RowOp::Delete;
        let is_live = existing == KeyState::Row;
        // Expired values must not reappear in a newer row, whether or not they have been swept. With per-value times,
        // reads hide them instead.
        let has_expired =
            rule == WriteRule::ByRow && is_live && self.old.event_time() < definition.expired_before(time_us);
        let inherits = is_live && !delete && !has_expired && !planted!(ForgetAbsent);
        let mut retired = Retired::new();
        if inherits {
            self.inherit(plan, &mut retired);
            if rule == WriteRule::ByRow {
                self.forget_expired(ctx, plan, definition.expired_before(time_us), &mut retired);
            }
        } else {
            self.new.clear(plan);
            self.set_key(ctx, key, found.is_some());
        }
        self.new.set_event(event.0, event.1);
        if is_live && !inherits {
            retired.extend(self.old.arena_values(plan));
        }
        if delete {
            self.new.set_tombstone(plan, time_us);
        } else {
            let mut version = std::mem::take(&mut self.new);
            let torn = is_live && planted!(TornRow);
            if !torn {
                incoming.columns.set_fixed4(row, &mut version);
            }
            let mut new = version.set_values(plan);
            let columns = incoming.columns.rest.iter().take(if torn { 1 } else { usize::MAX });
            columns.for_each(|column| self.set_column(ctx, &mut new, column, row, &mut retired));
            drop(new);
            self.new = version;
            if rule == WriteRule::ByValue {
                self.update_times(ctx, plan, incoming, event, existing);
            }
        }
        self.replace(ctx, key, hash, found, retired);
        RowOutcome::Applied
    }

    /// Applies an event that is older than its row's newest one, to the features that no newer event has set. An upsert
    /// sets them and a delete clears them. Both record their event time, so that even older events cannot change these
    /// features.
    fn apply_late(
        &mut self,
        ctx: &mut WriteContext,
        table: &Table,
        incoming: &IncomingBatch<'_>,
        (row, hash): (usize, u64),
        found: IndexEntry,
    ) -> RowOutcome {
        let IncomingBatch { batch, implicit, .. } = incoming;
        let (plan, event) = (&table.plan, (batch.event_time(row), batch.sequence(row)));
        let mut times = self.times_of_old(ctx, plan, implicit);
        let delete = batch.op(row) == RowOp::Delete;
        let writable = times.writable_by(if delete { &implicit.live } else { &incoming.supplied }, event);
        if writable.is_empty() {
            return RowOutcome::Older;
        }
        times.record(&writable, event, Some((self.old.event_time(), self.old.sequence())), implicit);
        let mut retired = Retired::new();
        self.inherit(plan, &mut retired);
        if delete {
            writable.iter().for_each(|feature| self.forget(plan, feature, &mut retired));
        } else {
            let columns = incoming.individual_columns.get_or_init(|| individual_columns(plan, batch));
            let mut version = std::mem::take(&mut self.new);
            let mut new = version.set_values(plan);
            for column in columns.iter().filter(|column| writable.has(column.feature)) {
                self.set_column(ctx, &mut new, column, row, &mut retired);
            }
            drop(new);
            self.new = version;
        }
        times.write(implicit, &mut self.times);
        self.set_times(ctx, plan);
        self.replace(ctx, batch.key(row), hash, Some(found), retired);
        RowOutcome::Applied
    }

    /// Initializes the new version from the old one, without dropped features and per-value times.
    fn inherit(&mut self, plan: &LayoutPlan, retired: &mut Retired) {
        self.new.copy_from(&self.old);
        plan.dropped.iter().for_each(|feature| self.forget(plan, (*feature).into(), retired));
        if let Some((loc, times)) = plan.times.as_ref().zip(self.old.times(plan)) {
            retired.push((loc.dictionary, times));
            self.new.put(plan, loc, None);
        }
    }

    /// Clears a feature in the new version, as if it had never been written.
    fn forget(&mut self, plan: &LayoutPlan, feature: usize, retired: &mut Retired) {
        let loc = &plan.features[feature];
        retired.extend(self.new.reference(plan, loc).map(|reference| (loc.dictionary, reference)));
        self.new.forget(plan, feature);
    }

    /// Clears the values older than `before`, for a new version that will have a single event time.
    fn forget_expired(&mut self, ctx: &WriteContext, plan: &LayoutPlan, before: i64, retired: &mut Retired) {
        let Some(times) = self.old.times(plan) else { return };
        let (mut bytes, mut expired) = (Vec::new(), Vec::new());
        ctx.arena.shared().read(times, &mut bytes);
        let visit =
            |event: Option<EventStamp>, run| expired.extend(event.filter(|event| event.0 < before).map(|_| run));
        visit_times(&bytes, plan.features.len(), visit).expect("it was made here, or checked");
        expired.into_iter().flatten().for_each(|feature| self.forget(plan, feature.into(), retired));
    }

    /// Copies one value from the batch into the new version.
    #[inline]
    fn set_column(
        &mut self,
        ctx: &mut WriteContext,
        new: &mut ValueSetter<'_>,
        column: &Column<'_>,
        row: usize,
        retired: &mut Retired,
    ) {
        let Column { feature, loc, ty, values } = column;
        retired.extend(new.reference(loc).map(|reference| (loc.dictionary, reference)));
        match values.value(row) {
            Some(bytes) if loc.variable => {
                let reference = self.put_value(ctx, loc.dictionary, bytes).0.to_le_bytes();
                new.set(*feature, loc, Some(&reference));
            }
            // The batch uses an earlier schema, with a narrower type.
            Some(bytes) if *ty != loc.ty => {
                let wide = widen(*ty, loc.ty, bytes);
                if planted!(EarlierByPlace) {
                    let mut taken = [0; 8];
                    taken[..bytes.len()].copy_from_slice(bytes);
                    return new.set(*feature, loc, Some(&taken[..loc.width]));
                }
                new.set(*feature, loc, Some(&wide));
            }
            Some(bytes) if let Some(storage) = loc.storage => new.set_narrowed(*feature, loc, storage, bytes),
            fixed_or_null => new.set(*feature, loc, fixed_or_null),
        }
    }

    /// Sets the new version's per-value times after `event`, the row's newest, has set the batch's features.
    fn update_times(
        &mut self,
        ctx: &mut WriteContext,
        plan: &LayoutPlan,
        incoming: &IncomingBatch<'_>,
        event: EventStamp,
        existing: KeyState,
    ) {
        if let Some(times) = &incoming.times_of_full_write {
            self.times.clone_from(times);
            return self.set_times(ctx, plan);
        }
        let head = (existing != KeyState::Nothing).then(|| (self.old.event_time(), self.old.sequence()));
        let old_times = if existing == KeyState::Row { self.old.times(plan) } else { None };
        let (times_key, mut last) = ((event, existing, head, old_times), incoming.last.borrow_mut());
        if let Some((_, times)) = last.as_ref().filter(|(last, _)| *last == times_key) {
            self.times.clone_from(times);
            return self.set_times(ctx, plan);
        }
        let implicit = &incoming.implicit;
        let mut times = match existing {
            KeyState::Nothing => ValueTimes::unwritten(implicit),
            KeyState::Tombstone => ValueTimes::of_one_event(),
            KeyState::Row => self.times_of_old(ctx, plan, implicit),
        };
        times.record(&incoming.supplied, event, head, implicit);
        times.write(implicit, &mut self.times);
        *last = Some((times_key, self.times.clone()));
        self.set_times(ctx, plan);
    }

    fn times_of_old(&mut self, ctx: &WriteContext, plan: &LayoutPlan, implicit: &ImplicitTimes) -> ValueTimes {
        self.times.clear();
        self.old.times(plan).into_iter().for_each(|times| ctx.arena.shared().read(times, &mut self.times));
        ValueTimes::read(&self.times, implicit)
    }

    /// Stores the encoded times from `self.times` in the new version, which must have none yet.
    pub(super) fn set_times(&mut self, ctx: &mut WriteContext, plan: &LayoutPlan) {
        if self.times.is_empty() {
            return;
        }
        let loc = plan.times.as_ref().expect("the group has a place before a row needs it");
        let times = std::mem::take(&mut self.times);
        let reference = self.put_value(ctx, loc.dictionary, &times).0.to_le_bytes();
        self.times = times;
        self.new.put(plan, loc, Some(&reference));
    }

    /// Accounts for and publishes the new version, replacing the old one if there is one.
    pub(super) fn replace(
        &mut self,
        ctx: &mut WriteContext,
        key: &[u8],
        hash: u64,
        found: Option<IndexEntry>,
        mut retired: Retired,
    ) {
        if self.next_state.is_some() {
            self.set_next_state(&mut retired);
        }
        if found.is_some() {
            self.account(ctx, key, Side::Old);
        }
        self.account(ctx, key, Side::New);
        self.publish(ctx, hash, found, self.dirty_rows.current());
        retired.into_iter().for_each(|(dictionary, reference)| self.retire_value(ctx, dictionary, reference));
    }
}

/// The state of a key when an event arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum KeyState {
    /// No row, or a tombstone past its retention.
    Nothing,
    Tombstone,
    Row,
}
