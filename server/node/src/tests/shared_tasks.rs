//! Which requests share a task.

use stoa_env::Handler;
use stoa_protocol::MapVersion;
use stoa_protocol::frame::{FrameHeader, encode_frame};
use stoa_protocol::message::Kind;

use super::cluster::{CLUSTER, Cluster};

#[tokio::test(flavor = "multi_thread")]
async fn writes_share_a_task_and_other_requests_do_not() {
    let cluster = Cluster::formed(1, 3).await;
    let shares = |kind: Kind| {
        let header = FrameHeader {
            kind: kind as u16,
            request_id: 1,
            cluster: CLUSTER,
            map_version: MapVersion(1),
            remaining_us: 1,
        };
        cluster.node(1).shares_task(&encode_frame(&header, b"body"))
    };
    assert_eq!([Kind::Write, Kind::Read, Kind::Status].map(shares), [true, false, false]);
    assert!(!cluster.node(1).shares_task(b"no frame"));
}
