//! The entry points for reads, which run on any thread concurrently with the writer.

use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use stoa_planted::planted;
use stoa_protocol::aggregate::Layout;
use stoa_protocol::key::{KeyBlock, KeyRange};
use stoa_protocol::message::DigestAnswer;
use stoa_protocol::read::{Projection, SubResponse, SubResponseHeader};
use stoa_protocol::row_block::{AnswerWriter, SubResponseRows, parse_answer};
use stoa_protocol::row_count::CountPage;
use stoa_protocol::types::Width;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, LogIndex, RowBatch, RowOp};

use super::gather::Target;
use super::projector::Projector;
use super::sweep::SweepEstimate;
use super::{gather, projector, sweep};
use crate::command::purge::PurgeMark;
use crate::index::index_hash;
use crate::layout::digest::STATE_DIGEST_ID;
use crate::memory::epochs::{Epochs, Guard};
use crate::memory::prefetch::prefetch;
use crate::memory::report::MemoryReport;
use crate::table::Table;
use crate::table::list::{TableEntry, TableList};
use crate::table::mapped::Lookup;
use crate::table::shared::SharedState;
use crate::table::writer::row_logical_bytes;

/// Reads one partition. Row reads take no lock and never wait for the writer. Clone it for each thread.
pub struct PartitionReader {
    pub(crate) shared: Arc<SharedState>,
    /// The reader slot to try first, so that threads do not share a cache line.
    pub(crate) preferred_slot: usize,
}

impl Clone for PartitionReader {
    fn clone(&self) -> Self {
        Self::new(self.shared.clone())
    }
}

impl PartitionReader {
    pub(crate) fn new(shared: Arc<SharedState>) -> Self {
        Self { preferred_slot: shared.epochs.preferred_slot(), shared }
    }

    /// Reads keys from this partition alone, at the partition time in its log. Each row is read atomically and is at
    /// least as new as the index in the response. A deleted row is not found. Use [`read_sub_requests`] for several
    /// partitions or a more current time.
    ///
    /// # Errors
    /// See [`read_sub_requests`].
    pub fn read(
        &self,
        projection: &Projection,
        keys: &KeyBlock,
        at_least: LogIndex,
    ) -> Result<SubResponseRows, ErrorBody> {
        let source =
            SubRequestSource { reader: self, at_least, time_us: self.time_us(), keys: keys.range(0, keys.len()) };
        let mut answer = AnswerWriter::new(1);
        let result = read_sub_requests(projection, &[source], &mut answer).remove(0);
        let result = result.map_or_else(SubResponse::Failed, SubResponse::Rows);
        parse_answer(answer.finish(&[result]).into_body().into()).expect("what was just written").remove(0)
    }

    /// Tells everything that caches a reader of this partition that another instance has replaced it.
    pub fn supersede(&self) {
        self.shared.superseded.store(true, Ordering::Release);
    }

    /// Whether the partition has not been [superseded](Self::supersede).
    #[inline]
    pub fn is_current(&self) -> bool {
        !self.shared.superseded.load(Ordering::Acquire)
    }

    /// The index of the last command that reads are guaranteed to see.
    #[inline]
    pub fn applied(&self) -> LogIndex {
        LogIndex(self.shared.applied.load(Ordering::Acquire))
    }

    /// The log index from which the partition rejects writes because of a split or merge.
    #[inline]
    pub fn sealed(&self) -> Option<LogIndex> {
        Some(LogIndex(self.shared.sealed.load(Ordering::Acquire))).filter(|index| index.0 > 0)
    }

    /// The log index from which the targets of its split or merge may accept writes. If called after
    /// [`applied`](Self::applied), the result is at least as new.
    #[inline]
    pub fn retired(&self) -> Option<LogIndex> {
        Some(LogIndex(self.shared.retired.load(Ordering::Acquire))).filter(|index| index.0 > 0)
    }

    /// For the target of a split or merge, the log index at which it had received all rows from its sources.
    #[inline]
    pub fn opened(&self) -> Option<LogIndex> {
        Some(LogIndex(self.shared.opened.load(Ordering::Acquire))).filter(|index| index.0 > 0)
    }

    /// The ID of the split or merge that this partition is a source of, according to its log.
    pub fn repartition_id(&self) -> Option<u64> {
        self.shared.published().source_of
    }

    /// The last purge that has been applied.
    pub fn purge_mark(&self) -> PurgeMark {
        self.shared.published().purge
    }

    /// The partition time: the largest timestamp in the log so far, in microseconds since 1970, or `i64::MIN` before
    /// the first. It is only as recent as the last command, so the node may have to advance it.
    pub fn time_us(&self) -> i64 {
        self.shared.time_us.load(Ordering::Acquire)
    }

    /// Counts what a sweep at `time_us` would remove, starting at `first_hash`, until at least `rows_max` rows have
    /// been examined. It reads only the headers of hydrated rows. Returns `None` if the feature group is unknown.
    pub fn estimate_sweep(
        &self,
        group: FeatureGroupId,
        first_hash: u64,
        rows_max: usize,
        time_us: i64,
    ) -> Option<SweepEstimate> {
        let guard = self.shared.epochs.pin(self.preferred_slot);
        let table = self.shared.tables.load(&guard).get(&group)?;
        Some(sweep::estimate(table, &guard, first_hash, rows_max, |rows| table.removable(rows, time_us).count()))
    }

    /// Examines about `rows_max` rows in memory from `first_hash` on, and counts those with an event time in
    /// `events_us` and, unless `features` is empty, a value for one of those. Also returns the hash to continue from,
    /// if any.
    pub fn count_rows(
        &self,
        group: FeatureGroupId,
        events_us: RangeInclusive<i64>,
        features: &[u16],
        first_hash: u64,
        rows_max: usize,
    ) -> CountPage {
        let guard = self.shared.epochs.pin(self.preferred_slot);
        let Some(table) = self.shared.tables.load(&guard).get(&group) else { return (0, None) };
        let wanted = |event_us, deleted_us: Option<i64>| deleted_us.is_none() && events_us.contains(&event_us);
        let count = |rows: &[u32]| {
            let mut version = crate::layout::row::RowBuffer::default();
            let has_value = |row: &u32| {
                table.load(*row, &mut version);
                let mut known = features.iter().map(|at| usize::from(*at)).filter(|at| *at < table.plan.features.len());
                known.any(|at| version.has_value(&table.plan, at))
            };
            let rows = table.filter_by_time(rows, wanted);
            if features.is_empty() { rows.count() } else { rows.filter(has_value).count() }
        };
        let estimate = sweep::estimate(table, &guard, first_hash, rows_max, count);
        (estimate.removable as u64, estimate.last_hash.checked_add(1))
    }

    /// Whether the partition has received the definition of a feature group.
    pub fn has_group(&self, group: FeatureGroupId) -> bool {
        let guard = self.shared.epochs.pin(self.preferred_slot);
        self.shared.tables.load(&guard).get(&group).is_some()
    }

    /// Whether some rows of a feature group are still only in the snapshot that the partition was restored from.
    #[inline]
    pub fn is_hydrating(&self, group: FeatureGroupId) -> bool {
        self.shared.has_mapped_rows.load(Ordering::Acquire) && self.has_mapped_rows(group)
    }

    fn has_mapped_rows(&self, group: FeatureGroupId) -> bool {
        let guard = self.shared.epochs.pin(self.preferred_slot);
        self.shared.tables.load(&guard).get(&group).is_some_and(|table| table.mapped.is_some())
    }

    /// Rows and tombstones of the restored snapshot that hydration has not reached.
    pub fn rows_to_hydrate(&self) -> u64 {
        self.shared.published().rows_to_hydrate
    }

    /// The digests at one point between two commands. Feature group ID 0 stands for the sessions, definitions and time.
    pub fn digest(&self) -> DigestAnswer {
        let published = self.shared.published();
        let groups = published.groups.iter().map(|(id, group)| (*id, group.digest));
        DigestAnswer {
            applied: published.applied,
            groups: std::iter::once((STATE_DIGEST_ID, published.state_digest)).chain(groups).collect(),
            rows: published.memory.rows,
        }
    }

    /// The number of rows in all feature groups after the last command, without tombstones.
    pub fn rows(&self) -> u64 {
        self.shared.published().memory.rows
    }

    /// The number of tracked writer sessions after the last command.
    pub fn sessions(&self) -> usize {
        self.shared.published().sessions
    }

    /// Whether each project has its own writer sessions.
    pub fn separates_sessions(&self) -> bool {
        self.shared.published().separates_sessions
    }

    /// The memory usage after the last command.
    pub fn memory(&self) -> MemoryReport {
        self.shared.published().memory
    }

    /// The memory usage after the last command, in total (as in [`PartitionReader::memory`]) and by feature group.
    /// Shared memory appears only in the total.
    pub fn memory_by_group(&self) -> (MemoryReport, Vec<(FeatureGroupId, MemoryReport)>) {
        let published = self.shared.published();
        (published.memory, published.groups.iter().map(|(id, group)| (*id, group.memory)).collect())
    }

    /// Whether memory can be reclaimed. If no commands arrive, call
    /// [`Partition::compact_memory`](crate::Partition::compact_memory).
    pub fn needs_compaction(&self) -> bool {
        self.shared.needs_compaction.load(Ordering::Relaxed)
    }

    /// The limit on the partition's logical size, if any.
    pub fn logical_bytes_max(&self) -> Option<u64> {
        self.shared.logical_bytes_max
    }

    /// Checks that a batch fits within the logical size limit. The leader calls this before it proposes. New rows and
    /// all variable-length values count as growth. A batch of only deletes is always admitted, because deletes free
    /// space.
    pub fn admits(&self, batch: &RowBatch) -> Result<(), ErrorBody> {
        let shared = &*self.shared;
        let Some(limit) = shared.logical_bytes_max else {
            return Ok(());
        };
        if (0..batch.rows()).all(|row| batch.op(row) == RowOp::Delete) {
            return Ok(());
        }
        let guard = shared.epochs.pin(0);
        let Some(table) = shared.tables.load(&guard).get(&batch.group()) else {
            let message = format!("the partition has not received the schema of feature group {} yet", batch.group());
            return Err(ErrorBody::new(ErrorCode::SchemaNotReady, message));
        };
        let row_bytes = row_logical_bytes(&table.definition);
        let used = shared.logical_bytes.load(Ordering::Relaxed);
        let mut growth = state_growth_max(table.aggregates.as_deref(), batch);
        // Far from the limit, an upper bound is enough and no key has to be looked up.
        if used.saturating_add(growth + growth_max(&table.definition, batch)) <= limit {
            return Ok(());
        }
        let index = table.index.view(&guard);
        for row in 0..batch.rows() {
            let key = batch.key(row);
            let hash = index_hash(shared.seed, key);
            let is_key = |row| table.is_key(row, key, &shared.arena);
            let is_hydrating =
                || table.mapped.as_ref().is_some_and(|mapped| matches!(mapped.lookup(hash, key), Ok(Lookup::Row(_))));
            if index.segment(hash).find(hash, is_key).is_none() && !is_hydrating() {
                growth += row_bytes + key.len() as u64;
            }
            for (at, column) in batch.columns().iter().enumerate() {
                let dropped =
                    table.plan.features.get(usize::from(column.feature)).is_some_and(|address| address.dropped);
                if column.ty.width() == Width::Variable && !dropped {
                    growth += batch.value(at, row).map_or(0, |value| value.len() as u64);
                }
            }
        }
        if used.saturating_add(growth) <= limit {
            return Ok(());
        }
        let message = format!(
            "the partition holds {used} of {limit} logical bytes and the batch may add {growth}: delete rows, raise \
             the limit or add partitions; reads are not affected"
        );
        Err(ErrorBody::new(ErrorCode::TooLarge, message))
    }

    /// Whether a batch fits within the logical size limit if all its rows are new. The partition need not know the
    /// feature group yet.
    pub fn has_room_for_new(&self, group: &FeatureGroup, batch: &RowBatch) -> bool {
        let used = self.shared.logical_bytes.load(Ordering::Relaxed);
        self.shared.logical_bytes_max.is_none_or(|limit| {
            let layout = Layout::new(&group.features).ok().flatten();
            used.saturating_add(growth_max(group, batch) + state_growth_max(layout.as_ref(), batch)) <= limit
        })
    }
}

/// One sub-request of a multi-get: the keys to read from one partition.
#[derive(Clone, Copy)]
pub struct SubRequestSource<'a> {
    /// The partition.
    pub reader: &'a PartitionReader,
    /// The response must reflect at least this log index.
    pub at_least: LogIndex,
    /// The partition time by which rows expire, in microseconds since 1970.
    pub time_us: i64,
    /// Canonical keys.
    pub keys: KeyRange<'a>,
}

/// Serves sub-requests with the same projection, for any partitions. The rows go into one response block per layout
/// plan, usually just one. Each row is read atomically and is at least as new as the index in its sub-request's result.
/// A deleted row is not found. A row past its TTL is marked as expired, and keeps its last values if the feature group
/// says so.
///
/// A sub-request with an older schema version is served, because feature numbers never change. The response uses the
/// types of the partition's current schema, and reports that schema's version.
///
/// # Errors
/// Each sub-request fails on its own:
/// - [`ErrorCode::NotCaughtUp`]: the requested index has not been applied.
/// - [`ErrorCode::SchemaNotReady`]: the partition has not received the feature group or schema version.
/// - [`ErrorCode::NotFound`]: a feature does not exist or was dropped.
/// - [`ErrorCode::BadKey`]: a key is malformed.
/// - [`ErrorCode::TooLarge`]: the response would not fit in a frame.
/// - [`ErrorCode::NotReady`]: schemas changed repeatedly during the read.
/// - [`ErrorCode::ReplicaOut`]: a row is still in the snapshot that the partition was restored from, which is corrupt.
pub fn read_sub_requests(
    projection: &Projection,
    sources: &[SubRequestSource<'_>],
    answer: &mut AnswerWriter,
) -> Vec<Result<SubResponseHeader, ErrorBody>> {
    for _ in 0..SCHEMA_CHANGES_MAX {
        if let Some(results) = read_under_one_schema(projection, sources, answer) {
            return results;
        }
    }
    let changed = ErrorBody::new(ErrorCode::NotReady, "the schema changed during the read");
    vec![Err(changed); sources.len()]
}

/// The number of attempts that schema changes may invalidate before a read fails. Schema changes are manual, so they
/// are rare.
const SCHEMA_CHANGES_MAX: usize = 4;

/// Reads all sub-requests, each with its partition's schema. Returns `None` if a schema changed meanwhile, because a
/// row written with the new schema may have values where the old plan does not look. The schema is published before any
/// such row, so one check at the end is enough. The blocks of a failed attempt stay in the response, but no result
/// refers to them.
fn read_under_one_schema(
    projection: &Projection,
    sources: &[SubRequestSource<'_>],
    answer: &mut AnswerWriter,
) -> Option<Vec<Result<SubResponseHeader, ErrorBody>>> {
    let guards = ReadGuards::pin(sources);
    let before: Vec<_> = guards.schemas(sources).collect();
    if sources.len() > 1 {
        prefetch_tables(
            sources.iter().enumerate().map(|(at, source)| (&*source.reader.shared, guards.of(at))),
            projection.group,
        );
    }
    let mut last_checked = None;
    let mut results = Vec::with_capacity(sources.len());
    let mut batches: Vec<PlanBatch<'_>> = Vec::with_capacity(1);
    for (at, source) in sources.iter().enumerate() {
        // Load the applied index before any lookup, so that every row found is at least as new.
        let applied = source.check_applied();
        let shared = &source.reader.shared;
        let guard = guards.of(at);
        let placed = applied.and_then(|applied| {
            let entry = source.table(projection, &mut last_checked, guard)?;
            let batch = PlanBatch::of(&mut batches, entry, projection, sources.len());
            let (first_row, rows) = (batch.rows, batch.rows + source.keys.len());
            gather::check_answer_bytes(answer.bytes() + batch.projector.layout.block_bytes(rows))?;
            batch.rows = rows;
            batch.sub_requests.push(at);
            batch.targets.push(Target::new(shared, entry, guard, source.time_us, first_row));
            Ok(SubResponseHeader {
                schema_version: entry.schema_version,
                applied,
                incarnation: shared.incarnation,
                // The store knows neither the time nor the leader's progress. The node fills in the staleness.
                age: None,
                stale: false,
                block: 0,
                first_row: first_row as u32,
                rows: source.keys.len() as u32,
            })
        });
        results.push(placed);
    }
    for batch in &batches {
        let (number, mut block) = answer.block(&batch.projector.layout, batch.rows);
        let keys = batch.targets.iter().zip(&batch.sub_requests).flat_map(|(target, at)| {
            (target.first_row..).zip(sources[*at].keys.iter()).map(move |(to, key)| (target, key, to))
        });
        let failed = gather::gather(&batch.targets, keys, usize::MAX, &batch.projector, &mut block);
        block.finish();
        for &at in &batch.sub_requests {
            if let Ok(head) = &mut results[at] {
                head.block = number;
            }
        }
        failed.into_iter().for_each(|(target, error)| results[batch.sub_requests[target]] = Err(error));
    }
    guards.schemas(sources).eq(before).then_some(results)
}

/// The epoch guards that a read holds on its partitions.
struct ReadGuards<'a> {
    guards: Vec<Guard<'a>>,
    /// The guard number of each sub-request. Empty if each has its own guard.
    shared: Vec<usize>,
}

/// The number of threads that have read so far.
static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// The thread's number. Its reads try reader slot `2 * THREAD` first, because threads may share a
    /// `PartitionReader`.
    pub(crate) static THREAD: usize = THREADS.fetch_add(1, Ordering::Relaxed);
}

impl<'a> ReadGuards<'a> {
    fn pin(sources: &[SubRequestSource<'a>]) -> Self {
        let thread = THREAD.with(|thread| *thread);
        let all = sources.iter().map(|source| (&*source.reader.shared.epochs, thread * 2));
        all.clone().for_each(|(epochs, preferred_slot)| epochs.prefetch(preferred_slot));
        Epochs::pin_all(all).map_or_else(|| Self::pin_in_order(sources), |guards| Self { guards, shared: Vec::new() })
    }

    /// A request can have more sub-requests than a partition has reader slots, so this pins each partition only once.
    /// All threads pin in address order, so those that hold the last slots of some partitions cannot deadlock.
    #[cold]
    fn pin_in_order(sources: &[SubRequestSource<'a>]) -> Self {
        let mut readers: Vec<&'a PartitionReader> = sources.iter().map(|source| source.reader).collect();
        readers.sort_unstable_by_key(|reader| address(reader));
        readers.dedup_by_key(|reader| address(reader));
        Self {
            guards: readers.iter().map(|reader| reader.shared.epochs.pin(reader.preferred_slot)).collect(),
            shared: sources
                .iter()
                .map(|source| readers.partition_point(|reader| address(reader) < address(source.reader)))
                .collect(),
        }
    }

    fn of(&self, sub_request: usize) -> &Guard<'a> {
        &self.guards[self.shared.get(sub_request).copied().unwrap_or(sub_request)]
    }

    /// The address of each partition's table list, which changes whenever a definition does.
    fn schemas(&self, sources: &[SubRequestSource<'_>]) -> impl Iterator<Item = *const TableList> {
        sources.iter().enumerate().map(|(at, source)| std::ptr::from_ref(source.reader.shared.tables.load(self.of(at))))
    }
}

/// Prefetches the pointer chain to a feature group's rows. Each step runs over all partitions, so that their cache
/// misses overlap.
pub(crate) fn prefetch_tables<'g>(
    partitions: impl Iterator<Item = (&'g SharedState, &'g Guard<'g>)> + Clone,
    group: FeatureGroupId,
) {
    let lists = partitions.map(|(shared, guard)| (shared.tables.load(guard), guard));
    lists.clone().for_each(|(tables, _)| prefetch(tables));
    lists.clone().for_each(|(tables, _)| tables.prefetch());
    let entries = lists.filter_map(|(tables, guard)| Some((tables.entry(&group)?, guard)));
    for (entry, _) in entries.clone() {
        entry.index.prefetch();
        entry.heads.prefetch_bases();
    }
    entries.for_each(|(entry, guard)| entry.index.prefetch_directory(guard));
}

fn address(reader: &PartitionReader) -> *const SharedState {
    Arc::as_ptr(&reader.shared)
}

impl SubRequestSource<'_> {
    fn check_applied(&self) -> Result<LogIndex, ErrorBody> {
        let applied = self.reader.applied();
        let applied = if planted!(IgnorePosition) { applied.max(self.at_least) } else { applied };
        if self.at_least > applied {
            let message = format!("index {} was requested, but the applied index is {applied}", self.at_least);
            return Err(ErrorBody::new(ErrorCode::NotCaughtUp, message));
        }
        Ok(applied)
    }

    /// Validates the sub-request and returns its table. `last_checked` caches a table that the projection has already
    /// been checked against.
    fn table<'g>(
        &'g self,
        projection: &Projection,
        last_checked: &mut Option<&'g TableEntry>,
        guard: &'g Guard<'_>,
    ) -> Result<&'g TableEntry, ErrorBody> {
        let tables = self.reader.shared.tables.load(guard);
        let Some(found) = tables.entry(&projection.group) else {
            let message =
                format!("the partition has not received the schema of feature group {} yet", projection.group);
            return Err(ErrorBody::new(ErrorCode::SchemaNotReady, message));
        };
        // A schema version of a feature group is the same in all partitions.
        let checked = match *last_checked {
            Some(checked)
                if (checked.schema_version, checked.fingerprint) == (found.schema_version, found.fingerprint) =>
            {
                checked
            }
            _ => {
                check_projection(projection, &found.table)?;
                last_checked.insert(found)
            }
        };
        let bad = |(at, error)| ErrorBody::new(ErrorCode::BadKey, format!("key {at} of the sub-request: {error}"));
        self.keys.check(&checked.table.key_types).map_err(bad)?;
        Ok(found)
    }
}

pub(crate) fn check_projection(projection: &Projection, table: &Table) -> Result<(), ErrorBody> {
    let definition = &table.definition;
    if definition.has_ended() {
        let message = format!("feature group {} was dropped", definition.full_name());
        return Err(ErrorBody::new(ErrorCode::NotFound, message));
    }
    if projection.schema_version > definition.schema_version {
        let message = format!(
            "schema {} of {} was requested, but the partition is at schema {}",
            projection.schema_version,
            definition.full_name(),
            definition.schema_version
        );
        return Err(ErrorBody::new(ErrorCode::SchemaNotReady, message));
    }
    let count = definition.features.len();
    if let Some(feature) = projection.features.iter().copied().max().filter(|feature| usize::from(*feature) >= count) {
        let message = format!("{} has no feature {feature}, only 0 to {}", definition.full_name(), count - 1);
        return Err(ErrorBody::new(ErrorCode::NotFound, message));
    }
    let dropped = |at: &&u16| definition.features[usize::from(**at)].dropped;
    let any_dropped = !table.plan.dropped.is_empty();
    if let Some(feature) = any_dropped.then(|| projection.features.iter().find(dropped)).flatten() {
        let (name, schema) = (&definition.features[usize::from(*feature)].name, definition.schema_version);
        let message = format!("{name} was dropped from {} in schema {schema} or earlier", definition.full_name());
        return Err(ErrorBody::new(ErrorCode::NotFound, message));
    }
    Ok(())
}

/// The sub-requests whose tables have the same layout plan.
struct PlanBatch<'g> {
    fingerprint: u128,
    projector: Rc<Projector>,
    /// The position of each sub-request in the request, and its target.
    sub_requests: Vec<usize>,
    targets: Vec<Target<'g>>,
    rows: usize,
}

impl<'g> PlanBatch<'g> {
    /// Returns the batch for a table's plan, and creates it if necessary.
    fn of<'a>(
        batches: &'a mut Vec<Self>,
        entry: &TableEntry,
        projection: &Projection,
        sub_requests: usize,
    ) -> &'a mut Self {
        let fingerprint = entry.fingerprint;
        let existing = batches.iter().position(|batch| batch.fingerprint == fingerprint);
        let at = existing.unwrap_or_else(|| {
            let projector = projector::compiled(&entry.table.plan, &projection.features);
            // The first plan usually covers all sub-requests.
            let room = if batches.is_empty() { sub_requests } else { 0 };
            batches.push(Self {
                fingerprint,
                projector,
                sub_requests: Vec::with_capacity(room),
                targets: Vec::with_capacity(room),
                rows: 0,
            });
            batches.len() - 1
        });
        &mut batches[at]
    }
}

/// The most logical bytes that a batch can add to the states of aggregates.
fn state_growth_max(layout: Option<&Layout>, batch: &RowBatch) -> u64 {
    layout.map_or(0, |layout| (layout.event_bytes_max() * batch.rows()) as u64)
}

/// The most logical bytes that a batch can add, apart from the states of aggregates.
fn growth_max(group: &FeatureGroup, batch: &RowBatch) -> u64 {
    row_logical_bytes(group) * batch.rows() as u64 + batch.bytes().len() as u64
}
