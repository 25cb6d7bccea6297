//! A new leader may have entries that its predecessor acknowledged, without knowing yet that they are committed. A
//! linearizable read must wait until it has committed an entry of its own.
//!
//! The leader crashes right after acknowledging a write, before its followers learn of the commit. The script then
//! reads from the new leader immediately.

use std::time::Duration;

use stoa_raft::RaftTiming;

use super::harness::{BY_LEASE, BY_READ_INDEX, GRAIN, play as play_on};
use crate::checkers::Broken;
use crate::cluster::machine::Crash;
use crate::environment::clock::now;

/// The number of leader crashes per seed.
const TIMES: usize = 4;

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    play_on(
        seed,
        RaftTiming::default(),
        |_| {},
        async |stage| {
            for time in 0..TIMES {
                let cast = stage.cast(None).await?;
                stage.write_at_last(cast.leader).await?;
                stage.world.machines[cast.leader].crash(Crash::Process);
                let end = now() + Duration::from_secs(10);
                let elected = loop {
                    if let Some(place) = stage.leader() {
                        break place;
                    }
                    if now() > end {
                        return Err("nobody is elected".into());
                    }
                    tokio::time::sleep(GRAIN).await;
                };
                // The client in the new leader's zone asks that node, because it knows no other live leader.
                let level = if time % 2 == 0 { BY_READ_INDEX } else { BY_LEASE };
                stage.read(elected, level, Duration::from_secs(2)).await;
                stage.world.machines[cast.leader].start();
                stage.world.pass(Duration::from_secs(3)).await;
            }
            Ok(())
        },
    )
}
