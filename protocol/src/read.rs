//! What a multi-get asks of one node.
//!
//! A request has projections (which features of which group), keys, and sections: one for each partition and projection,
//! which names its keys as a range. So features are named once however many partitions they are read from, and keys once
//! however many groups are read by them. The answer has one result for each section, in the same order; a section fails by
//! itself. Its rows lie in blocks that sections of one projection share ([`crate::row_block`]).
//!
//! A section may also be [mixed](MIXED): its keys are of any partitions, and the node finds out which.

use std::ops::Range;
use std::time::Duration;

use crate::codec::{DecodeError, Reader, Wire, get_list, put_fields, put_list};
use crate::error::ErrorBody;
use crate::ids::{FeatureGroupId, LogIndex, PartitionId};
use crate::key::KeyBlock;
use crate::limits::{GROUP_FEATURES_MAX, READ_ROWS_MAX, READ_SECTIONS_MAX};
use crate::message::Caller;

/// A read with a longer deadline is of a job for which no person waits: under overload it waits, where others are refused.
pub const DEADLINE_URGENT_MAX: Duration = Duration::from_millis(100);

/// How new the answer to a read must be. A section's `at_least` comes on top of it, at every level.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLevel {
    /// What the replica that is asked has applied.
    Local {
        /// How far that may be behind, by the replica's age (see [`SectionHead::age`]); `None`: any distance. A replica
        /// that is further behind, or does not know, first asks its leader, if there is time.
        max_staleness: Option<Duration>,
        /// What becomes of the read if the replica stays behind further than that.
        on_stale: OnStale,
    },
    /// Everything that was acknowledged before the read was sent, and everything that an earlier read of this level has
    /// shown.
    Linearizable {
        /// How the leader knows that it leads.
        by: ConfirmBy,
    },
}

impl ReadLevel {
    /// How a client sends an unbounded local read if it wants to hear of lag. Nothing is refused, but a replica that lags or
    /// has no quorum sets [`SectionHead::stale`]. Earlier nodes treat it as the default level. It is opt-in because earlier
    /// clients would pass the flag on to the application.
    pub const REPORT_LAG: Self = Self::Local { max_staleness: None, on_stale: OnStale::Refuse };
}

impl Default for ReadLevel {
    /// Local, however old: the answer says how old.
    fn default() -> Self {
        Self::Local { max_staleness: None, on_stale: OnStale::Serve }
    }
}

/// What becomes of a local read at a replica that is behind further than asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum OnStale {
    /// It is answered, and the answer is marked.
    #[default]
    Serve,
    /// It is refused with [`ErrorCode::Stale`](crate::ErrorCode::Stale): another replica may be less far behind.
    Refuse,
}
crate::wire_enum!(OnStale { 0 => Serve, 1 => Refuse });

/// How a leader makes sure that no other one has been elected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum ConfirmBy {
    /// A quorum answers a message that was sent after the request came.
    #[default]
    ReadIndex,
    /// A quorum has answered so lately that none of it can have voted for another since. Saves the round trip, and rests on
    /// clocks: they drift less than declared and run on while their machine is suspended.
    Lease,
    /// A quorum answers the leader's next regular message after the request came. As sound as [`ReadIndex`](Self::ReadIndex),
    /// and costs no message; takes longer, by up to the time between two heartbeats. From cluster version 4 on.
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

/// Whole microseconds; more than fit, which is 584,000 years, are as many as fit.
fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// An age on the wire that says that the replica does not know.
const AGE_UNKNOWN: u64 = u64::MAX;

/// Which features of a group are read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Projection {
    /// The feature group.
    pub group: FeatureGroupId,
    /// The schema version that the features' places are of.
    pub schema_version: u32,
    /// The features, by their places, in the order in which the answer has them.
    pub features: Vec<u16>,
}

impl Projection {
    /// Appends the bytes of one, without making it.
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

/// Stands for the partition of a section whose keys are of any partitions of their group. A node answers a local read of such sections
/// alone, if it can answer all of them at once and alike; else each fails with [`NotHere`](crate::ErrorCode::NotHere), as at a node that does
/// not know them, and the client asks partition by partition.
pub const MIXED: PartitionId = PartitionId(u64::MAX);

/// What one multi-get asks of one partition about one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadSection {
    /// The partition, or [`MIXED`].
    pub partition: PartitionId,
    /// The answer must cover at least this index of the partition's log (0: any).
    pub at_least: LogIndex,
    /// The place of its projection in the request.
    pub projection: u16,
    /// The place of its first key among those of the request.
    pub first_key: u32,
    /// How many keys it has.
    pub keys: u32,
}

const SECTION_BYTES: usize = 26;

impl Wire for ReadSection {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        let [partition, at_least] = [self.partition.0, self.at_least.0].map(u64::to_le_bytes);
        let [first_key, keys] = [self.first_key, self.keys].map(u32::to_le_bytes);
        put_fields::<SECTION_BYTES>(&[&partition, &at_least, &self.projection.to_le_bytes(), &first_key, &keys], out);
    }

    #[inline(always)]
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        // Of a known length, so that no field is checked by itself.
        let input = &mut Reader::new(input.take(SECTION_BYTES, "a sub-request")?);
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

/// All that one multi-get asks of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadRequest {
    /// How new the answer must be.
    pub level: ReadLevel,
    /// What is read of each group.
    pub projections: Vec<Projection>,
    /// Canonical keys.
    pub keys: KeyBlock,
    /// One section for each partition and projection.
    pub sections: Vec<ReadSection>,
}

impl Wire for ReadRequest {
    fn put(&self, out: &mut Vec<u8>) {
        self.level.put(out);
        put_list(&self.projections, out);
        self.keys.put(out);
        put_list(&self.sections, out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::get_behind(Wire::get(input)?, get_list(input, "projections")?, input)
    }
}

impl ReadRequest {
    /// Whether its sections are [mixed](MIXED); the first one says it of all.
    pub fn is_mixed(&self) -> bool {
        self.sections.first().is_some_and(|section| section.partition == MIXED)
    }

    fn get_behind(level: ReadLevel, projections: Vec<Projection>, input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let request = Self { level, projections, keys: Wire::get(input)?, sections: get_list(input, "sections")? };
        let (projections, keys) = (request.projections.len(), request.keys.len());
        for (what, count) in [("projections", projections), ("sections", request.sections.len())] {
            if count > READ_SECTIONS_MAX {
                return Err(DecodeError::invalid(what, count, format!("up to {READ_SECTIONS_MAX}")));
            }
        }
        for section in &request.sections {
            let end = section.first_key.checked_add(section.keys).map(|end| end as usize);
            if usize::from(section.projection) >= projections || end.is_none_or(|end| end > keys) {
                let allowed = format!("a range within {projections} projections and {keys} keys");
                return Err(DecodeError::invalid("a sub-request", format!("{section:?}"), allowed));
            }
            if section.keys as usize > READ_ROWS_MAX {
                let allowed = format!("up to {READ_ROWS_MAX}");
                return Err(DecodeError::invalid("a sub-request's key count", section.keys, allowed));
            }
        }
        Ok(request)
    }
}

/// The body of a read, taken apart.
#[derive(Debug)]
pub struct ReadBody<'a> {
    /// Who asks.
    pub caller: Caller,
    /// What is asked.
    pub request: ReadRequest,
    /// The bytes of the caller, and those of the projections: all that rights depend on. A service sends the same in read after read.
    pub claim: [&'a [u8]; 2],
    /// Bytes of the whole.
    pub bytes: usize,
}

impl<'a> ReadBody<'a> {
    /// Takes it apart.
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(body);
        let caller = Caller::get(&mut input)?;
        let of_caller = &body[..input.position()];
        let level = Wire::get(&mut input)?;
        let start = input.position();
        let projections = get_list(&mut input, "projections")?;
        let claim = [of_caller, &body[start..input.position()]];
        let request = ReadRequest::get_behind(level, projections, &mut input)?;
        input.finish()?;
        Ok(Self { caller, request, claim, bytes: body.len() })
    }
}

/// What became of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum RowStatus {
    /// The row is there; each value is present or null.
    Found = 0,
    /// There is no row for the key.
    NotFound = 1,
    /// The row is older than its group's time to live.
    Expired = 2,
}

impl RowStatus {
    /// The status of this number.
    pub fn from_number(number: u8) -> Result<Self, DecodeError> {
        match number {
            0 => Ok(Self::Found),
            1 => Ok(Self::NotFound),
            2 => Ok(Self::Expired),
            other => Err(DecodeError::invalid("a row's status", other, "0 to 2")),
        }
    }
}

/// What is said of all rows of a section, and where they lie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SectionHead {
    /// The schema version that the rows are of.
    pub schema_version: u32,
    /// All rows are at least as new as this place in the partition's log.
    pub applied: LogIndex,
    /// The incarnation of the partition set that `applied` belongs to.
    pub incarnation: u32,
    /// How old the rows may be: everything that was committed this long before the request came is in them. Measured by the
    /// replica's own clock, from the moment at which it asked the leader for a commit index that a quorum confirmed and
    /// that it has applied. Whole microseconds; `None` if the replica does not know.
    pub age: Option<Duration>,
    /// Whether the rows may be older than the request allows, so that they are served with this mark alone. At
    /// [`ReadLevel::REPORT_LAG`]: whether the replica lags or has no quorum.
    pub stale: bool,
    /// The place of the block in the answer.
    pub block: u16,
    /// The place of the first row in the block.
    pub first_row: u32,
    /// How many rows there are: as many as the section has keys.
    pub rows: u32,
}

const HEAD_BYTES: usize = 35;

impl Wire for SectionHead {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        let age = self.age.map_or(AGE_UNKNOWN, |age| micros(age).min(AGE_UNKNOWN - 1));
        let [applied, age] = [self.applied.0, age].map(u64::to_le_bytes);
        let [schema, incarnation, first_row, rows] =
            [self.schema_version, self.incarnation, self.first_row, self.rows].map(u32::to_le_bytes);
        let (stale, block) = ([self.stale.into()], self.block.to_le_bytes());
        put_fields::<HEAD_BYTES>(&[&schema, &applied, &incarnation, &age, &stale, &block, &first_row, &rows], out);
    }

    #[inline(always)]
    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let input = &mut Reader::new(input.take(HEAD_BYTES, "a sub-response header")?);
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

/// How far the rows of one partition reach, in the answer to a [mixed](MIXED) section.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reach {
    partition: u32,
    age_us: u32,
    applied: u64,
}

pub(crate) const REACH_BYTES: usize = 16;

impl Reach {
    /// `None` if the partition's number is beyond 32 bits, or the age beyond 71 minutes.
    #[inline]
    pub fn new(partition: PartitionId, applied: LogIndex, age: Option<Duration>) -> Option<Self> {
        let age_us = age.map_or(Some(u32::MAX), |age| u32::try_from(micros(age)).ok().filter(|us| *us < u32::MAX))?;
        Some(Self { partition: partition.0.try_into().ok()?, age_us, applied: applied.0 })
    }

    /// The partition.
    pub fn partition(self) -> PartitionId {
        PartitionId(self.partition.into())
    }

    /// As [`SectionHead::applied`].
    pub fn applied(self) -> LogIndex {
        LogIndex(self.applied)
    }

    /// As [`SectionHead::age`].
    pub fn age(self) -> Option<Duration> {
        (self.age_us != u32::MAX).then(|| Duration::from_micros(self.age_us.into()))
    }

    pub(crate) fn of_bytes(bytes: &[u8; REACH_BYTES]) -> Self {
        let all = u128::from_le_bytes(*bytes);
        Self { partition: all as u32, age_us: (all >> 32) as u32, applied: (all >> 64) as u64 }
    }
}

impl Wire for Reach {
    #[inline]
    fn put(&self, out: &mut Vec<u8>) {
        (u128::from(self.partition) | u128::from(self.age_us) << 32 | u128::from(self.applied) << 64).put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::of_bytes(&u128::get(input)?.to_le_bytes()))
    }
}

/// The result of one section.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SectionResult {
    /// Its rows are there.
    Rows(SectionHead),
    /// The section failed as a whole.
    Failed(ErrorBody),
    /// The rows of a [mixed](MIXED) section are there. The head has the lowest index and the highest age of their partitions.
    Mixed(SectionHead, Vec<Reach>),
}

const ROWS: u8 = 0;
const FAILED: u8 = 1;
const ROWS_MIXED: u8 = 3;

impl Wire for SectionResult {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Rows(head) => (ROWS, *head).put(out),
            Self::Failed(error) => {
                FAILED.put(out);
                error.put(out);
            }
            Self::Mixed(head, reaches) => {
                (ROWS_MIXED, *head).put(out);
                put_list(reaches, out);
            }
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match u8::get(input)? {
            ROWS => Wire::get(input).map(Self::Rows),
            FAILED => Wire::get(input).map(Self::Failed),
            ROWS_MIXED => Ok(Self::Mixed(Wire::get(input)?, get_list(input, "partitions")?)),
            other => Err(DecodeError::invalid("a sub-request's result", other, "0, 1 or 3")),
        }
    }
}

/// The tag of a head that differs from the one before it in index, age and number of rows alone, and whose rows follow that one's.
const LIKE_BEFORE: u8 = 2;
/// The tag, u48 index, u24 age and u8 rows.
const SHORT_BYTES: usize = 11;

/// Appends a list of results, short where they can be.
pub(crate) fn put_results_short(results: &[SectionResult], out: &mut Vec<u8>) {
    (results.len() as u32).put(out);
    let mut before: Option<&SectionHead> = None;
    for result in results {
        let SectionResult::Rows(head) = result else {
            result.put(out);
            continue;
        };
        let age = head.age.map_or(AGE_UNKNOWN, micros);
        let is_small = head.applied.0 >> 48 == 0 && age >> 24 == 0 && head.rows >> 8 == 0;
        match before
            .replace(head)
            .is_some_and(|before| is_small && before.next(head.applied, head.age, head.rows) == *head)
        {
            true => put_fields::<SHORT_BYTES>(
                &[&[LIKE_BEFORE], &head.applied.0.to_le_bytes()[..6], &age.to_le_bytes()[..3], &[head.rows as u8]],
                out,
            ),
            false => result.put(out),
        }
    }
}

/// Reads a result of any form; `before` is the last head so far. Of a mixed section it says where the [`Reach`]es lie in the input.
#[inline(always)]
pub(crate) fn get_result(
    input: &mut Reader<'_>,
    before: &mut Option<SectionHead>,
) -> Result<Result<(SectionHead, Range<u32>), ErrorBody>, DecodeError> {
    let (head, reaches) = match (u8::get(input)?, &before) {
        (LIKE_BEFORE, Some(before)) => {
            let short = input.take(SHORT_BYTES - 1, "a sub-response header")?;
            let number = |bytes: &[u8]| bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
            let age = Duration::from_micros(number(&short[6..9]));
            (before.next(LogIndex(number(&short[..6])), Some(age), short[9].into()), 0..0)
        }
        (ROWS, _) => (Wire::get(input)?, 0..0),
        (ROWS_MIXED, _) => {
            let (head, count) = (Wire::get(input)?, input.count(REACH_BYTES, "partitions")?);
            let start = input.position() as u32;
            input.take(count * REACH_BYTES, "partitions")?;
            (head, start..input.position() as u32)
        }
        (FAILED, _) => return Wire::get(input).map(Err),
        (other, _) => return Err(DecodeError::invalid("a sub-request's result", other, "0, 1, 3, or 2 after rows")),
    };
    *before = Some(head);
    Ok(Ok((head, reaches)))
}

impl SectionHead {
    fn next(&self, applied: LogIndex, age: Option<Duration>, rows: u32) -> Self {
        Self { applied, age, rows, first_row: self.first_row.saturating_add(self.rows), ..*self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head() -> SectionHead {
        SectionHead {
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
    fn every_level_comes_back_and_damage_is_an_error() {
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
    fn an_age_that_nobody_knows_is_not_one_that_is_long() {
        let ages = [None, Some(Duration::ZERO), Some(Duration::from_secs(3_600)), Some(Duration::MAX)];
        let back = ages.map(|age| SectionHead::from_bytes(&SectionHead { age, ..head() }.to_bytes()).unwrap().age);
        assert_eq!(back[..3], ages[..3]);
        assert_eq!(back[3], Some(Duration::from_micros(u64::MAX - 1)));
        assert_eq!(SectionHead::from_bytes(&head().to_bytes()), Ok(head()));
    }

    #[test]
    fn a_request_comes_back_and_its_sections_stay_within_it() {
        let mut keys = KeyBlock::new();
        [&b"k1"[..], b"k2", b"k3"].iter().for_each(|key| keys.push(key));
        let projection = Projection { group: FeatureGroupId(3), schema_version: 1, features: vec![0, 5] };
        let section =
            ReadSection { partition: PartitionId(2), at_least: LogIndex(4), projection: 0, first_key: 1, keys: 2 };
        let request =
            ReadRequest { level: ReadLevel::default(), projections: vec![projection], keys, sections: vec![section] };
        let bytes = request.to_bytes();
        assert_eq!(ReadRequest::from_bytes(&bytes).as_ref(), Ok(&request));
        (0..bytes.len()).for_each(|cut| assert!(ReadRequest::from_bytes(&bytes[..cut]).is_err()));
        let outside = [
            ReadSection { projection: 1, ..section },
            ReadSection { first_key: 2, ..section },
            ReadSection { keys: 3, ..section },
            ReadSection { first_key: u32::MAX, ..section },
        ];
        for section in outside {
            let request = ReadRequest { sections: vec![section], ..request.clone() };
            assert!(ReadRequest::from_bytes(&request.to_bytes()).is_err(), "{section:?}");
        }
    }

    #[test]
    fn results_come_back_whether_they_can_be_short_or_not() {
        let age = |us| Some(Duration::from_micros(us));
        let first = SectionHead {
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
            SectionHead { applied: LogIndex(1 << 48), ..short },
            SectionHead { age: age(1 << 24), ..short },
            SectionHead { age: None, ..short },
            SectionHead { rows: 256, ..short },
            SectionHead { stale: true, ..short },
            SectionHead { first_row: 4, ..short },
        ];
        for second in seconds {
            let failed = SectionResult::Failed(ErrorBody::new(crate::ErrorCode::NotHere, "moved"));
            let results = [SectionResult::Rows(first), failed, SectionResult::Rows(second)];
            let (mut bytes, mut full) = (Vec::new(), Vec::new());
            put_results_short(&results, &mut bytes);
            put_list(&results, &mut full);
            assert_eq!(bytes.len() < full.len(), second == short);
            let (mut input, mut before) = (Reader::new(&bytes[4..]), None);
            let got = [(); 3].map(|()| get_result(&mut input, &mut before).unwrap());
            assert_eq!(
                got.map(|got| got.map_or_else(SectionResult::Failed, |(head, _)| SectionResult::Rows(head))),
                results
            );
            assert_eq!(input.left(), 0);
        }
    }
}
