//! Divides the rows of a read into sub-requests. It deduplicates the keys of each entity, and records where each row
//! finds its result.
//!
//! A sub-request reads one feature group. Its keys belong to one partition or, in a [multi-partition](MIXED)
//! sub-request, to any partitions whose replicas are on the same nodes. The wire protocol and some public fields call a
//! sub-request a *section*, and a multi-partition one *mixed*.

mod deferred;
mod merged;

use std::ops::Range;
use std::sync::Arc;

use smallvec::{SmallVec, smallvec};
use stoa_protocol::codec::{Wire, put_list};
use stoa_protocol::key::{encode_key, encode_number, partition_hash};
use stoa_protocol::map::PartitionSet;
use stoa_protocol::read::{MULTI_PARTITION, Projection, ReadLevel, SubRequest};
use stoa_protocol::row_block::SubResponseRows;
use stoa_protocol::value::check_value;
use stoa_protocol::widen::widens;
use stoa_protocol::{ClusterMap, FeatureType, KeyType, KeyValue, LogIndex, PartitionId, Position};

pub(crate) use self::deferred::Deferred;
pub(crate) use self::merged::Merged;
use crate::cluster::routes::{ReplicaSets, Routes};
use crate::error::{ReadError, RowsError, check_key_bytes, key_error};
use crate::read::distinct::Distinct;
use crate::read::plan::{EntityPlan, GroupPlan, ViewPlan, match_columns};
use crate::read::rows::Rows;

/// The most key bytes in one sub-request, which must fit into a request with room to spare. A quarter of a MiB holds a
/// thousand keys of two long strings.
pub(crate) const SUB_REQUEST_KEY_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(stoa_protocol::limits::KEY_BYTES_MAX <= SUB_REQUEST_KEY_BYTES_MAX, "a section takes any key");

/// The largest estimated response to one sub-request. Requests are packed from whole sub-requests, so those must be
/// small compared to a frame of 8 MiB.
const SUB_RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A short list that needs no allocation, such as a view's entities or groups, or the rows of a small read.
pub type Few<T> = SmallVec<[T; 4]>;

/// The rows of one read, divided into sub-requests.
#[derive(Debug)]
pub struct Split {
    /// The sub-requests: one for each group and chunk of keys.
    pub sections: Vec<SubRequestPlan>,
    /// The keys of each entity of the plan, followed by those of each sub-request that was divided by partition.
    pub entities: Vec<EntitySlots>,
    /// For each group of the plan, the index of its first sub-request. Those of its other chunks follow directly.
    pub first_section: Few<u32>,
    /// The bytes of all keys.
    bytes: Vec<u8>,
    /// The map that the multi-partition sub-requests were built from, if there are any.
    multi_partition: Option<Arc<ClusterMap>>,
    /// For each sub-request, the indexes of its parts if it was divided by partition. It ends with the last such one.
    divided: Vec<Range<usize>>,
}

/// One sub-request: the features of one group for one chunk of an entity's keys.
#[derive(Debug, Clone, Copy)]
pub struct SubRequestPlan {
    /// The partition whose replicas are asked. In a multi-partition sub-request, it is the first of its replica set.
    pub partition: PartitionId,
    /// The response must reflect at least this index of the partition's log.
    pub at_least: LogIndex,
    /// The index of the group in the plan.
    pub group: usize,
    /// The index of its keys in [`Split::entities`].
    pub slots: usize,
    /// The index of its chunk among those keys' chunks.
    pub chunk: usize,
    /// Whether it is a multi-partition sub-request, with keys from any partitions of one replica set.
    pub is_mixed: bool,
    /// Whether other sub-requests supply its rows, or it is only a placeholder for rows without a key.
    pub(crate) is_replaced: bool,
    /// Its size.
    pub weight: SubRequestWeight,
}

/// The approximate bytes that a sub-request adds to a request and to its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SubRequestWeight {
    /// In the request.
    pub request_bytes: usize,
    /// In the response, estimated.
    pub answer_bytes: usize,
}

/// Locates the results for one entity's keys.
#[derive(Debug, Default)]
pub struct EntitySlots {
    /// For each row: the number of its key among the distinct ones.
    pub key_of_row: Few<u32>,
    /// For each distinct key: its chunk, and its index there. Empty if a single chunk has all keys in order.
    pub place_of_key: Few<(u32, u32)>,
    /// The distinct keys, chunk after chunk.
    keys: Vec<Key>,
    chunks: SmallVec<[Chunk; 1]>,
}

impl EntitySlots {
    /// The chunk of a key, and its index there.
    #[inline]
    fn place(&self, key: u32) -> (usize, u32) {
        self.place_of_key.get(key as usize).map_or((0, key), |&(chunk, at)| (chunk as usize, at))
    }
}

/// A distinct key.
#[derive(Debug, Clone, Copy, Default)]
struct Key {
    number: u32,
    /// The index of its partition in the set, or of its replica set.
    part: u32,
    /// The hash that selects its partition.
    hash: u64,
    /// Its range in [`Split::bytes`].
    start: u32,
    end: u32,
}

impl Key {
    fn bytes(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

/// Keys of one partition or replica set, no more than fit into one sub-request.
#[derive(Debug)]
struct Chunk {
    partition: PartitionId,
    keys: Range<usize>,
    key_bytes: usize,
    /// If the keys were divided by partition: the index of the parts in [`Split::entities`], which all groups of the
    /// entity share.
    divided: Option<usize>,
}

impl Split {
    /// Splits `rows` by the partitions of `map`. `at_least` asks each partition for its part of the position.
    /// Null keys and chained lookups are errors here: only [`View::get`](crate::View::get) reads them.
    pub fn new(plan: &ViewPlan, rows: &Rows, map: &ClusterMap, at_least: Option<&Position>) -> Result<Self, ReadError> {
        Self::build(unchained(plan)?, rows, (map, None), at_least, &[])
    }

    /// Splits `rows` into multi-partition sub-requests.
    pub fn multi_partition(plan: &ViewPlan, rows: &Rows, routes: &Routes) -> Result<Self, ReadError> {
        Self::build(unchained(plan)?, rows, (routes.map(), Some(routes)), None, &[])
    }

    /// Splits `rows`, but leaves the entities in `deferred` empty, for `Deferred` to fill in.
    pub(crate) fn build(
        plan: &ViewPlan,
        rows: &Rows,
        (map, multi_partition): (&ClusterMap, Option<&Routes>),
        at_least: Option<&Position>,
        deferred: &[usize],
    ) -> Result<Self, ReadError> {
        let columns: Few<usize> = match_columns(&plan.name, &plan.keys, rows.columns())?;
        let mut split = Self {
            sections: Vec::new(),
            entities: Vec::with_capacity(plan.entities.len()),
            first_section: smallvec![0; plan.groups.len()],
            bytes: Vec::with_capacity(rows.len() * plan.keys.len() * 9),
            multi_partition: multi_partition.map(|routes| routes.map().clone()),
            divided: Vec::new(),
        };
        for (at, entity) in plan.entities.iter().enumerate() {
            if !deferred.is_empty() && deferred.contains(&at) {
                split.entities.push(EntitySlots::default());
                continue;
            }
            let keys_max = keys_max(plan, at);
            let (key_of_row, keys) = number_keys((plan, entity), (rows, &columns), &mut split.bytes)?;
            let slots = EntitySlots {
                key_of_row,
                ..assign_to_parts(keys, Parts::of(plan, entity, map, multi_partition)?, keys_max)
            };
            split.entities.push(slots);
            for (group, _) in plan.groups_of(at) {
                split.first_section[group] = split.sections.len() as u32;
                split.push_group(plan, group, at, at_least);
            }
        }
        Ok(split)
    }

    /// Adds and returns one sub-request for each partition that a multi-partition one has keys in. They replace it,
    /// unless it still gets a response.
    pub(crate) fn divide(&mut self, plan: &ViewPlan, sub_request: usize) -> &[SubRequestPlan] {
        let SubRequestPlan { group, slots, chunk, .. } = self.sections[sub_request];
        let slots = self.entities[slots].chunks[chunk].divided.unwrap_or_else(|| {
            let set = self.set_of(plan, sub_request).expect("it is mixed, and was made by that set");
            let keys = self.keys(sub_request).iter().zip(0..).map(|(key, number)| Key { number, ..*key });
            let parts = assign_to_parts(keys.collect(), Parts { set, replica_sets: None }, usize::MAX);
            self.entities[slots].chunks[chunk].divided = Some(self.entities.len());
            self.entities.push(parts);
            self.entities.len() - 1
        });
        let first = self.sections.len();
        self.push_group(plan, group, slots, None);
        self.divided.resize(self.divided.len().max(sub_request + 1), 0..0);
        self.divided[sub_request] = first..self.sections.len();
        &self.sections[first..]
    }

    /// Decides for each divided sub-request whether its own response is used, or those of its parts. In a chained read,
    /// both can be used: the parts that were answered first keep their rows.
    pub(crate) fn choose_responses(&mut self, answers: &[Option<SubResponseRows>]) {
        for (parent, parts) in self.divided.iter().enumerate().filter(|(_, parts)| !parts.is_empty()) {
            let replaced = if answers[parent].is_some() { parts.clone() } else { parent..parent + 1 };
            replaced.for_each(|at| self.sections[at].is_replaced = answers[at].is_none());
        }
    }

    pub(crate) fn partition_of(&self, plan: &ViewPlan, sub_request: usize, key: usize) -> PartitionId {
        let found = self.set_of(plan, sub_request).and_then(|set| set.partition_of(self.keys(sub_request)[key].hash));
        found.map_or(self.sections[sub_request].partition, |found| found.id)
    }

    /// Locates the result for a row of a group: the index of its sub-request, and its index there.
    #[inline]
    pub fn place(&self, plan: &ViewPlan, group: usize, row: usize) -> (usize, usize) {
        let parent = self.first_place(plan, group, row);
        self.place_in_part(parent).filter(|(part, _)| !self.sections[*part].is_replaced).unwrap_or(parent)
    }

    /// The location of a row in the sub-request that first asked for it.
    #[inline]
    fn first_place(&self, plan: &ViewPlan, group: usize, row: usize) -> (usize, usize) {
        let slots = &self.entities[plan.groups[group].entity];
        let (chunk, at) = slots.place(slots.key_of_row[row]);
        (self.first_section[group] as usize + chunk, at as usize)
    }

    /// The same key's location among the parts of its sub-request, if that was divided by partition.
    #[inline]
    fn place_in_part(&self, (sub_request, at): (usize, usize)) -> Option<(usize, usize)> {
        let parts = self.divided.get(sub_request).filter(|parts| !parts.is_empty())?;
        let (chunk, at) = self.entities[self.sections[parts.start].slots].place(at as u32);
        Some((parts.start + chunk, at as usize))
    }

    /// Calls `map` with the [location](Self::place) of every row. Lookups that the rows share are made once.
    #[inline]
    pub(crate) fn map_places<V>(&self, plan: &ViewPlan, group: usize, map: impl Fn((usize, usize)) -> V) -> Vec<V> {
        let (slots, first) = (&self.entities[plan.groups[group].entity], self.first_section[group] as usize);
        if !self.divided.is_empty() {
            return (0..slots.key_of_row.len()).map(|row| map(self.place(plan, group, row))).collect();
        }
        let places = &slots.place_of_key[..];
        let of_rows = slots.key_of_row.iter().map(|&key| places.get(key as usize).copied().unwrap_or((0, key)));
        of_rows.map(|(chunk, at)| map((first + chunk as usize, at as usize))).collect()
    }

    /// The keys that a sub-request asks for.
    pub fn keys_of(&self, _plan: &ViewPlan, sub_request: usize) -> impl ExactSizeIterator<Item = &[u8]> {
        self.keys(sub_request).iter().map(|key| &self.bytes[key.bytes()])
    }

    /// Appends a [`ReadRequest`](stoa_protocol::read::ReadRequest) for these sub-requests. Keys that several groups
    /// share are sent once.
    pub fn put_request(&self, plan: &ViewPlan, level: ReadLevel, sub_requests: &[u32], out: &mut Vec<u8>) {
        let (mut groups, mut count) = (Few::new(), 0);
        // Contiguous ranges of an entity's keys.
        let mut runs: Few<(usize, Range<usize>)> = Few::new();
        let mut projection_of: Few<_> = smallvec![None; plan.groups.len()];
        let mut first_key_of: Few<Few<_>> =
            self.entities.iter().map(|slots| smallvec![None; slots.chunks.len()]).collect();
        let mut asked = Few::with_capacity(sub_requests.len());
        for &at in sub_requests {
            let SubRequestPlan { partition, at_least, group, slots: entity, chunk, is_mixed, .. } =
                self.sections[at as usize];
            let projection = *projection_of[group].get_or_insert_with(|| {
                groups.push(&plan.groups[group]);
                groups.len() as u16 - 1
            });
            let keys = &self.entities[entity].chunks[chunk].keys;
            let first_key = *first_key_of[entity][chunk].get_or_insert_with(|| {
                match runs.last_mut() {
                    Some((of, run)) if (*of, run.end) == (entity, keys.start) => run.end = keys.end,
                    _ => runs.push((entity, keys.clone())),
                }
                count += keys.len() as u32;
                count - keys.len() as u32
            });
            let partition = if is_mixed { MULTI_PARTITION } else { partition };
            asked.push(SubRequest { partition, at_least, projection, first_key, keys: keys.len() as u32 });
        }
        level.put(out);
        (groups.len() as u32).put(out);
        groups.iter().for_each(|group| Projection::put_parts(group.id, group.schema_version, &group.features, out));
        let runs = runs.iter().map(|(entity, run)| &self.entities[*entity].keys[run.clone()]);
        count.put(out);
        runs.clone().for_each(|run| out.extend(run.iter().flat_map(|key| (key.bytes().len() as u16).to_le_bytes())));
        for adjacent in runs.flat_map(|run| run.chunk_by(|one, next| one.end == next.start)) {
            out.extend_from_slice(&self.bytes[adjacent[0].bytes().start..adjacent[adjacent.len() - 1].bytes().end]);
        }
        put_list(&asked, out);
    }

    /// Checks that a response matches a sub-request: the same number of rows, the same column types, and the requested
    /// schema version or a newer one. A newer schema has the requested features at the same positions, possibly with
    /// wider types, and applies to the whole response.
    pub fn fits(&self, plan: &ViewPlan, sub_request: usize, answer: &SubResponseRows) -> Result<(), String> {
        let asked = &self.sections[sub_request];
        let group = &plan.groups[asked.group];
        if answer.head.schema_version < group.schema_version {
            let (found, wanted) = (answer.head.schema_version, group.schema_version);
            return Err(format!("got schema version {found} of {}; expected {wanted} or newer", group.name));
        }
        let rows = self.keys(sub_request).len();
        if answer.rows() != rows {
            return Err(format!("got {} rows of {}; expected {rows}", answer.rows(), group.name));
        }
        if asked.is_mixed == (answer.reaches().len() == 0) {
            return Err("got a multi-partition result for a single-partition request, or vice versa".to_owned());
        }
        if !answer.has_types(&group.encoded_types) && !is_widened(group, answer) {
            return Err(format!("columns of {} do not have the requested types", group.name));
        }
        for &column in &group.needs_validation {
            for value in (0..rows).filter_map(|row| answer.value(column, row)) {
                check_value(group.types[column], value)
                    .map_err(|error| format!("invalid value in {}: {error}", group.name))?;
            }
        }
        if answer.head.applied < asked.at_least {
            return Err(format!("applied index is {}; expected at least {}", answer.head.applied, asked.at_least));
        }
        Ok(())
    }

    fn keys(&self, sub_request: usize) -> &[Key] {
        let SubRequestPlan { slots, chunk, .. } = self.sections[sub_request];
        &self.entities[slots].keys[self.entities[slots].chunks[chunk].keys.clone()]
    }

    /// The partition set of a sub-request's keys, if the read has multi-partition sub-requests.
    fn set_of(&self, plan: &ViewPlan, sub_request: usize) -> Option<&PartitionSet> {
        self.multi_partition.as_ref()?.set(plan.entities[plan.groups[self.sections[sub_request].group].entity].set)
    }

    /// Adds a sub-request of a group for each chunk of these keys.
    fn push_group(&mut self, plan: &ViewPlan, group: usize, slots: usize, at_least: Option<&Position>) {
        let GroupPlan { features, response_bytes_per_row, .. } = &plan.groups[group];
        let is_mixed = self.multi_partition.is_some() && slots < plan.entities.len();
        self.sections.extend(self.entities[slots].chunks.iter().enumerate().map(|(at, chunk)| SubRequestPlan {
            partition: chunk.partition,
            at_least: at_least.map_or(LogIndex(0), |position| position.index_of(chunk.partition)),
            group,
            slots,
            chunk: at,
            is_mixed,
            is_replaced: false,
            weight: SubRequestWeight {
                request_bytes: 64 + features.len() * 2 + chunk.keys.len() * 2 + chunk.key_bytes,
                answer_bytes: 64 + features.len() * 4 + chunk.keys.len() * response_bytes_per_row,
            },
        }));
    }
}

fn unchained(plan: &ViewPlan) -> Result<&ViewPlan, ReadError> {
    if plan.is_chained() {
        let what = "its chained lookups need several rounds; read it with View::get".to_owned();
        return Err(ReadError::View { view: plan.name.clone(), what });
    }
    Ok(plan)
}

/// The most keys of an entity that one sub-request may have.
#[inline]
fn keys_max(plan: &ViewPlan, entity: usize) -> usize {
    let row_bytes = plan.groups_of(entity).map(|(_, group)| group.response_bytes_per_row).max().unwrap_or(1);
    (SUB_RESPONSE_BYTES_MAX / row_bytes).max(1)
}

/// Whether the rows have a newer schema, in which each requested column has the same type or a wider one.
fn is_widened(group: &GroupPlan, rows: &SubResponseRows) -> bool {
    let fits = |(found, asked): (FeatureType, &FeatureType)| found == *asked || widens(*asked, found);
    rows.head.schema_version > group.schema_version
        && rows.types().len() == group.types.len()
        && rows.types().zip(&group.types).all(fits)
}

/// The units that an entity's keys are divided among: the partitions of its set, or their replica sets.
#[derive(Clone, Copy)]
struct Parts<'a> {
    set: &'a PartitionSet,
    replica_sets: Option<&'a ReplicaSets>,
}

impl<'a> Parts<'a> {
    fn of(
        plan: &ViewPlan,
        entity: &EntityPlan,
        map: &'a ClusterMap,
        multi_partition: Option<&'a Routes>,
    ) -> Result<Self, ReadError> {
        let bad = |what: String| ReadError::View { view: plan.name.clone(), what };
        let set = map.set(entity.set).ok_or_else(|| {
            bad(format!("its partition set {} is missing from partition map version {}", entity.set, map.version))
        })?;
        if set.place_of(0).is_none() {
            return Err(bad(format!("partition set {} has no partitions", set.name)));
        }
        Ok(Self { set, replica_sets: multi_partition.and_then(|routes| routes.replica_sets(set.id)) })
    }

    fn count(self) -> usize {
        self.replica_sets.map_or(self.set.partitions.len(), |replica_sets| replica_sets.firsts.len())
    }

    #[inline]
    fn of_hash(self, hash: u64) -> u32 {
        let place = self.set.place_of(hash).expect("the first partition begins at 0");
        self.replica_sets.map_or(place as u32, |replica_sets| replica_sets.of_partition[place])
    }

    fn partition(self, part: u32) -> PartitionId {
        self.replica_sets
            .map_or_else(|| self.set.partitions[part as usize].id, |replica_sets| replica_sets.firsts[part as usize])
    }
}

/// Appends the distinct keys of one entity to `bytes`, and numbers them. Returns the number of each row's key, and the
/// keys. `columns` maps the plan's key columns to those of `rows`.
fn number_keys(
    (plan, entity): (&ViewPlan, &EntityPlan),
    (rows, columns): (&Rows, &[usize]),
    bytes: &mut Vec<u8>,
) -> Result<(Few<u32>, Vec<Key>), RowsError> {
    let any = |row: usize, bytes: &mut Vec<u8>| {
        let (start, mut prefix) = (bytes.len(), 0);
        for (at, &column) in entity.columns.iter().enumerate() {
            let (key, value) = (&plan.keys[column], rows.value(row, columns[column]));
            encode_key(&[key.ty], std::slice::from_ref(value), bytes).map_err(|error| key_error(row, key, error))?;
            prefix = if at < entity.partition_by { bytes.len() - start } else { prefix };
        }
        check_key_bytes(row, entity.columns.iter().map(|&at| &plan.keys[at]), bytes.len() - start)?;
        let (key, hash) = (&bytes[start..], partition_hash(&bytes[start..start + prefix]));
        Ok((hash, if prefix == key.len() { hash } else { partition_hash(key) }))
    };
    match entity.columns[..] {
        // Most keys are a single Int64, which gets a specialized loop.
        [column] if plan.keys[column].ty == KeyType::Int64 && entity.partition_by == 1 => {
            let mut values = rows.column(columns[column]);
            number_by(rows.len(), bytes, |row, bytes| match values.next() {
                Some(KeyValue::Int(number)) if let Some(key) = encode_number(KeyType::Int64, *number) => {
                    let hash = partition_hash(&key);
                    bytes.extend_from_slice(&key);
                    Ok((hash, hash))
                }
                _ => any(row, bytes),
            })
        }
        _ => number_by(rows.len(), bytes, any),
    }
}

/// `append` appends the key of each row in turn, and returns its partition hash and the hash of the whole key.
#[inline(always)]
fn number_by(
    rows: usize,
    bytes: &mut Vec<u8>,
    mut append: impl FnMut(usize, &mut Vec<u8>) -> Result<(u64, u64), RowsError>,
) -> Result<(Few<u32>, Vec<Key>), RowsError> {
    let mut distinct = Distinct::new(rows);
    let (mut key_of_row, mut keys) = (Few::from_elem(0, rows), Vec::<Key>::with_capacity(rows));
    for (row, number) in key_of_row.iter_mut().enumerate() {
        let start = bytes.len();
        let (hash, key_hash) = append(row, bytes)?;
        let is_new;
        (*number, is_new) = distinct.insert(key_hash, |other| {
            let other = keys[other as usize];
            other.hash == hash && bytes[other.bytes()] == bytes[start..]
        });
        match is_new {
            true => keys.push(Key { number: *number, part: 0, hash, start: start as u32, end: bytes.len() as u32 }),
            false => bytes.truncate(start),
        }
    }
    Ok((key_of_row, keys))
}

/// Assigns keys to their partitions or replica sets, and divides them into chunks.
fn assign_to_parts(mut keys: Vec<Key>, parts: Parts<'_>, keys_max: usize) -> EntitySlots {
    let key_bytes = keys.iter().map(|key| (key.end - key.start) as usize).sum();
    if parts.count() == 1 && (1..=keys_max).contains(&keys.len()) && key_bytes <= SUB_REQUEST_KEY_BYTES_MAX {
        let chunks = smallvec![Chunk { partition: parts.partition(0), keys: 0..keys.len(), key_bytes, divided: None }];
        return EntitySlots { keys, chunks, ..EntitySlots::default() };
    }
    keys.iter_mut().for_each(|key| key.part = parts.of_hash(key.hash));
    cut_into_chunks(sort_by_part(keys, parts.count()), parts, keys_max)
}

/// Sorts keys by part, with a counting sort unless there are far fewer keys than parts.
fn sort_by_part(mut keys: Vec<Key>, parts: usize) -> Vec<Key> {
    if keys.len() * 16 <= parts.max(16) {
        keys.sort_by_key(|key| key.part);
        return keys;
    }
    let mut next = vec![0u32; parts];
    keys.iter().for_each(|key| next[key.part as usize] += 1);
    next.iter_mut().fold(0, |before, count| before + std::mem::replace(count, before));
    let mut sorted = vec![Key::default(); keys.len()];
    for key in keys {
        let at = &mut next[key.part as usize];
        sorted[*at as usize] = key;
        *at += 1;
    }
    sorted
}

/// Divides sorted keys wherever the part changes or a sub-request is full.
fn cut_into_chunks(keys: Vec<Key>, parts: Parts<'_>, keys_max: usize) -> EntitySlots {
    let (mut place_of_key, mut chunks, mut start) = (Few::from_elem((0, 0), keys.len()), SmallVec::new(), 0);
    while let Some(first) = keys.get(start) {
        let (mut count, mut key_bytes) = (0, 0);
        for key in keys[start..].iter().take(keys_max) {
            if key.part != first.part || key_bytes + key.bytes().len() > SUB_REQUEST_KEY_BYTES_MAX {
                break;
            }
            place_of_key[key.number as usize] = (chunks.len() as u32, count as u32);
            (count, key_bytes) = (count + 1, key_bytes + key.bytes().len());
        }
        chunks.push(Chunk {
            partition: parts.partition(first.part),
            keys: start..start + count,
            key_bytes,
            divided: None,
        });
        start += count;
    }
    EntitySlots { key_of_row: Few::new(), place_of_key, chunks, keys }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::map::NodeInfo;
    use stoa_protocol::read::{SubResponse, SubResponseHeader};
    use stoa_protocol::row_block::{AnswerWriter, BlockLayout, parse_answer};
    use stoa_protocol::{NodeId, PartitionSetId};

    use super::*;
    use crate::cluster::routes::tests::map_of;
    use crate::read::plan::tests::{order, shop};

    fn rows(products: impl Iterator<Item = i64>) -> Rows {
        let mut rows = Rows::new(&["product_id", "household_id", "store_id"]);
        products.for_each(|id| rows.push(&[id.into(), 7.into(), (id % 2).into()]).unwrap());
        rows
    }

    #[test]
    fn repeated_entities_are_asked_once_and_every_row_finds_its_answer() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let rows = rows((0..100).map(|n| n % 40));
        let split = Split::new(&plan, &rows, &map_of(4), None).unwrap();
        let asked = |group: usize| -> usize {
            let of = (0..split.sections.len()).filter(|&at| split.sections[at].group == group);
            of.map(|at| split.keys_of(&plan, at).len()).sum()
        };
        assert_eq!((asked(0), asked(1), asked(2), asked(3)), (1, 40, 40, 40));
        for (group, of) in plan.groups.iter().enumerate() {
            for row in 0..rows.len() {
                let (sub_request, at) = split.place(&plan, group, row);
                let entity = &plan.entities[of.entity];
                let columns = plan.match_columns(rows.columns()).unwrap();
                let values: Vec<_> = entity.columns.iter().map(|&c| rows.value(row, columns[c]).clone()).collect();
                let types: Vec<_> = entity.columns.iter().map(|&c| plan.keys[c].ty).collect();
                let mut key = Vec::new();
                encode_key(&types, &values, &mut key).unwrap();
                assert_eq!(split.keys_of(&plan, sub_request).nth(at).unwrap(), key);
                assert_eq!(split.sections[sub_request].group, group);
            }
        }
    }

    #[test]
    fn a_request_has_the_bytes_that_the_protocol_gives_it_and_each_key_once() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let split = Split::new(&plan, &rows(0..50), &map_of(4), None).unwrap();
        let all: Vec<u32> = (0..split.sections.len() as u32).collect();
        for sub_requests in [&all[..], &all[1..3], &all[..0]] {
            let mut bytes = Vec::new();
            split.put_request(&plan, ReadLevel::default(), sub_requests, &mut bytes);
            let request = stoa_protocol::read::ReadRequest::from_bytes(&bytes).unwrap();
            assert_eq!(request.to_bytes(), bytes);
            assert_eq!(request.sections.len(), sub_requests.len());
            for (sub_request, &at) in request.sections.iter().zip(sub_requests) {
                let keys = request.keys.range(sub_request.first_key as usize, sub_request.keys as usize);
                assert!(keys.iter().eq(split.keys_of(&plan, at as usize)));
                assert_eq!(sub_request.partition, split.sections[at as usize].partition);
                let group = &plan.groups[split.sections[at as usize].group];
                let projection = &request.projections[usize::from(sub_request.projection)];
                assert_eq!((projection.group, projection.schema_version), (group.id, group.schema_version));
                assert_eq!(projection.features, group.features);
            }
            if sub_requests.len() == all.len() {
                let distinct = split.entities.iter().map(|slots| slots.keys.len()).sum::<usize>();
                assert_eq!((request.keys.len(), request.projections.len()), (distinct, plan.groups.len()));
            }
        }
    }

    #[test]
    fn two_roles_of_one_entity_ask_for_one_group_with_different_keys() {
        let plan = ViewPlan::new(&order()).unwrap();
        let mut rows = Rows::new(&["seller_id", "user_id"]);
        (0..20_i64).for_each(|n| rows.push(&[(n + 100).into(), n.into()]).unwrap());
        let split = Split::new(&plan, &rows, &map_of(4), None).unwrap();
        for (group, first) in [(0, 0), (1, 100)] {
            for row in 0..20 {
                let mut key = Vec::new();
                let value = KeyValue::Int(first + row as i64);
                encode_key(&[KeyType::Int64], &[value], &mut key).unwrap();
                let (sub_request, at) = split.place(&plan, group, row);
                assert_eq!(split.keys_of(&plan, sub_request).nth(at).unwrap(), key, "group {group}, row {row}");
            }
        }
        let all: Vec<u32> = (0..split.sections.len() as u32).collect();
        let mut bytes = Vec::new();
        split.put_request(&plan, ReadLevel::default(), &all, &mut bytes);
        let request = stoa_protocol::read::ReadRequest::from_bytes(&bytes).unwrap();
        assert_eq!((request.keys.len(), request.projections.len()), (40, 2));
    }

    #[test]
    fn multi_partition_sub_requests_have_the_keys_of_one_replica_set() {
        let (plan, rows, mut map) = (ViewPlan::new(&shop()).unwrap(), rows(0..200), map_of(16));
        map.nodes.push(NodeInfo { id: NodeId(4), ..map.nodes[2].clone() });
        map.sets[0].partitions.iter_mut().step_by(3).for_each(|partition| partition.replicas[2].node = NodeId(4));
        let (single, routes) = (Split::new(&plan, &rows, &map, None).unwrap(), Routes::new(map, "a", 0));
        let multi_partition = Split::multi_partition(&plan, &rows, &routes).unwrap();
        assert_eq!(multi_partition.sections.len(), 1 + 3 * 2, "a household, and three groups in two shares");
        for (group, row) in (0..plan.groups.len()).flat_map(|group| (0..rows.len()).map(move |row| (group, row))) {
            let ((sub_request, at), (own, own_at)) =
                (multi_partition.place(&plan, group, row), single.place(&plan, group, row));
            let partition = single.sections[own].partition;
            assert_eq!(multi_partition.keys_of(&plan, sub_request).nth(at), single.keys_of(&plan, own).nth(own_at));
            assert_eq!(multi_partition.partition_of(&plan, sub_request, at), partition);
            assert_eq!(routes.of(multi_partition.sections[sub_request].partition), routes.of(partition));
        }
        let mut divided = Split::multi_partition(&plan, &rows, &routes).unwrap();
        assert_eq!([4, 1].map(|sub_request| divided.divide(&plan, sub_request).len()), [10, 6]);
        for (group, row) in (0..plan.groups.len()).flat_map(|group| (0..rows.len()).map(move |row| (group, row))) {
            let ((sub_request, at), (own, own_at)) =
                (divided.place(&plan, group, row), single.place(&plan, group, row));
            for split in [&multi_partition, &single, &divided] {
                assert_eq!(split.map_places(&plan, group, |place| place)[row], split.place(&plan, group, row));
            }
            assert_eq!(divided.keys_of(&plan, sub_request).nth(at), single.keys_of(&plan, own).nth(own_at));
            let SubRequestPlan { is_mixed, partition, .. } = divided.sections[sub_request];
            assert!(![1, 4].contains(&sub_request) && (is_mixed || partition == single.sections[own].partition));
        }
    }

    #[test]
    fn groups_that_are_divided_by_partition_still_send_their_keys_once() {
        let (plan, routes) = (ViewPlan::new(&shop()).unwrap(), Routes::new(map_of(16), "a", 0));
        let mut split = Split::multi_partition(&plan, &rows(0..200), &routes).unwrap();
        let keys = |split: &Split, sub_requests: Range<usize>| {
            let (sub_requests, mut bytes) = (sub_requests.map(|at| at as u32).collect::<Vec<_>>(), Vec::new());
            split.put_request(&plan, ReadLevel::default(), &sub_requests, &mut bytes);
            stoa_protocol::read::ReadRequest::from_bytes(&bytes).unwrap().keys.len()
        };
        let parents = split.sections.len();
        let parts: usize = (0..parents).map(|sub_request| split.divide(&plan, sub_request).len()).sum();
        assert_eq!(keys(&split, parents..parents + parts), keys(&split, 0..parents));
    }

    #[test]
    fn an_answer_fits_with_the_types_asked_and_with_wider_ones_of_a_newer_schema() {
        use FeatureType::{Float32, Float64, Int32, String as Text};
        let plan = ViewPlan::new(&shop()).unwrap();
        let split = Split::new(&plan, &rows(0..1), &map_of(1), None).unwrap();
        let sub_request = split.first_section[1] as usize;
        let fits = |types: &[FeatureType], newer_by: u32| {
            let (layout, mut answer) = (BlockLayout::packed(types.iter().copied()), AnswerWriter::new(1));
            let (block, writer) = answer.block(&layout, 1);
            writer.finish();
            let schema_version = plan.groups[1].schema_version + newer_by;
            let head = SubResponseHeader {
                schema_version,
                block,
                first_row: 0,
                rows: 1,
                applied: LogIndex(0),
                incarnation: 0,
                age: None,
                stale: false,
            };
            let answer = parse_answer(answer.finish(&[SubResponse::Rows(head)]).into_body().into()).unwrap();
            split.fits(&plan, sub_request, answer[0].as_ref().unwrap()).is_ok()
        };
        assert!(fits(&[Float32, Text], 0) && fits(&[Float32, Text], 1) && fits(&[Float64, Text], 1));
        assert!(!fits(&[Float64, Text], 0), "only a new schema widens");
        for types in [&[Text, Float32][..], &[Int32, Text], &[Float32], &[Float32, Text, Text]] {
            assert!(!fits(types, 0) && !fits(types, 1), "{types:?}");
        }
    }

    #[test]
    fn a_store_is_in_the_partition_of_its_product() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let split = Split::new(&plan, &rows(0..50), &map_of(16), None).unwrap();
        for row in 0..50 {
            let partition = |group| split.sections[split.place(&plan, group, row).0].partition;
            assert_eq!(partition(1), partition(3), "row {row}");
        }
    }

    #[test]
    fn a_bad_value_is_named_by_row_and_column() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let mut rows = rows(0..3);
        rows.push(&[1.into(), KeyValue::String("x".into()), 1.into()]).unwrap();
        let error = Split::new(&plan, &rows, &map_of(4), None).unwrap_err();
        assert_eq!(error.to_string(), "row 3, key column household_id (Int64): expected Int64, got String");
    }

    #[test]
    fn a_position_applies_to_the_sub_requests_of_its_partitions() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let mut position = Position::new();
        position.raise(stoa_protocol::position::PartitionPosition {
            set: PartitionSetId(1),
            incarnation: 0,
            partition: PartitionId(3),
            index: LogIndex(99),
        });
        let split = Split::new(&plan, &rows(0..100), &map_of(4), Some(&position)).unwrap();
        for sub_request in &split.sections {
            assert_eq!(sub_request.at_least.0, if sub_request.partition == PartitionId(3) { 99 } else { 0 });
        }
    }

    #[test]
    fn a_partition_with_very_many_key_bytes_gets_several_sub_requests() {
        let mut definition = shop();
        for key in definition.view.keys.iter_mut().chain(definition.groups.iter_mut().flat_map(|g| &mut g.entity.keys))
        {
            key.ty = KeyType::String;
        }
        let plan = ViewPlan::new(&definition).unwrap();
        let mut rows = Rows::new(&["product_id", "household_id", "store_id"]);
        for n in 0..1_000 {
            let long: KeyValue = format!("{n}{}", "x".repeat(1_000)).as_str().into();
            rows.push(&[long.clone(), "h".into(), long]).unwrap();
        }
        let split = Split::new(&plan, &rows, &map_of(1), None).unwrap();
        assert!(
            split
                .sections
                .iter()
                .all(|sub_request| sub_request.weight.request_bytes < SUB_REQUEST_KEY_BYTES_MAX + 8_192)
        );
        let (sub_request, at) = split.place(&plan, 3, 999);
        assert!(split.keys_of(&plan, sub_request).nth(at).unwrap().starts_with(b"\x50999x"));
    }
}
