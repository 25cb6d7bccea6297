//! Reads of a feature group that a partition has no schema for: its first schema is logged with its first write.
//!
//! All keys are then missing, as of the replica's applied index. To build an ordinary response, the read goes to an
//! empty in-memory partition that has the schema.

use std::sync::{Arc, Mutex};

use stoa_env::Clock;
use stoa_protocol::read::{SubRequest, SubResponse, SubResponseHeader};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, LogIndex};
use stoa_raft::{Machine, PartitionMachine, PartitionView, partition_entry};
use stoa_store::{Command, PartitionReader, StoreOptions, SubRequestSource, read_sub_requests};

use super::Reads;
use super::multi_get::{Ready, ResponseBuilder};
use crate::access::is_behind_fill;
use crate::context::lock;

/// The empty partition is reset at this many schemas, because each takes a few KiB.
const GROUPS_MAX: usize = 4_096;

/// A partition that has schemas but no rows.
pub(crate) struct EmptyPartition {
    supported_version: u32,
    clock: Arc<dyn Clock>,
    partition: Mutex<Option<(PartitionMachine, PartitionView)>>,
}

impl EmptyPartition {
    pub(crate) fn new(supported_version: u32, clock: Arc<dyn Clock>) -> Self {
        Self { supported_version, clock, partition: Mutex::default() }
    }

    /// Returns a reader that has this schema.
    pub(crate) fn reader(&self, group: &FeatureGroup, cluster_version: u32) -> Result<PartitionReader, ErrorBody> {
        let mut partition = lock(&self.partition);
        partition.take_if(|(_, view)| view.definitions().len() >= GROUPS_MAX);
        let (machine, view) = partition.get_or_insert_with(|| {
            PartitionMachine::new(StoreOptions::default(), self.supported_version, self.clock.clone())
        });
        let is_known = |known: &FeatureGroup| (known.id, known.schema_version) == (group.id, group.schema_version);
        if !view.definitions().iter().any(is_known) {
            let next = LogIndex(view.reader().applied().0 + 1);
            let learnt = machine.apply(next, &partition_entry(Command::Define(group.clone()), cluster_version));
            learnt.map_err(|error| ErrorBody::new(ErrorCode::SchemaNotReady, error.to_string()))?;
        }
        Ok(view.reader())
    }
}

impl Reads {
    /// Reports the keys as missing for sub-requests whose partitions still lack the feature group. If the catalog lacks
    /// it too, the error stays.
    pub(crate) fn read_unwritten(&self, builder: &mut ResponseBuilder<'_>, mut unknown: Vec<Ready>) {
        let state = self.ctx.state();
        let request = builder.request;
        let sub_request = |ready: &Ready| &request.sections[ready.at];
        unknown.sort_by_key(|ready| sub_request(ready).projection);
        for same in unknown.chunk_by(|one, other| sub_request(one).projection == sub_request(other).projection) {
            let projection = &request.projections[usize::from(sub_request(&same[0]).projection)];
            let Some(group) = state.catalog.group(projection.group).map(|known| &known.group) else { continue };
            let absent: Vec<(&Ready, LogIndex)> = same
                .iter()
                // Load the index first. If the feature group is still unknown afterwards, it was unknown at that index.
                .map(|ready| (ready, ready.reader.applied()))
                .filter(|(ready, applied)| {
                    let wanted = sub_request(ready).at_least.max(ready.confirmed.unwrap_or_default());
                    !ready.reader.has_group(group.id)
                        && *applied >= wanted
                        && !is_behind_fill(&state, group.id, sub_request(ready).partition, *applied)
                })
                .collect();
            if absent.is_empty() {
                continue;
            }
            let incarnation = state.map.set(group.set).map_or(0, |set| set.incarnation);
            let reader = match self.unwritten.reader(group, state.cluster_version) {
                Ok(reader) => reader,
                Err(error) => {
                    absent.iter().for_each(|(ready, _)| builder.fail(ready.at, error.clone()));
                    continue;
                }
            };
            let sources: Vec<SubRequestSource<'_>> = absent
                .iter()
                .map(|(ready, _)| {
                    let SubRequest { first_key, keys, .. } = *sub_request(ready);
                    let keys = request.keys.range(first_key as usize, keys as usize);
                    SubRequestSource { reader: &reader, at_least: LogIndex(0), time_us: ready.time_us, keys }
                })
                .collect();
            let heads = read_sub_requests(projection, &sources, &mut builder.writer);
            builder.count_rows(sub_request(&same[0]).projection, &heads);
            for ((ready, applied), head) in absent.iter().zip(heads) {
                let (applied, age, stale) = (*applied, ready.age, ready.is_stale(request.level));
                let head = head.map(|head| SubResponseHeader { applied, incarnation, age, stale, ..head });
                builder.results[ready.at] = Some(head.map_or_else(SubResponse::Failed, SubResponse::Rows));
            }
        }
    }
}
