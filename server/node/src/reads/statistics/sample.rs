//! Samples of feature values for statistics. They have the permissions and audit records of reads. Like change streams,
//! they are charged to a separate copy of the quota, so that they never throttle ordinary reads.

use std::collections::BTreeSet;
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::PeerIdentity;
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::codec::put_list;
use stoa_protocol::drift::IgnoreDrift;
use stoa_protocol::key::KeyBlock;
use stoa_protocol::limits::SET_PARTITIONS_MAX;
use stoa_protocol::message::Caller;
use stoa_protocol::read::{Projection, ReadBody, ReadLevel, ReadRequest, RowStatus, SubResponse};
use stoa_protocol::row_block::{AnswerWriter, SubResponseRows, parse_answer};
use stoa_protocol::sample::{
    DETAILED_FEATURES_MAX, DETAILS, SAMPLE_FEATURES_MAX, SAMPLE_ROWS_MAX, SampleAnswer, SampleDetails, SampleRequest,
    WANTED_DETAILS,
};
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, LogIndex, OnExpired, Width, Wire};
use stoa_raft::metadata::ClusterMetadata;
use stoa_store::{SubRequestSource, read_sub_requests};

use super::measures::{DetailTally, Tally};
use crate::access::{check_scan, known_group};
use crate::reads::Reads;

/// The most bytes that are read at once: half a frame.
const STEP_BYTES_MAX: usize = stoa_protocol::limits::FRAME_BYTES_MAX / 2;
/// The most rows that are read before other requests get a turn.
const STEP_ROWS_MAX: usize = 32;
/// Bytes of values that one request may read. Beyond this, the sample is smaller than requested.
const SAMPLE_BYTES_MAX: usize = 128 << 20;
/// The memory of a sampled value, if it is a distinct string.
const TALLY_BYTES_PER_VALUE: u64 = 128;

impl Reads {
    pub(crate) async fn sample(
        &self,
        (from, caller): (&PeerIdentity, Caller),
        Tagged { message: request, fields }: &Tagged<SampleRequest>,
        state: &ClusterMetadata,
        timeout: Duration,
    ) -> Result<Vec<u8>, ErrorBody> {
        if request.rows > SAMPLE_ROWS_MAX || request.features.len() > SAMPLE_FEATURES_MAX {
            let message = format!("a sample is limited to {SAMPLE_ROWS_MAX} rows and {SAMPLE_FEATURES_MAX} features");
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let wanted = fields.value(WANTED_DETAILS)?;
        let detailed = wanted.as_ref().map_or(&[][..], |wanted| &wanted.features);
        if detailed.len() > DETAILED_FEATURES_MAX {
            let message = format!("a sample is limited to {DETAILED_FEATURES_MAX} features with details");
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let who = self.access.gate.who(from, &caller, &state.catalog)?;
        let group = known_group(state, request.group)?;
        check_scan(state, &caller, group)?;
        let readable = state.catalog.readable(&who, group.id);
        let live = group.live_features().map(|(at, _)| at);
        let features: Vec<u16> = live.filter(|at| readable.contains(at) && request.features.contains(at)).collect();
        if features.is_empty() {
            state.catalog.may_read(&who, group.id, &request.features)?;
            return Err(ErrorBody::new(ErrorCode::NotFound, format!("{} has no such features", group.full_name())));
        }
        let projection = Projection { group: group.id, schema_version: group.schema_version, features };

        let projections = vec![projection.clone()];
        let (of_caller, mut of_projections) = (caller.to_bytes(), Vec::new());
        put_list(&projections, &mut of_projections);
        let read =
            ReadRequest { level: ReadLevel::default(), projections, keys: KeyBlock::new(), sections: Vec::new() };
        let read = ReadBody { caller, request: read, claim: [&of_caller, &of_projections], bytes: 0 };
        // The cluster's own drift monitoring is not audited, and uses no project's quota.
        let admitted = if matches!(who, Principal::Node) {
            state.catalog.check_readable(group.id, &projection.features)?;
            None
        } else {
            Some(self.access.gate.admit_sample(from, &read, state, request.rows as usize)?)
        };
        admitted.iter().for_each(|admitted| self.access.audit_read(admitted, request.rows as usize));

        let tenant = self.access.gate.tenant(&state.catalog, &who, read.caller.behalf().0);
        let memory = (request.rows as usize * projection.features.len()) as u64 * TALLY_BYTES_PER_VALUE;
        let _memory = tenant.reserve_within(memory.min(tenant.memory_max() / 2), timeout / 4).await?;
        let mut collector = Collector::new(&projection.features, detailed);
        let drawn = self.draw(group, &projection, request, &mut collector).await;
        let (answer, mut details) = collector.finish(drawn);
        details.ignored = ignored(state, group, &projection.features);
        let mut answer = Tagged::from(answer);
        answer.fields.set(DETAILS, wanted.map(|_| &details));
        let answer = answer.to_bytes();
        if let Some(admitted) = admitted {
            admitted.answered(answer.len());
        }
        Ok(answer)
    }

    async fn draw(
        &self,
        group: &FeatureGroup,
        projection: &Projection,
        request: &SampleRequest,
        collector: &mut Collector,
    ) -> SampleAnswer {
        let mut sources = Vec::new();
        for partition in request.partitions.iter().take(SET_PARTITIONS_MAX).collect::<BTreeSet<_>>() {
            let Some(hosted) = self.table.hosted(*partition) else { continue };
            let reader = hosted.view.reader();
            let is_serving =
                hosted.replica.is_caught_up() && hosted.replica.halt_reason().is_none() && hosted.is_open(&reader);
            if is_serving && !reader.is_hydrating(group.id) {
                sources.push((
                    *partition,
                    reader.statistics(group.id, 0).rows,
                    self.time_of(&hosted, self.ctx.now()),
                    reader,
                ));
            }
        }
        let stored: u64 = sources.iter().map(|(_, rows, ..)| rows).sum();
        let wanted = u64::from(request.rows).min(stored);
        // Wait for the background CPU budget only once per request. Waiting after every step could exceed the deadline.
        self.ctx.background().pay_cpu(Duration::ZERO).await;
        let mut response = SampleAnswer::default();
        let (step, mut before) = (rows_per_step(group, projection), 0);
        'partitions: for (partition, rows, time_us, reader) in sources {
            // Rounding the running total makes the shares add up exactly.
            let share = |rows: u64| (rows * wanted / stored.max(1)) as usize;
            let (count, mut keys) = (share(before + rows) - share(before), KeyBlock::new());
            before += rows;
            reader.sample_keys(group.id, count, &mut keys);
            let bytes_max = collector.bytes + SAMPLE_BYTES_MAX / wanted.max(1) as usize * count;
            for first in (0..keys.len()).step_by(step) {
                let keys = keys.range(first, step.min(keys.len() - first));
                let source = SubRequestSource { reader: &reader, at_least: LogIndex(0), time_us, keys };
                let serves_last = group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast);
                match self
                    .ctx
                    .background()
                    .run_unpaced(|| read(projection, source).map(|rows| collector.add(&rows, serves_last)))
                {
                    Some(()) => {}
                    // Leave the partition out of the response, so that the client asks another replica. That is not
                    // possible once some of its rows are in the sample.
                    None if first == 0 => continue 'partitions,
                    None => break,
                }
                tokio::task::yield_now().await;
                if collector.bytes > bytes_max {
                    break;
                }
            }
            response.partitions.push(partition);
            response.stored += rows;
        }
        response
    }
}

/// Those of `features` that are in the feature group's `ignore_drift`.
fn ignored(state: &ClusterMetadata, group: &FeatureGroup, features: &[u16]) -> Vec<u16> {
    let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
    let option = state.catalog.extensions(&Subject::Group(name)).and_then(|all| all.value::<IgnoreDrift>().ok()?);
    let names = option.unwrap_or_default().features;
    let is_listed = |at: &u16| {
        let feature = &group.features[usize::from(*at)];
        feature.aliases.iter().chain([&feature.name]).any(|name| names.contains(name))
    };
    features.iter().copied().filter(is_listed).collect()
}

fn rows_per_step(group: &FeatureGroup, projection: &Projection) -> usize {
    let bytes_max = |at: &u16| match group.features[usize::from(*at)].ty.width() {
        Width::Fixed(bytes) => bytes,
        Width::Variable => stoa_protocol::limits::VALUE_BYTES_MAX,
    };
    (STEP_BYTES_MAX / projection.features.iter().map(bytes_max).sum::<usize>()).clamp(1, STEP_ROWS_MAX)
}

fn read(projection: &Projection, source: SubRequestSource<'_>) -> Option<SubResponseRows> {
    let mut writer = AnswerWriter::new(1);
    let head = read_sub_requests(projection, &[source], &mut writer).pop()?.ok()?;
    parse_answer(writer.finish(&[SubResponse::Rows(head)]).into_body().into()).ok()?.pop()?.ok()
}

/// Turns rows into one sample per feature.
struct Collector {
    features: Vec<(u16, Tally, Option<DetailTally>)>,
    sampled: u32,
    expired: u32,
    bytes: usize,
}

impl Collector {
    fn new(features: &[u16], detailed: &[u16]) -> Self {
        let empty = |at: &u16| (*at, Tally::default(), detailed.contains(at).then(DetailTally::default));
        Self { features: features.iter().map(empty).collect(), sampled: 0, expired: 0, bytes: 0 }
    }

    fn add(&mut self, rows: &SubResponseRows, serves_expired: bool) {
        let types: Vec<_> = rows.types().collect();
        for row in 0..rows.rows() {
            match rows.status(row) {
                RowStatus::NotFound => continue,
                RowStatus::Expired if !serves_expired => {
                    self.expired += 1;
                    continue;
                }
                RowStatus::Found | RowStatus::Expired => self.sampled += 1,
            }
            for (column, ((_, tally, details), ty)) in self.features.iter_mut().zip(&types).enumerate() {
                let value = rows.value(column, row);
                self.bytes += value.map_or(0, <[u8]>::len);
                tally.add(*ty, value);
                if let Some((details, bytes)) = details.as_mut().zip(value) {
                    details.add(*ty, bytes);
                }
            }
        }
    }

    fn finish(self, mut response: SampleAnswer) -> (SampleAnswer, SampleDetails) {
        let mut all = SampleDetails::default();
        for (feature, tally, details) in self.features {
            response.features.push(tally.finish(feature));
            all.features.extend(details.map(|details| details.finish(feature)));
        }
        (SampleAnswer { sampled: self.sampled, expired: self.expired, ..response }, all)
    }
}
