//! Applies the rows of a write batch, each as a new row version.

mod events;

use std::cell::{OnceCell, RefCell};

use stoa_planted::planted;
use stoa_protocol::message::RowOutcome;
use stoa_protocol::widen::widen;
use stoa_protocol::{LogIndex, RowBatch, RowOp};

use super::{GroupWriter, Side};
use crate::format::trailer::depth_of;
use crate::index::index_hash;
use crate::index::writer::Found;
use crate::layout::batch_columns::{BatchColumns, Column, one_by_one};
use crate::layout::plan::LanePlan;
use crate::layout::row::SetValues;
use crate::layout::times::{Features, Stamp, Times, Whole, visit_times};
use crate::memory::arena::ArenaRef;
use crate::table::Group;
use crate::table::context::Space;

/// The prefetch distance in rows. Index lines are prefetched twice as far ahead.
const AHEAD: usize = 8;

/// The conflict resolution rule. A command is always applied by the rule that it was logged with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// For each feature, the newest event that sets it wins. Used since cluster version 5.
    ByValue,
    /// An event older than its row changes nothing. A newer one gives the whole row its event time.
    ByRow,
}

/// A batch that is being applied, with the data derived from it.
struct Coming<'a> {
    batch: &'a RowBatch,
    rule: Rule,
    time_us: i64,
    columns: BatchColumns<'a>,
    /// The individual columns, for late events, which may set only some of their features.
    one_by_one: OnceCell<Vec<Column<'a>>>,
    whole: Whole,
    /// The features that the batch's upserts set.
    gives: Features,
    /// The encoded times of a row that the batch overwrites completely. `None` if the batch lacks some features.
    times_of_whole: Option<Vec<u8>>,
    /// The inputs and result of the last computation of per-value times. Rows from the same job usually repeat them.
    last: RefCell<Option<(Turn, Vec<u8>)>>,
}

/// The inputs that determine a row's new per-value times: the event, the key's state, the row's newest event and the
/// reference to its old times. References can be compared, because no arena slot is reused within a batch.
type Turn = (Stamp, Standing, Option<Stamp>, Option<ArenaRef>);

impl<'a> Coming<'a> {
    fn new(plan: &LanePlan, whole: &Whole, batch: &'a RowBatch, rule: Rule, time_us: i64) -> Self {
        let gives = given(batch, whole);
        let times_of_whole = gives.contain(&whole.live).then(|| {
            let mut times = Vec::new();
            Times::of_one_event().write(whole, &mut times);
            times
        });
        let (columns, one_by_one) = (BatchColumns::new(plan, batch), OnceCell::new());
        let (whole, last) = (whole.clone(), RefCell::new(None));
        Self { batch, rule, time_us, columns, one_by_one, whole, gives, times_of_whole, last }
    }
}

/// The features that a batch's upserts set, without dropped ones.
fn given(batch: &RowBatch, whole: &Whole) -> Features {
    Features::of_each(&whole.live, batch.columns().iter().map(|column| column.feature.into()))
}

/// The old values that a new version no longer uses, each with the number of its dictionary.
pub(super) type Retired = Vec<(usize, ArenaRef)>;

impl GroupWriter {
    /// Whether the batch may need per-value event times, and the table has no column group for them yet.
    pub fn lacks_times(&self, batch: &RowBatch) -> bool {
        let is_partial = || !given(batch, &self.whole).contain(&self.whole.live);
        let updates = || (0..batch.rows()).any(|row| batch.op(row) == RowOp::Upsert);
        self.group.plan.times.is_none() && (!self.whole.know_all() || (is_partial() && updates()))
    }

    /// Applies the rows of a validated batch in order. Readers see each row change atomically, but not the whole batch.
    ///
    /// Returns the positions of the rows that newer events had fully superseded, and the number of events whose IDs
    /// could not be checked.
    pub fn apply(
        &mut self,
        space: &mut Space,
        batch: &RowBatch,
        time_us: i64,
        index: LogIndex,
        rule: Rule,
    ) -> (Vec<u32>, usize) {
        let hashes: Vec<u64> = (0..batch.rows()).map(|row| index_hash(space.seed, batch.key(row))).collect();
        self.changes.refine(depth_of(self.logical_bytes()));
        self.eras.begin_write(index, space.generation);
        self.stale = true;
        let group = self.group.clone();
        // A write that is spread over many partitions has few rows for each, so this initial prefetch often covers most
        // of them.
        hashes.iter().take(2 * AHEAD).for_each(|hash| self.index.prefetch(*hash));
        let coming = Coming::new(&group.plan, &self.whole, batch, rule, time_us);
        let (mut older, mut unchecked) = (Vec::new(), 0);
        if let Some(layout) = group.aggregates.as_deref() {
            (older, unchecked) = self.apply_events(space, (&group, layout), &coming, &hashes, index);
        } else {
            hashes.iter().take(AHEAD).enumerate().for_each(|(ahead, hash)| self.prefetch_rows(*hash, ahead));
            for (row, &hash) in hashes.iter().enumerate() {
                self.prefetch_ahead(&hashes, row);
                match self.apply_row(space, &group, &coming, (row, hash)) {
                    RowOutcome::Older => older.push(row as u32),
                    _ => self.changes.note(hash, index),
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
        let standing = self.index.find(hash, |_| true).map(|found| found.row);
        for row in standing.into_iter().chain(self.numbers.upcoming(ahead)) {
            self.group.prefetch_row(row);
            self.eras.prefetch(row);
        }
    }

    /// 1. Finds the current version and checks that the event is not older. Otherwise see [`TableWriter::apply_late`].
    /// 2. Builds the new version from the old values, or nulls, and the batch's values. Values are reduced to their
    ///    storage precision only here, so digests, storage and reads all see the reduced value.
    /// 3. Updates the digest and counts.
    /// 4. Stores the version under a free row number and publishes it.
    /// 5. Retires the old row number and the values that the new version no longer uses.
    #[inline(always)]
    fn apply_row(
        &mut self,
        space: &mut Space,
        group: &Group,
        coming: &Coming<'_>,
        (row, hash): (usize, u64),
    ) -> RowOutcome {
        let Coming { batch, rule, time_us, .. } = *coming;
        let (key, event) = (batch.key(row), (batch.event_time(row), batch.sequence(row)));
        let (definition, plan) = (&group.definition, &group.plan);
        let found = self.index.find(hash, |row| group.is_key(row, key, space.arena.shared()));
        let mut standing = Standing::Nothing;
        if let Some(found) = found {
            group.load(found.row, &mut self.old);
            let tombstone = self.old.tombstone(plan);
            // A tombstone past its retention counts as no row, whether or not it has been swept.
            let in_force = tombstone.is_none_or(|stamp_us| !definition.forgets_delete(stamp_us, time_us));
            let sequence = if planted!(TieIgnoresSequence) { event.1 } else { self.old.sequence() };
            if in_force && event < (self.old.event_time(), sequence) && !planted!(OlderEventWins) {
                return match (rule, tombstone) {
                    (Rule::ByValue, None) if !planted!(LateIsLost) => {
                        self.apply_late(space, group, coming, (row, hash), found)
                    }
                    _ => RowOutcome::Older,
                };
            }
            standing = match tombstone {
                None => Standing::Row,
                Some(_) if in_force => Standing::Tombstone,
                Some(_) => Standing::Nothing,
            };
        }
        let delete = batch.op(row) == RowOp::Delete;
        let stands = standing == Standing::Row;
        // Expired values must not reappear in a newer row, whether or not they have been swept. With per-value times,
        // reads hide them instead.
        let has_expired = rule == Rule::ByRow && stands && self.old.event_time() < definition.expired_before(time_us);
        let inherits = stands && !delete && !has_expired && !planted!(ForgetAbsent);
        let mut retired = Retired::new();
        if inherits {
            self.inherit(plan, &mut retired);
            if rule == Rule::ByRow {
                self.forget_expired(space, plan, definition.expired_before(time_us), &mut retired);
            }
        } else {
            self.new.clear(plan);
            self.set_key(space, key, found.is_some());
        }
        self.new.set_event(event.0, event.1);
        if stands && !inherits {
            retired.extend(self.old.values_apart(plan));
        }
        if delete {
            self.new.set_tombstone(plan, time_us);
        } else {
            let mut version = std::mem::take(&mut self.new);
            let torn = stands && planted!(TornRow);
            if !torn {
                coming.columns.set_fours(row, &mut version);
            }
            let mut new = version.set_values(plan);
            let columns = coming.columns.rest.iter().take(if torn { 1 } else { usize::MAX });
            columns.for_each(|column| self.set_column(space, &mut new, column, row, &mut retired));
            drop(new);
            self.new = version;
            if rule == Rule::ByValue {
                self.note_event(space, plan, coming, event, standing);
            }
        }
        self.replace(space, key, hash, found, retired);
        RowOutcome::Applied
    }

    /// Applies an event that is older than its row's newest one, to the features that no newer event has set. An upsert
    /// sets them and a delete clears them. Both record their event time, so that even older events cannot change these
    /// features.
    fn apply_late(
        &mut self,
        space: &mut Space,
        group: &Group,
        coming: &Coming<'_>,
        (row, hash): (usize, u64),
        found: Found,
    ) -> RowOutcome {
        let Coming { batch, whole, .. } = coming;
        let (plan, event) = (&group.plan, (batch.event_time(row), batch.sequence(row)));
        let mut times = self.times_of_old(space, plan, whole);
        let delete = batch.op(row) == RowOp::Delete;
        let open = times.open_to(if delete { &whole.live } else { &coming.gives }, event);
        if open.is_empty() {
            return RowOutcome::Older;
        }
        times.give(&open, event, Some((self.old.event_time(), self.old.sequence())), whole);
        let mut retired = Retired::new();
        self.inherit(plan, &mut retired);
        if delete {
            open.iter().for_each(|feature| self.forget(plan, feature, &mut retired));
        } else {
            let columns = coming.one_by_one.get_or_init(|| one_by_one(plan, batch));
            let mut version = std::mem::take(&mut self.new);
            let mut new = version.set_values(plan);
            for column in columns.iter().filter(|column| open.has(column.feature)) {
                self.set_column(space, &mut new, column, row, &mut retired);
            }
            drop(new);
            self.new = version;
        }
        times.write(whole, &mut self.times);
        self.set_times(space, plan);
        self.replace(space, batch.key(row), hash, Some(found), retired);
        RowOutcome::Applied
    }

    /// Initializes the new version from the old one, without dropped features and per-value times.
    fn inherit(&mut self, plan: &LanePlan, retired: &mut Retired) {
        self.new.copy_from(&self.old);
        plan.dropped.iter().for_each(|feature| self.forget(plan, (*feature).into(), retired));
        if let Some((place, times)) = plan.times.as_ref().zip(self.old.times(plan)) {
            retired.push((place.dictionary, times));
            self.new.put(plan, place, None);
        }
    }

    /// Clears a feature in the new version, as if it had never been written.
    fn forget(&mut self, plan: &LanePlan, feature: usize, retired: &mut Retired) {
        let place = &plan.features[feature];
        retired.extend(self.new.reference(plan, place).map(|reference| (place.dictionary, reference)));
        self.new.forget(plan, feature);
    }

    /// Clears the values older than `before`, for a new version that will have a single event time.
    fn forget_expired(&mut self, space: &Space, plan: &LanePlan, before: i64, retired: &mut Retired) {
        let Some(times) = self.old.times(plan) else { return };
        let (mut bytes, mut expired) = (Vec::new(), Vec::new());
        space.arena.shared().read(times, &mut bytes);
        let visit = |event: Option<Stamp>, run| expired.extend(event.filter(|event| event.0 < before).map(|_| run));
        visit_times(&bytes, plan.features.len(), visit).expect("it was made here, or checked");
        expired.into_iter().flatten().for_each(|feature| self.forget(plan, feature.into(), retired));
    }

    /// Copies one value from the batch into the new version.
    #[inline]
    fn set_column(
        &mut self,
        space: &mut Space,
        new: &mut SetValues<'_>,
        column: &Column<'_>,
        row: usize,
        retired: &mut Retired,
    ) {
        let Column { feature, place, ty, values } = column;
        retired.extend(new.reference(place).map(|reference| (place.dictionary, reference)));
        match values.value(row) {
            Some(bytes) if place.variable => {
                let reference = self.put_value(space, place.dictionary, bytes).0.to_le_bytes();
                new.set(*feature, place, Some(&reference));
            }
            // The batch uses an earlier schema, with a narrower type.
            Some(bytes) if *ty != place.ty => {
                let wide = widen(*ty, place.ty, bytes);
                if planted!(EarlierByPlace) {
                    let mut taken = [0; 8];
                    taken[..bytes.len()].copy_from_slice(bytes);
                    return new.set(*feature, place, Some(&taken[..place.width]));
                }
                new.set(*feature, place, Some(&wide));
            }
            Some(bytes) if let Some(storage) = place.storage => new.set_narrowed(*feature, place, storage, bytes),
            fixed_or_null => new.set(*feature, place, fixed_or_null),
        }
    }

    /// Sets the new version's per-value times after `event`, the row's newest, has set the batch's features.
    fn note_event(
        &mut self,
        space: &mut Space,
        plan: &LanePlan,
        coming: &Coming<'_>,
        event: Stamp,
        standing: Standing,
    ) {
        if let Some(times) = &coming.times_of_whole {
            self.times.clone_from(times);
            return self.set_times(space, plan);
        }
        let head = (standing != Standing::Nothing).then(|| (self.old.event_time(), self.old.sequence()));
        let said = if standing == Standing::Row { self.old.times(plan) } else { None };
        let (turn, mut last) = ((event, standing, head, said), coming.last.borrow_mut());
        if let Some((_, times)) = last.as_ref().filter(|(last, _)| *last == turn) {
            self.times.clone_from(times);
            return self.set_times(space, plan);
        }
        let whole = &coming.whole;
        let mut times = match standing {
            Standing::Nothing => Times::unwritten(whole),
            Standing::Tombstone => Times::of_one_event(),
            Standing::Row => self.times_of_old(space, plan, whole),
        };
        times.give(&coming.gives, event, head, whole);
        times.write(whole, &mut self.times);
        *last = Some((turn, self.times.clone()));
        self.set_times(space, plan);
    }

    fn times_of_old(&mut self, space: &Space, plan: &LanePlan, whole: &Whole) -> Times {
        self.times.clear();
        self.old.times(plan).into_iter().for_each(|times| space.arena.shared().read(times, &mut self.times));
        Times::read(&self.times, whole)
    }

    /// Stores the encoded times from `self.times` in the new version, which must have none yet.
    pub(super) fn set_times(&mut self, space: &mut Space, plan: &LanePlan) {
        if self.times.is_empty() {
            return;
        }
        let place = plan.times.as_ref().expect("the group has a place before a row needs it");
        let times = std::mem::take(&mut self.times);
        let reference = self.put_value(space, place.dictionary, &times).0.to_le_bytes();
        self.times = times;
        self.new.put(plan, place, Some(&reference));
    }

    /// Accounts for and publishes the new version, replacing the old one if there is one.
    pub(super) fn replace(
        &mut self,
        space: &mut Space,
        key: &[u8],
        hash: u64,
        found: Option<Found>,
        mut retired: Retired,
    ) {
        if self.next_state.is_some() {
            self.set_next_state(&mut retired);
        }
        if found.is_some() {
            self.account(space, key, Side::Old);
        }
        self.account(space, key, Side::New);
        self.publish(space, hash, found, self.eras.present());
        retired.into_iter().for_each(|(dictionary, reference)| self.retire_value(space, dictionary, reference));
    }
}

/// The state of a key when an event arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// No row, or a tombstone past its retention.
    Nothing,
    Tombstone,
    Row,
}
