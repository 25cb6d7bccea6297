//! The machines, network and clients of one cluster, built from a plan. While simulated time passes, the world restarts
//! nodes that have exited and samples the replicas for the checkers.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_client::Client;
use stoa_env::task::spawn_unwatched;
use stoa_env::{Bounds, Clock, PeerIdentity};
use stoa_node::{NodeOptions, RootMember};
use stoa_protocol::message::Caller;
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use stoa_protocol::{ClusterId, METADATA_PARTITION, NodeId, PartitionId};
use stoa_raft::metadata::ClusterMetadata;
use stoa_raft::wal::WalOptions;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::checkers::Violation;
use crate::checkers::digests::Digests;
use crate::checkers::voter_sets;
use crate::cluster::machine::{Crash, CrashPoint, Machine};
use crate::cluster::observer::Observer;
use crate::cluster::operator_state::OperatorState;
use crate::cluster::placement::{self, Placement, PlacementCounts};
use crate::cluster::repair::{finish_upgrade, rebuild};
use crate::environment::clock::{SimClock, now};
use crate::environment::links::{Effect, Links, Rule, Selector};
use crate::environment::net::{Net, SimTransport};
use crate::environment::trace::Trace;
use crate::plan::{FaultKind, Plan};
use crate::rng::Rng;

/// The names of the zones.
pub const ZONES: [&str; 3] = ["a", "b", "c"];
const CLUSTER: ClusterId = ClusterId(0x51);
/// The delay before the simulated supervisor restarts a process that has exited.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// The interval at which replicas are sampled and compared.
const SAMPLE_EVERY: Duration = Duration::from_millis(200);

/// The production client on the simulated network.
pub type SimClient = Client<SimTransport>;

/// A simulated cluster and the checkers that watch it.
pub struct World {
    /// The parameters of the run.
    pub plan: Plan,
    /// The record of all events.
    pub trace: Trace,
    /// The network.
    pub net: Net,
    /// The nodes' machines.
    pub machines: Vec<Machine>,
    /// The checker of replica digests.
    pub digests: Digests,
    /// Runs the replication checkers.
    pub observer: Observer,
    /// The state that is shared with the simulated operator.
    pub operator_state: OperatorState,
    /// Present once a run with automatic placement has formed its cluster.
    pub(crate) placement: Option<Placement>,
    /// What automatic placement and its administrator did.
    pub placement_counts: PlacementCounts,
    /// The violations that the world itself, its faults and its scripts have found.
    pub violations: Vec<Violation>,
    /// How many requested leadership transfers were started, by kind of fault.
    pub transfers_started: Arc<Mutex<BTreeMap<FaultKind, u64>>>,
    /// How many crash points have triggered, by kind of fault.
    pub triggered: BTreeMap<FaultKind, u64>,
    /// By machine index: the fault that set a crash point, and the kind of crash that follows it.
    crash_points: BTreeMap<usize, (FaultKind, Crash)>,
    /// The gauges of every client that was ever created, including those that are gone.
    clients: Clients,
    addrs: Addrs,
    wake: Arc<Notify>,
    start: Instant,
}

/// The name and resource gauges of each client.
type Clients = Arc<Mutex<Vec<(String, Bounds)>>>;

/// The addresses of the current members, as service discovery would give them to a new client.
type Addrs = Arc<Mutex<Vec<SocketAddr>>>;

impl World {
    /// A world whose machines have not started yet.
    pub fn new(plan: Plan, trace: Trace, start: Instant) -> Self {
        let net = Net::new(plan.seed, trace.clone());
        spawn_unwatched(net.clone().run());
        let observer = Observer::new(&plan.timing, trace.clone());
        if plan.faults.iter().any(|kind| kind.stops_clocks()) {
            observer.ignore_leases();
        }
        let watcher = observer.clone();
        net.set_response_hook(Arc::new(move |node, at, request, answer| {
            watcher.on_response(node, at, request, answer)
        }));
        let mut world = Self {
            placement: None,
            placement_counts: PlacementCounts { runs: plan.placement.into(), ..PlacementCounts::default() },
            plan,
            trace,
            net,
            machines: Vec::new(),
            digests: Digests::default(),
            observer,
            operator_state: OperatorState::default(),
            violations: Vec::new(),
            transfers_started: Arc::default(),
            triggered: BTreeMap::new(),
            crash_points: BTreeMap::new(),
            clients: Clients::default(),
            addrs: Addrs::default(),
            wake: Arc::default(),
            start,
        };
        world.machines = (1..=world.plan.nodes).map(|id| world.new_machine(id)).collect();
        world.publish_addrs();
        world
    }

    fn new_machine(&self, id: u64) -> Machine {
        let Self { plan, net, trace, start, wake, .. } = self;
        let mut machine = Machine::new(options(plan, id), plan.seed, net, trace, *start, wake);
        machine.set_placement(plan.placement.then(|| placement::options(plan.seed)));
        self.observer.watch(id, machine.disk.clone());
        machine
    }

    fn publish_addrs(&self) {
        *self.addrs.lock().unwrap_or_else(|e| e.into_inner()) = self.members().map(Machine::addr).collect();
    }

    /// Starts a new node in a zone, with an ID above all others.
    pub fn add_machine(&mut self, in_zone: &str) {
        let last = self.machines.last().map_or(0, Machine::id);
        let id = (last + 1..=last + 3).find(|id| zone(*id) == in_zone).expect("zones take turns");
        let mut machine = self.new_machine(id);
        machine.set_max_version(SUPPORTED_VERSIONS.1);
        machine.set_seeds(self.seeds_for(id));
        machine.start();
        self.machines.push(machine);
        self.placement_counts.joins += 1;
    }

    /// The `root` list for a node with an empty disk. It stays the initial list while two other nodes on it are
    /// members, so that one may still be lost. After that it has the oldest other member of each zone that has one.
    pub fn seeds_for(&self, id: u64) -> Vec<RootMember> {
        let others = || self.members().map(Machine::id).filter(|other| *other != id);
        let outdated = others().filter(|other| *other <= 3).count() < 2;
        let seed = |initial| others().find(|other| outdated && zone(*other) == zone(initial)).unwrap_or(initial);
        (1..=3).map(seed).map(root_member).collect()
    }

    /// The machines whose nodes are neither removed nor lost.
    pub fn members(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| machine.is_member())
    }

    /// The newest metadata on any running node.
    pub fn newest_metadata(&self) -> Option<Arc<ClusterMetadata>> {
        self.machines.iter().filter_map(Machine::node).map(|node| node.state()).max_by_key(|state| state.map.version)
    }

    /// Records a violation, unless this checker has reported one already.
    pub(crate) fn report(&mut self, checker: &'static str, message: Option<String>) {
        if let Some(message) = message.filter(|_| self.violations.iter().all(|violation| violation.checker != checker))
        {
            self.trace.note(format_args!("broken, {checker}: {message}"));
            self.violations.push(Violation { checker, message });
        }
    }

    /// Ends all faults of links, machines, disks, clocks and processes.
    pub fn heal(&mut self) {
        self.trace.note(format_args!("heal"));
        self.net.links(Links::heal);
        self.supervise();
        for machine in &mut self.machines {
            machine.set_crash_point(None);
            machine.disk.heal();
            machine.clock().heal();
            machine.stop_expecting_exits();
            machine.resume();
            machine.start_if_down();
        }
        finish_upgrade(self);
        self.placement.iter_mut().for_each(Placement::finish);
        // Rebuild a machine whose damage has not been handled yet, as an operator would.
        let damaged = self.machines.iter().position(|machine| machine.damage().is_some());
        damaged.into_iter().for_each(|index| rebuild(self, index));
    }

    /// Sets a crash point on a machine, on behalf of a fault.
    pub fn set_crash_point(&mut self, index: usize, kind: FaultKind, crash_point: CrashPoint, crash_kind: Crash) {
        self.machines[index].set_crash_point(Some(crash_point));
        self.crash_points.insert(index, (kind, crash_kind));
    }

    /// Crashes machines whose crash point has triggered. Like a supervisor, also restarts processes whose exit a fault
    /// justifies, after a delay.
    fn supervise(&mut self) {
        for (index, machine) in self.machines.iter_mut().enumerate() {
            if machine.take_triggered() {
                let (kind, crash_kind) = self.crash_points.get(&index).copied().expect("a trap was set for a fault");
                *self.triggered.entry(kind).or_default() += 1;
                machine.crash(crash_kind);
            }
            let Some((since, reason)) = machine.exit() else { continue };
            if machine.is_exit_expected(since, &reason) && now() >= since + RESTART_AFTER {
                machine.crash(Crash::Process);
                machine.start();
            }
        }
    }

    /// Connects client `number`. Clients are assigned to zones round-robin.
    pub async fn client(&self, number: usize) -> Result<SimClient, stoa_client::ConnectError> {
        self.client_factory().client(number, 0).await
    }

    /// Like [`client`](Self::client), as the given principal.
    pub async fn client_as(&self, number: usize, principal: &str) -> Result<SimClient, stoa_client::ConnectError> {
        self.client_factory().client_as(number, 0, principal).await
    }

    /// A factory that can connect clients without borrowing the world.
    pub fn client_factory(&self) -> ClientFactory {
        let seeds = self.addrs.clone();
        let (net, clients) = (self.net.clone(), self.clients.clone());
        ClientFactory { net, seeds, seed: self.plan.seed, start: self.start, clients }
    }

    /// Checks the bounded resources of every node process and client that has ever run.
    pub fn check_bounds(&self) {
        for machine in &self.machines {
            for (start_count, bounds) in (1..).zip(machine.gauges()) {
                self.observer.check_bounds(&format!("node {} in life {start_count}", machine.id()), &bounds.table());
            }
        }
        for (owner, bounds) in self.clients.lock().unwrap_or_else(|e| e.into_inner()).iter() {
            self.observer.check_bounds(owner, &bounds.table());
        }
    }

    /// Lets simulated time pass, while supervising the nodes and sampling the replicas.
    // Not `async`: rustc compiles every public async function into the unit tests, and this one reaches the whole node.
    pub fn pass(&mut self, duration: Duration) -> impl Future<Output = ()> {
        self.supervise_for(duration)
    }

    async fn supervise_for(&mut self, duration: Duration) {
        let end = now() + duration;
        while now() < end {
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = tokio::time::sleep(SAMPLE_EVERY.min(end - now())) => self.compare(),
            }
            self.supervise();
            if let Some(mut placement) = self.placement.take() {
                placement.tick(self);
                self.placement = Some(placement);
                self.publish_addrs();
            }
        }
    }

    /// Awaits `future` while supervising and sampling as [`pass`](Self::pass) does.
    pub async fn pass_while<F: Future>(&mut self, future: F) -> F::Output {
        let mut future = std::pin::pin!(future);
        loop {
            tokio::select! {
                biased;
                output = &mut future => return output,
                () = self.pass(SAMPLE_EVERY) => {}
            }
        }
    }

    /// Cuts a client off from all zones but its own. Returns the IDs of the rules, for
    /// [`remove_rules`](Self::remove_rules).
    pub fn confine_to_zone(&self, client: usize) -> Vec<u64> {
        let own = ZONES[client % ZONES.len()];
        let rule = |zone: &&str| Rule {
            fault: FaultKind::CutZone,
            from: Selector::Process(format!("c{client}")),
            to: Selector::Zone((*zone).into()),
            effect: Effect::Cut,
        };
        let rules: Vec<Rule> = ZONES.iter().filter(|zone| **zone != own).map(rule).collect();
        let mut rule_ids = Vec::new();
        self.net.links(|links| rule_ids = rules.into_iter().map(|rule| links.add(rule)).collect());
        rule_ids
    }

    /// Removes link rules.
    pub fn remove_rules(&self, rules: Vec<u64>) {
        self.net.links(|links| rules.iter().for_each(|rule| links.remove(*rule)));
    }

    /// Samples all replicas: runs the observer, compares digests at equal positions, and checks the voter sets.
    pub fn compare(&mut self) {
        self.observer.sample(&self.machines);
        for machine in &self.machines {
            let Some(node) = machine.node() else { continue };
            for hosted in node.all_hosted() {
                let partition = hosted.replica.partition();
                let mismatch = self.digests.check(machine.id(), partition, hosted.view.digest());
                if let Some(message) = mismatch {
                    self.violations.push(Violation { checker: "equal digests at equal positions", message });
                }
            }
        }
        self.check_voters();
    }

    /// Checks the membership that each replica reports.
    fn check_voters(&mut self) {
        let zone_of = |node: NodeId| self.machines.iter().find(|m| m.id() == node.0).map(|m| m.zone().to_owned());
        let mut found = Vec::new();
        for node in self.machines.iter().filter_map(Machine::node) {
            let groups = node.all_hosted().into_iter().map(|h| (h.replica.partition(), h.replica.members()));
            let root = node.metadata_replica().map(|root| (METADATA_PARTITION, root.members()));
            for (partition, members) in groups.chain(root) {
                found.extend(voter_sets::check(partition, &members, zone_of));
            }
        }
        for message in found {
            let violation = Violation { checker: "a voter in each of three zones", message };
            if !self.violations.contains(&violation) {
                self.violations.push(violation);
            }
        }
    }

    /// Describes an unfinished move, if there is one: a planned move or repartition, a joint configuration, a learner,
    /// or a node that is not registered with its current data directory.
    pub fn unfinished_move(&self) -> Option<String> {
        for machine in self.members() {
            let Some(node) = machine.node() else { return Some(format!("node {} does not run", machine.id())) };
            let state = node.state();
            if let Some(moved) = state.moves.first() {
                let hosts = self.machines.iter().filter_map(|machine| {
                    let hosted = machine.node()?.hosted(moved.partition)?;
                    let (replica, members) = (hosted.replica.id(), hosted.replica.members());
                    Some(format!(
                        "node {}: replica {replica}, leads {}, {members:?}",
                        machine.id(),
                        hosted.replica.is_leader()
                    ))
                });
                let hosts: Vec<_> = hosts.collect();
                return Some(format!("node {} knows of {moved:?}; {}", machine.id(), hosts.join("; ")));
            }
            if let Some(repartition) = state.unfinished_repartitions().find(|repartition| !repartition.has_switched()) {
                return Some(format!("node {} knows of {repartition:?}", machine.id()));
            }
            if state.map.node(node.info().id) != Some(node.info()) {
                return Some(format!("node {} is known with other data", machine.id()));
            }
            let groups = node.all_hosted().into_iter().map(|h| (h.replica.partition(), h.replica.members()));
            let root = node.metadata_replica().map(|root| (METADATA_PARTITION, root.members()));
            if state.map.root.iter().any(|replica| replica.node == node.info().id) && root.is_none() {
                return Some(format!("node {} has no replica of the root group", machine.id()));
            }
            for (partition, members) in groups.chain(root) {
                if members.voters.len() != 1 || !members.learners.is_empty() {
                    return Some(format!("group {partition} as node {} has it: {members:?}", machine.id()));
                }
            }
        }
        None
    }

    /// Describes a node whose cluster version is still below what all releases support, if there is one.
    pub fn outdated_node(&self) -> Option<String> {
        let common = self.machines.iter().map(Machine::max_version).min()?;
        let nodes = self.members().filter_map(Machine::node);
        let mut behind = nodes.filter(|node| node.state().cluster_version < common);
        behind.next().map(|node| {
            let state = node.state();
            format!(
                "node {} knows the cluster at version {}: {:?}",
                node.info().id,
                state.cluster_version,
                state.versions
            )
        })
    }

    /// Describes the status of all replicas, for violation messages.
    pub fn describe_replicas(&self) -> String {
        let mut descriptions = Vec::new();
        for node in self.machines.iter().filter_map(Machine::node) {
            let describe = |standing, members, trouble: Option<_>| {
                format!("node {}: {standing:?} {members:?} {}", node.info().id, trouble.unwrap_or_default())
            };
            let partitions = node.all_hosted();
            descriptions.extend(
                partitions
                    .iter()
                    .map(|h| describe(h.replica.raft_status(), h.replica.members(), h.replica.halt_reason())),
            );
            let status = node.status();
            let failed = status.replicas.iter().filter(|replica| !replica.trouble.is_empty());
            descriptions.extend(
                failed.map(|replica| {
                    format!("node {}, group {}: {}", node.info().id, replica.partition, replica.trouble)
                }),
            );
            descriptions.extend(
                node.metadata_replica().map(|root| describe(root.raft_status(), root.members(), root.halt_reason())),
            );
        }
        descriptions.join("; ")
    }

    /// Describes a Raft group without a leader, if there is one. Detecting two leaders is left to the checkers.
    pub fn leaderless_group(&self) -> Option<String> {
        let (mut groups, mut led) = (BTreeSet::new(), BTreeSet::new());
        for node in self.members().filter_map(Machine::node) {
            let hosted = node.all_hosted();
            let partitions = hosted.iter().map(|hosted| hosted.replica.raft_status());
            let root = node.metadata_replica().map(|root| root.raft_status());
            for standing in partitions.chain(root) {
                groups.insert(standing.partition);
                led.extend(standing.leads.then_some(standing.partition));
            }
        }
        groups.difference(&led).next().map(|group| format!("nobody leads group {group}"))
    }

    /// Describes a difference between the metadata replicas or the nodes' copies of the metadata, if there is one.
    fn metadata_difference(&self) -> Option<String> {
        let nodes: Vec<_> = self.members().filter_map(Machine::node).collect();
        let roots: Vec<_> = nodes.iter().filter_map(|node| node.metadata_replica()).collect();
        if let Some(reason) = roots.iter().find_map(|root| root.halt_reason()) {
            return Some(format!("a replica of the root group is in trouble: {reason}"));
        }
        let applied: Vec<_> = roots.iter().map(|root| root.raft_status().applied).collect();
        let versions: Vec<_> = nodes.iter().map(|node| node.map_version()).collect();
        let equal = applied.windows(2).all(|pair| pair[0] == pair[1])
            && nodes.windows(2).all(|pair| pair[0].state() == pair[1].state());
        (!equal).then(|| format!("root group: replicas at {applied:?}, copies at {versions:?}"))
    }

    /// Describes why the replicas have not converged. Returns `None` if all of them are running, caught up and
    /// identical.
    pub fn unconverged_replica(&self) -> Option<String> {
        let mut seen: BTreeMap<PartitionId, Vec<_>> = BTreeMap::new();
        for machine in self.members() {
            let Some(node) = machine.node() else { return Some(format!("node {} does not run", machine.id())) };
            if let Some(replica) = node.status().replicas.into_iter().find(|r| !r.trouble.is_empty()) {
                return Some(format!("node {}, partition {}: {}", machine.id(), replica.partition, replica.trouble));
            }
            for hosted in node.all_hosted() {
                if let Some(reason) = hosted.replica.halt_reason() {
                    return Some(format!("node {}: {reason}", machine.id()));
                }
                if !hosted.replica.is_caught_up() {
                    let status = hosted.replica.status();
                    return Some(format!("node {} is catching up: {status:?}", machine.id()));
                }
                seen.entry(hosted.replica.partition()).or_default().push(hosted.view.digest());
            }
        }
        let state = self.members().next()?.node()?.state();
        let mapped: BTreeSet<_> =
            state.map.sets.iter().flat_map(|set| &set.partitions).map(|partition| partition.id).collect();
        if mapped.is_empty() || !seen.keys().eq(&mapped) {
            return Some(format!("partitions {:?} are hosted, and the map has {mapped:?}", seen.keys()));
        }
        let unequal = seen.into_iter().find_map(|(partition, digests)| {
            let equal = digests.len() == ZONES.len() && digests.iter().all(|d| *d == digests[0]);
            let applied: Vec<_> = digests.iter().map(|digest| digest.applied).collect();
            (!equal).then(|| {
                format!("partition {partition}: replicas at {applied:?}{}", self.describe_partition(partition))
            })
        });
        unequal.or_else(|| self.metadata_difference())
    }

    /// Describes the status of a partition on every node, for violation messages.
    fn describe_partition(&self, partition: PartitionId) -> String {
        let mut descriptions = String::new();
        for node in self.machines.iter().filter_map(Machine::node) {
            let is_of_partition = |replica: &&stoa_protocol::message::ReplicaStatus| replica.partition == partition;
            if let Some(status) = node.status().replicas.iter().find(is_of_partition) {
                let (node, trouble) = (node.info().id, &status.trouble);
                descriptions.push_str(&format!("; node {node}: at {} {trouble}", status.applied));
            }
        }
        descriptions
    }

    /// Reports every exit of a node that no fault justifies.
    pub fn check_exits(&mut self) {
        for machine in &self.machines {
            for (at, reason) in
                machine.exits().into_iter().filter(|(at, reason)| !machine.is_exit_expected(*at, reason))
            {
                let after = at - self.start;
                let message = format!("node {} has ended by itself after {after:?}: {reason}", machine.id());
                let violation = Violation { checker: "a node goes on", message };
                if !self.violations.contains(&violation) {
                    self.violations.push(violation);
                }
            }
        }
    }
}

fn addr(id: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, (id >> 8) as u8, id as u8], 7000))
}

/// The zone of a node.
pub fn zone(id: u64) -> String {
    ZONES[(id as usize - 1) % ZONES.len()].to_owned()
}

fn root_member(id: u64) -> RootMember {
    RootMember { node: NodeId(id), zone: zone(id), addr: Some(addr(id)) }
}

fn options(plan: &Plan, id: u64) -> NodeOptions {
    NodeOptions {
        cluster: CLUSTER,
        node: NodeId(id),
        zone: zone(id),
        pool: stoa_protocol::map::SHARED_POOL.to_owned(),
        advertise: addr(id),
        root: (1..=3).map(root_member).collect(),
        partitions: plan.partitions,
        nodes_expected: plan.nodes as u32,
        versions: (SUPPORTED_VERSIONS.0, if plan.upgrades() { SUPPORTED_VERSIONS.0 } else { SUPPORTED_VERSIONS.1 }),
        timing: plan.timing,
        wal: WalOptions {
            segment_bytes: plan.sizes.segment_bytes,
            queue_bytes: plan.sizes.queue_bytes,
            round_bytes: plan.sizes.queue_bytes / 4,
            max_live_bytes: 8 << 20,
            // Without a reserve, a full disk stops the log and the node.
            reserve_bytes: if plan.reserve { plan.sizes.queue_bytes / 4 * 5 } else { 0 },
        },
        snapshot_log_bytes: plan.sizes.snapshot_log_bytes,
        replay_log_bytes: plan.sizes.replay_log_bytes,
        hold_max: Duration::from_secs(1),
        partition_bytes_max: 1 << 30,
        // The simulated operator rebuilds sooner, after checking that the node has detected the damage.
        rebuild_after: None,
        // Sooner than in production, so that leadership transfers overlap with the next fault.
        lead_after: Some(Duration::from_secs(4)),
        // Shorter than some calls, so that they meet erased partitions.
        repartition: stoa_node::RepartitionOptions { keep: Duration::from_secs(3), fit: None },
        audit: stoa_node::audit::AuditOptions::default(),
    }
}

/// Creates clients that are connected to the cluster.
#[derive(Clone)]
pub struct ClientFactory {
    net: Net,
    seeds: Addrs,
    seed: u64,
    start: Instant,
    clients: Clients,
}

impl ClientFactory {
    /// Connects client `number`, which has restarted `restarts` times. Clients are assigned to zones round-robin.
    pub async fn client(&self, number: usize, restarts: usize) -> Result<SimClient, stoa_client::ConnectError> {
        self.client_as(number, restarts, "app").await
    }

    /// Like [`client`](Self::client), as the given principal.
    pub async fn client_as(
        &self,
        number: usize,
        restarts: usize,
        principal: &str,
    ) -> Result<SimClient, stoa_client::ConnectError> {
        let zone = ZONES[number % ZONES.len()];
        let identity = PeerIdentity::Client(principal.into());
        let transport = self.net.transport(&format!("c{number}"), zone, identity);
        let caller = Caller { project: "shop".into(), principal: String::new() };
        let clock: Arc<dyn Clock> = Arc::new(SimClock::new(self.start, 0, number as u64, 0));
        let purpose =
            if restarts == 0 { format!("client {number}") } else { format!("client {number} life {restarts}") };
        let entropy = Arc::new(Rng::new(self.seed, &purpose));
        let bounds = Bounds::default();
        self.clients.lock().unwrap_or_else(|e| e.into_inner()).push((purpose, bounds.clone()));
        let seeds = self.seeds.lock().unwrap_or_else(|e| e.into_inner()).clone();
        Client::counted(transport, seeds, zone, caller, clock, entropy, bounds).await
    }
}
