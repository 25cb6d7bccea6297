//! Rows become sections: which entities of which group each partition is asked for, each once, and where every row finds
//! its answer.

use std::ops::Range;

use stoa_protocol::codec::{Wire, put_list};
use stoa_protocol::key::{encode_key, partition_hash};
use stoa_protocol::map::PartitionSet;
use stoa_protocol::read::{Projection, ReadLevel, ReadSection};
use stoa_protocol::row_block::SectionRows;
use stoa_protocol::value::check_value;
use stoa_protocol::widen::widens;
use stoa_protocol::{ClusterMap, FeatureType, LogIndex, PartitionId, Position, Width};

use crate::distinct::Distinct;
use crate::error::{ReadError, RowsError};
use crate::plan::{EntityPlan, GroupPlan, ViewPlan, check_key_bytes, key_error};
use crate::rows::Rows;

/// Key bytes of one section. A section must fit a request with room beside it; a quarter of a MiB is a thousand keys of
/// two long strings.
pub(crate) const SECTION_KEY_BYTES_MAX: usize = 256 << 10;

/// Estimated bytes of one section's answer. Requests are filled by whole sections, so sections must be small against a
/// frame of 8 MiB.
const SECTION_ANSWER_BYTES_MAX: usize = 1 << 20;

/// What a value of variable width is taken to have, in bytes.
const VARIABLE_BYTES_GUESS: usize = 32;

/// A call's rows, split.
#[derive(Debug)]
pub struct Split {
    /// What is asked, one for each partition (or part of one) and group.
    pub sections: Vec<SectionPlan>,
    /// For each entity of the plan: where its keys are.
    pub entities: Vec<EntitySlots>,
    /// For each group of the plan: its first section; its chunks follow.
    pub first_section: Vec<u32>,
    /// The bytes of all keys.
    bytes: Vec<u8>,
}

/// One section: one group's features for one chunk of an entity's keys.
#[derive(Debug, Clone, Copy)]
pub struct SectionPlan {
    /// The partition.
    pub partition: PartitionId,
    /// The answer must cover at least this index of the partition's log.
    pub at_least: LogIndex,
    /// Place of the group in the plan.
    pub group: usize,
    /// Place of the chunk among those of the group's entity.
    pub chunk: usize,
    /// What it weighs.
    pub weight: SectionWeight,
}

/// What a section adds to a request and to its answer, in bytes, roughly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SectionWeight {
    /// In the request.
    pub request_bytes: usize,
    /// In the answer, estimated.
    pub answer_bytes: usize,
}

/// Where the answers for one entity's keys are.
#[derive(Debug, Default)]
pub struct EntitySlots {
    /// For each row: the number of its key among the distinct ones.
    pub key_of_row: Vec<u32>,
    /// For each distinct key: its chunk, and its place there.
    pub place_of_key: Vec<(u32, u32)>,
    /// The distinct keys, chunk after chunk.
    keys: Vec<Key>,
    chunks: Vec<Chunk>,
}

/// A distinct key.
#[derive(Debug, Clone, Copy, Default)]
struct Key {
    number: u32,
    /// The place of its partition in the set.
    partition: u32,
    /// Where its bytes are.
    start: u32,
    end: u32,
}

impl Key {
    fn bytes(self) -> Range<usize> {
        self.start as usize..self.end as usize
    }
}

/// Keys of one partition, at most as many as one section may have.
#[derive(Debug)]
struct Chunk {
    partition: PartitionId,
    keys: Range<usize>,
    key_bytes: usize,
}

impl Split {
    /// Splits `rows` by the partitions of `map`. `at_least` asks each partition for its part of the position.
    pub fn new(plan: &ViewPlan, rows: &Rows, map: &ClusterMap, at_least: Option<&Position>) -> Result<Self, ReadError> {
        let columns = plan.match_columns(rows.columns())?;
        let mut keys = EncodedKeys::new(plan, rows, &columns)?;
        let mut split = Self {
            sections: Vec::new(),
            entities: Vec::with_capacity(plan.entities.len()),
            first_section: vec![0; plan.groups.len()],
            bytes: Vec::new(),
        };
        for (at, entity) in plan.entities.iter().enumerate() {
            let groups = plan.groups.iter().enumerate().filter(|(_, group)| group.entity == at);
            let row_bytes = groups.clone().map(|(_, group)| answer_bytes_a_row(group)).max().unwrap_or(1);
            let keys_max = (SECTION_ANSWER_BYTES_MAX / row_bytes).max(1);
            let slots = split_entity(plan, entity, rows.len(), &mut keys, map, keys_max)?;
            for (place, group) in groups {
                split.first_section[place] = split.sections.len() as u32;
                split.push_group(place, group, &slots.chunks, at_least);
            }
            split.entities.push(slots);
        }
        Ok(Self { bytes: keys.bytes, ..split })
    }

    /// Where the answer for a row of a group is: its section, and the place there.
    #[inline]
    pub fn place(&self, plan: &ViewPlan, group: usize, row: usize) -> (usize, usize) {
        let slots = &self.entities[plan.groups[group].entity];
        let (chunk, at) = slots.place_of_key[slots.key_of_row[row] as usize];
        ((self.first_section[group] + chunk) as usize, at as usize)
    }

    /// The keys that a section asks for.
    pub fn keys_of(&self, plan: &ViewPlan, section: usize) -> impl ExactSizeIterator<Item = &[u8]> {
        let SectionPlan { group, chunk, .. } = self.sections[section];
        let slots = &self.entities[plan.groups[group].entity];
        slots.keys[slots.chunks[chunk].keys.clone()].iter().map(|key| &self.bytes[key.bytes()])
    }

    /// Appends the bytes of a [`ReadRequest`](stoa_protocol::read::ReadRequest) for these sections. Groups that are read by
    /// the same keys name them once.
    pub fn put_request(&self, plan: &ViewPlan, level: ReadLevel, sections: &[u32], out: &mut Vec<u8>) {
        let (mut projections, mut count) = (Vec::new(), 0);
        // Keys of an entity that lie side by side.
        let mut runs: Vec<(usize, Range<usize>)> = Vec::new();
        let mut projection_of = vec![None; plan.groups.len()];
        let mut first_key_of: Vec<_> = self.entities.iter().map(|slots| vec![None; slots.chunks.len()]).collect();
        let mut asked = Vec::with_capacity(sections.len());
        for &at in sections {
            let SectionPlan { partition, at_least, group, chunk, .. } = self.sections[at as usize];
            let projection = *projection_of[group].get_or_insert_with(|| {
                let GroupPlan { id, schema_version, ref features, .. } = plan.groups[group];
                projections.push(Projection { group: id, schema_version, features: features.clone() });
                projections.len() as u16 - 1
            });
            let entity = plan.groups[group].entity;
            let keys = &self.entities[entity].chunks[chunk].keys;
            let first_key = *first_key_of[entity][chunk].get_or_insert_with(|| {
                match runs.last_mut() {
                    Some((of, run)) if (*of, run.end) == (entity, keys.start) => run.end = keys.end,
                    _ => runs.push((entity, keys.clone())),
                }
                count += keys.len() as u32;
                count - keys.len() as u32
            });
            asked.push(ReadSection { partition, at_least, projection, first_key, keys: keys.len() as u32 });
        }
        level.put(out);
        put_list(&projections, out);
        let keys = || runs.iter().flat_map(|(entity, run)| &self.entities[*entity].keys[run.clone()]);
        count.put(out);
        keys().for_each(|key| (key.bytes().len() as u16).put(out));
        keys().for_each(|key| out.extend_from_slice(&self.bytes[key.bytes()]));
        put_list(&asked, out);
    }

    /// Whether an answer is one to a section: as many rows and columns, of the same types, of the schema asked or a newer
    /// one. A newer one has the features asked for still at their places, some in a wider type; the whole answer is of it.
    pub fn fits(&self, plan: &ViewPlan, section: usize, answer: &SectionRows) -> Result<(), String> {
        self.fits_as(plan, section, answer, &mut None)
    }

    /// The same of one section after the other: the columns of a block are looked at once.
    pub(crate) fn fits_as(
        &self,
        plan: &ViewPlan,
        section: usize,
        answer: &SectionRows,
        before: &mut Option<Fitting>,
    ) -> Result<(), String> {
        let asked = &self.sections[section];
        let group = &plan.groups[asked.group];
        if answer.head.schema_version < group.schema_version {
            let (found, wanted) = (answer.head.schema_version, group.schema_version);
            return Err(format!(
                "it is of schema {found} of {}, and schema {wanted} or a newer one was asked",
                group.name
            ));
        }
        let rows = self.keys_of(plan, section).len();
        if answer.rows() != rows {
            return Err(format!("it has {} rows of {}, and {rows} were asked", answer.rows(), group.name));
        }
        let is_alike = |before: &Fitting| {
            (before.group, before.rows.head.schema_version) == (asked.group, answer.head.schema_version)
                && before.rows.lies_with(answer)
        };
        let fitting = match before {
            Some(before) if is_alike(before) => before,
            _ => before.insert(Fitting::of(plan, asked.group, answer)?),
        };
        for &(column, ref ty) in &fitting.doubtful {
            for value in (0..rows).filter_map(|row| answer.value(column, row)) {
                check_value(*ty, value).map_err(|error| format!("a value of {}: {error}", group.name))?;
            }
        }
        if answer.head.applied < asked.at_least {
            return Err(format!("it is of index {}, and {} was asked", answer.head.applied, asked.at_least));
        }
        Ok(())
    }

    fn push_group(&mut self, place: usize, group: &GroupPlan, chunks: &[Chunk], at_least: Option<&Position>) {
        let row_bytes = answer_bytes_a_row(group);
        self.sections.reserve(chunks.len());
        for (at, chunk) in chunks.iter().enumerate() {
            let weight = SectionWeight {
                request_bytes: 64 + group.features.len() * 2 + chunk.keys.len() * 2 + chunk.key_bytes,
                answer_bytes: 64 + group.features.len() * 4 + chunk.keys.len() * row_bytes,
            };
            let at_least = at_least.map_or(LogIndex(0), |position| position.index_of(chunk.partition));
            self.sections.push(SectionPlan { partition: chunk.partition, at_least, group: place, chunk: at, weight });
        }
    }
}

/// Rows whose columns fit a group.
pub(crate) struct Fitting {
    group: usize,
    rows: SectionRows,
    /// The columns whose values are to be checked.
    doubtful: Vec<(usize, FeatureType)>,
}

impl Fitting {
    fn of(plan: &ViewPlan, group: usize, rows: &SectionRows) -> Result<Self, String> {
        let GroupPlan { name, types, schema_version, .. } = &plan.groups[group];
        let newer = rows.head.schema_version > *schema_version;
        let same = |(found, asked): (FeatureType, &FeatureType)| found == *asked || (newer && widens(*asked, found));
        if rows.types().len() != types.len() || !rows.types().zip(types).all(same) {
            return Err(format!("its columns of {name} are not of the types asked"));
        }
        let doubtful = types.iter().copied().enumerate().filter(|(_, ty)| has_wrong_bytes(*ty)).collect();
        Ok(Self { group, rows: rows.clone(), doubtful })
    }
}

/// Whether bytes of the right length can be wrong for the type all the same.
fn has_wrong_bytes(ty: FeatureType) -> bool {
    ty.width() == Width::Variable || ty == FeatureType::Bool
}

fn answer_bytes_a_row(group: &GroupPlan) -> usize {
    let width = |width| match width {
        Width::Fixed(bytes) => bytes,
        Width::Variable => 4 + VARIABLE_BYTES_GUESS,
    };
    9 + group.types.iter().map(|ty| width(ty.width())).sum::<usize>()
}

/// Numbers the distinct keys of one entity and hands each to its partition.
fn split_entity(
    plan: &ViewPlan,
    entity: &EntityPlan,
    rows: usize,
    keys: &mut EncodedKeys,
    map: &ClusterMap,
    keys_max: usize,
) -> Result<EntitySlots, ReadError> {
    let bad = |what: String| ReadError::View { view: plan.name.clone(), what };
    let set = map.set(entity.set).ok_or_else(|| {
        bad(format!("its data lie in partition set {}, which map version {} lacks", entity.set, map.version))
    })?;
    let mut distinct = Distinct::new(rows);
    let (mut key_of_row, mut found) = (Vec::with_capacity(rows), Vec::<Key>::with_capacity(rows));
    for row in 0..rows {
        let (bytes, prefix) = keys.key(row, entity);
        let key = &keys.bytes[bytes.clone()];
        check_key_bytes(row, entity.columns.iter().map(|&at| &plan.keys[at]), key.len())?;
        let prefix_hash = partition_hash(&key[..prefix]);
        let hash = if prefix == key.len() { prefix_hash } else { partition_hash(key) };
        let (number, new) = distinct.insert(hash, |other| keys.bytes[found[other as usize].bytes()] == *key);
        key_of_row.push(number);
        if new {
            let partition = set
                .place_of(prefix_hash)
                .ok_or_else(|| bad(format!("partition set {} has no partitions", set.name)))?;
            found.push(Key { number, partition: partition as u32, start: bytes.start as u32, end: bytes.end as u32 });
        }
    }
    Ok(EntitySlots { key_of_row, ..in_chunks(by_partition(found, set.partitions.len()), set, keys_max) })
}

/// Sorts, by counting unless the keys are far fewer than the partitions.
fn by_partition(mut keys: Vec<Key>, partitions: usize) -> Vec<Key> {
    if keys.len() * 16 <= partitions.max(16) {
        keys.sort_by_key(|key| key.partition);
        return keys;
    }
    let mut next = vec![0u32; partitions];
    keys.iter().for_each(|key| next[key.partition as usize] += 1);
    next.iter_mut().fold(0, |before, count| before + std::mem::replace(count, before));
    let mut sorted = vec![Key::default(); keys.len()];
    for key in keys {
        let at = &mut next[key.partition as usize];
        sorted[*at as usize] = key;
        *at += 1;
    }
    sorted
}

/// Cuts sorted keys where the partition changes, or a section is full. Without a branch: with two keys a partition none can be foreseen.
fn in_chunks(keys: Vec<Key>, set: &PartitionSet, keys_max: usize) -> EntitySlots {
    let mut place_of_key = vec![(0, 0); keys.len()];
    // Of each chunk: where it ends, its keys, and their bytes.
    let mut ends = vec![[0u32; 3]; keys.len()];
    let (mut chunks, mut count, mut bytes, mut partition) = (0, 0, 0, u32::MAX);
    for (at, key) in keys.iter().enumerate() {
        let more = key.bytes().len();
        let goes_on = (key.partition == partition) & (count < keys_max) & (bytes + more <= SECTION_KEY_BYTES_MAX);
        let kept = |sum| std::hint::select_unpredictable(goes_on, sum, 0);
        (chunks, count, bytes, partition) =
            (chunks + usize::from(!goes_on), kept(count) + 1, kept(bytes) + more, key.partition);
        place_of_key[key.number as usize] = (chunks as u32 - 1, count as u32 - 1);
        ends[chunks - 1] = [at + 1, count, bytes].map(|number| number as u32);
    }
    let chunk = |end: &[u32; 3]| {
        let [end, count, key_bytes] = end.map(|number| number as usize);
        Chunk { partition: set.partitions[keys[end - 1].partition as usize].id, keys: end - count..end, key_bytes }
    };
    EntitySlots { key_of_row: Vec::new(), place_of_key, chunks: ends[..chunks].iter().map(chunk).collect(), keys }
}

/// Canonical bytes of every value of the rows, each encoded and checked once, however many groups use it.
struct EncodedKeys {
    columns: usize,
    ends: Vec<u32>,
    bytes: Vec<u8>,
}

impl EncodedKeys {
    fn new(plan: &ViewPlan, rows: &Rows, places: &[usize]) -> Result<Self, RowsError> {
        let columns = plan.keys.len();
        let mut ends = Vec::with_capacity(rows.len() * columns + 1);
        ends.push(0);
        let mut bytes = Vec::with_capacity(rows.len() * columns * 9);
        for row in 0..rows.len() {
            for (key, &place) in plan.keys.iter().zip(places) {
                encode_key(&[key.ty], std::slice::from_ref(rows.value(row, place)), &mut bytes)
                    .map_err(|error| key_error(row, key, error))?;
                ends.push(bytes.len() as u32);
            }
        }
        Ok(Self { columns, ends, bytes })
    }

    /// Where a row's key of an entity is, and how many of its bytes decide the partition. One of several columns is put together first.
    fn key(&mut self, row: usize, entity: &EntityPlan) -> (Range<usize>, usize) {
        let ends = &self.ends[row * self.columns..];
        let value = |column: usize| ends[column] as usize..ends[column + 1] as usize;
        let prefix = entity.columns[..entity.partition_by].iter().map(|column| value(*column).len()).sum();
        if let [column] = entity.columns[..] {
            return (value(column), prefix);
        }
        let start = self.bytes.len();
        entity.columns.iter().for_each(|column| self.bytes.extend_from_within(value(*column)));
        (start..self.bytes.len(), prefix)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::net::SocketAddr;

    use stoa_protocol::map::{NodeInfo, PartitionInfo, PartitionSet, ReplicaInfo};
    use stoa_protocol::{ClusterId, KeyValue, MapVersion, NodeId, PartitionSetId, ReplicaId};

    use super::*;
    use crate::plan::tests::{order, shop};

    /// Three nodes in zones a, b and c, each with a replica of each of `count` partitions.
    pub(crate) fn map_of(count: usize) -> ClusterMap {
        let nodes = (1..=3u64).map(|id| NodeInfo {
            id: NodeId(id),
            zone: ["a", "b", "c"][id as usize - 1].into(),
            addr: SocketAddr::from(([10, 0, 0, id as u8], 7400)),
            incarnation: id,
        });
        let replicas = |at: u64| (1..=3).map(|n| ReplicaInfo { id: ReplicaId(at * 3 + n), node: NodeId(n) }).collect();
        let partitions = PartitionSet::even_ranges(count).enumerate().map(|(at, first_hash)| PartitionInfo {
            id: PartitionId(at as u64 + 2),
            first_hash,
            replicas: replicas(at as u64),
        });
        ClusterMap {
            cluster: ClusterId(77),
            version: MapVersion(5),
            nodes: nodes.collect(),
            root: replicas(1_000),
            sets: vec![PartitionSet {
                id: PartitionSetId(1),
                name: "shared".into(),
                incarnation: 0,
                partitions: partitions.collect(),
            }],
        }
    }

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
                let (section, at) = split.place(&plan, group, row);
                let entity = &plan.entities[of.entity];
                let columns = plan.match_columns(rows.columns()).unwrap();
                let values: Vec<_> = entity.columns.iter().map(|&c| rows.value(row, columns[c]).clone()).collect();
                let types: Vec<_> = entity.columns.iter().map(|&c| plan.keys[c].ty).collect();
                let mut key = Vec::new();
                encode_key(&types, &values, &mut key).unwrap();
                assert_eq!(split.keys_of(&plan, section).nth(at).unwrap(), key);
                assert_eq!(split.sections[section].group, group);
            }
        }
    }

    #[test]
    fn a_request_has_the_bytes_that_the_protocol_gives_it_and_each_key_once() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let split = Split::new(&plan, &rows(0..50), &map_of(4), None).unwrap();
        let all: Vec<u32> = (0..split.sections.len() as u32).collect();
        for sections in [&all[..], &all[1..3], &all[..0]] {
            let mut bytes = Vec::new();
            split.put_request(&plan, ReadLevel::default(), sections, &mut bytes);
            let request = stoa_protocol::read::ReadRequest::from_bytes(&bytes).unwrap();
            assert_eq!(request.to_bytes(), bytes);
            assert_eq!(request.sections.len(), sections.len());
            for (section, &at) in request.sections.iter().zip(sections) {
                let keys = request.keys.range(section.first_key as usize, section.keys as usize);
                assert!(keys.iter().eq(split.keys_of(&plan, at as usize)));
                assert_eq!(section.partition, split.sections[at as usize].partition);
                let group = &plan.groups[split.sections[at as usize].group];
                let projection = &request.projections[usize::from(section.projection)];
                assert_eq!((projection.group, projection.schema_version), (group.id, group.schema_version));
                assert_eq!(projection.features, group.features);
            }
            if sections.len() == all.len() {
                let distinct = split.entities.iter().map(|slots| slots.place_of_key.len()).sum::<usize>();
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
                encode_key(&[stoa_protocol::KeyType::Int64], &[value], &mut key).unwrap();
                let (section, at) = split.place(&plan, group, row);
                assert_eq!(split.keys_of(&plan, section).nth(at).unwrap(), key, "group {group}, row {row}");
            }
        }
        let all: Vec<u32> = (0..split.sections.len() as u32).collect();
        let mut bytes = Vec::new();
        split.put_request(&plan, ReadLevel::default(), &all, &mut bytes);
        let request = stoa_protocol::read::ReadRequest::from_bytes(&bytes).unwrap();
        assert_eq!((request.keys.len(), request.projections.len()), (40, 2));
    }

    #[test]
    fn a_store_sits_with_its_product() {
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
        assert_eq!(
            error.to_string(),
            "row 3, key column household_id (Int64): String was given; give a value of Int64"
        );
    }

    #[test]
    fn a_position_reaches_the_sections_of_its_partitions() {
        let plan = ViewPlan::new(&shop()).unwrap();
        let mut position = Position::new();
        position.raise(stoa_protocol::position::PartitionPosition {
            set: PartitionSetId(1),
            incarnation: 0,
            partition: PartitionId(3),
            index: LogIndex(99),
        });
        let split = Split::new(&plan, &rows(0..100), &map_of(4), Some(&position)).unwrap();
        for section in &split.sections {
            assert_eq!(section.at_least.0, if section.partition == PartitionId(3) { 99 } else { 0 });
        }
    }

    #[test]
    fn a_partition_with_very_many_key_bytes_is_asked_in_several_sections() {
        let mut definition = shop();
        for key in definition.view.keys.iter_mut().chain(definition.groups.iter_mut().flat_map(|g| &mut g.entity.keys))
        {
            key.ty = stoa_protocol::KeyType::String;
        }
        let plan = ViewPlan::new(&definition).unwrap();
        let mut rows = Rows::new(&["product_id", "household_id", "store_id"]);
        for n in 0..1_000 {
            let long: KeyValue = format!("{n}{}", "x".repeat(1_000)).as_str().into();
            rows.push(&[long.clone(), "h".into(), long]).unwrap();
        }
        let split = Split::new(&plan, &rows, &map_of(1), None).unwrap();
        assert!(split.sections.iter().all(|section| section.weight.request_bytes < SECTION_KEY_BYTES_MAX + 8_192));
        let (section, at) = split.place(&plan, 3, 999);
        assert!(split.keys_of(&plan, section).nth(at).unwrap().starts_with(b"\x50999x"));
    }
}
