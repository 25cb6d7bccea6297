//! Samples of feature values for statistics. They have the permissions and audit records of reads. Like change streams,
//! they are charged to a separate copy of the quota, so that they never throttle a model's reads.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use stoa_env::{Disk, PeerIdentity, Transport};
use stoa_protocol::codec::put_list;
use stoa_protocol::key::KeyBlock;
use stoa_protocol::message::Caller;
use stoa_protocol::read::{Projection, ReadBody, ReadLevel, ReadRequest, RowStatus, SectionResult};
use stoa_protocol::row_block::{AnswerWriter, SectionRows, parse_answer};
use stoa_protocol::sample::{
    CATEGORY_CHARS_MAX, Category, FeatureSample, SAMPLE_FEATURES_MAX, SAMPLE_ROWS_MAX, SampleAnswer, SampleRequest,
    category_hash,
};
use stoa_protocol::value::array_items;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureType, LogIndex, OnExpired, Value, Width, Wire};
use stoa_raft::root::RootState;
use stoa_store::{SectionSource, read_sections};

use crate::Node;
use crate::changes::known_group;

/// The most bytes that are read at once: half a frame.
const STEP_BYTES_MAX: usize = stoa_protocol::limits::FRAME_BYTES_MAX / 2;
/// The most rows that are read before other requests get a turn.
const STEP_ROWS_MAX: usize = 32;
/// Bytes of values that one request may read. Beyond this, the sample is smaller than requested.
const SAMPLE_BYTES_MAX: usize = 128 << 20;
/// Categories of a feature whose text is returned.
const TEXTS_MAX: usize = 64;

impl<D: Disk, T: Transport> Node<D, T> {
    pub(crate) async fn sample(
        &self,
        (from, caller): (&PeerIdentity, Caller),
        request: &SampleRequest,
        state: &RootState,
    ) -> Result<Vec<u8>, ErrorBody> {
        if request.rows > SAMPLE_ROWS_MAX || request.features.len() > SAMPLE_FEATURES_MAX {
            let message = format!("a sample is limited to {SAMPLE_ROWS_MAX} rows and {SAMPLE_FEATURES_MAX} features");
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        let who = self.gate.who(from, &caller, &state.catalog)?;
        let group = known_group(state, request.group)?;
        crate::generations::check_scan(state, &caller, group)?;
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
        let admitted = self.gate.admit_rows(from, &read, state, request.rows as usize)?;
        self.audit_read(&admitted, request.rows as usize);

        let answer = self.draw(group, &projection, request).await.to_bytes();
        admitted.answered(answer.len());
        Ok(answer)
    }

    async fn draw(&self, group: &FeatureGroup, projection: &Projection, request: &SampleRequest) -> SampleAnswer {
        let mut sources = Vec::new();
        for partition in request.partitions.iter().collect::<BTreeSet<_>>() {
            let Some(hosted) = self.hosted(*partition) else { continue };
            let reader = hosted.view.reader();
            let is_serving =
                hosted.replica.is_caught_up() && hosted.replica.trouble().is_none() && hosted.is_open(&reader);
            if is_serving && !reader.is_cold(group.id) {
                sources.push((*partition, reader.facts(group.id, 0).rows, self.time_of(&hosted, self.now()), reader));
            }
        }
        let stored: u64 = sources.iter().map(|(_, rows, ..)| rows).sum();
        let wanted = u64::from(request.rows).min(stored);
        let (mut answer, mut collector) = (SampleAnswer::default(), Collector::new(&projection.features));
        let (step, mut before) = (rows_per_step(group, projection), 0);
        'partitions: for (partition, rows, time_us, reader) in sources {
            // Rounding the running total makes the shares add up exactly.
            let share = |rows: u64| (rows * wanted / stored.max(1)) as usize;
            let (count, mut keys) = (share(before + rows) - share(before), KeyBlock::new());
            before += rows;
            reader.examples(group.id, count, &mut keys);
            let bytes_max = collector.bytes + SAMPLE_BYTES_MAX / wanted.max(1) as usize * count;
            for first in (0..keys.len()).step_by(step) {
                let keys = keys.range(first, step.min(keys.len() - first));
                match read(projection, SectionSource { reader: &reader, at_least: LogIndex(0), time_us, keys }) {
                    Some(rows) => {
                        collector.add(&rows, group.ttl.is_some_and(|ttl| ttl.on_expired == OnExpired::ServeLast))
                    }
                    // Another replica is asked, unless some of this one's rows are in the sample already.
                    None if first == 0 => continue 'partitions,
                    None => break,
                }
                tokio::task::yield_now().await;
                if collector.bytes > bytes_max {
                    break;
                }
            }
            answer.partitions.push(partition);
            answer.stored += rows;
        }
        collector.finish(answer)
    }
}

fn rows_per_step(group: &FeatureGroup, projection: &Projection) -> usize {
    let bytes_max = |at: &u16| match group.features[usize::from(*at)].ty.width() {
        Width::Fixed(bytes) => bytes,
        Width::Variable => stoa_protocol::limits::VALUE_BYTES_MAX,
    };
    (STEP_BYTES_MAX / projection.features.iter().map(bytes_max).sum::<usize>()).clamp(1, STEP_ROWS_MAX)
}

fn read(projection: &Projection, source: SectionSource<'_>) -> Option<SectionRows> {
    let mut writer = AnswerWriter::new(1);
    let head = read_sections(projection, &[source], &mut writer).pop()?.ok()?;
    parse_answer(writer.finish(&[SectionResult::Rows(head)]).into_body().into()).ok()?.pop()?.ok()
}

/// Turns rows into one sample per feature.
struct Collector {
    features: Vec<(FeatureSample, BTreeMap<String, u32>)>,
    sampled: u32,
    expired: u32,
    bytes: usize,
}

impl Collector {
    fn new(features: &[u16]) -> Self {
        let empty = |&feature| (FeatureSample { feature, ..FeatureSample::default() }, BTreeMap::new());
        Self { features: features.iter().map(empty).collect(), sampled: 0, expired: 0, bytes: 0 }
    }

    fn add(&mut self, rows: &SectionRows, serves_expired: bool) {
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
            for (column, ((sample, counts), ty)) in self.features.iter_mut().zip(&types).enumerate() {
                let value = rows.value(column, row);
                self.bytes += value.map_or(0, <[u8]>::len);
                match value.and_then(|bytes| measure(*ty, bytes)) {
                    None => sample.nulls += 1,
                    Some(Measure::Number(number)) if number.is_finite() => sample.numbers.push(number),
                    Some(Measure::Number(_)) => sample.non_finite += 1,
                    Some(Measure::Category(text)) => *counts.entry(text).or_default() += 1,
                }
            }
        }
    }

    fn finish(self, answer: SampleAnswer) -> SampleAnswer {
        let finish = |(mut sample, counts): (FeatureSample, BTreeMap<String, u32>)| {
            sample.numbers.sort_unstable_by(f64::total_cmp);
            let mut counts: Vec<_> =
                counts.into_iter().map(|(text, count)| (count, category_hash(&text), text)).collect();
            counts.sort_unstable_by_key(|(count, hash, _)| (Reverse(*count), *hash));
            // A string that only one row has, such as an email address, may identify that row.
            let category = |(rank, (count, hash, text))| Category {
                hash,
                count,
                text: (rank < TEXTS_MAX && count > 1).then_some(text),
            };
            FeatureSample { categories: counts.into_iter().enumerate().map(category).collect(), ..sample }
        };
        let features = self.features.into_iter().map(finish).collect();
        SampleAnswer { sampled: self.sampled, expired: self.expired, features, ..answer }
    }
}

enum Measure {
    Number(f64),
    Category(String),
}

fn measure(ty: FeatureType, bytes: &[u8]) -> Option<Measure> {
    let number = match ty {
        FeatureType::String => {
            return Some(Measure::Category(
                std::str::from_utf8(bytes).ok()?.chars().take(CATEGORY_CHARS_MAX).collect(),
            ));
        }
        FeatureType::Binary | FeatureType::Json => bytes.len() as f64,
        FeatureType::Array(item) => array_items(item, bytes).count() as f64,
        FeatureType::FixedArray { items } => items.into(),
        _ => match (ty, Value::decode(ty, bytes).ok()?) {
            (_, Value::Bool(value)) => return Some(Measure::Category(value.to_string())),
            (_, Value::Int(value) | Value::Timestamp(value)) => value as f64,
            (_, Value::Float32(value)) => value.into(),
            (_, Value::Float64(value)) => value,
            (_, Value::Date(days)) => days.into(),
            // Parsing rounds correctly, as the engines that profile training sets do.
            (FeatureType::Decimal128 { scale }, Value::Decimal128(unscaled)) => {
                format!("{unscaled}e-{scale}").parse().ok()?
            }
            _ => return None,
        },
    };
    Some(Measure::Number(number))
}
