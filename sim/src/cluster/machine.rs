//! A simulated machine: a disk and clocks that persist, and a node process that can crash and restart.

use std::net::SocketAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::task::spawn_unwatched;
use stoa_env::{Bounds, Clock, PeerIdentity, Process};
use stoa_node::{Node, NodeError, NodeOptions, PlacementOptions, RootMember, World};
use stoa_protocol::ClusterId;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::agent::AgentHost;
use crate::environment::clock::{SimClock, now};
use crate::environment::disk::{DiskWatch, SimDisk};
use crate::environment::net::{Net, SimTransport};
use crate::environment::trace::Trace;
use crate::rng::Rng;

/// The purge period of every simulated node.
pub const PURGE_PERIOD: Duration = Duration::from_secs(60);

/// The production node on the simulated disk and network.
pub type SimNode = Node<SimDisk, SimTransport>;

/// Starts a node. The future is boxed, so that a test that calls this does not compile the whole node again.
#[inline(never)]
pub fn start_node(
    options: NodeOptions,
    world: World<SimDisk, SimTransport>,
) -> Pin<Box<dyn Future<Output = Result<Arc<SimNode>, NodeError>> + Send>> {
    Box::pin(Node::start(options, world))
}

/// How a process is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// As by `kill -9`. Unsynced writes stay in the page cache.
    Process,
    /// The machine loses power and an arbitrary part of its unsynced data.
    Power,
}

/// A simulated machine that runs one node.
pub struct Machine {
    options: NodeOptions,
    placement: Option<PlacementOptions>,
    /// The network of the federation's other cluster.
    remote: Option<Net>,
    removed: bool,
    lost: bool,
    off: bool,
    seed: u64,
    net: Net,
    trace: Trace,
    rng: Rng,
    /// The machine's disk.
    pub disk: SimDisk,
    /// Publishes the disk at every start, for workloads that must notice when it is replaced.
    pub current_disk: tokio::sync::watch::Sender<SimDisk>,
    clock: Arc<SimClock>,
    start_count: u64,
    gauges: Vec<Bounds>,
    /// The number of disks that the machine has had.
    disks: u64,
    process: Option<Process>,
    paused: bool,
    node: Arc<Mutex<Started>>,
    /// When and why earlier processes exited by themselves.
    exits: Vec<(Instant, String)>,
    /// The exits that faults currently justify, or justified earlier.
    expected_exits: Vec<ExpectedExit>,
    crash_point_state: Arc<Mutex<CrashPointState>>,
    /// Any loss or corruption of durable data.
    damage: Option<Damage>,
    wake: Arc<Notify>,
}

/// A loss or corruption of durable data.
#[derive(Debug, Clone)]
pub struct Damage {
    /// A description for the trace.
    pub description: String,
    /// The incarnation of the damaged data directory.
    pub incarnation: u64,
}

#[derive(Default)]
struct Started {
    node: Option<Arc<SimNode>>,
    exit: Option<(Instant, String)>,
}

/// Permits a node to exit with a certain message, because of a fault.
#[derive(Debug)]
struct ExpectedExit {
    text: &'static str,
    from: Instant,
    /// The end of the permission. `None` while the fault lasts.
    until: Option<Instant>,
}

/// Part of the exit message of a node whose disk is full.
pub const FULL_DISK_MESSAGE: &str = "the simulated device is full";
/// The file in which the log reserves space for a full disk. If it still exists when a node exits, [`RESERVE_UNUSED`]
/// is appended to the exit message.
const RESERVE: &str = "wal/reserve";
const RESERVE_UNUSED: &str = "its reserve is not spent";

/// How long after a fault a node may still exit because of it. The error can wait while the process is starved, paused
/// or suspended, which lasts up to ten seconds.
const EXIT_GRACE: Duration = Duration::from_secs(15);

/// A disk operation at which a process is to be killed.
#[derive(Debug, Clone, Copy)]
pub struct CrashPoint {
    /// The operation that starts the countdown.
    pub operation: &'static str,
    /// A substring that the operation's path must contain.
    pub on: &'static str,
    /// How many operations of any kind later the process is killed.
    pub after: u64,
}

/// The state of a crash point, shared by a machine and its disk hook.
#[derive(Default)]
struct CrashPointState {
    crash_point: Option<CrashPoint>,
    /// The number of operations until the crash, once the countdown has started.
    left: Option<u64>,
    triggered: bool,
    process: Option<Process>,
}

impl CrashPointState {
    /// Kills the process and returns true if this operation triggers the crash point. The operation is then never
    /// performed.
    fn triggers(&mut self, operation: &str, on: &(dyn std::fmt::Display + Sync)) -> bool {
        let Some(crash_point) = self.crash_point else { return false };
        if self.left.is_none() && operation == crash_point.operation && on.to_string().contains(crash_point.on) {
            self.left = Some(crash_point.after);
        }
        match &mut self.left {
            Some(0) => {
                (self.crash_point, self.left, self.triggered) = (None, None, true);
                self.process.take().inspect(Process::kill);
                true
            }
            Some(left) => {
                *left -= 1;
                false
            }
            None => false,
        }
    }
}

/// The hook of a machine's disk. It traces operations, adds latency to syncs, and triggers crash points.
struct DiskHook {
    name: String,
    trace: Trace,
    rng: Rng,
    crash_point_state: Arc<Mutex<CrashPointState>>,
    wake: Arc<Notify>,
}

/// A latency longer than any run, so that the operation of a killed process never happens.
const NEVER: Duration = Duration::from_secs(1 << 32);

impl DiskWatch for DiskHook {
    fn begin(&self, operation: &'static str, on: &(dyn std::fmt::Display + Sync), bytes: usize) -> Duration {
        self.trace.note(format_args!("disk {} {operation} {on} {bytes}", self.name));
        if self.crash_point_state.lock().unwrap_or_else(|e| e.into_inner()).triggers(operation, on) {
            self.trace.note(format_args!("trap of {} springs", self.name));
            self.wake.notify_one();
            return NEVER;
        }
        match operation {
            "sync" | "sync_dir" => self.rng.between(Duration::from_micros(200), Duration::from_millis(3)),
            _ => Duration::ZERO,
        }
    }
}

/// The largest simulated clock drift: slightly less than the bound that nodes are configured with.
fn drift_ppm_max(options: &NodeOptions) -> i64 {
    i64::from(options.timing.clock_drift_ppm) * 9 / 10
}

impl Machine {
    /// A machine whose node has not started yet.
    pub fn new(options: NodeOptions, seed: u64, net: &Net, trace: &Trace, start: Instant, wake: &Arc<Notify>) -> Self {
        let name = format!("n{}", options.node);
        let rng = Rng::new(seed, &format!("machine {name}"));
        let drift = drift_ppm_max(&options) as u64;
        let rate_ppm = rng.below(2 * drift + 1) as i64 - drift as i64;
        let wall_us = rng.below(2_000_001) as i64 - 1_000_000;
        let clock = Arc::new(SimClock::new(start, rate_ppm, rng.below(1 << 50), wall_us));
        trace.note(format_args!("machine {name} zone {} clock {rate_ppm} ppm {wall_us} us", options.zone));
        net.register_address(options.advertise, options.node.0, &options.zone);
        let crash_point_state: Arc<Mutex<CrashPointState>> = Arc::default();
        let watch = DiskHook {
            name,
            trace: trace.clone(),
            rng: Rng::new(seed, &format!("disk n{}", options.node)),
            crash_point_state: crash_point_state.clone(),
            wake: wake.clone(),
        };
        Self {
            options,
            placement: None,
            remote: None,
            removed: false,
            lost: false,
            off: false,
            seed,
            net: net.clone(),
            trace: trace.clone(),
            rng,
            disk: SimDisk::watched(Arc::new(watch)),
            current_disk: tokio::sync::watch::Sender::default(),
            clock,
            start_count: 0,
            gauges: Vec::new(),
            disks: 1,
            process: None,
            paused: false,
            node: Arc::default(),
            exits: Vec::new(),
            expected_exits: Vec::new(),
            crash_point_state,
            damage: None,
            wake: wake.clone(),
        }
    }

    /// The ID of the node.
    pub fn id(&self) -> u64 {
        self.options.node.0
    }

    /// The machine's zone.
    pub fn zone(&self) -> &str {
        &self.options.zone
    }

    /// The address at which the node listens.
    pub fn addr(&self) -> SocketAddr {
        self.options.advertise
    }

    /// The highest cluster version that the installed release supports.
    pub fn max_version(&self) -> u32 {
        self.options.versions.1
    }

    /// Installs a release that supports cluster versions up to `version`. The process must be down.
    pub fn set_max_version(&mut self, version: u32) {
        assert!(!self.is_up(), "node {} runs: a program is not exchanged under it", self.id());
        self.options.versions.1 = version;
    }

    /// Sets [`NodeOptions::lead_after`] for the next start.
    pub fn set_lead_after(&mut self, after: Option<std::time::Duration>) {
        self.options.lead_after = after;
    }

    /// From the next start, limits the log to `bytes` and takes a snapshot after a quarter of that.
    pub fn set_log_bytes(&mut self, bytes: u64) {
        (self.options.wal.max_live_bytes, self.options.wal.segment_bytes) = (bytes, bytes / 64);
        (self.options.snapshot_log_bytes, self.options.replay_log_bytes) = (bytes / 4, bytes / 4);
    }

    /// From its next start, the node runs automatic placement with these options.
    pub fn set_placement(&mut self, options: Option<PlacementOptions>) {
        self.placement = options;
    }

    /// Before its first start: the node belongs to this cluster, and its federation agent can reach `remote`.
    pub fn federate(&mut self, cluster: ClusterId, remote: &Net) {
        (self.options.cluster, self.remote) = (cluster, Some(remote.clone()));
    }

    /// From its next start, the node finds the cluster through these nodes.
    pub fn set_seeds(&mut self, seeds: Vec<RootMember>) {
        self.options.root = seeds;
    }

    /// Whether its node is neither removed nor lost.
    pub fn is_member(&self) -> bool {
        !self.removed && !self.lost
    }

    /// Records that the node was removed from the cluster. Its process may still run.
    pub fn set_removed(&mut self) {
        self.removed = true;
    }

    /// Whether it is gone permanently.
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Prevents the machine from ever starting again. The process must be down.
    pub fn set_lost(&mut self) {
        assert!(!self.is_up(), "node {} runs", self.id());
        self.lost = true;
    }

    /// Whether it is lost or switched off, so that nothing starts it.
    pub fn is_off(&self) -> bool {
        self.off || self.lost
    }

    /// Switches it off, or on again.
    pub fn set_off(&mut self, off: bool) {
        match (std::mem::replace(&mut self.off, off), off) {
            (false, true) => self.crash(Crash::Power),
            (true, false) => self.start(),
            _ => {}
        }
    }

    /// The space that its log currently holds in reserve.
    pub fn reserved_bytes(&self) -> u64 {
        let reserve = self.disk.paths().into_iter().find(|path| path == Path::new(RESERVE));
        reserve.map_or(0, |path| self.disk.synced_bytes(&path) as u64)
    }

    /// Whether an append has failed, and the disk still has no space beyond the log's reserve.
    pub fn is_disk_full(&self) -> bool {
        self.disk
            .free_bytes_since_full()
            .is_some_and(|free_bytes| free_bytes + self.reserved_bytes() <= self.options.wal.reserve_bytes)
    }

    /// How many times the node's process has been started.
    pub fn start_count(&self) -> u64 {
        self.start_count
    }

    /// Whether a process exists, even a paused one.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Spawns a task in the node's process, if there is one.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(process) = &self.process {
            process.spawn(name, task);
        }
    }

    /// Whether the process is paused or suspended.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Replaces the clock with one that deviates from true time by `rate_ppm`. Must be called before the first start.
    pub fn set_clock_rate(&mut self, rate_ppm: i64) {
        assert!(self.start_count == 0, "time must not go backward under a node");
        self.clock = Arc::new(SimClock::new(now(), rate_ppm, 0, 0));
    }

    /// Starts a process if none runs.
    pub fn start_if_down(&mut self) {
        if !self.is_up() {
            self.start();
        }
    }

    /// The node, once it has started.
    pub fn node(&self) -> Option<Arc<SimNode>> {
        self.lock().node.clone()
    }

    /// When and why any of the node's processes exited by itself.
    pub fn exits(&self) -> Vec<(Instant, String)> {
        self.exits.iter().cloned().chain(self.lock().exit.clone()).collect()
    }

    /// When and why the current process exited by itself, if it has.
    pub fn exit(&self) -> Option<(Instant, String)> {
        self.lock().exit.clone()
    }

    /// Whether the node has started, is not paused and has not exited.
    pub fn runs(&self) -> bool {
        self.is_up() && !self.is_paused() && self.node().is_some()
    }

    /// Permits the node to exit with a message that contains `text`, until
    /// [`stop_expecting_exit`](Self::stop_expecting_exit).
    pub fn expect_exit(&mut self, text: &'static str) {
        self.expected_exits.push(ExpectedExit { text, from: now(), until: None });
    }

    /// Records that the fault behind this exit message is over. The permission lasts for a grace period.
    pub fn stop_expecting_exit(&mut self, text: &'static str) {
        let until = now() + EXIT_GRACE;
        let open = self.expected_exits.iter_mut().filter(|expected| expected.text == text && expected.until.is_none());
        open.for_each(|expected| expected.until = Some(until));
    }

    /// Records that all faults are over. The permissions to exit last for a grace period.
    pub fn stop_expecting_exits(&mut self) {
        let until = now() + EXIT_GRACE;
        self.expected_exits.iter_mut().for_each(|expected| expected.until = expected.until.or(Some(until)));
    }

    /// Whether a fault justifies an exit with the message `reason` at the time `at`.
    pub fn is_exit_expected(&self, at: Instant, reason: &str) -> bool {
        let is_in_force =
            |expected: &ExpectedExit| expected.from <= at && expected.until.is_none_or(|until| at <= until);
        // A full disk does not justify an exit until the node has used its reserve.
        let has_reserve =
            |expected: &ExpectedExit| expected.text == FULL_DISK_MESSAGE && reason.contains(RESERVE_UNUSED);
        self.expected_exits
            .iter()
            .any(|expected| reason.contains(expected.text) && is_in_force(expected) && !has_reserve(expected))
    }

    /// Any loss or corruption of durable data on this machine.
    pub fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    /// Records damage to the data directory `incarnation`. The operator may have to rebuild the node.
    pub fn set_damage(&mut self, description: String, incarnation: u64) {
        self.trace.note(format_args!("damage n{} {description}", self.id()));
        self.damage = Some(Damage { description, incarnation });
    }

    /// Records that the suspected damage has lost nothing.
    pub fn clear_damage(&mut self) {
        self.damage = None;
    }

    /// The largest deviation that the clock may be given, in parts per million.
    pub fn drift_ppm_max(&self) -> i64 {
        drift_ppm_max(&self.options)
    }

    /// The machine's clocks.
    pub fn clock(&self) -> &SimClock {
        &self.clock
    }

    /// Sets the disk operation at which the process is killed. `None` cancels it.
    pub fn set_crash_point(&self, crash_point: Option<CrashPoint>) {
        let mut crash_point_state = self.crash_point_state.lock().unwrap_or_else(|e| e.into_inner());
        (crash_point_state.crash_point, crash_point_state.left) = (crash_point, None);
    }

    /// The gauges of bounded resources of every process so far, oldest first. They include peaks that no sample saw
    /// before a crash.
    pub fn gauges(&self) -> &[Bounds] {
        &self.gauges
    }

    /// Whether a crash point is set.
    pub fn has_crash_point(&self) -> bool {
        self.crash_point_state.lock().unwrap_or_else(|e| e.into_inner()).crash_point.is_some()
    }

    /// Whether a crash point has triggered since the last call.
    pub fn take_triggered(&self) -> bool {
        std::mem::take(&mut self.crash_point_state.lock().unwrap_or_else(|e| e.into_inner()).triggered)
    }

    /// Starts a process of the node, unless the machine [is off](Self::is_off).
    pub fn start(&mut self) {
        self.current_disk.send_replace(self.disk.clone());
        if self.is_off() {
            return;
        }
        assert!(!self.is_up(), "node {} runs already", self.id());
        self.start_count += 1;
        let (id, start_count) = (self.id(), self.start_count);
        self.trace.note(format_args!("start n{id} life {start_count}"));
        let process = Process::named(&format!("n{id}"));
        self.crash_point_state.lock().unwrap_or_else(|e| e.into_inner()).process = Some(process.clone());
        let started: Arc<Mutex<Started>> = Arc::default();
        self.node = started.clone();
        let bounds = Bounds::default();
        self.gauges.push(bounds.clone());
        let world = World {
            disk: self.disk.clone(),
            transport: self.net.transport(&format!("n{id}"), self.zone(), PeerIdentity::Node(id)),
            clock: self.clock.clone() as Arc<dyn Clock>,
            entropy: Arc::new(Rng::new(self.seed, &format!("node {id} life {start_count}"))),
            bounds: bounds.clone(),
        };
        let agent = self.remote.as_ref().map(|remote| AgentHost::new(&self.options, &world, remote));
        let (options, net, trace) = (self.options.clone(), self.net.clone(), self.trace.clone());
        let (of_node, disk, placement) = (process.clone(), self.disk.clone(), self.placement.clone());
        process.spawn("node", async move {
            let set = |change: &dyn Fn(&mut Started)| change(&mut started.lock().unwrap_or_else(|e| e.into_inner()));
            let (addr, zone) = (options.advertise, options.zone.clone());
            let reason: String = match start_node(options, world).await {
                Ok(node) => {
                    trace.note(format_args!("serves n{id}"));
                    node.set_purge_period(PURGE_PERIOD);
                    if let Some(placement) = placement {
                        node.start_placement(placement);
                    }
                    if let Some(agent) = agent {
                        of_node.spawn("federation", agent.run(node.clone()));
                    }
                    net.listen(addr, id, &zone, &of_node, node.clone());
                    set(&|started| started.node = Some(node.clone()));
                    node.wait_fatal().await
                }
                Err(error) => error.to_string(),
            };
            let reserve = disk.paths().iter().any(|path| path == Path::new(RESERVE));
            let reason = if reserve { format!("{reason}; {RESERVE_UNUSED}") } else { reason };
            trace.note(format_args!("ended n{id} {reason}"));
            set(&|started| *started = Started { node: None, exit: Some((now(), reason.clone())) });
            // An exit ends all tasks of the process, including this one.
            net.close(addr);
            of_node.kill();
        });
        self.process = Some(process);
    }

    /// Kills the process, if there is one, and simulates the effect on the disk.
    pub fn crash(&mut self, crash_kind: Crash) {
        let Some(process) = self.process.take() else {
            // Even without a process, a power loss drops the unsynced data of the previous one.
            if crash_kind == Crash::Power {
                self.trace.note(format_args!("crash n{} {crash_kind:?}", self.id()));
                self.disk.crash(&mut |n| self.rng.below(n));
            }
            return;
        };
        self.paused = false;
        self.trace.note(format_args!("crash n{} {crash_kind:?}", self.id()));
        self.net.close(self.addr());
        process.kill();
        let exit = self.lock().exit.take();
        self.exits.extend(exit);
        self.node = Arc::default();
        match crash_kind {
            Crash::Process => self.disk.kill(),
            Crash::Power => self.disk.crash(&mut |n| self.rng.below(n)),
        }
    }

    /// Replaces the disk with an empty one. The process must be down.
    pub fn install_empty_disk(&mut self) {
        assert!(!self.is_up(), "node {} runs", self.id());
        self.disks += 1;
        let name = format!("n{}", self.id());
        self.trace.note(format_args!("empty {name} disk {}", self.disks));
        let rng = Rng::new(self.seed, &format!("disk {} of {name}", self.disks));
        let (trace, crash_point_state, wake) = (self.trace.clone(), self.crash_point_state.clone(), self.wake.clone());
        self.disk = SimDisk::watched(Arc::new(DiskHook { name, trace, rng, crash_point_state, wake }));
    }

    /// Pauses the process, as SIGSTOP does.
    pub fn pause(&mut self) {
        self.paused = self.is_up();
        if let Some(process) = &self.process {
            self.trace.note(format_args!("hold n{}", self.id()));
            process.pause();
        }
    }

    /// Pauses the process and its monotonic clock, as a machine suspension does. Sleeps continue with their remaining
    /// time afterwards.
    pub fn suspend(&mut self) {
        self.paused = self.is_up();
        if let Some(process) = &self.process {
            self.trace.note(format_args!("suspend n{}", self.id()));
            process.suspend();
        }
    }

    /// Resumes a paused or suspended process.
    pub fn resume(&mut self) {
        if !std::mem::take(&mut self.paused) {
            return;
        }
        if let Some(process) = &self.process {
            self.trace.note(format_args!("go on n{}", self.id()));
            process.resume();
        }
    }

    /// Resumes a paused process at the time `at`, in the background.
    pub fn resume_at(&self, at: Instant) -> JoinHandle<()> {
        let (process, trace, id) = (self.process.clone(), self.trace.clone(), self.id());
        spawn_unwatched(async move {
            tokio::time::sleep_until(at).await;
            trace.note(format_args!("go on n{id}"));
            process.iter().for_each(Process::resume);
        })
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Started> {
        self.node.lock().unwrap_or_else(|e| e.into_inner())
    }
}
