//! A leader is paused, as by SIGSTOP, for 0.5, 1 and 5 lease periods while linearizable reads queue up on it. The
//! others may elect a new leader and accept writes meanwhile. When the old leader resumes, it must notice that before
//! it responds: by its expired lease, or by asking a quorum.

use std::time::Duration;

use stoa_raft::RaftTiming;
use tokio::time::Instant;

use super::harness::{BY_HEARTBEAT, BY_LEASE, BY_READ_INDEX, run_script};
use crate::checkers::Violation;
use crate::environment::clock::now;
use crate::environment::links::Links;

/// The durations of the pauses, in half lease periods.
const HALF_LEASES: [u32; 3] = [1, 2, 10];

/// Runs the scenario and returns its violations.
pub fn run(seed: u64) -> Vec<Violation> {
    let timing = RaftTiming::default();
    run_script(
        seed,
        timing,
        |_| {},
        async |cluster| {
            for level in [BY_LEASE, BY_READ_INDEX, BY_HEARTBEAT] {
                for halves in HALF_LEASES {
                    let roles = cluster.assign_roles(None).await?;
                    let others = [roles.successor, roles.voter];
                    // The reader can reach only the leader, so it waits there. The writer does not know the leader.
                    cluster.write_with_retries(roles.leader).await?;
                    others.iter().for_each(|other| cluster.cut_client(roles.leader, *other));
                    let end: Instant = now() + timing.lease() / 2 * halves;
                    cluster.world.machines[roles.leader].pause();
                    if halves > 4 {
                        // The pause is long enough for an election, and for a write that the following read must see.
                        cluster.write_with_retries(roles.successor).await?;
                    }
                    // The read waits on the leader until it resumes.
                    let machine = &cluster.world.machines[roles.leader];
                    let resume = machine.resume_at(end);
                    cluster.read(roles.leader, level, Duration::from_secs(20)).await;
                    resume.await.map_err(|error| error.to_string())?;
                    cluster.world.net.links(Links::heal);
                    cluster.world.machines[roles.leader].resume();
                    cluster.world.pass(Duration::from_secs(3)).await;
                }
            }
            Ok(())
        },
    )
}
