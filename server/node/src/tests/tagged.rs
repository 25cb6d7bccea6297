//! Control requests from a later release.

use stoa_env::PeerIdentity;
use stoa_protocol::MapVersion;
use stoa_protocol::frame::{FrameHeader, decode_frame, encode_frame};
use stoa_protocol::message::{ANSWER, Caller, Empty, KIND_ERROR, Kind, encode_request};
use stoa_protocol::tagged::{Tag, Tagged};

use super::cluster::{CLUSTER, Cluster};

#[tokio::test(flavor = "multi_thread")]
async fn unknown_fields_are_ignored_and_malformed_ones_are_rejected() {
    let cluster = Cluster::formed(1, 3).await;
    let mut request = Tagged::from(Empty);
    request.fields.set(Tag::new(900), Some(&7_u64));
    let body = encode_request(&Caller::default(), &request);
    for (kind, from) in [(Kind::Status, PeerIdentity::Client("admin".into())), (Kind::Clock, PeerIdentity::Node(2))] {
        let kind = kind as u16;
        let header =
            FrameHeader { kind, request_id: 1, cluster: CLUSTER, map_version: MapVersion(0), remaining_us: 1_000_000 };
        for (body, expected) in [(&body[..], kind | ANSWER), (&body[..body.len() - 1], KIND_ERROR)] {
            let response = cluster.node(1).handle_frame(&from, encode_frame(&header, body)).await;
            assert_eq!(decode_frame(&response).unwrap().0.kind, expected);
        }
    }
}
