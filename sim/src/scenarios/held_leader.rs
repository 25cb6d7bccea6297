//! A leader is paused, as by SIGSTOP, for 0.5, 1 and 5 lease periods while linearizable reads queue up on it. The
//! others may elect a new leader and accept writes meanwhile. When the old leader resumes, it must notice that before
//! it responds: by its expired lease, or by asking a quorum.

use std::time::Duration;

use stoa_raft::RaftTiming;
use tokio::time::Instant;

use super::harness::{BY_HEARTBEAT, BY_LEASE, BY_READ_INDEX, play as play_on};
use crate::checkers::Broken;
use crate::environment::clock::now;
use crate::environment::links::Links;

/// The durations of the pauses, in half lease periods.
const HALF_LEASES: [u32; 3] = [1, 2, 10];

/// Runs the scenario and returns its violations.
pub fn play(seed: u64) -> Vec<Broken> {
    let timing = RaftTiming::default();
    play_on(
        seed,
        timing,
        |_| {},
        async |stage| {
            for level in [BY_LEASE, BY_READ_INDEX, BY_HEARTBEAT] {
                for halves in HALF_LEASES {
                    let cast = stage.cast(None).await?;
                    let others = [cast.heir, cast.voter];
                    // The reader can reach only the leader, so it waits there. The writer does not know the leader.
                    stage.write_at_last(cast.leader).await?;
                    others.iter().for_each(|other| stage.cut_client(cast.leader, *other));
                    let end: Instant = now() + timing.lease() / 2 * halves;
                    stage.world.machines[cast.leader].hold();
                    if halves > 4 {
                        // The pause is long enough for an election, and for a write that the following read must see.
                        stage.write_at_last(cast.heir).await?;
                    }
                    // The read waits on the leader until it resumes.
                    let machine = &stage.world.machines[cast.leader];
                    let go_on = machine.go_on_at(end);
                    stage.read(cast.leader, level, Duration::from_secs(20)).await;
                    go_on.await.map_err(|error| error.to_string())?;
                    stage.world.net.links(Links::heal);
                    stage.world.machines[cast.leader].go_on();
                    stage.world.pass(Duration::from_secs(3)).await;
                }
            }
            Ok(())
        },
    )
}
