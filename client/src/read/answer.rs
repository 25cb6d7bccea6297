//! The result of a read: columns in view order. Values are not copied out of the nodes' responses; a row is located
//! through its entity key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::expression::OutputColumn;
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::read::{ReplicaProgress, RowStatus, SubResponse, SubResponseHeader};
use stoa_protocol::row_block::{AnswerWriter, BlockLayout, SubResponseRows, parse_answer};
use stoa_protocol::timeline::TimelineId;
use stoa_protocol::widen::{widen, widens};
use stoa_protocol::{ErrorBody, FeatureType, LogIndex, PartitionId, Position, Value, text};

use crate::error::MatrixError;
use crate::read::matrix;
use crate::read::multi_get::ReadStats;
use crate::read::on_demand::{Computed, ON_DEMAND_GROUP, Pending, combined_status};
use crate::read::plan::{ColumnPlan, KeyPart, ViewPlan};
use crate::read::split::Split;

/// The status of one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ValueStatus {
    /// There is a value.
    Present,
    /// The entity has a row, without a value for this feature.
    Null,
    /// The group has no row for the entity, or part of its key is null.
    NotFound,
    /// The row is older than its feature group's TTL. A value may still be returned.
    Expired,
    /// The replica that responded may be staler than [`ReadOptions::level`](crate::ReadOptions) allows. Without a
    /// bound, it lags or has no quorum, and no healthy replica has answered. Its value, if it has one, is still returned.
    Stale,
    /// No replica answered within the deadline.
    Unavailable,
}

/// The answer to [`View::get`](crate::View::get).
///
/// While a schema change propagates, the rows of a feature group can come from partitions with different schema
/// versions. Each row has one version ([`ViewAnswer::schema_version`]). A column always has one type: if a feature was
/// widened after the view was opened, the column has the widest type in any response, and the client widens the other
/// values.
pub struct ViewAnswer {
    pub(crate) plan: Arc<ViewPlan>,
    split: Split,
    responses: Vec<Option<SubResponseRows>>,
    /// The column types of each group, if any is wider than in the plan.
    widened: Option<Vec<Vec<FeatureType>>>,
    rows: usize,
    stats: ReadStats,
    /// The positions and ages in each multi-partition response, sorted by partition. Built on the first call of `age`.
    progress: OnceLock<Vec<Vec<ReplicaProgress>>>,
    pub(crate) timeline: TimelineId,
    /// When the read began.
    pub(crate) started: BootTime,
    pub(crate) failure: Option<ErrorBody>,
    pub(crate) allows_partial: bool,
    pub(crate) computed: Option<Box<Computed>>,
    /// Set until the on-demand features are computed. Meanwhile `plan` includes the hidden features.
    pub(crate) pending: Option<Box<Pending>>,
}

/// One column of an answer.
#[derive(Clone, Copy)]
pub struct Column<'a> {
    answer: &'a ViewAnswer,
    at: usize,
}

impl ViewAnswer {
    pub(crate) fn new(
        plan: Arc<ViewPlan>,
        mut split: Split,
        mut responses: Vec<Option<SubResponseRows>>,
        rows: usize,
        stats: ReadStats,
    ) -> Self {
        assert_eq!(responses.len(), split.sections.len());
        split.choose_responses(&responses);
        let widened = widen_all(&plan, &split, &mut responses);
        Self {
            plan,
            split,
            responses,
            widened,
            rows,
            stats,
            progress: OnceLock::new(),
            timeline: TimelineId::NONE,
            started: BootTime(0),
            failure: None,
            allows_partial: false,
            computed: None,
            pending: None,
        }
    }

    /// The number of rows that were requested.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The columns, in view order: the stored features, then the on-demand features.
    pub fn columns(&self) -> impl ExactSizeIterator<Item = Column<'_>> {
        let on_demand = self.computed.as_ref().map_or(0, |computed| computed.columns.len());
        (0..self.plan.columns.len() + on_demand).map(|at| self.column_at(at))
    }

    /// A column by its name in the view.
    pub fn column(&self, name: &str) -> Option<Column<'_>> {
        let at = self.plan.columns.iter().position(|column| column.name == name);
        at.map(|at| self.column_at(at))
            .or_else(|| self.columns().skip(self.plan.columns.len()).find(|of| of.name() == name))
    }

    /// These columns as model input: Float32 in row-major order, with `missing` where there is no value. It is several
    /// times faster than reading value by value. Panics if a column belongs to another answer.
    ///
    /// # Errors
    /// If the answer is not [complete](Self::is_complete), unless the read allowed
    /// [partial](crate::ReadOptions::partial) results, or if a column is not an integer, a float or Bool.
    pub fn matrix(&self, columns: &[Column<'_>], missing: f32) -> Result<Vec<f32>, MatrixError> {
        if let Some(array) = columns.iter().find(|column| matches!(column.ty(), FeatureType::FixedArray { .. })) {
            return Err(matrix::unfit(array));
        }
        let mut matrix = Vec::new();
        self.append_matrix(columns, missing, &mut matrix).map(|_| matrix)
    }

    /// Like [`Self::matrix`], but appends to a buffer that can be reused, and expands a FixedArray to one column per
    /// item. Returns the number of values per row.
    ///
    /// # Errors
    /// As for [`Self::matrix`]. `out` is then unchanged.
    pub fn append_matrix(
        &self,
        columns: &[Column<'_>],
        missing: f32,
        out: &mut Vec<f32>,
    ) -> Result<usize, MatrixError> {
        if !self.allows_partial && !self.is_complete() {
            let cause = self.failure().map_or("the deadline has passed".to_owned(), ToString::to_string);
            return Err(MatrixError::Incomplete { cause });
        }
        for column in columns {
            assert!(std::ptr::eq(column.answer, self), "{} is a column of another answer", column.name());
        }
        matrix::append(self, columns, missing, out)
    }

    /// The full names of the groups that were read. Their indexes are the `group` of [`ViewAnswer::event_time`].
    /// A group whose features are all hidden is among them, although no column refers to it.
    ///
    /// On-demand features are in further groups named [`ON_DEMAND_GROUP`]. These have the worst status, latest event
    /// time and greatest age of the feature groups that the features use, and no schema version.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = &str> {
        let count = self.plan.groups.len() + self.computed.as_ref().map_or(0, |computed| computed.plan.groups.len());
        (0..count).map(|at| self.plan.groups.get(at).map_or(ON_DEMAND_GROUP, |group| &group.name))
    }

    /// The status of a row in a group, which is also that of each of its non-null values. Panics if an index is out of
    /// range.
    ///
    /// A row of a chained lookup is `Unavailable`, `Stale` or `Expired` also if one of its links is.
    #[inline]
    pub fn status(&self, row: usize, group: usize) -> ValueStatus {
        if let Some(used) = self.dependencies(group) {
            return combined_status(self, row, used);
        }
        if self.plan.groups[group].is_chained() { self.chained_status(row, group) } else { self.own_status(row, group) }
    }

    #[inline(never)]
    fn chained_status(&self, row: usize, group: usize) -> ValueStatus {
        let severity = |status| {
            [ValueStatus::Expired, ValueStatus::Stale, ValueStatus::Unavailable].iter().position(|of| *of == status)
        };
        let links = self.link_groups(row, group).map(|link| self.status(row, link));
        links.fold(
            self.own_status(row, group),
            |worst, link| if severity(link) > severity(worst) { link } else { worst },
        )
    }

    #[inline]
    fn own_status(&self, row: usize, group: usize) -> ValueStatus {
        self.response(row, group).map_or(ValueStatus::Unavailable, |(response, at)| status_in(response, at))
    }

    /// The event time of a row in a group, in microseconds since 1970-01-01T00:00:00Z. `None` if the row does not exist
    /// or no replica responded. Panics if an index is out of range.
    pub fn event_time(&self, row: usize, group: usize) -> Option<i64> {
        if let Some(used) = self.dependencies(group) {
            return used.iter().filter_map(|group| self.event_time(row, *group)).max();
        }
        let (response, at) = self.response(row, group)?;
        event_time_in(response, at)
    }

    /// The schema version of a row's values: the one that the view was opened with, or a later one. `None` if no
    /// replica responded. Panics if an index is out of range.
    pub fn schema_version(&self, row: usize, group: usize) -> Option<u32> {
        if self.dependencies(group).is_some() {
            return None;
        }
        Some(self.response(row, group)?.0.head.schema_version)
    }

    /// Whether every sub-request got a response, so that no value is `Unavailable`.
    pub fn is_complete(&self) -> bool {
        self.used_responses().all(|(_, answer)| answer.is_some())
    }

    /// Why values are `Unavailable`, if a cause other than the deadline is known.
    pub fn failure(&self) -> Option<&ErrorBody> {
        self.failure.as_ref()
    }

    /// An upper bound on the staleness of a row in a group. The row includes every write that was acknowledged this
    /// long before the replica read it, by the replica's clock. The response's transit time is not included.
    ///
    /// It is `None` if the replica does not know or did not respond, zero for a null key, and at least that of the
    /// links in a chained lookup. Panics if an index is out of range.
    pub fn age(&self, row: usize, group: usize) -> Option<Duration> {
        if let Some(used) = self.dependencies(group) {
            return used.iter().try_fold(Duration::ZERO, |age, group| Some(age.max(self.age(row, *group)?)));
        }
        let own = self.own_age(row, group)?;
        if self.plan.groups[group].is_chained() { self.chained_age(row, group, own) } else { Some(own) }
    }

    #[inline(never)]
    fn chained_age(&self, row: usize, group: usize, own: Duration) -> Option<Duration> {
        self.link_groups(row, group).try_fold(own, |age, link| Some(age.max(self.age(row, link)?)))
    }

    #[inline]
    fn own_age(&self, row: usize, group: usize) -> Option<Duration> {
        self.age_in(self.response(row, group)?.0, self.split.place(&self.plan, group, row))
    }

    /// The age of a row of `response`, by the index of its sub-request and its index within that.
    #[inline]
    pub(super) fn age_in(&self, response: &SubResponseRows, (sub_request, at): (usize, usize)) -> Option<Duration> {
        let head = &response.head;
        if !self.split.sections[sub_request].is_mixed {
            return head.age;
        }
        let sorted = |rows: &Option<SubResponseRows>| {
            let mut progress: Vec<ReplicaProgress> = rows.iter().flat_map(SubResponseRows::reaches).collect();
            progress.sort_unstable_by_key(|reach| reach.partition());
            progress
        };
        let progress = &self.progress.get_or_init(|| self.responses.iter().map(sorted).collect())[sub_request];
        let partition = self.split.partition_of(&self.plan, sub_request, at);
        progress.binary_search_by_key(&partition, |reach| reach.partition()).map_or(head.age, |at| progress[at].age())
    }

    /// The largest age of all rows. `None` if an age is unknown or a sub-request got no response.
    pub fn age_max(&self) -> Option<Duration> {
        let ages = self.used_responses().map(|(_, answer)| answer?.head.age);
        ages.reduce(|a, b| a.zip(b).map(|(a, b)| a.max(b))).unwrap_or(Some(Duration::ZERO))
    }

    /// Whether any row may be staler than the read allows, so that its values are `Stale`.
    pub fn is_stale(&self) -> bool {
        self.responses.iter().flatten().any(|response| response.head.stale)
    }

    /// A lower bound on the freshness of the answer: all rows of a partition are at least as new as its index in this
    /// position. Partitions with any missing response are omitted.
    pub fn position(&self) -> Position {
        self.fold_positions(|a, b| a.min(b), true)
    }

    /// For each partition, the highest index at which any row was read. A later read with this `at_least` sees nothing
    /// older than this answer, which gives a session monotonic reads.
    pub fn newest_position(&self) -> Position {
        self.fold_positions(|a, b| a.max(b), false)
    }

    /// The value of `now()` in the on-demand features, in microseconds since 1970, if they use it or the caller set it.
    pub fn now_us(&self) -> Option<i64> {
        self.computed.as_ref()?.now_us
    }

    /// The request counts and duration of the read.
    pub fn stats(&self) -> ReadStats {
        self.stats
    }

    pub(crate) fn column_at(&self, at: usize) -> Column<'_> {
        Column { answer: self, at }
    }

    pub(crate) fn stored_groups(&self) -> usize {
        self.plan.groups.len()
    }

    /// The groups that a row's key came from. Empty if the caller passed a null, because no link could change the
    /// result.
    fn link_groups(&self, row: usize, group: usize) -> impl Iterator<Item = usize> {
        let group = &self.plan.groups[group];
        let key = if self.split.has_null_key(group, row) { &[] } else { group.key() };
        key.iter().filter_map(KeyPart::link).map(|link| link.group)
    }

    /// The stored groups behind a group of on-demand features. `None` for a stored group.
    #[inline]
    fn dependencies(&self, group: usize) -> Option<&BTreeSet<usize>> {
        group.checked_sub(self.plan.groups.len()).map(|at| &self.computed().plan.groups[at])
    }

    #[cold]
    fn computed(&self) -> &Computed {
        self.computed.as_ref().expect("an index beyond the stored features is of an on-demand feature")
    }

    /// The sub-requests that supply the answer's rows, each with its response if it got one.
    fn used_responses(&self) -> impl Iterator<Item = (usize, Option<&SubResponseRows>)> {
        self.responses.iter().map(Option::as_ref).enumerate().filter(|(at, _)| !self.split.sections[*at].is_replaced)
    }

    fn fold_positions(&self, fold: impl Fn(LogIndex, LogIndex) -> LogIndex, complete_only: bool) -> Position {
        let (mut places, mut missing) = (BTreeMap::new(), BTreeSet::<PartitionId>::new());
        for (at, answer) in self.used_responses() {
            let asked = &self.split.sections[at];
            let Some(answer) = answer else {
                let keys = 0..self.split.keys_of(&self.plan, at).len();
                missing.extend(keys.filter(|_| complete_only).map(|key| self.split.partition_of(&self.plan, at, key)));
                continue;
            };
            let set = self.plan.entities[self.plan.groups[asked.group].entity].set;
            let own = (!asked.is_mixed).then_some((asked.partition, answer.head.applied));
            for (partition, applied) in answer.reaches().map(|reach| (reach.partition(), reach.applied())).chain(own) {
                let index =
                    places.entry((set, partition, self.timeline.label(answer.head.incarnation))).or_insert(applied);
                *index = fold(*index, applied);
            }
        }
        let mut position = Position::new();
        for ((set, partition, incarnation), index) in places {
            if !missing.contains(&partition) {
                position.raise(PartitionPosition { set, incarnation, partition, index });
            }
        }
        position
    }

    /// Every sub-request by its index, with `None` for those that have no rows of this group.
    pub(crate) fn responses_of(&self, group: usize) -> impl Iterator<Item = Option<&SubResponseRows>> {
        let all = self.responses.iter().zip(&self.split.sections);
        all.map(move |(rows, asked)| rows.as_ref().filter(|_| asked.group == group && !asked.is_replaced))
    }

    /// Calls `map` for each row, with the index of its sub-request and its index within that.
    #[inline]
    pub(crate) fn map_places<V>(&self, group: usize, map: impl Fn((usize, usize)) -> V) -> Vec<V> {
        self.split.map_places(&self.plan, group, map)
    }

    #[inline]
    pub(crate) fn response(&self, row: usize, group: usize) -> Option<(&SubResponseRows, usize)> {
        assert!(row < self.rows, "row {row} of {}", self.rows);
        let (sub_request, at) = self.split.place(&self.plan, group, row);
        self.response_to(sub_request).map(|answer| (answer, at))
    }

    #[inline]
    pub(super) fn response_to(&self, sub_request: usize) -> Option<&SubResponseRows> {
        self.responses[sub_request].as_ref()
    }
}

#[inline]
pub(super) fn status_in(response: &SubResponseRows, at: usize) -> ValueStatus {
    match response.status(at) {
        _ if response.head.stale => ValueStatus::Stale,
        RowStatus::Found => ValueStatus::Present,
        RowStatus::NotFound => ValueStatus::NotFound,
        RowStatus::Expired => ValueStatus::Expired,
    }
}

#[inline]
pub(super) fn event_time_in(response: &SubResponseRows, at: usize) -> Option<i64> {
    (response.status(at) != RowStatus::NotFound).then(|| response.event_time(at))
}

/// Converts each column to its widest type in any response. Returns the types, unless all responses have the plan's
/// schema.
fn widen_all(
    plan: &ViewPlan,
    split: &Split,
    responses: &mut [Option<SubResponseRows>],
) -> Option<Vec<Vec<FeatureType>>> {
    let group_of = |at: usize| split.sections[at].group;
    let is_newer = |(at, response): (usize, &Option<SubResponseRows>)| {
        response.as_ref().is_some_and(|rows| rows.head.schema_version > plan.groups[group_of(at)].schema_version)
    };
    if !responses.iter().enumerate().any(is_newer) {
        return None; // the usual case
    }
    let mut types: Vec<Vec<FeatureType>> = plan.groups.iter().map(|group| group.types.clone()).collect();
    for (at, rows) in responses.iter().enumerate().filter_map(|(at, rows)| Some((at, rows.as_ref()?))) {
        for (widest, ty) in types[group_of(at)].iter_mut().zip(rows.types()) {
            if widens(*widest, ty) {
                *widest = ty;
            }
        }
    }
    for (at, response) in responses.iter_mut().enumerate() {
        let wanted = &types[group_of(at)];
        if let Some(rows) = response.as_mut().filter(|rows| !rows.types().eq(wanted.iter().copied())) {
            *rows = widen_response(rows, wanted);
        }
    }
    Some(types)
}

/// Re-encodes the rows of a response with wider column types.
fn widen_response(rows: &SubResponseRows, types: &[FeatureType]) -> SubResponseRows {
    let layout = BlockLayout::packed(types.iter().copied());
    let mut answer = AnswerWriter::new(1);
    let (number, mut block) = answer.block(&layout, rows.rows());
    for row in 0..rows.rows() {
        block.set_status(row, rows.status(row), rows.event_time(row));
        for (column, (from, to)) in rows.types().zip(types).enumerate() {
            match rows.value(column, row) {
                Some(value) if from == *to => block.set_value(row, column, value),
                Some(value) => block.set_value(row, column, &widen(from, *to, value)),
                None => {}
            }
        }
    }
    block.finish();
    let head = SubResponseHeader { block: number, first_row: 0, ..rows.head };
    let parsed = parse_answer(answer.finish(&[SubResponse::Mixed(head, rows.reaches().collect())]).into_body().into());
    parsed.expect("what was just written").remove(0).expect("it was written as rows")
}

/// All accessors panic if the row is out of range.
impl<'a> Column<'a> {
    /// Its name in the view.
    pub fn name(&self) -> &'a str {
        &self.plan().name
    }

    /// Its type: the one in the view's plan, or a wider one if the feature was widened after the view was opened.
    #[inline]
    pub fn ty(&self) -> FeatureType {
        let Some(plan) = self.answer.plan.columns.get(self.at) else { return self.plan().ty };
        self.answer.widened.as_ref().map_or(plan.ty, |types| types[plan.group][plan.place])
    }

    /// The index of its group in [`ViewAnswer::groups`].
    pub fn group(&self) -> usize {
        self.plan().group
    }

    /// Its index among the columns of its group.
    pub(crate) fn place(&self) -> usize {
        self.answer.plan.columns[self.at].place
    }

    /// The status of a row's value.
    pub fn status(&self, row: usize) -> ValueStatus {
        match self.answer.status(row, self.group()) {
            ValueStatus::Present if self.value(row).is_none() => ValueStatus::Null,
            status => status,
        }
    }

    /// The little-endian bytes of a row's value, if it has one.
    #[inline]
    pub fn value(&self, row: usize) -> Option<&'a [u8]> {
        if let Some(values) = self.computed() {
            return values.value(row);
        }
        let (response, column, at) = self.find(row)?;
        if response.status(at) == RowStatus::NotFound { None } else { response.value(column, at) }
    }

    /// A Float32.
    #[inline]
    pub fn f32(&self, row: usize) -> Option<f32> {
        let bytes = self.value_of(row, |ty| ty == FeatureType::Float32)?;
        Some(f32::from_le_bytes(bytes.try_into().ok()?))
    }

    /// A Float32 or Float64.
    pub fn f64(&self, row: usize) -> Option<f64> {
        match self.ty() {
            FeatureType::Float64 => Some(f64::from_le_bytes(self.value(row)?.try_into().ok()?)),
            _ => self.f32(row).map(f64::from),
        }
    }

    /// An integer of any width, a Date in days, or a Timestamp in microseconds.
    pub fn i64(&self, row: usize) -> Option<i64> {
        use FeatureType as T;
        let bytes = self.value(row)?;
        match self.ty() {
            T::Int8 => Some(i64::from(i8::from_le_bytes(bytes.try_into().ok()?))),
            T::Int16 => Some(i64::from(i16::from_le_bytes(bytes.try_into().ok()?))),
            T::Int32 | T::Date => Some(i64::from(i32::from_le_bytes(bytes.try_into().ok()?))),
            T::Int64 | T::Timestamp => Some(i64::from_le_bytes(bytes.try_into().ok()?)),
            _ => None,
        }
    }

    /// A Bool.
    pub fn bool(&self, row: usize) -> Option<bool> {
        self.value_of(row, |ty| ty == FeatureType::Bool).map(|bytes| bytes == [1])
    }

    /// The text of a String or Json.
    pub fn str(&self, row: usize) -> Option<&'a str> {
        let bytes = self.value_of(row, |ty| matches!(ty, FeatureType::String | FeatureType::Json))?;
        std::str::from_utf8(bytes).ok()
    }

    /// The items of a FixedArray of Float32.
    pub fn f32_array(&self, row: usize) -> Option<impl ExactSizeIterator<Item = f32> + 'a> {
        let bytes = self.value_of(row, |ty| matches!(ty, FeatureType::FixedArray { .. }))?;
        Some(bytes.as_chunks().0.iter().map(|b| f32::from_le_bytes(*b)))
    }

    /// An owned copy of the value, or `Null` if there is none.
    pub fn to_value(&self, row: usize) -> Value {
        let value = self.value(row).map(|bytes| Value::decode(self.ty(), bytes));
        value.map_or(Value::Null, |value| value.expect("answers are checked when they come"))
    }

    /// The value formatted for people, such as 19.99 or 2026-12-24, if there is one.
    pub fn text(&self, row: usize) -> Option<String> {
        self.value(row).map(|_| text::value(self.ty(), &self.to_value(row)))
    }

    /// The values, if it is an on-demand feature. For stored features this test replaces a bounds check.
    #[inline]
    pub(crate) fn computed(&self) -> Option<&'a OutputColumn> {
        self.at.checked_sub(self.answer.plan.columns.len()).map(|at| &self.answer.computed().columns[at])
    }

    #[inline]
    fn plan(&self) -> &'a ColumnPlan {
        let stored = &self.answer.plan.columns;
        stored.get(self.at).unwrap_or_else(|| &self.answer.computed().plan.columns[self.at - stored.len()])
    }

    #[inline]
    fn value_of(&self, row: usize, wanted: impl Fn(FeatureType) -> bool) -> Option<&'a [u8]> {
        if wanted(self.ty()) { self.value(row) } else { None }
    }

    #[inline]
    fn find(&self, row: usize) -> Option<(&'a SubResponseRows, usize, usize)> {
        let plan = &self.answer.plan.columns[self.at];
        let (response, at) = self.answer.response(row, plan.group)?;
        Some((response, plan.place, at))
    }
}
