//! The request that a multi-get sends to one node, and the results in its response.
//!
//! A request has projections (features of a feature group), keys and sub-requests. A sub-request reads one projection
//! from one partition, and refers to a range of the keys. Features are thus listed once for all partitions, and keys
//! once for all feature groups.
//!
//! The response has one result per sub-request, in the same order, and each can fail independently. The rows are in
//! [blocks](crate::row_block), which sub-requests with the same projection share.
//!
//! The keys of a [multi-partition](MULTI_PARTITION) sub-request can belong to any partitions, and the node routes them.

use std::ops::Range;
use std::time::Duration;

use crate::values::key::KeyBlock;
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_fields, put_list};
use crate::wire::envelope::Caller;
use crate::wire::error::ErrorBody;
use crate::wire::ids::{FeatureGroupId, LogIndex, PartitionId};
use crate::wire::limits::{GROUP_FEATURES_MAX, READ_ROWS_MAX, READ_SUB_REQUESTS_MAX};

/// Derives `Debug` with another type name. Error messages contain this output, and their text must not change.
macro_rules! debug_as {
    ($name:ident as $label:literal { $($field:ident),* }) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct($label)$(.field(stringify!($field), &self.$field))*.finish()
            }
        }
    };
}

/// A read with a longer deadline counts as a batch job. Under overload it is queued, while urgent reads are rejected.
pub const DEADLINE_URGENT_MAX: Duration = Duration::from_millis(100);

/// The consistency level of a read. A sub-request's `at_least` applies in addition, at every level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLevel {
    /// Returns whatever the replica has applied.
    Local {
        /// The bound on the replica's staleness (see [`SubResponseHeader::age`]), or `None` for no bound. A replica
        /// that exceeds it, or does not know its staleness, first asks its leader if there is time.
        max_staleness: Option<Duration>,
        /// What happens if the replica still exceeds the bound.
        on_stale: OnStale,
    },
    /// Reflects every write that was acknowledged before the read was sent, and everything that an earlier linearizable
    /// read has returned.
    Linearizable {
        /// How the leader confirms its leadership.
        by: ConfirmBy,
    },
}

impl ReadLevel {
    /// An unbounded local read that asks to be told about lag. Nothing is rejected, but a replica that lags or has no
    /// quorum sets [`SubResponseHeader::stale`]. Older nodes treat it as the default level. It is opt-in because older
    /// clients would not look for a fresher replica.
    pub const REPORT_LAG: Self = Self::Local { max_staleness: None, on_stale: OnStale::Refuse };
}

impl Default for ReadLevel {
    /// A local read with no staleness bound. The response reports the staleness.
    fn default() -> Self {
        Self::Local { max_staleness: None, on_stale: OnStale::Serve }
    }
}

/// What happens to a local read on a replica that exceeds the staleness bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnStale {
    /// It is served, and the response is marked as stale.
    #[default]
    Serve,
    /// It is rejected with [`ErrorCode::Stale`](crate::ErrorCode::Stale), because another replica may be fresher.
    Refuse,
}
crate::wire_enum!(OnStale { 0 => Serve, 1 => Refuse });

/// How a leader confirms that no other leader has been elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ConfirmBy {
    /// A quorum responds to a message that was sent after the request arrived.
    #[default]
    ReadIndex,
    /// A quorum has responded so recently that none of its members can have voted for another candidate. This saves a
    /// round trip, but assumes that clocks drift less than the declared bound and keep running during suspend.
    Lease,
    /// A quorum responds to the leader's next regular message after the request arrived. This is as safe as
    /// [`ReadIndex`](Self::ReadIndex) and needs no extra message, but adds up to one heartbeat interval of latency. It
    /// needs cluster version 4.
    Heartbeat,
}
crate::wire_enum!(ConfirmBy { 0 => ReadIndex, 1 => Lease, 2 => Heartbeat });

impl Wire for ReadLevel {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Local { max_staleness, on_stale } => {
                out.push(0);
                max_staleness.map(micros).put(out);
                on_stale.put(out);
            }
            Self::Linearizable { by } => {
                out.push(1);
                by.put(out);
            }
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match u8::get(input)? {
            0 => Ok(Self::Local {
                max_staleness: Option::<u64>::get(input)?.map(Duration::from_micros),
                on_stale: Wire::get(input)?,
            }),
            1 => Ok(Self::Linearizable { by: Wire::get(input)? }),
            other => Err(DecodeError::invalid("the read consistency level", other, "0 or 1")),
        }
    }
}

/// Converts to whole microseconds, saturating at about 584,000 years.
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The encoded staleness of a replica that does not know its own.
const AGE_UNKNOWN: u64 = u64::MAX;

/// The features to read from one feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Projection {
    /// The feature group.
    pub group: FeatureGroupId,
    /// The schema version that the feature positions refer to.
    pub schema_version: u32,
    /// The positions of the features, in the order in which the response returns them.
    pub features: Vec<u16>,
}

impl Projection {
    /// Appends the encoding of a projection without allocating one.
    pub fn put_parts(group: FeatureGroupId, schema_version: u32, features: &[u16], out: &mut Vec<u8>) {
        (group, (schema_version, features.len() as u32)).put(out);
        out.extend(features.iter().flat_map(|feature| feature.to_le_bytes()));
    }
}

impl Wire for Projection {
    fn put(&self, out: &mut Vec<u8>) {
        Self::put_parts(self.group, self.schema_version, &self.features, out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (group, schema_version) = (Wire::get(input)?, Wire::get(input)?);
        let count = input.count(size_of::<u16>(), "features")?;
        let features = input.take(count * size_of::<u16>(), "features")?.as_chunks().0;
        if features.len() > GROUP_FEATURES_MAX {
            let allowed = format!("up to {GROUP_FEATURES_MAX}");
            return Err(DecodeError::invalid("a projection's feature count", features.len(), allowed));
        }
        Ok(Self { group, schema_version, features: features.iter().copied().map(u16::from_le_bytes).collect() })
    }
}

/// The partition ID of a multi-partition sub-request, whose keys can belong to any partitions of the feature group.
///
/// A node serves these only in a local read that has no other kind of sub-request, and only if it can serve all of them
/// immediately and uniformly. Otherwise each fails with [`NotHere`](crate::ErrorCode::NotHere), as it does on a node
/// that does not support them, and the client falls back to one sub-request per partition.
pub const MULTI_PARTITION: PartitionId = PartitionId(u64::MAX);

/// The part of a multi-get that reads one feature group from one partition.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SubRequest {
    /// The partition, or [`MULTI_PARTITION`].
    pub partition: PartitionId,
    /// The log index that the replica must have applied, or 0 for any.
    pub at_least: LogIndex,
    /// The index of its projection in the request.
    pub projection: u16,
    /// The index of its first key in the request.
    pub first_key: u32,
    /// The number of keys.
    pub keys: u32,
}
debug_as!(SubRequest as "ReadSection" { partition, at_least, projection, first_key, keys });

const SUB_REQUEST_BYTES: usize = 26;

impl Wire for SubRequest {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        let [partition, at_least] = [self.partition.0, self.at_least.0].map(u64::to_le_bytes);
        let [first_key, keys] = [self.first_key, self.keys].map(u32::to_le_bytes);
        put_fields::<SUB_REQUEST_BYTES>(
            &[&partition, &at_least, &self.projection.to_le_bytes(), &first_key, &keys],
            out,
        );
    }

    #[inline(always)]
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        // Taking a known length first lets the compiler drop the bounds check of each field.
        let input = &mut Reader::new(input.take(SUB_REQUEST_BYTES, "a sub-request")?);
        let (partition, at_least) = (PartitionId(u64::get(input)?), LogIndex(u64::get(input)?));
        Ok(Self {
            partition,
            at_least,
            projection: u16::get(input)?,
            first_key: u32::get(input)?,
            keys: u32::get(input)?,
        })
    }
}

/// The part of a multi-get that is sent to one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadRequest {
    /// The consistency level.
    pub level: ReadLevel,
    /// The features to read from each feature group.
    pub projections: Vec<Projection>,
    /// Canonical keys.
    pub keys: KeyBlock,
    /// The sub-requests, one for each partition and projection.
    pub sections: Vec<SubRequest>,
}

impl Wire for ReadRequest {
    fn put(&self, out: &mut Vec<u8>) {
        self.level.put(out);
        put_list(&self.projections, out);
        self.keys.put(out);
        put_list(&self.sections, out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::get_remainder(Wire::get(input)?, get_list(input, "projections")?, input)
    }
}

impl ReadRequest {
    /// Whether the sub-requests are [multi-partition](MULTI_PARTITION). The first one decides for all.
    pub fn is_multi_partition(&self) -> bool {
        self.sections.first().is_some_and(|sub_request| sub_request.partition == MULTI_PARTITION)
    }

    fn get_remainder(
        level: ReadLevel,
        projections: Vec<Projection>,
        input: &mut Reader<'_>,
    ) -> Result<Self, DecodeError> {
        let request = Self { level, projections, keys: Wire::get(input)?, sections: get_list(input, "sections")? };
        let (projections, keys) = (request.projections.len(), request.keys.len());
        for (what, count) in [("projections", projections), ("sections", request.sections.len())] {
            if count > READ_SUB_REQUESTS_MAX {
                return Err(DecodeError::invalid(what, count, format!("up to {READ_SUB_REQUESTS_MAX}")));
            }
        }
        for sub_request in &request.sections {
            let end = sub_request.first_key.checked_add(sub_request.keys).map(|end| end as usize);
            if usize::from(sub_request.projection) >= projections || end.is_none_or(|end| end > keys) {
                let allowed = format!("a range within {projections} projections and {keys} keys");
                return Err(DecodeError::invalid("a sub-request", format!("{sub_request:?}"), allowed));
            }
            if sub_request.keys as usize > READ_ROWS_MAX {
                let allowed = format!("up to {READ_ROWS_MAX}");
                return Err(DecodeError::invalid("a sub-request's key count", sub_request.keys, allowed));
            }
        }
        Ok(request)
    }
}

/// The decoded body of a read request.
#[derive(Debug)]
pub struct ReadBody<'a> {
    /// The caller.
    pub caller: Caller,
    /// The request.
    pub request: ReadRequest,
    /// The encoded caller and projections, which are all that authorization depends on. An application repeats them in
    /// every read, so they can serve as a cache key.
    pub claim: [&'a [u8]; 2],
    /// The size of the whole body.
    pub bytes: usize,
}

impl<'a> ReadBody<'a> {
    /// Decodes the body of a read request.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(body);
        let caller = Caller::get(&mut input)?;
        let of_caller = &body[..input.position()];
        let level = Wire::get(&mut input)?;
        let start = input.position();
        let projections = get_list(&mut input, "projections")?;
        let claim = [of_caller, &body[start..input.position()]];
        let request = ReadRequest::get_remainder(level, projections, &mut input)?;
        input.finish()?;
        Ok(Self { caller, request, claim, bytes: body.len() })
    }
}

/// The outcome of reading one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RowStatus {
    /// The row exists. Each of its values may still be null.
    Found = 0,
    /// There is no row for the key.
    NotFound = 1,
    /// The row is older than its feature group's TTL.
    Expired = 2,
}

impl RowStatus {
    /// The status with this number on the wire.
    pub fn from_number(number: u8) -> Result<Self, DecodeError> {
        match number {
            0 => Ok(Self::Found),
            1 => Ok(Self::NotFound),
            2 => Ok(Self::Expired),
            other => Err(DecodeError::invalid("a row's status", other, "0 to 2")),
        }
    }
}

/// Describes the rows that answer one sub-request, and locates them in the response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SubResponseHeader {
    /// The schema version of the rows.
    pub schema_version: u32,
    /// The rows reflect the partition's log up to at least this index.
    pub applied: LogIndex,
    /// The incarnation of the partition set that `applied` belongs to.
    pub incarnation: u32,
    /// The staleness bound: the rows include everything that was committed this long before the request arrived. The
    /// replica measures it on its own clock, from the moment when it asked the leader for a quorum-confirmed commit
    /// index that it has since applied. It has microsecond precision, and is `None` if the replica does not know it.
    pub age: Option<Duration>,
    /// Whether the rows may be staler than the request allows. With [`ReadLevel::REPORT_LAG`], whether the replica lags
    /// or has no quorum.
    pub stale: bool,
    /// The index of the block in the response.
    pub block: u16,
    /// The index of the first row in that block.
    pub first_row: u32,
    /// The number of rows, which equals the number of keys in the sub-request.
    pub rows: u32,
}
debug_as!(SubResponseHeader as "SectionHead" { schema_version, applied, incarnation, age, stale, block, first_row, rows });

const HEADER_BYTES: usize = 35;

impl Wire for SubResponseHeader {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        let age = self.age.map_or(AGE_UNKNOWN, |age| micros(age).min(AGE_UNKNOWN - 1));
        let [applied, age] = [self.applied.0, age].map(u64::to_le_bytes);
        let [schema, incarnation, first_row, rows] =
            [self.schema_version, self.incarnation, self.first_row, self.rows].map(u32::to_le_bytes);
        let (stale, block) = ([self.stale.into()], self.block.to_le_bytes());
        put_fields::<HEADER_BYTES>(&[&schema, &applied, &incarnation, &age, &stale, &block, &first_row, &rows], out);
    }

    #[inline(always)]
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let input = &mut Reader::new(input.take(HEADER_BYTES, "a sub-response header")?);
        let (schema_version, applied, incarnation) = (Wire::get(input)?, Wire::get(input)?, Wire::get(input)?);
        let age = u64::get(input)?;
        Ok(Self {
            schema_version,
            applied,
            incarnation,
            age: (age != AGE_UNKNOWN).then(|| Duration::from_micros(age)),
            stale: bool::from_bytes(input.take(1, "a boolean")?)?,
            block: Wire::get(input)?,
            first_row: Wire::get(input)?,
            rows: Wire::get(input)?,
        })
    }
}

/// The applied index and staleness of one partition, in the response to a [multi-partition](MULTI_PARTITION)
/// sub-request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    partition: u32,
    age_us: u32,
    applied: u64,
}

pub(crate) const PROGRESS_BYTES: usize = 16;

impl ReplicaProgress {
    /// Returns `None` if the partition ID exceeds 32 bits, or the staleness exceeds about 71 minutes.
    #[inline]
    pub fn new(partition: PartitionId, applied: LogIndex, age: Option<Duration>) -> Option<Self> {
        let age_us = age.map_or(Some(u32::MAX), |age| u32::try_from(micros(age)).ok().filter(|us| *us < u32::MAX))?;
        Some(Self { partition: partition.0.try_into().ok()?, age_us, applied: applied.0 })
    }

    /// The partition.
    pub fn partition(self) -> PartitionId {
        PartitionId(self.partition.into())
    }

    /// As [`SubResponseHeader::applied`].
    pub fn applied(self) -> LogIndex {
        LogIndex(self.applied)
    }

    /// As [`SubResponseHeader::age`].
    pub fn age(self) -> Option<Duration> {
        (self.age_us != u32::MAX).then(|| Duration::from_micros(self.age_us.into()))
    }

    pub(crate) fn of_bytes(bytes: &[u8; PROGRESS_BYTES]) -> Self {
        let all = u128::from_le_bytes(*bytes);
        Self { partition: all as u32, age_us: (all >> 32) as u32, applied: (all >> 64) as u64 }
    }
}

impl Wire for ReplicaProgress {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        (u128::from(self.partition) | u128::from(self.age_us) << 32 | u128::from(self.applied) << 64).put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::of_bytes(&u128::get(input)?.to_le_bytes()))
    }
}

/// The result of one sub-request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SubResponse {
    /// The sub-request succeeded.
    Rows(SubResponseHeader),
    /// The whole sub-request failed.
    Failed(ErrorBody),
    /// A [multi-partition](MULTI_PARTITION) sub-request succeeded. The header has the lowest applied index and the
    /// highest staleness of its partitions.
    Mixed(SubResponseHeader, Vec<ReplicaProgress>),
}

const ROWS: u8 = 0;
const FAILED: u8 = 1;
const ROWS_MULTI_PARTITION: u8 = 3;

impl Wire for SubResponse {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Rows(header) => (ROWS, *header).put(out),
            Self::Failed(error) => {
                FAILED.put(out);
                error.put(out);
            }
            Self::Mixed(header, progress) => {
                (ROWS_MULTI_PARTITION, *header).put(out);
                put_list(progress, out);
            }
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match u8::get(input)? {
            ROWS => Wire::get(input).map(Self::Rows),
            FAILED => Wire::get(input).map(Self::Failed),
            ROWS_MULTI_PARTITION => Ok(Self::Mixed(Wire::get(input)?, get_list(input, "partitions")?)),
            other => Err(DecodeError::invalid("a sub-request's result", other, "0, 1 or 3")),
        }
    }
}

/// The tag of a short header. Its rows directly follow those of the previous header, from which it differs only in the
/// index, staleness and row count.
const SHORT_HEADER: u8 = 2;
/// The size of a short header: the tag, a u48 index, a u24 staleness and a u8 row count.
const SHORT_HEADER_BYTES: usize = 11;

/// Appends a list of results, with short headers where possible.
pub(crate) fn put_results_short(results: &[SubResponse], out: &mut Vec<u8>) {
    (results.len() as u32).put(out);
    let mut previous: Option<&SubResponseHeader> = None;
    for result in results {
        let SubResponse::Rows(header) = result else {
            result.put(out);
            continue;
        };
        let age = header.age.map_or(AGE_UNKNOWN, micros);
        let is_small = header.applied.0 >> 48 == 0 && age >> 24 == 0 && header.rows >> 8 == 0;
        match previous
            .replace(header)
            .is_some_and(|previous| is_small && previous.next(header.applied, header.age, header.rows) == *header)
        {
            true => put_fields::<SHORT_HEADER_BYTES>(
                &[&[SHORT_HEADER], &header.applied.0.to_le_bytes()[..6], &age.to_le_bytes()[..3], &[header.rows as u8]],
                out,
            ),
            false => result.put(out),
        }
    }
}

/// Decodes a result in any form. `previous` is the last header so far. For a multi-partition sub-request, the returned
/// range locates its [`ReplicaProgress`] entries in the input.
#[inline(always)]
pub(crate) fn get_result(
    input: &mut Reader<'_>,
    previous: &mut Option<SubResponseHeader>,
) -> Result<Result<(SubResponseHeader, Range<u32>), ErrorBody>, DecodeError> {
    let (header, progress) = match (u8::get(input)?, &previous) {
        (SHORT_HEADER, Some(previous)) => {
            let short = input.take(SHORT_HEADER_BYTES - 1, "a sub-response header")?;
            let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
            let age = Duration::from_micros(number(&short[6..9]));
            (previous.next(LogIndex(number(&short[..6])), Some(age), short[9].into()), 0..0)
        }
        (ROWS, _) => (Wire::get(input)?, 0..0),
        (ROWS_MULTI_PARTITION, _) => {
            let (header, count) = (Wire::get(input)?, input.count(PROGRESS_BYTES, "partitions")?);
            let start = input.position() as u32;
            input.take(count * PROGRESS_BYTES, "partitions")?;
            (header, start..input.position() as u32)
        }
        (FAILED, _) => return Wire::get(input).map(Err),
        (other, _) => return Err(DecodeError::invalid("a sub-request's result", other, "0, 1, 3, or 2 after rows")),
    };
    *previous = Some(header);
    Ok(Ok((header, progress)))
}

impl SubResponseHeader {
    fn next(&self, applied: LogIndex, age: Option<Duration>, rows: u32) -> Self {
        Self { applied, age, rows, first_row: self.first_row.saturating_add(self.rows), ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SubResponseHeader {
        SubResponseHeader {
            schema_version: 1,
            applied: LogIndex(9),
            incarnation: 0,
            age: Some(Duration::from_micros(1_250)),
            stale: true,
            block: 3,
            first_row: 5,
            rows: 2,
        }
    }

    #[test]
    fn every_level_round_trips_and_invalid_input_is_rejected() {
        let local = |max_staleness, on_stale| ReadLevel::Local { max_staleness, on_stale };
        let levels = [
            (ReadLevel::default(), vec![0, 0, 0]),
            (local(Some(Duration::from_micros(258)), OnStale::Refuse), vec![0, 1, 2, 1, 0, 0, 0, 0, 0, 0, 1]),
            (local(Some(Duration::ZERO), OnStale::Serve), vec![0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            (ReadLevel::Linearizable { by: ConfirmBy::ReadIndex }, vec![1, 0]),
            (ReadLevel::Linearizable { by: ConfirmBy::Lease }, vec![1, 1]),
            (ReadLevel::Linearizable { by: ConfirmBy::Heartbeat }, vec![1, 2]),
        ];
        for (level, bytes) in levels {
            assert_eq!(level.to_bytes(), bytes);
            assert_eq!(ReadLevel::from_bytes(&bytes), Ok(level));
            (0..bytes.len()).for_each(|cut| assert!(ReadLevel::from_bytes(&bytes[..cut]).is_err()));
        }
        for bad in [&[2][..], &[1, 3], &[0, 2, 0], &[0, 0, 2], &[1, 0, 0]] {
            assert!(ReadLevel::from_bytes(bad).is_err(), "{bad:?}");
        }
        let longest = local(Some(Duration::MAX), OnStale::Serve);
        let held = local(Some(Duration::from_micros(u64::MAX)), OnStale::Serve);
        assert_eq!(ReadLevel::from_bytes(&longest.to_bytes()), Ok(held));
    }

    #[test]
    fn unknown_staleness_differs_from_maximum_staleness() {
        let ages = [None, Some(Duration::ZERO), Some(Duration::from_secs(3_600)), Some(Duration::MAX)];
        let back = ages
            .map(|age| SubResponseHeader::from_bytes(&SubResponseHeader { age, ..header() }.to_bytes()).unwrap().age);
        assert_eq!(back[..3], ages[..3]);
        assert_eq!(back[3], Some(Duration::from_micros(u64::MAX - 1)));
        assert_eq!(SubResponseHeader::from_bytes(&header().to_bytes()), Ok(header()));
    }

    #[test]
    fn a_request_round_trips_and_its_sub_requests_must_be_in_bounds() {
        let mut keys = KeyBlock::new();
        [&b"k1"[..], b"k2", b"k3"].iter().for_each(|key| keys.push(key));
        let projection = Projection { group: FeatureGroupId(3), schema_version: 1, features: vec![0, 5] };
        let sub_request =
            SubRequest { partition: PartitionId(2), at_least: LogIndex(4), projection: 0, first_key: 1, keys: 2 };
        let request = ReadRequest {
            level: ReadLevel::default(),
            projections: vec![projection],
            keys,
            sections: vec![sub_request],
        };
        let bytes = request.to_bytes();
        assert_eq!(ReadRequest::from_bytes(&bytes).as_ref(), Ok(&request));
        (0..bytes.len()).for_each(|cut| assert!(ReadRequest::from_bytes(&bytes[..cut]).is_err()));
        let outside = [
            SubRequest { projection: 1, ..sub_request },
            SubRequest { first_key: 2, ..sub_request },
            SubRequest { keys: 3, ..sub_request },
            SubRequest { first_key: u32::MAX, ..sub_request },
        ];
        for sub_request in outside {
            let request = ReadRequest { sections: vec![sub_request], ..request.clone() };
            assert!(ReadRequest::from_bytes(&request.to_bytes()).is_err(), "{sub_request:?}");
        }
    }

    #[test]
    fn results_round_trip_with_short_and_full_headers() {
        let age = |us| Some(Duration::from_micros(us));
        let first = SubResponseHeader {
            schema_version: 2,
            applied: LogIndex(9),
            incarnation: 1,
            age: age(5),
            stale: false,
            block: 0,
            first_row: 0,
            rows: 3,
        };
        let short = first.next(LogIndex((1 << 48) - 2), age((1 << 24) - 3), 255);
        let seconds = [
            short,
            SubResponseHeader { applied: LogIndex(1 << 48), ..short },
            SubResponseHeader { age: age(1 << 24), ..short },
            SubResponseHeader { age: None, ..short },
            SubResponseHeader { rows: 256, ..short },
            SubResponseHeader { stale: true, ..short },
            SubResponseHeader { first_row: 4, ..short },
        ];
        for second in seconds {
            let failed = SubResponse::Failed(ErrorBody::new(crate::wire::error::ErrorCode::NotHere, "moved"));
            let results = [SubResponse::Rows(first), failed, SubResponse::Rows(second)];
            let (mut bytes, mut full) = (Vec::new(), Vec::new());
            put_results_short(&results, &mut bytes);
            put_list(&results, &mut full);
            assert_eq!(bytes.len() < full.len(), second == short);
            let (mut input, mut previous) = (Reader::new(&bytes[4..]), None);
            let got = [(); 3].map(|()| get_result(&mut input, &mut previous).unwrap());
            assert_eq!(
                got.map(|got| got.map_or_else(SubResponse::Failed, |(header, _)| SubResponse::Rows(header))),
                results
            );
            assert_eq!(input.left(), 0);
        }
    }
}
