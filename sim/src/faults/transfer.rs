//! Leadership transfers. Nothing fails, but writes in flight meet a different leader.

use std::time::Duration;

use super::Step;
use super::process::random_machine;
use crate::cluster::world::World;
use crate::plan::FaultKind;
use crate::rng::Rng;

/// Requests four leadership transfers in sequence, each from a random leader.
pub fn transfer_leader(world: &mut World, kind: FaultKind, rng: &Rng, duration: Duration) -> Option<Vec<Step>> {
    let once = |_| {
        let (rng, pause) = (rng.clone(), duration / 3);
        Step::new(pause, move |world: &mut World| request_transfer(world, kind, &rng))
    };
    request_transfer(world, kind, rng);
    Some((0..3).map(once).collect())
}

fn request_transfer(world: &mut World, kind: FaultKind, rng: &Rng) {
    let leads = |machine: &crate::cluster::machine::Machine| {
        machine.runs() && machine.node().is_some_and(|node| node.all_hosted().iter().any(|h| h.replica.is_leader()))
    };
    let Some(index) = random_machine(world, rng, leads) else { return };
    let Some(node) = world.machines[index].node() else { return };
    let hosted: Vec<_> = node.all_hosted().into_iter().filter(|hosted| hosted.replica.is_leader()).collect();
    let replica = rng.pick(&hosted).replica.clone();
    let others: Vec<_> = replica.voters().into_iter().filter(|(id, _)| *id != replica.id()).collect();
    if others.is_empty() {
        return;
    }
    let (to, _) = *rng.pick(&others);
    let holds_proposals = rng.below(2) == 0;
    let (trace, asked) = (world.trace.clone(), world.transfers_started.clone());
    world.machines[index].spawn("transfer", async move {
        let ready = if holds_proposals {
            replica.transfer_leadership(to).await
        } else {
            replica.start_leadership_transfer(to).await
        };
        trace.note(format_args!("transfer of {} to {to} {ready}", replica.partition()));
        if ready {
            *asked.lock().unwrap_or_else(|e| e.into_inner()).entry(kind).or_default() += 1;
        }
    });
}

/// How many transfers leaders have started.
pub fn started(world: &World, kind: FaultKind) -> u64 {
    world.transfers_started.lock().unwrap_or_else(|e| e.into_inner()).get(&kind).copied().unwrap_or_default()
}
