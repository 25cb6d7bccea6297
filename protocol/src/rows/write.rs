//! The messages of writes, and of the writer sessions that make retries safe.

use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::envelope::Caller;
use crate::wire::ids::{LogIndex, PartitionId};

/// Identifies a batch in a writer session. A session numbers its batches 1, 2, 3, … in each partition, and each number
/// is applied once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionSequence {
    /// The session ID, which the writer chooses: a random number, or the hash of a load's name.
    pub session: u128,
    /// The batch's sequence number in this partition, from 1 and without gaps.
    pub sequence: u64,
}
crate::wire_struct!(SessionSequence { session, sequence });

/// Writes a row batch to one partition, atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteRequest<Batch = Vec<u8>> {
    /// The partition. Every key in the batch must be in its hash range.
    pub partition: PartitionId,
    /// The batch's session and sequence number. Without them, a retry may apply the batch twice.
    pub step: Option<SessionSequence>,
    /// The bytes of a [`RowBatch`](crate::batch::RowBatch).
    pub batch: Batch,
}
crate::wire_struct!(WriteRequest { partition, step, batch });

impl WriteRequest<bytes::Bytes> {
    /// Like [`decode_request`](crate::message::decode_request), but shares the batch's bytes with `body` instead of
    /// copying them.
    pub fn of_body(body: &bytes::Bytes) -> Result<(Caller, Self), DecodeError> {
        let mut input = Reader::new(body);
        let (caller, (partition, step)) = Wire::get(&mut input)?;
        let length = input.count(1, "a batch")?;
        let batch = body.slice_ref(input.take(length, "a batch")?);
        input.finish()?;
        Ok((caller, Self { partition, step, batch }))
    }
}

/// The outcome of writing one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RowOutcome {
    /// It was written, or deleted.
    Applied,
    /// It was superseded: the key already has a newer row or a newer delete.
    Older,
}
crate::wire_enum!(RowOutcome { 0 => Applied, 1 => Older });

/// Acknowledges that a batch is durable on a quorum and applied on the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteAnswer {
    /// The batch's index in the partition's log.
    pub index: LogIndex,
    /// The incarnation of the partition set that `index` belongs to. The client adds the
    /// [timeline](crate::timeline::TimelineId::label).
    pub incarnation: u32,
    /// Rows written or deleted, apart from [unchecked](Self::unchecked) events.
    pub applied: u32,
    /// The indexes of the rows that were superseded by newer events, or were duplicate events.
    pub older: Vec<u32>,
    /// Whether the session had already applied this batch, so that this request changed nothing.
    pub repeated: bool,
}
crate::wire_struct!(WriteAnswer { index, incarnation, applied, older: list, repeated });

impl WriteAnswer {
    /// How many events of a batch of `rows` were counted although their keys could not check their IDs.
    pub fn unchecked(&self, rows: usize) -> usize {
        if self.repeated { 0 } else { rows.saturating_sub(self.applied as usize + self.older.len()) }
    }
}

/// Asks a partition's leader for the progress of a writer session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The session.
    pub session: u128,
}
crate::wire_struct!(SessionRequest { partition, session });

/// The progress of a writer session in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionAnswer {
    /// The last applied sequence number, or 0 if there is none or the session has been evicted.
    pub last: u64,
    /// The log index of that batch.
    pub index: LogIndex,
}
crate::wire_struct!(SessionAnswer { last, index });

/// Asks a partition's leader for the most recently used writer session whose ID has a given upper half.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewestSessionRequest {
    /// The partition.
    pub partition: PartitionId,
    /// The upper 64 bits of the session ID.
    pub upper_half: u64,
}
crate::wire_struct!(NewestSessionRequest { partition, upper_half });

/// The response to a [`NewestSessionRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewestSessionAnswer {
    /// The session ID, or `None` if there is no such session or it has been evicted.
    pub session: Option<u128>,
    /// The timestamp that the leader would give a write now, in microseconds since 1970-01-01T00:00:00Z.
    pub time_us: i64,
}
crate::wire_struct!(NewestSessionAnswer { session, time_us });

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::envelope::{decode_request, encode_request};

    #[test]
    fn requests_round_trip_with_their_caller() {
        let caller = Caller { project: "shop".into(), principal: "ranker".into() };
        let request = WriteRequest {
            partition: PartitionId(2),
            step: Some(SessionSequence { session: 7, sequence: 1 }),
            batch: vec![1, 2, 3],
        };
        let bytes = encode_request(&caller, &request);
        assert_eq!(decode_request::<WriteRequest>(&bytes).unwrap(), (caller, request));
        for cut in 0..bytes.len() {
            assert!(decode_request::<WriteRequest>(&bytes[..cut]).is_err());
        }
    }
}
