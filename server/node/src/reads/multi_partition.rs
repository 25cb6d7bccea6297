//! Reads whose sections are [mixed](MIXED): the node finds the partition of each key, and answers in the order of the keys. What it learns of
//! a partition for one read serves the others of the same [stay](stoa_env::Handler::during_stay).
//!
//! It is all or nothing. Whatever would have to wait, fail or exceed a staleness bound is declined, and the client asks again, partition by partition.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::frame::FramedBody;
use stoa_protocol::key::{KeyRange, key_prefix, partition_hash};
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::map::PartitionSet;
use stoa_protocol::read::{MIXED, Projection, Reach, ReadLevel, ReadRequest, ReadSection, SectionHead, SectionResult};
use stoa_protocol::row_block::{AnswerWriter, Form};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, KeyType, LogIndex, PartitionId};
use stoa_raft::root::RootState;
use stoa_store::{Newcomer, SectionSource, Shelf, Stay, read_sections};

use super::Reads;
use super::multi_get::Bound;
use super::sampling::KeySampler;
use crate::context::coverage::RowCounters;
use crate::context::metrics::Answered;
use crate::replicas::serving::{Served, Table};

/// Bytes of the keys of all sections of a read, which may share them: as many as it could bring if they did not.
const KEY_BYTES_MAX: usize = FRAME_BYTES_MAX;

/// How far behind the time may be by which rows expire: the grain of a node's timers.
const TIME_GRAIN: Duration = Duration::from_millis(1);

/// What the reads of one stay share.
pub(crate) struct Shelves<'g, 't> {
    pub table: &'t Table,
    pub state: &'g RootState,
    stay: &'g Stay<'t>,
    /// Ascending by group.
    groups: Vec<Stocked<'g>>,
}

/// A group on its shelf.
struct Stocked<'g> {
    group: &'g FeatureGroup,
    key_types: Vec<KeyType>,
    set: &'g PartitionSet,
    shelf: Shelf<'g>,
    /// For each partition of the set: its number on the shelf, or [`ABSENT`].
    numbers: Vec<u16>,
    /// By these numbers.
    partitions: Vec<Seen<'g>>,
    /// Counts the sections that were looked at.
    sections: u32,
}

const ABSENT: u16 = u16::MAX;

/// What was so of a partition before it came onto a shelf, or was renewed there: its rows may be newer, never older.
struct Seen<'g> {
    id: PartitionId,
    /// `None` until it is on the shelf.
    served: Option<&'g Served>,
    applied: LogIndex,
    reached: Option<BootTime>,
    is_behind: bool,
    /// When the shelf was told its time.
    timed: BootTime,
    /// The last section that had a key in it.
    section: u32,
}

/// Where the keys of a section lie.
struct Found {
    /// For each key the number of its partition on the shelf, and behind these each of the numbers once.
    numbers: Vec<u16>,
    reaches: Vec<Reach>,
    applied: LogIndex,
    /// The moment of the oldest partition; `None` if one does not know.
    reached: Option<BootTime>,
    age: Option<Duration>,
    /// Whether any of the replicas lags or has no quorum.
    is_behind: bool,
}

impl<'g> Shelves<'g, '_> {
    fn place(&self, group: FeatureGroupId) -> Result<usize, usize> {
        self.groups.binary_search_by_key(&group, |stocked| stocked.group.id)
    }

    /// The place of a group, which gets a shelf if it has none.
    fn open(&mut self, id: FeatureGroupId) -> Option<usize> {
        let Err(at) = self.place(id) else { return self.place(id).ok() };
        let group = &self.state.catalog.group(id).filter(|_| !self.state.is_restoring(id))?.group;
        let set = self.state.map.set(group.set)?;
        let (key_types, numbers) = (group.entity.key_types(), vec![ABSENT; set.partitions.len()]);
        let (shelf, partitions) = (Shelf::new(id), Vec::new());
        self.groups.insert(at, Stocked { group, key_types, set, shelf, numbers, partitions, sections: 0 });
        Some(at)
    }
}

impl Stocked<'_> {
    /// The number of each key's partition, with room for as many more. Those that are new get the next ones.
    fn number(&mut self, keys: KeyRange<'_>) -> Option<Vec<u16>> {
        let mut numbers = Vec::with_capacity(2 * keys.len());
        let partition_by = usize::from(self.group.entity.partition_by);
        let is_by_all = partition_by >= self.key_types.len();
        for key in keys.iter() {
            let prefix = if is_by_all { key } else { key_prefix(&self.key_types, key, partition_by).ok()? };
            let place = self.set.place_of(partition_hash(prefix))?;
            if self.numbers[place] == ABSENT {
                self.numbers[place] = self.partitions.len() as u16;
                let id = self.set.partitions[place].id;
                self.partitions.push(Seen {
                    id,
                    served: None,
                    applied: LogIndex(0),
                    reached: None,
                    is_behind: false,
                    timed: BootTime(0),
                    section: 0,
                });
            }
            numbers.push(self.numbers[place]);
        }
        Some(numbers)
    }

    /// Catches up with what these partitions have applied since they came onto the shelf, and with their time. `None` if one needs a new shelf.
    fn renew(&mut self, touched: &[u16], now: BootTime, time_of: impl Fn(&Served) -> i64) -> Option<()> {
        let expires = self.shelf.expires();
        for &number in touched {
            let seen = &mut self.partitions[usize::from(number)];
            let Some(served) = seen.served else { continue };
            let applied = served.reader.is_current().then(|| served.reader.applied())?;
            let has_moved = std::mem::replace(&mut seen.applied, applied) != applied;
            if has_moved && !self.shelf.renew(number) {
                return None;
            }
            if expires && (has_moved || now.since(seen.timed) >= TIME_GRAIN) {
                self.shelf.set_time(number, time_of(served));
                seen.timed = now;
            }
        }
        Some(())
    }

    /// Appends each of the numbers once. Without a branch: none could be foreseen.
    fn append_distinct(&mut self, numbers: &mut Vec<u16>) {
        let (keys, mut count) = (numbers.len(), 0);
        numbers.resize(2 * keys, 0);
        let (of_keys, distinct) = numbers.split_at_mut(keys);
        self.sections += 1;
        for number in of_keys {
            distinct[count] = *number;
            let before = std::mem::replace(&mut self.partitions[usize::from(*number)].section, self.sections);
            count += usize::from(before != self.sections);
        }
        numbers.truncate(keys + count);
    }
}

fn keys_of<'r>(request: &'r ReadRequest, section: &ReadSection) -> (&'r Projection, KeyRange<'r>) {
    let keys = request.keys.range(section.first_key as usize, section.keys as usize);
    (&request.projections[usize::from(section.projection)], keys)
}

/// The answer that has a client ask partition by partition.
pub(crate) fn declined(request: &ReadRequest, form: Form) -> FramedBody {
    let failed = SectionResult::Failed(ErrorBody::new(ErrorCode::NotHere, "retry with one sub-request per partition"));
    AnswerWriter::default().finish_as(form, &vec![failed; request.sections.len()])
}

impl Reads {
    /// Runs a stay.
    pub(crate) fn with_shelves<V>(&self, reads: impl FnOnce(&mut Shelves<'_, '_>) -> V) -> V {
        let (table, state) = (self.table.serving.table(), self.ctx.state());
        let stay = Stay::new(table.len());
        reads(&mut Shelves { table: &table, state: &state, stay: &stay, groups: Vec::new() })
    }

    /// Where the keys of all sections lie, if all their partitions serve here, and are as young as the read asks.
    fn find_partitions(
        &self,
        shelves: &mut Shelves<'_, '_>,
        request: &ReadRequest,
        came: BootTime,
    ) -> Option<Vec<Found>> {
        let ReadLevel::Local { max_staleness, on_stale } = request.level else { return None };
        // Each key counts with its length, as on the wire.
        let key_bytes = request.sections.iter().map(|of| keys_of(request, of).1.bytes() + 2 * of.keys as usize);
        let is_fit = |of: &ReadSection| (of.partition, of.at_least.0) == (MIXED, 0) && of.keys > 0;
        if key_bytes.sum::<usize>() > KEY_BYTES_MAX || !request.sections.iter().all(is_fit) {
            return None;
        }
        let bound = Bound { max_staleness, on_stale, came };
        let find = |section| {
            let (projection, keys) = keys_of(request, section);
            let at = shelves.open(projection.group)?;
            let Some(numbers) = self.stock(shelves, at, keys, bound.came) else {
                shelves.groups.remove(at);
                return None;
            };
            Found::of(&shelves.groups[at], numbers, keys.len(), bound.came)
                .filter(|found| !bound.is_broken(found.reached))
        };
        request.sections.iter().map(find).collect()
    }

    /// Puts the partitions of keys onto a shelf; gives [`Found::numbers`]. After `None` the shelf is of no use.
    fn stock(&self, shelves: &mut Shelves<'_, '_>, at: usize, keys: KeyRange<'_>, now: BootTime) -> Option<Vec<u16>> {
        let stocked = &mut shelves.groups[at];
        let known = stocked.partitions.len();
        let mut numbers = stocked.number(keys)?;
        stocked.append_distinct(&mut numbers);
        stocked.renew(&numbers[keys.len()..], now, |served| self.time_of(&served.hosted, now))?;
        if stocked.partitions.len() == known {
            return Some(numbers);
        }
        let mut new = Vec::with_capacity(stocked.partitions.len() - known);
        for seen in &mut stocked.partitions[known..] {
            let served = shelves.table.get(seen.id)?;
            served.hosted.freshness.note_read(now);
            (seen.served, seen.applied, seen.timed) = (Some(served), served.reader.applied(), now);
            seen.reached = served.hosted.reached(&served.reader, seen.applied);
            seen.is_behind = served.hosted.behind.load(Ordering::Relaxed);
            new.push(Newcomer {
                reader: &served.reader,
                number: served.number,
                time_us: self.time_of(&served.hosted, now),
            });
        }
        let id = stocked.group.id;
        if shelves.state.catalog.generations(id).is_some() && !new.iter().all(|one| one.reader.has_group(id)) {
            return None;
        }
        stocked.shelf.add(shelves.stay, &new).map(|()| numbers)
    }

    /// Answers a request of mixed sections; `None` if it is to be declined.
    pub(crate) fn read_mixed(
        &self,
        shelves: &mut Shelves<'_, '_>,
        request: &ReadRequest,
        counters: &[Arc<RowCounters>],
        form: Form,
    ) -> Option<(FramedBody, Answered)> {
        if self.reads_stopped_mirror(request) {
            return None;
        }
        // It may fail for no other reason than that the shelves are old.
        self.read_from(shelves, request, counters, form).or_else(|| {
            self.with_shelves(|new| self.read_from(new, request, counters, form)).inspect(|_| shelves.groups.clear())
        })
    }

    fn read_from(
        &self,
        shelves: &mut Shelves<'_, '_>,
        request: &ReadRequest,
        counters: &[Arc<RowCounters>],
        form: Form,
    ) -> Option<(FramedBody, Answered)> {
        let now = self.ctx.now();
        let found = self.find_partitions(shelves, request, now)?;
        let mut sampler = KeySampler::new(now);
        let reaches = found.iter().map(|found| found.reaches.len()).sum();
        let (mut answer, mut answered) = (AnswerWriter::new(found.len()).with_reaches(reaches), Answered::default());
        let read = |(section, found): (&ReadSection, Found)| {
            let (projection, keys) = keys_of(request, section);
            let stocked = &shelves.groups[shelves.place(projection.group).ok()?];
            let (of_keys, touched) = found.numbers.split_at(keys.len());
            let head = match stocked.shelf.has_group() {
                true => stocked.shelf.read(projection, (keys, of_keys), touched, &mut answer)?,
                false => self.read_nowhere(shelves.state, stocked, (projection, keys), &mut answer)?,
            };
            let sampled =
                sampler.advance(keys.len()).filter_map(|key| stocked.partitions[usize::from(of_keys[key])].served);
            sampled.for_each(|served| KeySampler::record(&served.hosted.keys_read));
            let stale = found.is_behind && request.level == ReadLevel::REPORT_LAG;
            let head = SectionHead { applied: found.applied, age: found.age, stale, ..head };
            let result = SectionResult::Mixed(head, found.reaches);
            answered.note(&result);
            Some(result)
        };
        let results: Vec<_> = request.sections.iter().zip(found).map(read).collect::<Option<_>>()?;
        // Only now, because a read that fails halfway is repeated. Each section has one block.
        for (section, counts) in request.sections.iter().zip(std::iter::from_fn(|| answer.count_block())) {
            counters[usize::from(section.projection)].add(counts);
        }
        Some((answer.finish_as(form, &results), answered))
    }

    /// Rows that are all not found, of a group that none of their partitions has learnt.
    fn read_nowhere(
        &self,
        state: &RootState,
        stocked: &Stocked<'_>,
        (projection, keys): (&Projection, KeyRange<'_>),
        answer: &mut AnswerWriter,
    ) -> Option<SectionHead> {
        let reader = self.unwritten.reader(stocked.group, state.cluster_version).ok()?;
        let source = SectionSource { reader: &reader, at_least: LogIndex(0), time_us: i64::MIN, keys };
        let head = read_sections(projection, &[source], answer).pop()?.ok()?;
        Some(SectionHead { incarnation: stocked.set.incarnation, ..head })
    }
}

impl Found {
    fn of(stocked: &Stocked<'_>, numbers: Vec<u16>, keys: usize, now: BootTime) -> Option<Self> {
        let mut reaches = Vec::with_capacity(numbers.len() - keys);
        let (mut applied, mut reached, mut is_behind) = (LogIndex(u64::MAX), Some(now), false);
        for seen in numbers[keys..].iter().map(|number| &stocked.partitions[usize::from(*number)]) {
            reaches.push(Reach::new(seen.id, seen.applied, seen.reached.map(|reached| now.since(reached)))?);
            (applied, reached) = (applied.min(seen.applied), reached.min(seen.reached));
            is_behind |= seen.is_behind;
        }
        Some(Self { numbers, reaches, applied, reached, is_behind, age: reached.map(|reached| now.since(reached)) })
    }
}
