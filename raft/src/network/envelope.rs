//! The Raft RPCs and their encoding. This is the only file that uses bincode. Bincode identifies fields by position and
//! would silently misread another version, so each message is wrapped in a versioned envelope.
//!
//! ```text
//! u16 envelope version, u64 partition, u64 receiving replica, u64 sending replica, then the request or response
//! ```

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
};
use serde::{Deserialize, Serialize};
use stoa_protocol::codec::{DecodeError, Reader, Wire};
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::{LogIndex, PartitionId, ReplicaId};

use crate::log::types::{Command, StoaTypes, Vote, decode_snapshot_meta};
use crate::network::messages::{AppendResponse, WireVoteRequest};
use crate::snapshot::manifest::ChunkInfo;

/// Increment this for every change to the messages, to the openraft types in them, or to the envelope. Variants that
/// are added at the end are gated by the cluster version instead.
pub const ENVELOPE_VERSION: u16 = 2;

/// The addressing of a Raft message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Envelope {
    /// The Raft group.
    pub partition: PartitionId,
    /// The receiver. A replica with another ID rejects the message.
    pub to: ReplicaId,
    /// The sender.
    pub from: ReplicaId,
}

/// An RPC from one replica to another.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RaftRequest {
    /// AppendEntries, which is a heartbeat if it has no entries.
    Append(AppendEntriesRequest<StoaTypes>),
    /// RequestVote.
    Vote(WireVoteRequest),
    /// Asks whether a vote would be granted, without changing any term.
    PreVote(WireVoteRequest),
    /// Transfers leadership (TimeoutNow in the Raft thesis).
    Transfer(TransferLeaderRequest<StoaTypes>),
    /// Starts or resumes a snapshot transfer. The receiver discards a partial transfer of any other snapshot.
    SnapshotBegin {
        /// Identifies the transfer in later requests.
        transfer: u64,
        /// The sender's vote.
        vote: Vote,
        /// The encoded snapshot metadata.
        meta: Vec<u8>,
        /// The length and checksum of each chunk.
        chunks: Vec<ChunkInfo>,
    },
    /// One chunk of a snapshot. Chunks are sent in order.
    SnapshotChunk {
        /// The ID of the transfer.
        transfer: u64,
        /// The chunk's number, from 0.
        number: u32,
        /// The chunk's bytes.
        chunk: Command,
    },
    /// Installs the snapshot after all chunks have been sent.
    SnapshotEnd {
        /// The ID of the transfer.
        transfer: u64,
        /// The sender's vote.
        vote: Vote,
    },
    /// Part of a snapshot chunk, in order. Requires cluster version 9.
    SnapshotSlice {
        /// The ID of the transfer.
        transfer: u64,
        /// The chunk's number, from 0.
        number: u32,
        /// The position in the chunk.
        offset: u32,
        /// The bytes from that position.
        slice: Command,
    },
    /// Asks for this many bytes of the receiver's transfer rate limit. Requires cluster version 9.
    Reserve(u32),
}

/// The response to a [`RaftRequest`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum RaftResponse {
    /// To [`RaftRequest::Append`].
    Append(AppendResponse),
    /// To [`RaftRequest::Vote`] and [`RaftRequest::PreVote`].
    Vote(VoteResponse<StoaTypes>),
    /// To [`RaftRequest::Transfer`].
    Transfer(TransferLeaderResponse<StoaTypes>),
    /// To [`RaftRequest::SnapshotBegin`], [`RaftRequest::SnapshotChunk`] and [`RaftRequest::SnapshotSlice`].
    SnapshotContinue {
        /// The number of the next chunk to send.
        next: u32,
    },
    /// To [`RaftRequest::SnapshotEnd`]. Also to [`RaftRequest::SnapshotBegin`] if the receiver has already applied that
    /// far or knows a higher vote.
    SnapshotInstalled(SnapshotResponse<StoaTypes>),
    /// The request was rejected for this reason.
    Refused(String),
    /// To [`RaftRequest::Append`]: the receiver's WAL is temporarily full, for this reason. Nothing was appended, and
    /// the leader should retry soon.
    WalFull(String),
    /// To [`RaftRequest::Reserve`]: whether the bytes may be sent. If not, ask again.
    Reserved(bool),
}

impl RaftRequest {
    /// For the start of a snapshot transfer, the index of the last entry that the snapshot covers.
    pub fn snapshot_index(&self) -> Option<LogIndex> {
        let Self::SnapshotBegin { meta, .. } = self else { return None };
        Some(LogIndex(decode_snapshot_meta(meta).ok()?.last_log_id?.index))
    }
}

impl RaftResponse {
    /// Whether the receiver accepted an AppendEntries request or heartbeat, and so recognizes its sender as the leader.
    pub fn is_append_accepted(&self) -> bool {
        matches!(self, Self::Append(AppendResponse::All | AppendResponse::UpTo(_)))
    }
}

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<FRAME_BYTES_MAX>()
}

/// Encodes an envelope and its message.
pub fn encode_message<T: Serialize>(envelope: &Envelope, message: &T) -> Vec<u8> {
    // Enough for a typical response.
    let mut out = Vec::with_capacity(64);
    encode_message_into(envelope, message, &mut out);
    out
}

/// Like [`encode_message`], but appends to `out`.
pub(crate) fn encode_message_into<T: Serialize>(envelope: &Envelope, message: &T, out: &mut Vec<u8>) {
    ENVELOPE_VERSION.put(out);
    envelope.partition.put(out);
    envelope.to.put(out);
    envelope.from.put(out);
    bincode::serde::encode_into_std_write(message, out, config()).expect("writing to memory cannot fail");
}

/// Decodes the envelope, and returns it with the undecoded message.
pub fn decode_envelope(bytes: &Bytes) -> Result<(Envelope, Bytes), DecodeError> {
    let mut input = Reader::new(bytes);
    let version = u16::get(&mut input)?;
    if version != ENVELOPE_VERSION {
        return Err(DecodeError::invalid("the version of a Raft message", version, ENVELOPE_VERSION));
    }
    let envelope =
        Envelope { partition: Wire::get(&mut input)?, to: Wire::get(&mut input)?, from: Wire::get(&mut input)? };
    Ok((envelope, bytes.slice(input.position()..)))
}

/// Decodes the message that [`decode_envelope`] returned.
pub fn decode_message<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Result<T, DecodeError> {
    let bad = |why: String| DecodeError::invalid("a Raft message", why, "a message in this version's format");
    let (message, read) = bincode::serde::decode_from_slice(bytes, config()).map_err(|error| bad(error.to_string()))?;
    if read != bytes.len() {
        return Err(DecodeError::Trailing { left: bytes.len() - read });
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::types::{Entry, log_id};

    #[test]
    fn votes_and_answers_to_appends_have_the_bytes_of_the_first_release() {
        fn bytes(message: impl Serialize) -> Vec<u8> {
            bincode::serde::encode_to_vec(message, config()).unwrap()
        }
        let (vote, last_log_id) = (Vote::new(5, 2), Some(log_id(4, 9)));
        assert_eq!(
            bytes(RaftRequest::Vote(WireVoteRequest { vote, last_log_id, is_successor: true })),
            [1, 5, 1, 2, 0, 1, 4, 9, 1]
        );
        let answers = [
            AppendResponse::All,
            AppendResponse::UpTo(last_log_id),
            AppendResponse::Conflict,
            AppendResponse::HigherVote(vote),
        ];
        let wanted: [&[u8]; 4] = [&[0, 0], &[0, 1, 1, 4, 9], &[0, 2], &[0, 3, 5, 1, 2, 0]];
        assert_eq!(answers.map(RaftResponse::Append).map(bytes), wanted);
    }

    #[test]
    fn requests_round_trip_and_damage_is_an_error() {
        let envelope = Envelope { partition: PartitionId(7), to: ReplicaId(2), from: ReplicaId(1) };
        let entry = Entry {
            log_id: log_id(2, 5),
            payload: openraft::EntryPayload::Normal(Command::new(Bytes::from_static(b"rows"))),
        };
        let call = RaftRequest::Append(AppendEntriesRequest {
            vote: Vote::new_committed(2, 1),
            prev_log_id: Some(log_id(1, 4)),
            entries: vec![entry],
            leader_commit: Some(log_id(1, 4)),
        });
        let bytes = Bytes::from(encode_message(&envelope, &call));
        let (back, message) = decode_envelope(&bytes).unwrap();
        assert_eq!(back, envelope);
        let again: RaftRequest = decode_message(&message).unwrap();
        assert_eq!(format!("{again:?}"), format!("{call:?}"));
        for cut in 0..message.len() {
            assert!(decode_message::<RaftRequest>(&message[..cut]).is_err(), "cut at {cut}");
        }
        let mut other = bytes.to_vec();
        other[0] = 9;
        assert!(decode_envelope(&other.into()).unwrap_err().to_string().contains("version"));
    }
}
