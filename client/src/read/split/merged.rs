//! Merges the multi-partition sub-requests of a request into one per feature group on the wire.
//!
//! With several nodes per zone, the partitions of one node have their other replicas on different nodes. The state
//! machine keeps a sub-request for each replica set, so that each can be hedged and retried on its own. Only the wire
//! format is merged.

use stoa_protocol::codec::{Wire, put_list};
use stoa_protocol::read::{MULTI_PARTITION, Projection, ReadLevel, SubRequest};
use stoa_protocol::row_block::SubResponseRows;
use stoa_protocol::{ErrorBody, ErrorCode, LogIndex};

use super::{Few, SUB_REQUEST_KEY_BYTES_MAX, SUB_RESPONSE_BYTES_MAX, Split, SubRequestWeight};
use crate::read::plan::ViewPlan;

type Results = Vec<Result<SubResponseRows, ErrorBody>>;

/// The merged sub-requests of one request.
pub(crate) struct Merged {
    /// For each original sub-request: the merged one that contains it, its first row there, and its number of rows.
    places: Vec<(usize, u32, u32)>,
    sub_requests: Few<MergedSubRequest>,
}

#[derive(Default)]
struct MergedSubRequest {
    group: usize,
    rows: u32,
    weight: SubRequestWeight,
}

impl Split {
    /// `None` if no two of these sub-requests can be merged.
    #[inline]
    pub(crate) fn merge(&self, originals: &[u32]) -> Option<Box<Merged>> {
        let has_several_per_group = self.sections.len() > self.first_section.len();
        (has_several_per_group && self.sections[originals[0] as usize].is_mixed).then(|| Merged::of(self, originals))?
    }
}

impl Merged {
    fn of(split: &Split, originals: &[u32]) -> Option<Box<Self>> {
        let (mut places, mut all) = (Vec::with_capacity(originals.len()), Few::<MergedSubRequest>::new());
        for &at in originals {
            let (part, rows) = (&split.sections[at as usize], split.keys(at as usize).len() as u32);
            let fits = |to: &MergedSubRequest| {
                to.group == part.group
                    && to.weight.request_bytes + part.weight.request_bytes <= SUB_REQUEST_KEY_BYTES_MAX
                    && to.weight.answer_bytes + part.weight.answer_bytes <= SUB_RESPONSE_BYTES_MAX
            };
            let number = all.iter().rposition(fits).unwrap_or_else(|| {
                all.push(MergedSubRequest { group: part.group, ..MergedSubRequest::default() });
                all.len() - 1
            });
            let to = &mut all[number];
            places.push((number, to.rows, rows));
            to.rows += rows;
            to.weight.request_bytes += part.weight.request_bytes;
            to.weight.answer_bytes += part.weight.answer_bytes;
        }
        (all.len() < originals.len()).then(|| Box::new(Self { places, sub_requests: all }))
    }

    pub fn sub_requests(&self) -> usize {
        self.sub_requests.len()
    }

    /// Like [`Split::put_request`], for the sub-requests that were merged.
    pub fn put_request(&self, split: &Split, plan: &ViewPlan, level: ReadLevel, originals: &[u32], out: &mut Vec<u8>) {
        let members = |number: usize| {
            originals.iter().zip(&self.places).filter(move |(_, place)| place.0 == number).map(|(at, _)| *at as usize)
        };
        let chunks = |number| members(number).map(|at| (split.sections[at].slots, split.sections[at].chunk));
        // The sub-requests whose keys are sent. Other feature groups of the entity refer to the same keys.
        let (mut with_keys, mut count) = (Few::<usize>::new(), 0);
        let (mut groups, mut asked) = (Few::new(), Few::<SubRequest>::new());
        for (number, &MergedSubRequest { group, rows, .. }) in self.sub_requests.iter().enumerate() {
            let projection = groups.iter().position(|known| *known == group).unwrap_or_else(|| {
                groups.push(group);
                groups.len() - 1
            }) as u16;
            let same = with_keys.iter().find(|other| chunks(**other).eq(chunks(number)));
            let first_key = same.map_or(count, |other| asked[*other].first_key);
            if same.is_none() {
                with_keys.push(number);
                count += rows;
            }
            asked.push(SubRequest {
                partition: MULTI_PARTITION,
                at_least: LogIndex(0),
                projection,
                first_key,
                keys: rows,
            });
        }
        level.put(out);
        (groups.len() as u32).put(out);
        for group in groups.iter().map(|group| &plan.groups[*group]) {
            Projection::put_parts(group.id, group.schema_version, &group.features, out);
        }
        let keys = with_keys.iter().flat_map(|number| members(*number)).flat_map(|at| split.keys(at));
        count.put(out);
        keys.clone().for_each(|key| (key.bytes().len() as u16).put(out));
        keys.for_each(|key| out.extend_from_slice(&split.bytes[key.bytes()]));
        put_list(&asked, out);
    }

    /// Turns one result per merged sub-request into one per original, without copying rows. Each keeps the age and the
    /// positions of the whole merged response, which include its own.
    pub fn divide(&self, results: &Results) -> Results {
        let part = |&(number, first, count): &(usize, u32, u32)| {
            let (mut rows, expected) = (results[number].clone()?, self.sub_requests[number].rows);
            if rows.head.rows != expected {
                let message = format!("unexpected response: got {} rows; expected {expected}", rows.head.rows);
                return Err(ErrorBody::new(ErrorCode::NotReady, message));
            }
            (rows.head.first_row, rows.head.rows) = (rows.head.first_row + first, count);
            Ok(rows)
        };
        self.places.iter().map(part).collect()
    }
}
