//! A voter's responses reach the leader up to almost a heartbeat interval late. The voter's lease starts when it gets
//! the request, so the leader must count its lease from the request too.
//!
//! As in `clocks_apart`, the successor campaigns continuously and wins as soon as the voter's lease expires. The
//! election does not always fall within the delay of a response, so the script repeats.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_LEASE, play as play_on};
use crate::checkers::Broken;
use crate::environment::links::Links;

/// The maximum delay of a response.
const LATE: Duration = Duration::from_millis(450);
/// The number of repetitions per seed.
const ROUNDS: u32 = 4;

/// A lease of 2 s, and a heartbeat interval that tolerates the delay.
fn timing() -> RaftTiming {
    RaftTiming {
        heartbeat: Duration::from_millis(600),
        election_min: Duration::from_millis(1_800),
        election_max: Duration::from_secs(2),
        clock_drift_ppm: 0,
        ..RaftTiming::default()
    }
}

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let timing = timing();
    play_on(
        seed,
        timing,
        |_| {},
        async |stage| {
            for _ in 0..ROUNDS {
                let cast = stage.cast(None).await?;
                stage.write_at_last(cast.leader).await?;
                stage.cut(cast.leader, cast.heir);
                stage.delay(cast.voter, cast.leader, LATE);
                stage.world.pass(timing.lease() * 2 + timing.election_max).await;
                if !stage.leads(cast.leader) {
                    return Err("the leader was deposed before the script came to it".into());
                }
                stage.cut(cast.leader, cast.voter);
                stage.until_one_leads(&[cast.heir, cast.voter], timing.lease() * 10).await?;
                stage.write_at_last(cast.heir).await?;
                for _ in 0..5 {
                    stage.read(cast.leader, BY_LEASE, Duration::from_millis(500)).await;
                }
                stage.world.net.links(Links::heal);
                stage.world.pass(Duration::from_secs(5)).await;
            }
            Ok(())
        },
    )
}
