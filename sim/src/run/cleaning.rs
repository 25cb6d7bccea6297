//! The last phase of a run: every node cleans its whole log. A run seldom writes enough to make a node do that itself.

use super::POLL;
use super::liveness::LIVENESS_LIMIT;
use crate::checkers::log_cleaning::{CHECKER, check_finished, check_undamaged};
use crate::cluster::world::World;
use crate::environment::clock::now;

/// Rewrites the log of every member, and reports those that cannot be cleaned.
pub(super) async fn clean_all_logs(world: &mut World) -> Result<(), String> {
    let logs =
        Vec::from_iter(world.members().filter_map(|machine| Some((machine.id(), machine.node()?.wal().clone()))));
    for (node, log) in &logs {
        world
            .pass_while(log.rewrite())
            .await
            .map_err(|error| format!("node {node} cannot rewrite its log: {error}"))?;
    }
    let end = now() + LIVENESS_LIMIT;
    while now() < end && logs.iter().any(|(_, log)| log.stats().is_rewriting) {
        world.pass(POLL).await;
    }
    let may_be_corrupt = world.plan.faults.iter().any(|kind| kind.corrupts_log());
    for (node, log) in logs {
        world.report(CHECKER, check_finished(node, &log.stats()));
        if !may_be_corrupt {
            world.report(CHECKER, check_undamaged(node, &log.stats()));
        }
    }
    Ok(())
}
