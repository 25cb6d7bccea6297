//! One run of the simulator, from an empty cluster to the final audit. Start reading at `phases`.
//!
//! 1. Create a single-threaded runtime with paused time and seeded scheduling.
//! 2. Form the cluster and define the catalog.
//! 3. Run the workloads under faults. Checkers see every row that is read and every replica.
//! 4. Heal everything. The cluster must recover within [`liveness::LIVENESS_LIMIT`], and every key must have its last
//!    acknowledged state before anything new is written.
//! 5. Let the workloads finish. Then audit every key again, from every zone.
//! 6. Have every node clean its whole log.

mod cleaning;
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

use self::liveness::{LIVENESS_LIMIT, await_recovery};
use crate::checkers::Violation;
use crate::checkers::bounds::HighWater;
use crate::cluster::observer::CheckCounts;
use crate::cluster::operator_state::MoveCounts;
use crate::cluster::placement::{Placement, PlacementCounts, refresh_map};
use crate::cluster::world::{SimClient, World};
use crate::environment::clock::now;
use crate::environment::log;
use crate::environment::net::NetCounts;
use crate::environment::panics;
use crate::environment::trace::Trace;
use crate::faults::{FaultCounts, run_faults};
use crate::model::history::{ConflictRule, History, RequiredWrites};
use crate::plan::Plan;
use crate::workload::catalog::CatalogEditor;
use crate::workload::change_consumer::ChangeConsumer;
use crate::workload::client_crashes::work_with_crashes;
use crate::workload::eraser::Eraser;
use crate::workload::ingester::Ingester;
use crate::workload::loader::Loader;
use crate::workload::operator::Operator;
use crate::workload::permissions::{self, PermissionsWorkload};
use crate::workload::repartitioner::Repartitioner;
use crate::workload::{CATALOG, Counts, Shared, TtlWriter, Worker};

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
    pub violations: Vec<Violation>,
    /// How often each kind of fault took effect.
    pub fault_counts: FaultCounts,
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
    pub check_counts: CheckCounts,
    /// The high-water marks of the bounded resources of nodes and clients.
    pub high_water: HighWater,
    /// The time from healing until every partition accepted a write, and until all replicas were equal. `None` if the
    /// cluster did not recover.
    pub recovery_times: Option<(Duration, Duration)>,
    /// The simulated duration of the run.
    pub simulated: Duration,
}

/// Deliberate deviations from a normal run, which test that the checkers can fail.
pub struct RunHooks {
    /// Which event the checkers expect to win.
    pub rule: ConflictRule,
    /// Changes the world before its machines start.
    pub world: fn(&mut World),
}

impl Default for RunHooks {
    fn default() -> Self {
        Self { rule: ConflictRule::Newest, world: |_| {} }
    }
}

/// Runs a plan; the trace goes to `trace_file`, if there is one.
///
/// # Errors
/// If the trace file cannot be written or the runtime cannot be created.
pub fn run(plan: Plan, trace_file: Option<&Path>, hooks: &RunHooks) -> std::io::Result<Outcome> {
    panics::watch();
    runtime(plan.seed)?.block_on(async {
        let start = now();
        let trace = Trace::new(start, trace_file)?;
        let _log = trace_file.map(|_| log::capture(trace.clone()));
        trace.note(format_args!("plan {plan}"));
        let mut history = History::new(hooks.rule);
        let mut world = World::new(plan, trace.clone(), start);
        // Other runs raise the cluster version before the first write.
        if world.plan.upgrades() {
            history.by_row = world.observer.by_row();
        }
        let shared = Shared::new(history, trace, &world.plan);
        (hooks.world)(&mut world);
        let mut outcome = simulate(&mut world, &shared, start).await;
        outcome.violations.append(&mut world.violations);
        outcome.violations.extend(world.observer.take_violations());
        outcome.violations.extend(shared.violations());
        outcome
            .violations
            .extend(panics::take().into_iter().map(|message| Violation { checker: "nothing panics", message }));
        for Violation { checker, message } in &outcome.violations {
            world.trace.note_unhashed(format_args!("broken, {checker}: {message}"));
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

async fn simulate(world: &mut World, shared: &Shared, start: Instant) -> Outcome {
    let mut outcome = Outcome {
        plan: world.plan.clone(),
        trace: (0, 0),
        violations: Vec::new(),
        fault_counts: BTreeMap::new(),
        counts: Counts::default(),
        moves: MoveCounts::default(),
        placement: PlacementCounts::default(),
        net: NetCounts::default(),
        compared: 0,
        check_counts: CheckCounts::default(),
        high_water: HighWater::default(),
        recovery_times: None,
        simulated: Duration::ZERO,
    };
    match phases(world, shared, &mut outcome).await {
        Ok(()) => {}
        Err(message) => outcome.violations.push(Violation { checker: "liveness", message }),
    }
    world.check_exits();
    world.check_bounds();
    outcome.counts = shared.counts();
    outcome.moves = world.operator_state.counts();
    outcome.violations.extend(world.operator_state.violations());
    outcome.placement = world.placement_counts;
    outcome.net = world.net.counts();
    outcome.compared = world.digests.compared;
    outcome.check_counts = world.observer.check_counts();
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
    while let Some(reason) = world.outdated_node() {
        if now() > limit {
            return Err(format!("the cluster's version is not raised: {reason}"));
        }
        world.pass(POLL).await;
    }

    let stop = Arc::new(AtomicBool::new(false));
    let mut workers: Vec<JoinHandle<Option<Worker>>> = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        let worker = open(world, number, client, shared).await?;
        let (stop, plan) = (stop.clone(), world.plan.clone());
        workers.push(match world.plan.work.mortal {
            true => {
                spawn_unwatched(work_with_crashes(world.client_factory(), number, worker, shared.clone(), plan, stop))
            }
            false => spawn_unwatched(async move { Some(worker.work(stop).await) }),
        });
    }
    let optional = OptionalWorkloads::start(world, shared, &stop).await?;
    let consumer = start_change_consumer(world, shared, &stop).await?;
    let ingester = start_ingester(world, shared, &stop).await?;
    let eraser = start_eraser(world, shared, &stop).await?;
    // Use the administrator, because the permissions workload locks other principals out.
    let operator_client = world.client_as(world.plan.clients, ADMINISTRATOR).await.map_err(|e| e.to_string())?;
    let operator =
        Operator::new(operator_client.clone(), &world.plan, world.operator_state.clone(), world.trace.clone());
    let operator = spawn_unwatched(operator.work(stop.clone()));
    let repartitioner = start_repartitioner(world, shared, &stop).await?;
    if world.plan.placement {
        let client = connect_as(world, world.plan.clients + 8, ADMINISTRATOR).await?;
        world.placement = Some(Placement::new(world, client));
        // Workers that crash leave their first clients idle until the audit.
        clients.iter().filter(|_| world.plan.work.mortal).cloned().chain([operator_client]).for_each(refresh_map);
    }
    let minimum_work = world.plan.minimum_work;
    let enough = || {
        let counts = shared.counts();
        counts.writes >= minimum_work.writes && counts.reads >= minimum_work.reads
    };
    outcome.fault_counts = run_faults(world, &enough).await;
    if !enough() {
        let message = format!("{minimum_work:?} were asked for, and this was done: {:?}", shared.counts());
        world.violations.push(Violation { checker: "clients get work done", message });
    }

    world.heal();
    let healed = now();
    stop.store(true, Ordering::Relaxed);
    let mut surviving_workers = Vec::new();
    for worker in workers {
        surviving_workers
            .extend(world.pass_while(worker).await.map_err(|error| format!("a client panicked: {error}"))?);
    }
    let (catalog_editor, loader) = world.pass_while(optional.join()).await?;
    outcome.recovery_times = Some(await_recovery(world, shared, &clients, healed).await?);
    operator.abort();
    if let Some(repartitioner) = repartitioner {
        let repartitioner =
            world.pass_while(repartitioner).await.map_err(|error| format!("who splits panicked: {error}"))?;
        world.pass_while(repartitioner.finish()).await?;
    }
    let mut keys: Vec<i64> = (0..world.plan.keys).collect();
    check_old_handles(world, surviving_workers, &keys).await?;
    // Finish the consumer first, because the catalog workload then writes rows that are not in the history.
    if let Some(consumer) = consumer {
        let consumer = world.pass_while(consumer).await.map_err(|error| format!("the follower panicked: {error}"))?;
        world.pass_while(consumer.finish(LIVENESS_LIMIT)).await?;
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
    if let Some(mut catalog_editor) = catalog_editor {
        world.pass_while(catalog_editor.finish(LIVENESS_LIMIT)).await?;
        for (number, client) in clients.iter().enumerate() {
            world.pass_while(catalog_editor.use_appended(client, number)).await?;
        }
        await_equal_replicas(world).await?;
        for machine in world.machines.iter().filter(|machine| machine.is_member()) {
            let message = machine.node().and_then(|node| catalog_editor.check(machine.id(), &node.state()));
            world
                .violations
                .extend(message.map(|message| Violation { checker: "the catalog is what was defined", message }));
        }
    }
    if let Some(mut loader) = loader {
        world.pass_while(loader.finish(LIVENESS_LIMIT)).await?;
        keys.extend(loader.keys());
    }
    await_equal_replicas(world).await?;
    audit(world, shared, &clients, &keys).await?;
    cleaning::clean_all_logs(world).await
}

async fn start_change_consumer(
    world: &mut World,
    shared: &Shared,
    stop: &Arc<AtomicBool>,
) -> Result<Option<JoinHandle<ChangeConsumer>>, String> {
    if !world.plan.work.follower {
        return Ok(None);
    }
    let client = connect(world, world.plan.clients + 6).await?;
    Ok(Some(spawn_unwatched(ChangeConsumer::new(client, shared.clone(), &world.plan).work(stop.clone()))))
}

async fn start_ingester(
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

async fn start_eraser(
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

async fn start_repartitioner(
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
struct OptionalWorkloads {
    catalog_editor: Option<JoinHandle<CatalogEditor>>,
    loader: Option<JoinHandle<Loader>>,
    ttl_writer: Option<JoinHandle<()>>,
    permissions: Option<JoinHandle<()>>,
}

impl OptionalWorkloads {
    async fn start(world: &mut World, shared: &Shared, stop: &Arc<AtomicBool>) -> Result<Self, String> {
        let (work, first) = (world.plan.work, world.plan.clients + 1);
        let catalog_editor = match work.definitions {
            true => Some(CatalogEditor::new(connect(world, first).await?, shared.clone(), world.plan.seed)),
            false => None,
        };
        let loader = match work.loads {
            true => Some(Loader::new(connect(world, first + 1).await?, shared.clone(), &world.plan)),
            false => None,
        };
        let ttl_writer = match work.aging {
            true => Some(TtlWriter::new(connect(world, first + 2).await?, shared.clone(), &world.plan)),
            false => None,
        };
        let permissions = match work.teams {
            true => {
                let owner = connect_as(world, first + 3, permissions::OWNER).await?;
                let reader = connect_as(world, first + 4, permissions::READER).await?;
                Some(PermissionsWorkload::new(owner, reader, world.observer.clone(), shared.clone(), world.plan.seed))
            }
            false => None,
        };
        Ok(Self {
            permissions: permissions.map(|permissions| spawn_unwatched(permissions.work(stop.clone()))),
            catalog_editor: catalog_editor.map(|catalog_editor| spawn_unwatched(catalog_editor.work(stop.clone()))),
            loader: loader.map(|loader| spawn_unwatched(loader.work(stop.clone()))),
            ttl_writer: ttl_writer.map(|ttl_writer| spawn_unwatched(ttl_writer.work(stop.clone()))),
        })
    }

    /// Waits for the tasks, which must have been told to stop.
    async fn join(self) -> Result<(Option<CatalogEditor>, Option<Loader>), String> {
        let catalog_editor = match self.catalog_editor {
            Some(catalog_editor) => {
                Some(catalog_editor.await.map_err(|error| format!("the definer panicked: {error}"))?)
            }
            None => None,
        };
        let loader = match self.loader {
            Some(loader) => Some(loader.await.map_err(|error| format!("the loader panicked: {error}"))?),
            None => None,
        };
        if let Some(ttl_writer) = self.ttl_writer {
            ttl_writer.await.map_err(|error| format!("who writes what expires panicked: {error}"))?;
        }
        if let Some(permissions) = self.permissions {
            permissions.await.map_err(|error| format!("teams panicked: {error}"))?;
        }
        Ok((catalog_editor, loader))
    }
}

/// Checks that feature groups and views that were opened at the start still work, however the catalog has changed.
async fn check_old_handles(world: &mut World, surviving_workers: Vec<Worker>, keys: &[i64]) -> Result<(), String> {
    let end = now() + LIVENESS_LIMIT;
    for mut worker in surviving_workers {
        while !world
            .pass_while(async { worker.write_keys(keys).await && worker.read_keys(keys, RequiredWrites::Any).await })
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
async fn await_equal_replicas(world: &mut World) -> Result<(), String> {
    let end = now() + LIVENESS_LIMIT;
    while let Some(reason) = world.unconverged_replica() {
        if now() > end {
            return Err(format!("replicas are not equal after the last writes: {reason}"));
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
        let zone_rules = world.confine_to_zone(number);
        for some in keys.chunks(AUDIT_ROWS) {
            if !world.pass_while(auditor.read_keys(some, RequiredWrites::All)).await {
                return Err(format!("the client of zone {number} cannot read every key at the end"));
            }
        }
        world.remove_rules(zone_rules);
    }
    Ok(())
}
