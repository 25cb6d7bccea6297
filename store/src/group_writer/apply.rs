//! How a row of a batch becomes a version.

mod events;

use std::cell::{OnceCell, RefCell};

use stoa_planted::planted;
use stoa_protocol::message::RowOutcome;
use stoa_protocol::widen::widen;
use stoa_protocol::{LogIndex, RowBatch, RowOp};

use super::{GroupWriter, Side};
use crate::arena::ArenaRef;
use crate::batch_columns::{BatchColumns, Column, one_by_one};
use crate::group::Group;
use crate::index::{Found, index_hash};
use crate::lane_plan::LanePlan;
use crate::row::SetValues;
use crate::snapshot::depth_of;
use crate::space::Space;
use crate::times::{Features, Stamp, Times, Whole, visit_times};

/// How many rows ahead apply asks for index and lanes.
const AHEAD: usize = 8;

/// By which rule a command is applied: the one under which it was logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    /// Of each feature the newest event stands that gives it something. Since cluster version 5.
    ByValue,
    /// An event that is older than its row changes nothing, and a newer one makes all of the row as new as itself.
    ByRow,
}

/// A batch on its way into the rows of a group.
struct Coming<'a> {
    batch: &'a RowBatch,
    rule: Rule,
    time_us: i64,
    columns: BatchColumns<'a>,
    /// The same columns for events that come late, which may give a row some of their values alone.
    one_by_one: OnceCell<Vec<Column<'a>>>,
    whole: Whole,
    /// The features that its updates give something.
    gives: Features,
    /// What a row says of its times that is written whole by it; `None` if none is.
    times_of_whole: Option<Vec<u8>>,
    /// What the last row has come to say of its times, and from where: rows of one job as a rule all do the same.
    last: RefCell<Option<(Turn, Vec<u8>)>>,
}

/// What decides of the times of a row that an event of a batch is given to: the event, what there is, its newest event, and where it
/// says its times. No slot of the arena is used again within a batch.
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

/// The features that the updates of a batch give something, without those that were dropped.
fn given(batch: &RowBatch, whole: &Whole) -> Features {
    Features::of_each(&whole.live, batch.columns().iter().map(|column| column.feature.into()))
}

/// Values that a new version does not have, each behind the place of its dictionary.
pub(super) type Retired = Vec<(usize, ArenaRef)>;

impl GroupWriter {
    /// Whether rows of a batch may have to say when their values were written, and the group has no place for that.
    pub fn lacks_times(&self, batch: &RowBatch) -> bool {
        let is_partial = || !given(batch, &self.whole).contain(&self.whole.live);
        let updates = || (0..batch.rows()).any(|row| batch.op(row) == RowOp::Upsert);
        self.group.plan.times.is_none() && (!self.whole.know_all() || (is_partial() && updates()))
    }

    /// Applies the rows of a batch that fits the group, in their order; gives the places of those that changed nothing, as what
    /// was there is newer. Readers see each row change at once, and the rows of a batch one after the other.
    /// Also returns the number of events whose IDs could not be checked.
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
        // Spread over many partitions a batch has few rows for each: the first ones are most of them.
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

    /// Asks for the row that a hash most likely leads to, and for the place of its new version, so many rows ahead.
    fn prefetch_rows(&self, hash: u64, ahead: usize) {
        let standing = self.index.find(hash, |_| true).map(|found| found.row);
        for row in standing.into_iter().chain(self.numbers.upcoming(ahead)) {
            self.group.prefetch_row(row);
            self.eras.prefetch(row);
        }
    }

    /// 1. Finds the version that stands and decides whether the event is newer. If not, see [`GroupWriter::apply_late`].
    /// 2. Builds the new version beside it: the old values or nulls, and over them the values of the batch. Here, and here alone, a
    ///    value is narrowed to its feature's storage: what is accounted for, stored and read from now on is what has become of it.
    /// 3. Accounts for the change.
    /// 4. Writes it to a free row number and publishes that.
    /// 5. Takes the old row number, and the values that the new version does not have, out of use.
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
            // A tombstone past the late horizon counts as no row at all, whether it has been swept or not.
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
        // What has expired does not come back as part of a newer row, whether it has been swept or not. Where values have times
        // of their own, reads see to that.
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

    /// An event that is older than the newest of its row gives the row what nothing newer has given it: an update its values of
    /// features that were not written since, a delete nothing. Either is remembered, so that what is older still changes none of
    /// these features.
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

    /// Begins the new version as what the old one says, without features that were dropped and without its times.
    fn inherit(&mut self, plan: &LanePlan, retired: &mut Retired) {
        self.new.copy_from(&self.old);
        plan.dropped.iter().for_each(|feature| self.forget(plan, (*feature).into(), retired));
        if let Some((place, times)) = plan.times.as_ref().zip(self.old.times(plan)) {
            retired.push((place.dictionary, times));
            self.new.put(plan, place, None);
        }
    }

    /// Takes all away that the new version has of a feature.
    fn forget(&mut self, plan: &LanePlan, feature: usize, retired: &mut Retired) {
        let place = &plan.features[feature];
        retired.extend(self.new.reference(plan, place).map(|reference| (place.dictionary, reference)));
        self.new.forget(plan, feature);
    }

    /// Takes away what is older than `before`, of a new version that is to have one time for all.
    fn forget_expired(&mut self, space: &Space, plan: &LanePlan, before: i64, retired: &mut Retired) {
        let Some(times) = self.old.times(plan) else { return };
        let (mut bytes, mut expired) = (Vec::new(), Vec::new());
        space.arena.shared().read(times, &mut bytes);
        let visit = |event: Option<Stamp>, run| expired.extend(event.filter(|event| event.0 < before).map(|_| run));
        visit_times(&bytes, plan.features.len(), visit).expect("it was made here, or checked");
        expired.into_iter().flatten().for_each(|feature| self.forget(plan, feature.into(), retired));
    }

    /// Sets what the new version has of a feature to what a row of a batch gives it.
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
            // The batch is of an earlier schema.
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

    /// Lets the new version say when its values were written, of which an event has given some that is the newest of the row.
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

    /// Gives the new version, which has none, the times that were written last.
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

    /// Puts the new version in the place of the old one, or of nothing.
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

/// What there is of a key when an event comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// Nothing, or a tombstone that is past its time.
    Nothing,
    Tombstone,
    Row,
}
