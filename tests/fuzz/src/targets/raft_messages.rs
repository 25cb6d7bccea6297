//! `raft`'s envelope, and the calls and answers in it.

use bytes::Bytes;
use stoa_protocol::{PartitionId, ReplicaId};
use stoa_raft::{Envelope, RaftResponse, RaftRequest, decode_envelope, decode_message, encode_message};

use super::Seed;
use crate::round_trip::taken;

/// The input is one envelope.
pub fn run(data: &[u8]) {
    let bytes = Bytes::copy_from_slice(data);
    let Some((envelope, message)) = taken(decode_envelope(&bytes)) else { return };
    if let Some(call) = taken(decode_message::<RaftRequest>(&message)) {
        let (again, message) = opened(&encode_message(&envelope, &call));
        assert_eq!(again, envelope);
        let again: RaftRequest = decode_message(&message).expect("what was just written");
        assert_eq!(format!("{again:?}"), format!("{call:?}"));
    }
    if let Some(answer) = taken(decode_message::<RaftResponse>(&message)) {
        let (_, message) = opened(&encode_message(&envelope, &answer));
        let again: RaftResponse = decode_message(&message).expect("what was just written");
        assert_eq!(format!("{again:?}"), format!("{answer:?}"));
        assert!(!answer.is_append_accepted() || matches!(answer, RaftResponse::Append(_)));
    }
}

/// The input is a batch of envelopes.
pub fn run_bundle(data: &[u8]) {
    let Some(parts) = taken(stoa_raft::decode_batch(&Bytes::copy_from_slice(data))) else { return };
    assert_eq!(parts.iter().map(|part| 4 + part.len()).sum::<usize>(), data.len());
    parts.iter().for_each(|part| run(part));
}

fn opened(sealed: &[u8]) -> (Envelope, Bytes) {
    decode_envelope(&Bytes::copy_from_slice(sealed)).expect("what was just written")
}

/// A request and a response of each kind. Most are written as bytes, because their types belong to openraft. A number
/// below 251 is one byte. An option, a list and an enum start with a byte for presence, length and variant.
pub fn seeds() -> Vec<Seed> {
    let envelope = Envelope { partition: PartitionId(7), to: ReplicaId(2), from: ReplicaId(1) };
    let head = encode_message(&envelope, &());
    let seed = |message: &[u8]| [&head, message].concat();
    let answer = |answer: RaftResponse| encode_message(&envelope, &answer);
    // Term 2, voted for replica 1.
    let (vote, granted) = (&[2, 1, 1, 0][..], &[2, 1, 1, 1][..]);
    let entries = &[
        &[3][..],
        &[2, 5, 0],
        &[2, 6, 1, 4, b'r', b'o', b'w', b's'],
        &[2, 7, 2, 2, 2, 1, 2, 2, 2, 3, 3, 1, 10, 2, 20, 3, 30],
    ]
    .concat();
    vec![
        ("append", seed(&[&[0], granted, &[1, 1, 4], entries, &[1, 1, 4]].concat())),
        ("heartbeat", seed(&[&[0], granted, &[0, 0, 0]].concat())),
        ("vote", seed(&[&[1], vote, &[1, 1, 4, 0]].concat())),
        ("pre_vote", seed(&[&[2], vote, &[0, 1]].concat())),
        ("transfer", seed(&[&[3], granted, &[2, 1, 1, 4]].concat())),
        ("begin", seed(&[&[4, 9], granted, &[3, 1, 0, 0], &[2, 200, 251, 1, 1, 0, 5, 6, 1]].concat())),
        ("chunk", seed(&[5, 9, 1, 3, 1, 2, 3])),
        ("end", seed(&[&[6, 9], granted].concat())),
        ("appended", seed(&[0, 0])),
        ("voted", seed(&[&[1], vote, &[1, 1, 1, 4]].concat())),
        ("go_on", answer(RaftResponse::SnapshotContinue { next: 300 })),
        ("installed", seed(&[&[4], granted].concat())),
        ("refused", answer(RaftResponse::Refused("no".into()))),
        ("no_room", answer(RaftResponse::WalFull("full".into()))),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_is_a_call_or_an_answer() {
        for (name, seed) in seeds() {
            let (_, message) = opened(&seed);
            let call = decode_message::<RaftRequest>(&message).map(drop);
            assert!(call.is_ok() || decode_message::<RaftResponse>(&message).is_ok(), "{name}: {call:?}");
        }
    }
}
