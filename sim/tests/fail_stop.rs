//! A node whose log has failed must exit, instead of leading Raft groups whose writes it can only reject.

#![allow(clippy::unwrap_used)] // a test ends where something is not as it should be

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stoa_env::{BootTime, Clock, OsEntropy, PeerIdentity, WallTime};
use stoa_node::{NodeOptions, RootMember, World};
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{ClusterId, NodeId};
use stoa_raft::RaftTiming;
use stoa_raft::wal::{Wal, WalIdentity, WalOptions};
use stoa_sim::cluster::machine::{SimNode, start_node};
use stoa_sim::environment::clock::now;
use stoa_sim::environment::disk::SimDisk;
use stoa_sim::environment::net::Net;
use stoa_sim::environment::trace::Trace;

struct PausedClock;

impl Clock for PausedClock {
    #[allow(clippy::disallowed_methods)] // the simulation's time is tokio's
    fn boot(&self) -> BootTime {
        static BASE: std::sync::OnceLock<tokio::time::Instant> = std::sync::OnceLock::new();
        let now = tokio::time::Instant::now();
        BootTime(1 << 50).plus(now.saturating_duration_since(*BASE.get_or_init(|| now)))
    }
    fn wall(&self) -> WallTime {
        WallTime(0)
    }
}

fn options() -> NodeOptions {
    let addr = SocketAddr::from(([127, 0, 0, 1], 1));
    let zone = "a".to_string();
    NodeOptions {
        cluster: ClusterId(0xc1),
        node: NodeId(1),
        zone: zone.clone(),
        pool: stoa_protocol::map::SHARED_POOL.to_owned(),
        advertise: addr,
        root: vec![RootMember { node: NodeId(1), zone, addr: Some(addr) }],
        partitions: 1,
        nodes_expected: 1,
        versions: SUPPORTED_VERSIONS,
        timing: RaftTiming::default(),
        wal: WalOptions { reserve_bytes: 0, ..WalOptions::default() },
        snapshot_log_bytes: 1 << 20,
        replay_log_bytes: 1 << 20,
        hold_max: Duration::from_secs(1),
        partition_bytes_max: 1 << 30,
        rebuild_after: None,
        lead_after: None,
        repartition: stoa_node::RepartitionOptions::default(),
        audit: stoa_node::audit::AuditOptions::default(),
    }
}

async fn start(disk: &SimDisk) -> Arc<SimNode> {
    let clock = Arc::new(PausedClock);
    let world = World {
        disk: disk.clone(),
        transport: Net::new(1, Trace::new(now(), None).unwrap()).transport("n1", "a", PeerIdentity::Node(1)),
        clock,
        entropy: Arc::new(OsEntropy),
        bounds: stoa_env::Bounds::default(),
    };
    let node = start_node(options(), world).await.unwrap();
    let root = node.metadata_replica().unwrap();
    root.initialize(&[(root.id(), NodeId(1))]).await.unwrap();
    for _ in 0..1_000 {
        if root.read_index(Duration::from_secs(1)).await.is_ok() {
            return node;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the root group has no leader");
}

fn exit_reason(fault: impl FnOnce(&SimDisk)) -> String {
    let disk = SimDisk::new();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let node = start(&disk).await;
        fault(&disk);
        // The next write hits the fault.
        let root = node.metadata_replica().unwrap();
        let written =
            stoa_env::spawn("write", async move { root.propose(Bytes::new(), Duration::from_secs(60)).await });
        let reason = tokio::time::timeout(Duration::from_secs(60), node.wait_fatal()).await.expect("the node must end");
        assert!(!matches!(written.await, Ok(Some(Ok(_)))), "nothing is acknowledged that is not durable");
        reason
    })
}

#[test]
fn a_node_exits_when_a_sync_of_its_log_fails() {
    let reason = exit_reason(|disk| disk.fail_sync(1));
    assert!(reason.contains("syncing a segment") && reason.contains("restart the node"), "{reason}");
}

#[test]
fn a_node_exits_when_its_disk_hangs() {
    let reason = exit_reason(|disk| disk.set_delay(Duration::from_secs(3_600)));
    assert!(reason.contains("did not respond within 30s"), "{reason}");
}

#[test]
fn opening_the_log_times_out_on_a_hung_disk() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(async {
        let disk = SimDisk::new();
        let open = || {
            let (identity, options) = (WalIdentity { cluster: 1, node: 1 }, options().wal);
            let open = Wal::open(disk.clone(), "wal".into(), identity, options, Arc::new(PausedClock));
            tokio::time::timeout(Duration::from_secs(3_000), open)
        };
        let (wal, _) = open().await.unwrap().unwrap();
        wal.close().await.unwrap();
        disk.set_delay(Duration::from_secs(3_600));
        let Err(error) = open().await.expect("it must end") else { panic!("nothing can be read") };
        assert!(error.to_string().contains("did not respond within 30s"), "{error}");
    });
}
