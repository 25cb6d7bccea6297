//! One run of the simulator, from an empty cluster to the final audit. Start reading at `phases`.
//!
//! 1. Create a single-threaded runtime with paused time and seeded scheduling.
//! 2. Form the cluster and define the catalog.
//! 3. Run the workloads under faults. Checkers see every row that is read and every replica.
//! 4. Heal everything. The cluster must recover within [`liveness::LIVENESS_LIMIT`], and every key must have its last
//!    acknowledged state before anything new is written.
//! 5. Let the workloads finish. Then audit every key again, from every zone.

pub mod liveness;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_catalog::ADMINISTRATOR;
use stoa_env::task::spawn_unwatched;
use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::liveness::{LIVENESS_LIMIT, revive};
use crate::checkers::Broken;
use crate::checkers::bounds::HighWater;
use crate::cluster::observer::Judged;
use crate::cluster::operator_state::MoveCounts;
use crate::cluster::placement::{Placement, PlacementCounts, refresh_map};
use crate::cluster::world::{SimClient, World};
use crate::environment::clock::now;
use crate::environment::log;
use crate::environment::net::NetCounts;
use crate::environment::panics;
use crate::environment::trace::Trace;
use crate::faults::{Strikes, strike};
use crate::model::history::{Demand, History, Rule};
use crate::plan::Plan;
use crate::workload::catalog::Definer;
use crate::workload::change_consumer::Follower;
use crate::workload::client_crashes::work_in_lives;
use crate::workload::eraser::Eraser;
use crate::workload::ingester::Ingester;
use crate::workload::loader::Loader;
use crate::workload::operator::Operator;
use crate::workload::permissions::{self, Teams};
use crate::workload::repartitioner::Repartitioner;
use crate::workload::{Ager, CATALOG, Counts, Shared, Worker};

/// A cluster without faults must form and apply its catalog within this time.
pub(crate) const FORM_LIMIT: Duration = Duration::from_secs(30);
/// The number of keys per read in an audit.
pub(crate) const AUDIT_ROWS: usize = 256;
pub(crate) const POLL: Duration = Duration::from_millis(50);

/// The result of a run.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The plan that was run.
    pub plan: Plan,
    /// The number of lines in the trace, and their hash.
    pub trace: (u64, u128),
    /// The violated invariants.
    pub broken: Vec<Broken>,
    /// How often each kind of fault took effect.
    pub strikes: Strikes,
    /// What clients did.
    pub counts: Counts,
    /// What the operator did.
    pub moves: MoveCounts,
    /// What automatic placement and its administrator did.
    pub placement: PlacementCounts,
    /// What happened to messages.
    pub net: NetCounts,
    /// The number of digest comparisons between replicas.
    pub compared: u64,
    /// How much the replication checkers checked.
    pub judged: Judged,
    /// The high-water marks of the bounded resources of nodes and clients.
    pub high_water: HighWater,
    /// The time from healing until every partition accepted a write, and until all replicas were equal. `None` if the
    /// cluster did not recover.
    pub alive: Option<(Duration, Duration)>,
    /// The simulated duration of the run.
    pub simulated: Duration,
}

/// Deliberate deviations from a normal run, which test that the checkers can fail.
pub struct Planted {
    /// Which event the checkers expect to win.
    pub rule: Rule,
    /// Changes the world before its machines start.
    pub world: fn(&mut World),
}

impl Default for Planted {
    fn default() -> Self {
        Self { rule: Rule::Newest, world: |_| {} }
    }
}

/// Runs a plan; the trace goes to `trace_file`, if there is one.
///
/// # Errors
/// If the trace file cannot be written or the runtime cannot be created.
pub fn run(plan: Plan, trace_file: Option<&Path>, planted: &Planted) -> std::io::Result<Outcome> {
    panics::watch();
    runtime(plan.seed)?.block_on(async {
        let start = now();
        let trace = Trace::new(start, trace_file)?;
        let _log = trace_file.map(|_| log::follow(trace.clone()));
        trace.note(format_args!("plan {plan}"));
        let mut history = History::new(planted.rule);
        let mut world = World::new(plan, trace.clone(), start);
        // Other runs raise the cluster version before the first write.
        if world.plan.upgrades() {
            history.by_row = world.observer.by_row();
        }
        let shared = Shared::new(history, trace, &world.plan);
        (planted.world)(&mut world);
        let mut outcome = live(&mut world, &shared, start).await;
        outcome.broken.append(&mut world.broken);
        outcome.broken.extend(world.observer.take_broken());
        outcome.broken.extend(shared.broken());
        outcome.broken.extend(panics::take().into_iter().map(|what| Broken { judge: "nothing panics", what }));
        for Broken { judge, what } in &outcome.broken {
            world.trace.note_beside(format_args!("broken, {judge}: {what}"));
        }
        // Stop all nodes, so that they add nothing to the trace after its hash was taken.
        world.machines.iter_mut().for_each(|machine| machine.crash(crate::cluster::machine::Crash::Process));
        world.trace.flush()?;
        Ok(outcome)
    })
}

/// A single-threaded runtime with paused time, whose own random choices come from `seed`.
pub(crate) fn runtime(seed: u64) -> std::io::Result<Runtime> {
    let seed = RngSeed::from_bytes(&seed.to_le_bytes());
    Builder::new_current_thread().enable_time().start_paused(true).rng_seed(seed).build()
}

async fn live(world: &mut World, shared: &Shared, start: Instant) -> Outcome {
    let mut outcome = Outcome {
        plan: world.plan.clone(),
        trace: (0, 0),
        broken: Vec::new(),
        strikes: BTreeMap::new(),
        counts: Counts::default(),
        moves: MoveCounts::default(),
        placement: PlacementCounts::default(),
        net: NetCounts::default(),
        compared: 0,
        judged: Judged::default(),
        high_water: HighWater::default(),
        alive: None,
        simulated: Duration::ZERO,
    };
    match phases(world, shared, &mut outcome).await {
        Ok(()) => {}
        Err(what) => outcome.broken.push(Broken { judge: "liveness", what }),
    }
    world.judge_ends();
    world.judge_bounds();
    outcome.counts = shared.counts();
    outcome.moves = world.desk.counts();
    outcome.broken.extend(world.desk.broken());
    outcome.placement = world.placement_counts;
    outcome.net = world.net.counts();
    outcome.compared = world.digests.compared;
    outcome.judged = world.observer.judged();
    outcome.high_water = world.observer.high_water();
    outcome.simulated = now() - start;
    outcome.trace = world.trace.digest();
    outcome
}

async fn phases(world: &mut World, shared: &Shared, outcome: &mut Outcome) -> Result<(), String> {
    world.machines.iter_mut().for_each(|machine| machine.start());
    let mut clients = Vec::new();
    for number in 0..world.plan.clients {
        clients.push(connect(world, number).await?);
    }
    let definitions = stoa_definitions::parse_definitions("catalog", CATALOG).map_err(|e| e.to_string())?;
    clients[0].apply(definitions, FORM_LIMIT).await.map_err(|e| format!("the catalog was not taken: {e}"))?;

    let limit = now() + FORM_LIMIT;
    while let Some(why) = world.behind() {
        if now() > limit {
            return Err(format!("the cluster's version is not raised: {why}"));
        }
        world.pass(POLL).await;
    }

    let stop = Arc::new(AtomicBool::new(false));
    let mut workers: Vec<JoinHandle<Option<Worker>>> = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        let worker = open(world, number, client, shared).await?;
        let (stop, plan) = (stop.clone(), world.plan.clone());
        workers.push(match world.plan.work.mortal {
            true => spawn_unwatched(work_in_lives(world.door(), number, worker, shared.clone(), plan, stop)),
            false => spawn_unwatched(async move { Some(worker.work(stop).await) }),
        });
    }
    let others = Others::begin(world, shared, &stop).await?;
    let follower = begin_follower(world, shared, &stop).await?;
    let ingester = begin_ingester(world, shared, &stop).await?;
    let eraser = begin_eraser(world, shared, &stop).await?;
    // Use the administrator, because the permissions workload locks other principals out.
    let operator_client = world.client_as(world.plan.clients, ADMINISTRATOR).await.map_err(|e| e.to_string())?;
    let operator = Operator::new(operator_client.clone(), &world.plan, world.desk.clone(), world.trace.clone());
    let operator = spawn_unwatched(operator.work(stop.clone()));
    let repartitioner = begin_repartitioner(world, shared, &stop).await?;
    if world.plan.placement {
        let client = connect_as(world, world.plan.clients + 8, ADMINISTRATOR).await?;
        world.placement = Some(Placement::new(world, client));
        // Workers that crash leave their first clients idle until the audit.
        clients.iter().filter(|_| world.plan.work.mortal).cloned().chain([operator_client]).for_each(refresh_map);
    }
    let least = world.plan.least;
    let enough = || {
        let counts = shared.counts();
        counts.writes >= least.writes && counts.reads >= least.reads
    };
    outcome.strikes = strike(world, &enough).await;
    if !enough() {
        let what = format!("{least:?} were asked for, and this was done: {:?}", shared.counts());
        world.broken.push(Broken { judge: "clients get work done", what });
    }

    world.heal();
    let healed = now();
    stop.store(true, Ordering::Relaxed);
    let mut veterans = Vec::new();
    for worker in workers {
        veterans.extend(world.pass_while(worker).await.map_err(|error| format!("a client panicked: {error}"))?);
    }
    let (definer, loader) = world.pass_while(others.end()).await?;
    outcome.alive = Some(revive(world, shared, &clients, healed).await?);
    operator.abort();
    if let Some(repartitioner) = repartitioner {
        let repartitioner =
            world.pass_while(repartitioner).await.map_err(|error| format!("who splits panicked: {error}"))?;
        world.pass_while(repartitioner.finish()).await?;
    }
    let mut keys: Vec<i64> = (0..world.plan.keys).collect();
    serve_veterans(world, veterans, &keys).await?;
    // Finish the consumer first, because the catalog workload then writes rows that are not in the history.
    if let Some(follower) = follower {
        let follower = world.pass_while(follower).await.map_err(|error| format!("the follower panicked: {error}"))?;
        world.pass_while(follower.finish(LIVENESS_LIMIT)).await?;
    }
    if let Some(ingester) = ingester {
        let ingester = world.pass_while(ingester).await.map_err(|error| format!("the ingester panicked: {error}"))?;
        world.pass_while(ingester.finish(LIVENESS_LIMIT)).await?;
    }
    if let Some(eraser) = eraser {
        let eraser = world.pass_while(eraser).await.map_err(|error| format!("the eraser panicked: {error}"))?;
        // A purge waits for a lost node until an administrator removes it.
        if !world.machines.iter().any(|machine| machine.is_lost()) {
            world.pass_while(eraser.finish()).await?;
        }
    }
    if let Some(mut definer) = definer {
        world.pass_while(definer.finish(LIVENESS_LIMIT)).await?;
        for (number, client) in clients.iter().enumerate() {
            world.pass_while(definer.use_appended(client, number)).await?;
        }
        settle(world).await?;
        for machine in world.machines.iter().filter(|machine| machine.is_member()) {
            let what = machine.node().and_then(|node| definer.judge(machine.id(), &node.state()));
            world.broken.extend(what.map(|what| Broken { judge: "the catalog is what was defined", what }));
        }
    }
    if let Some(mut loader) = loader {
        world.pass_while(loader.finish(LIVENESS_LIMIT)).await?;
        keys.extend(loader.keys());
    }
    settle(world).await?;
    audit(world, shared, &clients, &keys).await
}

async fn begin_follower(
    world: &mut World,
    shared: &Shared,
    stop: &Arc<AtomicBool>,
) -> Result<Option<JoinHandle<Follower>>, String> {
    if !world.plan.work.follower {
        return Ok(None);
    }
    let client = connect(world, world.plan.clients + 6).await?;
    Ok(Some(spawn_unwatched(Follower::new(client, shared.clone(), &world.plan).work(stop.clone()))))
}

async fn begin_ingester(
    world: &mut World,
    shared: &Shared,
    stop: &Arc<AtomicBool>,
) -> Result<Option<JoinHandle<Ingester>>, String> {
    if !world.plan.work.aggregates {
        return Ok(None);
    }
    let client = connect(world, world.plan.clients + 9).await?;
    if world.plan.placement {
        refresh_map(client.clone());
    }
    Ok(Some(spawn_unwatched(Ingester::new(client, shared.clone(), world.plan.seed).work(stop.clone()))))
}

async fn begin_eraser(
    world: &mut World,
    shared: &Shared,
    stop: &Arc<AtomicBool>,
) -> Result<Option<JoinHandle<Eraser>>, String> {
    if !world.plan.work.erasures {
        return Ok(None);
    }
    let client = connect_as(world, world.plan.clients + 10, ADMINISTRATOR).await?;
    if world.plan.placement {
        refresh_map(client.clone());
    }
    Ok(Some(spawn_unwatched(Eraser::new(client, shared.clone(), world).work(stop.clone()))))
}

async fn begin_repartitioner(
    world: &mut World,
    shared: &Shared,
    stop: &Arc<AtomicBool>,
) -> Result<Option<JoinHandle<Repartitioner>>, String> {
    if !world.plan.work.repartitions {
        return Ok(None);
    }
    let client = connect_as(world, world.plan.clients + 7, ADMINISTRATOR).await?;
    Ok(Some(spawn_unwatched(Repartitioner::new(client, shared.clone(), &world.plan).work(stop.clone()))))
}

/// The tasks of the optional workloads that are awaited before the liveness check.
struct Others {
    definer: Option<JoinHandle<Definer>>,
    loader: Option<JoinHandle<Loader>>,
    ager: Option<JoinHandle<()>>,
    teams: Option<JoinHandle<()>>,
}

impl Others {
    async fn begin(world: &mut World, shared: &Shared, stop: &Arc<AtomicBool>) -> Result<Self, String> {
        let (work, first) = (world.plan.work, world.plan.clients + 1);
        let definer = match work.definitions {
            true => Some(Definer::new(connect(world, first).await?, shared.clone(), world.plan.seed)),
            false => None,
        };
        let loader = match work.loads {
            true => Some(Loader::new(connect(world, first + 1).await?, shared.clone(), &world.plan)),
            false => None,
        };
        let ager = match work.aging {
            true => Some(Ager::new(connect(world, first + 2).await?, shared.clone(), &world.plan)),
            false => None,
        };
        let teams = match work.teams {
            true => {
                let owner = connect_as(world, first + 3, permissions::OWNER).await?;
                let reader = connect_as(world, first + 4, permissions::READER).await?;
                Some(Teams::new(owner, reader, world.observer.clone(), shared.clone(), world.plan.seed))
            }
            false => None,
        };
        Ok(Self {
            teams: teams.map(|teams| spawn_unwatched(teams.work(stop.clone()))),
            definer: definer.map(|definer| spawn_unwatched(definer.work(stop.clone()))),
            loader: loader.map(|loader| spawn_unwatched(loader.work(stop.clone()))),
            ager: ager.map(|ager| spawn_unwatched(ager.work(stop.clone()))),
        })
    }

    /// Waits for the tasks, which must have been told to stop.
    async fn end(self) -> Result<(Option<Definer>, Option<Loader>), String> {
        let definer = match self.definer {
            Some(definer) => Some(definer.await.map_err(|error| format!("the definer panicked: {error}"))?),
            None => None,
        };
        let loader = match self.loader {
            Some(loader) => Some(loader.await.map_err(|error| format!("the loader panicked: {error}"))?),
            None => None,
        };
        if let Some(ager) = self.ager {
            ager.await.map_err(|error| format!("who writes what expires panicked: {error}"))?;
        }
        if let Some(teams) = self.teams {
            teams.await.map_err(|error| format!("teams panicked: {error}"))?;
        }
        Ok((definer, loader))
    }
}

/// Checks that feature groups and views that were opened at the start still work, however the catalog has changed.
async fn serve_veterans(world: &mut World, veterans: Vec<Worker>, keys: &[i64]) -> Result<(), String> {
    let end = now() + LIVENESS_LIMIT;
    for mut worker in veterans {
        while !world
            .pass_while(async { worker.write_keys(keys).await && worker.read_keys(keys, Demand::Any).await })
            .await
        {
            if now() > end {
                return Err(format!("{} cannot write or read by what it opened long ago", worker.name()));
            }
            world.pass(POLL).await;
        }
    }
    Ok(())
}

/// Waits until all replicas are equal again.
async fn settle(world: &mut World) -> Result<(), String> {
    let end = now() + LIVENESS_LIMIT;
    while let Some(why) = world.unequal() {
        if now() > end {
            return Err(format!("replicas are not equal after the last writes: {why}"));
        }
        world.pass(POLL).await;
    }
    world.compare();
    Ok(())
}

pub(crate) async fn connect(world: &mut World, number: usize) -> Result<SimClient, String> {
    connect_as(world, number, "app").await
}

pub(crate) async fn connect_as(world: &mut World, number: usize, principal: &str) -> Result<SimClient, String> {
    let limit = now() + FORM_LIMIT;
    loop {
        match world.client_as(number, principal).await {
            Ok(client) => return Ok(client),
            Err(error) if now() > limit => return Err(format!("no client finds the cluster: {error}")),
            Err(_) => world.pass(POLL).await,
        }
    }
}

/// Opens the shared feature group and view. It retries, because the node that answers may not have the new catalog yet.
pub(crate) async fn open(
    world: &mut World,
    number: usize,
    client: &SimClient,
    shared: &Shared,
) -> Result<Worker, String> {
    let limit = now() + FORM_LIMIT;
    loop {
        match Worker::open(number, client, shared, &world.plan).await {
            Ok(worker) => return Ok(worker),
            Err(error) if now() > limit => return Err(format!("the catalog does not reach all nodes: {error}")),
            Err(_) => world.pass(POLL).await,
        }
    }
}

/// Reads every key from every zone, without fallback to other zones. All replicas are equal by now, so each must have
/// everything.
async fn audit(world: &mut World, shared: &Shared, clients: &[SimClient], keys: &[i64]) -> Result<(), String> {
    for (number, client) in clients.iter().enumerate().take(crate::cluster::world::ZONES.len()) {
        let mut auditor = Worker::open(world.plan.clients + 1 + number, client, shared, &world.plan).await?;
        let alone = world.keep_in_zone(number);
        for some in keys.chunks(AUDIT_ROWS) {
            if !world.pass_while(auditor.read_keys(some, Demand::All)).await {
                return Err(format!("the client of zone {number} cannot read every key at the end"));
            }
        }
        world.take_away(alone);
    }
    Ok(())
}
