//! The faults: one table. Each kind has a name, the numbers of the faults in the reference list that it stands for, how
//! long it lasts, and a function that strikes: it changes the world now and returns the steps that follow, the last of
//! which undoes it.
//!
//! To add one: a row of the table, and a function in the file of its family. Everything else (drawing, timelines,
//! coverage, minimising) reads the table.

mod clock;
mod corruption;
mod crash_points;
mod disk;
mod lost_disk;
mod network;
mod process;
mod timeline;
mod transfer;
mod upgrade;

use std::fmt;
use std::time::Duration;

use crate::cluster::world::World;
use crate::rng::Chance;

pub use lost_disk::rebuild;
pub use timeline::Strikes;
pub(crate) use timeline::strike;
pub use upgrade::finish;

/// A delayed action of an active fault.
pub struct Step {
    /// The delay after the previous step.
    pub after: Duration,
    /// The action.
    pub act: Box<dyn FnOnce(&mut World)>,
    /// Checked after the delay. While it returns true, the delay repeats.
    pub waits: Box<dyn FnMut(&World) -> bool>,
}

impl Step {
    /// A step that runs `act` after a delay.
    pub fn new(after: Duration, act: impl FnOnce(&mut World) + 'static) -> Self {
        Self { after, act: Box::new(act), waits: Box::new(|_| false) }
    }

    /// A step that only waits, in intervals of `each`, until `waits` returns false. It waits at least once.
    pub fn wait(each: Duration, waits: impl FnMut(&World) -> bool + 'static) -> Self {
        Self { after: each, act: Box::new(|_| {}), waits: Box::new(waits) }
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {:?}", self.after)
    }
}

/// Injects a fault for about the given duration, and returns its follow-up steps. Returns `None` if there is no target
/// at the moment.
pub type StrikeFn = fn(&mut World, FaultKind, &Chance, Duration) -> Option<Vec<Step>>;

/// Returns how often a kind of fault has had an effect so far.
pub type EffectFn = fn(&World, FaultKind) -> u64;

/// The properties of one kind of fault.
#[derive(Debug)]
pub struct Entry {
    /// The kind.
    pub kind: FaultKind,
    /// The failure modes that it covers, as numbered in docs/internals/simulation-faults.md.
    pub numbers: &'static [u32],
    /// The minimum and maximum duration, in milliseconds.
    pub lasts_ms: (u64, u64),
    /// The injection function.
    pub strike: StrikeFn,
    /// For a passive fault, which waits for an operation to affect. An injection counts only if this count rises while
    /// it is active.
    pub effect: Option<EffectFn>,
    /// Whether any plan may draw it. The others are added to runs with automatic placement.
    pub drawn: bool,
}

/// Generates [`FaultKind`] and [`TABLE`] from one list, so that every kind has a row.
macro_rules! kinds {
    ($($(#[doc = $what:literal])+ $kind:ident: $numbers:expr, $lasts_ms:expr, $strike:path, $effect:expr, $drawn:expr;)+) => {
        /// A kind of fault. Its name seeds its random streams, so renaming a variant changes runs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind {
            $($(#[doc = $what])+ $kind,)+
        }

        /// The properties of all kinds, in the order of [`FaultKind`].
        pub const TABLE: &[Entry] = &[
            $(Entry {
                kind: FaultKind::$kind,
                numbers: &$numbers,
                lasts_ms: $lasts_ms,
                strike: $strike,
                effect: $effect,
                drawn: $drawn,
            },)+
        ];
    };
}

/// Any plan may select the fault.
const DRAWN: bool = true;
/// Only runs with automatic placement have the fault.
const PLACEMENT: bool = false;

// Name: coverage numbers, duration in milliseconds, which plans may select it.
kinds! {
    /// A node is killed, as by `kill -9`, and restarted.
    CrashProcess: [1, 2, 3], (50, 4_000), process::crash, None, DRAWN;
    /// A machine loses power and an arbitrary part of its unsynced data.
    PowerLoss: [5, 28], (50, 4_000), process::power_loss, None, DRAWN;
    /// All nodes in a zone crash or lose power at once.
    ZoneDown: [80], (50, 8_000), process::zone_down, None, DRAWN;
    /// All machines lose power at once.
    PowerLossOfAll: [4, 5, 28], (50, 4_000), process::power_loss_of_all, None, DRAWN;
    /// A process is paused, as by SIGSTOP. Sometimes this affects a whole zone, or all nodes but one.
    Hold: [8, 9], (50, 4_000), process::hold, None, DRAWN;
    /// A process crashes within a second of startup, ten times.
    CrashLoop: [7], (0, 1_000), process::crash_loop, None, DRAWN;
    /// All nodes restart, one at a time.
    RollingRestart: [57], (100, 1_500), process::rolling_restart, None, DRAWN;
    /// A rolling upgrade to the current cluster version. Sometimes some nodes roll back first.
    Upgrade: [57], (100, 1_500), upgrade::upgrade, None, DRAWN;
    /// A process runs for at most 1 ms in every 10 ms.
    SlowNode: [13], (200, 4_000), process::slow_node, None, DRAWN;
    /// A machine stops together with all its clocks. Sometimes this affects a whole zone, or all machines but one.
    Suspend: [10, 45], (50, 10_000), process::suspend, None, DRAWN;
    /// A machine and its monotonic clock stop, while its boot and wall clocks continue. Sometimes this affects a whole
    /// zone, or all machines but one.
    KernelSuspend: [10], (50, 10_000), process::kernel_suspend, None, DRAWN;
    /// A process or machine crashes while writing, receiving or installing a snapshot.
    KillAtSnapshot: [6, 52], (500, 6_000), crash_points::at_snapshot, Some(crash_points::sprung), DRAWN;
    /// A process or machine crashes at a sync.
    KillAtSync: [6], (500, 4_000), crash_points::at_sync, Some(crash_points::sprung), DRAWN;
    /// A process or machine crashes at a rename.
    KillAtRename: [6], (500, 6_000), crash_points::at_rename, Some(crash_points::sprung), DRAWN;
    /// Leaders transfer leadership to another voter during writes.
    TransferLeader: [49], (200, 2_000), transfer::transfer_leader, Some(transfer::asked), DRAWN;
    /// A zone is cut off from the others.
    CutZone: [15, 48], (50, 8_000), network::cut_zone, Some(network::hits), DRAWN;
    /// Traffic between two zones is dropped in one direction.
    CutOneWay: [16], (50, 4_000), network::cut_one_way, Some(network::hits), DRAWN;
    /// A node can send but not receive.
    DeafNode: [16], (50, 4_000), network::deaf_node, Some(network::hits), DRAWN;
    /// Two nodes cannot reach each other but can reach all others.
    CutPair: [17], (50, 8_000), network::cut_pair, Some(network::hits), DRAWN;
    /// Two halves of the cluster are connected through only one node. The links recover one by one.
    Bridge: [18], (500, 4_000), network::bridge, Some(network::hits), DRAWN;
    /// Links between nodes fail one by one and recover in a different order.
    Swizzle: [18], (500, 6_000), network::swizzle, Some(network::hits), DRAWN;
    /// A link between two nodes goes down or up every 100 ms.
    Flapping: [19], (500, 6_000), network::flapping, Some(network::hits), DRAWN;
    /// Clients cannot reach a leader.
    ClientsOffLeader: [25], (200, 6_000), network::clients_off_leader, Some(network::hits), DRAWN;
    /// Every link loses messages.
    Loss: [20], (50, 4_000), network::loss, Some(network::hits), DRAWN;
    /// Every link delays some messages.
    Spikes: [20], (50, 4_000), network::spikes, Some(network::hits), DRAWN;
    /// Messages are reordered.
    Reorder: [20], (200, 6_000), network::reorder, Some(network::hits), DRAWN;
    /// Requests between nodes arrive twice.
    Duplicates: [20], (200, 8_000), network::duplicates, Some(network::hits), DRAWN;
    /// Old requests between nodes, from any earlier time in the run, arrive again.
    Replay: [21], (50, 2_000), network::replay, Some(network::hits), DRAWN;
    /// Bits flip in transit without the transport noticing.
    FlippedBits: [22], (200, 4_000), network::flipped_bits, Some(network::hits), DRAWN;
    /// Connections break and lose their in-flight messages.
    BrokenConnections: [22, 23], (200, 4_000), network::broken_connections, Some(network::hits), DRAWN;
    /// A sync fails.
    FailedSync: [33], (500, 4_000), disk::failed_sync, Some(disk::failed_syncs), DRAWN;
    /// A disk is temporarily full.
    FullDisk: [34], (200, 6_000), disk::full, Some(disk::full_appends), DRAWN;
    /// Each disk operation takes an extra 10 ms, 100 ms or 1 s.
    SlowDisk: [35, 36], (200, 6_000), disk::slow, None, DRAWN;
    /// A disk hangs.
    HungDisk: [37], (200, 40_000), disk::hung, None, DRAWN;
    /// A bit flips in a part of the log that is recorded as durable.
    RotInLog: [29], (100, 2_000), corruption::rot_in_log, None, DRAWN;
    /// A bit of a snapshot flips.
    RotInSnapshot: [30], (100, 2_000), corruption::rot_in_snapshot, None, DRAWN;
    /// A bit flips in the votes and positions of a segment's preamble.
    RotInVote: [31], (100, 2_000), corruption::rot_in_vote, None, DRAWN;
    /// A log sector is reported as written but never persisted.
    LostWrite: [32], (100, 2_000), corruption::lost_write, None, DRAWN;
    /// A sector of one log segment overwrites another sector.
    MisdirectedWrite: [32], (100, 2_000), corruption::misdirected_write, None, DRAWN;
    /// A machine restarts with an empty disk, and its replicas are rebuilt.
    LostDisk: [39], (50, 4_000), lost_disk::lose, None, DRAWN;
    /// A node restarts with an old image of its disk.
    OldDisk: [40], (2_000, 8_000), corruption::old_disk, None, DRAWN;
    /// A wall clock jumps by an hour, and back later.
    WallJump: [43, 45], (50, 8_000), clock::wall_jump, None, DRAWN;
    /// A wall clock jumps by an hour and back, 200 times per second.
    WallStrobe: [43], (200, 2_000), clock::wall_strobe, None, DRAWN;
    /// A clock changes rate within the configured drift bound.
    Drift: [44], (500, 8_000), clock::drift, None, DRAWN;
    /// A machine and its disk are gone permanently.
    LostNode: [39], (0, 0), lost_disk::lose_node, None, PLACEMENT;
    /// A machine restarts with an empty disk, and no operator steps in.
    EmptiedDisk: [39], (50, 4_000), lost_disk::empty, None, PLACEMENT;
    /// A node is down for longer than health checks may take to notice.
    LongOutage: [1, 2], (12_000, 15_000), process::crash, None, PLACEMENT;
    /// Two followers of a group cannot reach each other for that long.
    LongCut: [17], (12_000, 15_000), network::cut_followers, Some(network::hits), PLACEMENT;
    /// A disk is full for that long.
    LongFullDisk: [34], (12_000, 15_000), disk::overfull, Some(disk::full_appends), PLACEMENT;
}

impl FaultKind {
    /// The kinds that outlast the time allowed for detection.
    pub const LONG: [Self; 3] = [Self::LongOutage, Self::LongCut, Self::LongFullDisk];

    /// The kinds that any plan may select.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().filter(|entry| entry.drawn).map(|entry| entry.kind)
    }

    /// The row of [`TABLE`] for this kind.
    pub fn entry(self) -> &'static Entry {
        &TABLE[self as usize]
    }

    /// Looks a kind up by its name.
    pub fn named(name: &str) -> Option<Self> {
        TABLE.iter().map(|entry| entry.kind).find(|kind| format!("{kind:?}") == name)
    }

    /// Whether it destroys or corrupts durable data.
    pub fn damages(self) -> bool {
        matches!(
            self,
            Self::RotInLog
                | Self::RotInSnapshot
                | Self::RotInVote
                | Self::LostWrite
                | Self::MisdirectedWrite
                | Self::LostDisk
                | Self::LostNode
                | Self::EmptiedDisk
                | Self::OldDisk
        )
    }

    /// Whether all nodes keep running and stay connected during the fault.
    pub fn lets_nodes_hear(self) -> bool {
        matches!(
            self,
            Self::OldDisk
                | Self::TransferLeader
                | Self::Duplicates
                | Self::Replay
                | Self::WallJump
                | Self::WallStrobe
                | Self::Drift
        )
    }

    /// Whether it moves wall clocks by more than a leader tolerates for event times in the future.
    pub fn jumps_calendars(self) -> bool {
        matches!(self, Self::WallJump | Self::WallStrobe)
    }

    /// Whether it stops a machine's boot clock, which leases assume to keep running.
    pub fn stops_clocks(self) -> bool {
        self == Self::Suspend
    }
}
