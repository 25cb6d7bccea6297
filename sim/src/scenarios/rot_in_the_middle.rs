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

use super::harness::{BY_READ_INDEX, Stage, play as play_on};
use crate::checkers::Broken;
use crate::cluster::machine::Crash;
use crate::environment::links::Links;

/// The number of writes that the voter misses.
const WRITES: usize = 6;
/// The distance of the flipped bit from the end of the log, in bytes. It is within these writes but before the last
/// one, which records the earlier ones as durable.
const BEFORE_END: usize = 5_000;

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    play_on(
        seed,
        RaftTiming::default(),
        |_| {},
        async |stage| {
            let cast = stage.cast(None).await?;
            stage.write_at_last(cast.leader).await?;
            stage.cut(cast.voter, cast.leader);
            stage.cut(cast.voter, cast.heir);
            for _ in 0..WRITES {
                stage.write_at_last(cast.leader).await?;
            }
            stage.world.machines[cast.heir].crash(Crash::Process);
            flip(stage, cast.heir)?;
            stage.world.machines[cast.heir].start();
            stage.world.machines[cast.leader].crash(Crash::Process);
            stage.world.net.links(Links::heal);
            stage.world.pass(Duration::from_secs(4)).await;
            for client in [cast.heir, cast.voter] {
                stage.read(client, BY_READ_INDEX, Duration::from_secs(2)).await;
            }
            stage.world.machines[cast.leader].start();
            stage.world.pass(Duration::from_secs(4)).await;
            stage.read(cast.leader, BY_READ_INDEX, Duration::from_secs(2)).await;
            Ok(())
        },
    )
}

fn flip(stage: &Stage, place: usize) -> Result<(), String> {
    let disk = &stage.world.machines[place].disk;
    let segments = disk.paths().into_iter().filter(|path| path.starts_with("wal"));
    let segments: Vec<(PathBuf, usize)> = segments.map(|path| (path.clone(), disk.bytes(&path).len())).collect();
    // Take the newest segment that is long enough. Segment names sort by age.
    let last = segments.into_iter().rev().find(|(_, len)| *len > 2 * BEFORE_END);
    let (path, len) = last.ok_or("no segment is long enough")?;
    disk.flip(&path, len - BEFORE_END, 3);
    Ok(())
}
