//! Simulates two federated clusters with the production agent. Each has its own network, faults and replication
//! checkers.
//!
//! An operator restores, rolls back and moves a mirrored project while clients write and read. Start reading at
//! [`run`]; [`model`] has the invariants. Single-cluster runs do not depend on this module.

pub mod model;
mod operator;
mod workload;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use stoa_catalog::ADMINISTRATOR;
use stoa_protocol::ClusterId;

use self::model::Table;
use self::operator::Operator;
use self::workload::Workload;
use crate::checkers::Violation;
use crate::cluster::machine::Crash;
use crate::cluster::world::{SimClient, World};
use crate::environment::clock::now;
use crate::environment::trace::Trace;
use crate::environment::{log, panics};
use crate::faults::run_faults;
use crate::plan::{FaultKind, Moves, Plan};
use crate::rng::Rng;
use crate::run::{FORM_LIMIT, POLL, connect_as, runtime};

const LIVENESS: &str = "liveness";
/// The duration of the fault phase.
const CHAOS: Duration = Duration::from_secs(25);
/// The time to finish afterwards. It covers a promotion that times out and is repeated.
const FINISH_LIMIT: Duration = Duration::from_secs(120);
/// Seeds that are a multiple of this have no faults, and must fail no read.
pub const FAULT_FREE_EVERY: u64 = 5;

type Fallible<V> = Result<V, Box<dyn std::error::Error>>;

/// The result of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The violations.
    pub violations: Vec<Violation>,
    /// The number of faults, and of operations by kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// The number of lines of the trace, and their hash.
    pub trace: (u64, u128),
}

/// Runs a seed without a trace file and returns its violations.
pub fn run_scenario(seed: u64) -> Vec<Violation> {
    run(seed, None).expect("a run without a trace file does no I/O").violations
}

/// Runs a seed.
///
/// # Errors
/// If the trace cannot be written.
pub fn run(seed: u64, trace_file: Option<&Path>) -> std::io::Result<Outcome> {
    panics::watch();
    runtime(seed)?.block_on(async {
        let (trace, mut outcome) = (Trace::new(now(), trace_file)?, Outcome::default());
        let _log = trace_file.map(|_| log::capture(trace.clone()));
        let mut worlds = ["home", "member"].map(|name| World::new(plan(seed, name), trace.clone(), now()));
        if let Err(error) = Box::pin(phases(seed, &mut worlds, &mut outcome)).await {
            outcome.violations.push(Violation { checker: LIVENESS, message: error.to_string() });
        }
        for world in &mut worlds {
            world.machines.iter_mut().for_each(|machine| machine.crash(Crash::Process));
            world.check_exits();
            world.check_bounds();
            outcome.violations.extend(world.violations.drain(..).chain(world.observer.take_violations()));
        }
        outcome
            .violations
            .extend(panics::take().into_iter().map(|message| Violation { checker: "nothing panics", message }));
        outcome.trace = trace.digest();
        trace.flush().map(|()| outcome)
    })
}

/// The plan of one cluster. It omits the faults that need an operator's repair or an older cluster version.
fn plan(seed: u64, cluster: &str) -> Plan {
    let mut plan = Plan::draw(Rng::new(seed, cluster).bits());
    let needs_repair = |kind: FaultKind| kind.damages() || kind.jumps_wall_clocks() || kind.stops_clocks();
    plan.faults.retain(|kind| {
        !seed.is_multiple_of(FAULT_FREE_EVERY)
            && kind.spec().drawn
            && *kind != FaultKind::Upgrade
            && !needs_repair(*kind)
    });
    Plan {
        nodes: 3,
        partitions: plan.partitions.clamp(2, 3),
        chaos: CHAOS,
        moves: Moves::None,
        placement: false,
        ..plan
    }
}

async fn phases(seed: u64, [home, member]: &mut [World; 2], outcome: &mut Outcome) -> Fallible<()> {
    let clients = [start(home, ClusterId(1), member).await?, start(member, ClusterId(2), home).await?];
    let work = Workload::new(clients, seed, home.trace.clone());
    let set_up = stoa_env::timeout(FORM_LIMIT, Box::pin(Operator::set_up(&work))).await;
    let mut operator = set_up.map_err(|_| work.waiting.borrow().message.clone())??;
    let faults = async |world: &mut World| {
        let fault_counts: u64 = run_faults(world, &|| true).await.values().sum();
        *work.counts.borrow_mut().entry("faults").or_default() += fault_counts;
        world.heal();
        work.is_stopped.set(true);
        world.pass(FINISH_LIMIT).await;
    };
    let clients = async {
        let [items, events] = Table::ALL.map(|table| Box::pin(work.keep_writing(table)));
        let [at_home, at_member] = [0, 1].map(|cluster| Box::pin(work.keep_reading(cluster)));
        tokio::join!(biased; items, events, at_home, at_member, Box::pin(operator.work()));
        operator.check_writes().await;
        operator.await_equal_mirrors().await;
    };
    tokio::select! {
        biased;
        _ = async { tokio::join!(biased; faults(home), faults(member)) } => work.report(work.waiting.borrow().clone()),
        () = Box::pin(clients) => {}
    }
    (outcome.violations, outcome.counts) = (work.violations.take(), work.counts.take());
    match outcome.counts.get("failed reads").filter(|_| seed.is_multiple_of(FAULT_FREE_EVERY)) {
        Some(count) => Err(format!("{count} reads failed without a fault").into()),
        None => Ok(()),
    }
}

async fn start(world: &mut World, id: ClusterId, other: &World) -> Fallible<SimClient> {
    world.trace.note(format_args!("plan {}", world.plan));
    for machine in &mut world.machines {
        machine.federate(id, &other.net);
        machine.start();
    }
    let (client, end) = (connect_as(world, 0, ADMINISTRATOR).await?, now() + FORM_LIMIT);
    while let Some(reason) = world.outdated_node().or_else(|| world.unconverged_replica()) {
        if now() > end {
            return Err(reason.into());
        }
        world.pass(POLL).await;
    }
    Ok(client)
}
