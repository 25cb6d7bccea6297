//! Adds sub-requests to a read for entities whose keys can be null, or come from links (features whose values are keys
//! of another entity).
//!
//! All rounds of a chained read share one [`Split`] and one [`MultiGet`], so no response is copied or merged.
//!
//! 1. [`Deferred::start`] validates the caller's keys and adds the entities that need no link.
//! 2. [`Deferred::advance`] derives keys from the responses so far, and adds sub-requests for the new ones.
//! 3. [`Deferred::finish`] points the rows without a key at placeholder sub-requests.
//!
//! A deferred entity's sub-requests are not contiguous. Each chunk has one sub-request per group, side by side:
//! `place_of_key` holds the first of them and `first_section` the group's offset, so [`Split::place`] needs no special
//! case.

use std::sync::{Arc, LazyLock};
use std::task::{Poll, ready};
use std::time::Duration;

use smallvec::smallvec;
use stoa_env::BootTime;
use stoa_protocol::key::{encode_key, encode_number, encode_slice, partition_hash};
use stoa_protocol::limits::KEY_BYTES_MAX;
use stoa_protocol::read::{RowStatus, SubResponse, SubResponseHeader};
use stoa_protocol::row_block::{AnswerWriter, BlockLayout, SubResponseRows, parse_answer};
use stoa_protocol::{KeyType, KeyValue, LogIndex, PartitionId, Position};

use super::{Chunk, EntitySlots, Few, Key, Parts, Split, assign_to_parts, keys_max};
use crate::cluster::routes::Routes;
use crate::error::{ReadError, RowsError, check_key_bytes, key_error};
use crate::read::distinct::Distinct;
use crate::read::multi_get::MultiGet;
use crate::read::plan::{GroupPlan, KeyPart, Link, ViewPlan, match_columns};
use crate::read::rows::Rows;

/// The key number of a row whose links have not arrived.
const PENDING: u32 = 0;
/// The key number of a row for which the caller passed a null.
const NULL_KEY: u32 = 1;
/// The key number of a row whose links make no valid key.
const NO_LINK: u32 = 2;
/// The number of the first real key.
const FIRST_KEY: u32 = 3;
/// The sub-request index of the three special key numbers, until the read ends.
const NO_SUB_REQUEST: u32 = 1 << 31;

/// The entities of one read that [`Split::build`] leaves out.
pub(crate) struct Deferred<'a> {
    source: Source<'a>,
    /// Every round is split by the same map. If that makes a round ask for a replaced partition, the read restarts.
    routes: Arc<Routes>,
    /// Ascending by round.
    entities: Vec<Entity<'a>>,
    /// Until this time, a round waits for all links, which keeps it to one request per node. Afterwards each row
    /// proceeds when its own links arrive, so that a stalled partition does not fail the rows of the others.
    batch_until: BootTime,
}

/// What the caller asked for.
struct Source<'a> {
    plan: &'a ViewPlan,
    rows: &'a Rows,
    /// The column of `rows` for each of the plan's keys.
    columns: Few<usize>,
    at_least: Option<&'a Position>,
}

struct Entity<'a> {
    /// Its first group. All have the same key and round.
    group: &'a GroupPlan,
    distinct: Distinct,
    keys: Vec<Key>,
    /// The number of [`PENDING`] rows.
    pending: usize,
}

impl<'a> Deferred<'a> {
    pub fn new(
        plan: &'a ViewPlan,
        rows: &'a Rows,
        routes: Arc<Routes>,
        at_least: Option<&'a Position>,
        batch_until: BootTime,
    ) -> Result<Self, ReadError> {
        let source = Source { plan, rows, columns: match_columns(&plan.name, &plan.keys, rows.columns())?, at_least };
        let groups = (0..plan.entities.len()).filter_map(|entity| plan.groups_of(entity).next());
        let groups = groups.map(|(_, group)| group).filter(|group| group.is_chained() || rows.has_nulls());
        let mut entities = Vec::from_iter(groups.map(|group| Entity {
            group,
            distinct: Distinct::new(rows.len()),
            keys: Vec::with_capacity(rows.len()),
            pending: 0,
        }));
        entities.sort_by_key(|entity| entity.group.round);
        Ok(Self { source, routes, entities, batch_until })
    }

    /// Returns the first round, in multi-partition sub-requests if `multi_partition` has the routes.
    pub fn start(&mut self, multi_partition: Option<&Routes>) -> Result<Split, ReadError> {
        let Source { plan, rows, at_least, .. } = self.source;
        let deferred = Few::from_iter(self.entities.iter().map(|entity| entity.group.entity));
        let mut split = Split::build(plan, rows, (self.routes.map(), multi_partition), at_least, &deferred)?;
        for entity in &mut self.entities {
            let at = entity.group.entity;
            Parts::of(plan, &plan.entities[at], self.routes.map(), None)?;
            let key_of_row = self.source.validate(entity.group)?;
            entity.pending = key_of_row.iter().filter(|key| **key == PENDING).count();
            split.entities[at] = EntitySlots {
                key_of_row,
                place_of_key: (0..FIRST_KEY).map(|key| (NO_SUB_REQUEST, key)).collect(),
                keys: Vec::new(),
                // An empty chunk, for the placeholder sub-requests that `finish` adds.
                chunks: smallvec![Chunk { partition: PartitionId(0), keys: 0..0, key_bytes: 0, divided: None }],
            };
            plan.groups_of(at).zip(0..).for_each(|((group, _), offset)| split.first_section[group] = offset);
            if !entity.group.is_chained() {
                entity.resolve(&self.source, &mut split, None);
                entity.add_sub_requests(&self.source, &mut split, &self.routes);
            }
        }
        Ok(split)
    }

    /// Appends the sub-requests that can be requested now, if any.
    pub fn advance(&mut self, split: &mut Split, machine: &MultiGet, now: BootTime) {
        let has_links = |sub_request: usize| self.source.plan.groups[split.sections[sub_request].group].has_links;
        if now < self.batch_until && machine.open_sub_requests().any(has_links) {
            return;
        }
        for entity in self.entities.iter_mut().filter(|entity| entity.pending > 0) {
            entity.resolve(&self.source, split, Some(machine));
            entity.add_sub_requests(&self.source, split, &self.routes);
        }
    }

    /// When [`Self::advance`] must be called even if no response arrives.
    pub fn wake_at(&self, now: BootTime) -> Option<BootTime> {
        (now < self.batch_until && self.entities.iter().any(|entity| entity.pending > 0)).then_some(self.batch_until)
    }

    /// Makes rows without a key `NotFound`, and rows that still wait for a link `Unavailable`.
    pub fn finish(&self, split: &mut Split, answers: &mut Vec<Option<SubResponseRows>>) {
        let plan = self.source.plan;
        for entity in self.entities.iter().map(|entity| entity.group.entity) {
            if split.entities[entity].key_of_row.iter().min().is_none_or(|key| *key >= FIRST_KEY) {
                continue;
            }
            for key in [PENDING, NULL_KEY, NO_LINK] {
                if !split.entities[entity].key_of_row.contains(&key) {
                    continue;
                }
                split.entities[entity].place_of_key[key as usize] = (answers.len() as u32, 0);
                for (at, group) in plan.groups_of(entity) {
                    split.push_group(plan, at, entity, None);
                    let sub_request = &mut split.sections[answers.len()];
                    (sub_request.is_mixed, sub_request.is_replaced) = (false, key != PENDING);
                    answers.push((key != PENDING).then(|| missing_row(group)));
                }
            }
        }
    }
}

impl Source<'_> {
    /// Returns [`NULL_KEY`] or [`PENDING`] for each row. A malformed value is an error even if its row is never read.
    fn validate(&self, group: &GroupPlan) -> Result<Few<u32>, RowsError> {
        let given = Few::from_iter(group.key().iter().filter_map(KeyPart::given));
        let (mut key_of_row, mut bytes) = (Few::from_elem(PENDING, self.rows.len()), Vec::new());
        // The usual case, in which nothing can be wrong.
        let is_int64 = |&at: &usize| {
            self.plan.keys[at].ty == KeyType::Int64
                && self.rows.column(self.columns[at]).all(|value| matches!(value, KeyValue::Int(_)))
        };
        if given.iter().all(is_int64) {
            return Ok(key_of_row);
        }
        for (row, key) in key_of_row.iter_mut().enumerate() {
            bytes.clear();
            for &at in &given {
                let column = &self.plan.keys[at];
                match self.rows.get(row, self.columns[at]) {
                    Some(value) => encode_key(&[column.ty], std::slice::from_ref(value), &mut bytes)
                        .map_err(|error| key_error(row, column, error))?,
                    None => *key = NULL_KEY,
                }
            }
            check_key_bytes(row, given.iter().map(|&at| &self.plan.keys[at]), bytes.len())?;
        }
        Ok(key_of_row)
    }

    /// Appends a row's key and returns the length of its partition key, or `None` if the key is invalid.
    #[inline]
    fn encode(
        &self,
        group: &GroupPlan,
        row: usize,
        (split, machine): (&Split, Option<&MultiGet>),
        out: &mut Vec<u8>,
    ) -> Poll<Option<usize>> {
        let (start, partition_by) = (out.len(), self.plan.entities[group.entity].partition_by);
        let (mut prefix, mut is_valid) = (0, true);
        for (at, part) in group.key().iter().enumerate() {
            let encoded = match part {
                KeyPart::Given(key) => {
                    encode_value(self.plan.keys[*key].ty, self.rows.value(row, self.columns[*key]), out)
                }
                KeyPart::Link(link) => {
                    let Some(machine) = machine else { return Poll::Pending };
                    let value = ready!(split.link_value(self.plan, link, row, machine));
                    value.and_then(|value| encode_link(link.ty, value, out))
                }
            };
            is_valid &= encoded.is_some();
            prefix = if at < partition_by { out.len() - start } else { prefix };
        }
        Poll::Ready((is_valid && out.len() - start <= KEY_BYTES_MAX).then_some(prefix))
    }
}

impl Entity<'_> {
    /// Numbers the keys of the pending rows whose links have arrived.
    fn resolve(&mut self, source: &Source<'_>, split: &mut Split, machine: Option<&MultiGet>) {
        let mut key_of_row = std::mem::take(&mut split.entities[self.group.entity].key_of_row);
        let mut bytes = std::mem::take(&mut split.bytes);
        bytes.reserve(self.pending * self.group.key().len() * 9);
        for (row, key) in key_of_row.iter_mut().enumerate().filter(|(_, key)| **key == PENDING) {
            let start = bytes.len();
            let is_new;
            (*key, is_new) = match source.encode(self.group, row, (split, machine), &mut bytes) {
                Poll::Ready(Some(prefix)) => self.insert(&bytes, start, prefix),
                Poll::Ready(None) => (NO_LINK, false),
                Poll::Pending => (PENDING, false),
            };
            self.pending -= usize::from(*key != PENDING);
            if !is_new {
                bytes.truncate(start);
            }
        }
        (split.entities[self.group.entity].key_of_row, split.bytes) = (key_of_row, bytes);
    }

    /// Returns the number of the key at the end of `bytes`, and whether it is new.
    #[inline]
    fn insert(&mut self, bytes: &[u8], start: usize, prefix: usize) -> (u32, bool) {
        let key = &bytes[start..];
        let hash = partition_hash(&key[..prefix]);
        let key_hash = if prefix == key.len() { hash } else { partition_hash(key) };
        let (number, is_new) = self.distinct.insert(key_hash, |other| {
            let other = self.keys[other as usize];
            other.hash == hash && bytes[other.bytes()] == *key
        });
        if is_new {
            self.keys.push(Key { number, part: 0, hash, start: start as u32, end: bytes.len() as u32 });
        }
        (FIRST_KEY + number, is_new)
    }

    /// Appends sub-requests for the keys that have none yet.
    fn add_sub_requests(&self, source: &Source<'_>, split: &mut Split, routes: &Routes) {
        let (plan, entity) = (source.plan, self.group.entity);
        let keys = &self.keys[split.entities[entity].place_of_key.len() - FIRST_KEY as usize..];
        if keys.is_empty() {
            return;
        }
        // Once a node has declined multi-partition sub-requests, none may follow: a request has sub-requests of only
        // one kind.
        let multi_partition = (split.multi_partition.is_some() && split.divided.is_empty()).then_some(routes);
        let parts = Parts::of(plan, &plan.entities[entity], routes.map(), multi_partition)
            .expect("`start` has checked the map");
        let renumbered = keys.iter().zip(0..).map(|(key, number)| Key { number, ..*key });
        let slots = assign_to_parts(renumbered.collect(), parts, keys_max(plan, entity));

        let (first, groups) = (split.sections.len(), plan.groups_of(entity).count());
        let places = (0..keys.len() as u32).map(|key| slots.place(key));
        split.entities[entity].place_of_key.extend(places.map(|(chunk, at)| ((first + chunk * groups) as u32, at)));
        split.entities.push(slots);
        for (group, _) in plan.groups_of(entity) {
            split.push_group(plan, group, split.entities.len() - 1, source.at_least);
        }
        split.sections[first..].sort_by_key(|sub_request| sub_request.chunk);
        split.sections[first..].iter_mut().for_each(|sub_request| sub_request.is_mixed = multi_partition.is_some());
    }
}

impl Split {
    /// Whether the caller passed a null for part of a chained group's key.
    pub(crate) fn has_null_key(&self, group: &GroupPlan, row: usize) -> bool {
        group.is_chained() && self.entities[group.entity].key_of_row[row] == NULL_KEY
    }

    /// The value that the answer will have for a link.
    #[inline]
    fn link_value<'m>(
        &self,
        plan: &ViewPlan,
        link: &Link,
        row: usize,
        machine: &'m MultiGet,
    ) -> Poll<Option<&'m [u8]>> {
        let parent @ (sub_request, at) = self.first_place(plan, link.group, row);
        if sub_request >= NO_SUB_REQUEST as usize {
            return if at == PENDING as usize { Poll::Pending } else { Poll::Ready(None) };
        }
        let answer = |(sub_request, at): (usize, usize)| Some((machine.answer(sub_request)?, at));
        match self.place_in_part(parent).and_then(answer).or_else(|| answer(parent)) {
            Some((rows, at)) => {
                Poll::Ready(rows.value(link.place, at).filter(|_| rows.status(at) != RowStatus::NotFound))
            }
            None => Poll::Pending,
        }
    }
}

/// Appends a stored value as a key column. `None` if no key can have this value.
#[inline]
fn encode_link(ty: KeyType, value: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // The width is the response's, because the feature may have been widened.
    let number = match (ty, value) {
        (KeyType::String | KeyType::Binary, _) => return encode_slice(ty, value, out),
        (KeyType::Bool, _) => return encode_value(ty, &KeyValue::Bool(value == [1]), out),
        (_, &[a]) => i8::from_le_bytes([a]).into(),
        (_, &[a, b]) => i16::from_le_bytes([a, b]).into(),
        (_, &[a, b, c, d]) => i32::from_le_bytes([a, b, c, d]).into(),
        _ => i64::from_le_bytes(value.try_into().ok()?),
    };
    encode_number(ty, number).map(|key| out.extend_from_slice(&key))
}

#[inline]
fn encode_value(ty: KeyType, value: &KeyValue, out: &mut Vec<u8>) -> Option<()> {
    encode_key(&[ty], std::slice::from_ref(value), out).ok()
}

/// A sub-request with one row that is not found. It has no columns, because readers check the status first.
fn missing_row(group: &GroupPlan) -> SubResponseRows {
    static ROW: LazyLock<SubResponseRows> = LazyLock::new(|| {
        let (layout, mut answer) = (BlockLayout::packed(std::iter::empty()), AnswerWriter::new(1));
        let (block, writer) = answer.block(&layout, 1);
        writer.finish();
        let (applied, age) = (LogIndex(0), Some(Duration::ZERO));
        let head = SubResponseHeader {
            schema_version: 0,
            applied,
            incarnation: 0,
            age,
            stale: false,
            block,
            first_row: 0,
            rows: 1,
        };
        let parsed = parse_answer(answer.finish(&[SubResponse::Rows(head)]).into_body().into());
        parsed.expect("it was just encoded").remove(0).expect("it was encoded as rows")
    });
    let mut row = ROW.clone();
    row.head.schema_version = group.schema_version;
    row
}

#[cfg(test)]
mod tests {
    use stoa_protocol::key::decode_key;

    use super::*;

    #[test]
    fn a_link_of_any_type_becomes_the_key_with_its_value_or_no_key() {
        let cases: [(KeyType, &[u8], Option<KeyValue>); 12] = [
            (KeyType::Int64, &(-3i8).to_le_bytes(), Some(KeyValue::Int(-3))),
            (KeyType::Int64, &(-300i16).to_le_bytes(), Some(KeyValue::Int(-300))),
            (KeyType::Int8, &(-128i64).to_le_bytes(), Some(KeyValue::Int(-128))),
            (KeyType::Int8, &128i32.to_le_bytes(), None),
            (KeyType::Date, &(-1i32).to_le_bytes(), Some(KeyValue::Date(-1))),
            (KeyType::Timestamp, &i64::MAX.to_le_bytes(), Some(KeyValue::Timestamp(i64::MAX))),
            (KeyType::Bool, &[0], Some(KeyValue::Bool(false))),
            (KeyType::Bool, &[1], Some(KeyValue::Bool(true))),
            (KeyType::String, b"a\0bc", Some("a\0bc".into())),
            (KeyType::String, b"", None),
            (KeyType::Binary, &[0, 255], Some(KeyValue::Binary(vec![0, 255]))),
            (KeyType::Binary, &[1; 1_025], None),
        ];
        for (ty, value, wanted) in cases {
            let mut key = Vec::new();
            let found = encode_link(ty, value, &mut key).map(|()| decode_key(&[ty], &key).unwrap().remove(0));
            assert_eq!(found, wanted, "{ty} from {value:?}");
        }
    }
}
