//! A bit flips in acknowledged entries in the middle of a voter's log. The voter must not truncate its log there and
//! continue: together with a voter that never had the entries, it would form a quorum that has lost them.
//!
//! 1. Cut the voter off from the other two. The leader and the successor acknowledge writes.
//! 2. Crash the successor, flip a bit of these writes on its disk, and restart it.
//! 3. Crash the leader and reconnect the voter. Read from the two, which are a quorum if the successor continues.
//! 4. Restart the leader and read again. Unless a log was truncated, a quorum now has all writes.

use std::path::PathBuf;
use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_READ_INDEX, ScenarioCluster, run_script};
use crate::checkers::Violation;
use crate::cluster::machine::Crash;
use crate::environment::links::Links;

/// The number of writes that the voter misses.
const WRITES: usize = 6;
/// The distance of the flipped bit from the end of the log, in bytes. It is within these writes but before the last
/// one, which records the earlier ones as durable.
const BEFORE_END: usize = 5_000;

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    run_script(
        seed,
        RaftTiming::default(),
        |_| {},
        async |cluster| {
            let roles = cluster.assign_roles(None).await?;
            cluster.write_with_retries(roles.leader).await?;
            cluster.cut(roles.voter, roles.leader);
            cluster.cut(roles.voter, roles.successor);
            for _ in 0..WRITES {
                cluster.write_with_retries(roles.leader).await?;
            }
            cluster.world.machines[roles.successor].crash(Crash::Process);
            flip(cluster, roles.successor)?;
            cluster.world.machines[roles.successor].start();
            cluster.world.machines[roles.leader].crash(Crash::Process);
            cluster.world.net.links(Links::heal);
            cluster.world.pass(Duration::from_secs(4)).await;
            for client in [roles.successor, roles.voter] {
                cluster.read(client, BY_READ_INDEX, Duration::from_secs(2)).await;
            }
            cluster.world.machines[roles.leader].start();
            cluster.world.pass(Duration::from_secs(4)).await;
            cluster.read(roles.leader, BY_READ_INDEX, Duration::from_secs(2)).await;
            Ok(())
        },
    )
}

fn flip(cluster: &ScenarioCluster, index: usize) -> Result<(), String> {
    let disk = &cluster.world.machines[index].disk;
    let segments = disk.paths().into_iter().filter(|path| path.starts_with("wal"));
    let segments: Vec<(PathBuf, usize)> = segments.map(|path| (path.clone(), disk.bytes(&path).len())).collect();
    // Take the newest segment that is long enough. Segment names sort by age.
    let last = segments.into_iter().rev().find(|(_, len)| *len > 2 * BEFORE_END);
    let (path, len) = last.ok_or("no segment is long enough")?;
    disk.flip(&path, len - BEFORE_END, 3);
    Ok(())
}
