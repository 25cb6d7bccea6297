//! The kinds of fault that a plan can contain, and their properties. [`crate::faults`] injects them.

/// The properties of one kind of fault.
#[derive(Debug)]
pub struct FaultSpec {
    /// The kind.
    pub kind: FaultKind,
    /// The failure modes that it covers, as numbered in docs/internals/simulation-faults.md.
    pub numbers: &'static [u32],
    /// The minimum and maximum duration, in milliseconds.
    pub duration_ms: (u64, u64),
    /// Whether any plan may draw it. The others are added to runs with automatic placement.
    pub drawn: bool,
}

/// Generates [`FaultKind`] and [`TABLE`] from one list, so that every kind has a row.
macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident: $numbers:expr, $duration_ms:expr, $drawn:expr;)+) => {
        /// A kind of fault. Its name seeds its random streams, so renaming a variant changes runs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum FaultKind {
            $($(#[doc = $doc])+ $kind,)+
        }

        /// The properties of all kinds, in the order of [`FaultKind`].
        pub const TABLE: &[FaultSpec] = &[
            $(FaultSpec {
                kind: FaultKind::$kind,
                numbers: &$numbers,
                duration_ms: $duration_ms,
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
    CrashProcess: [1, 2, 3], (50, 4_000), DRAWN;
    /// A machine loses power and an arbitrary part of its unsynced data.
    PowerLoss: [5, 28], (50, 4_000), DRAWN;
    /// All nodes in a zone crash or lose power at once.
    ZoneDown: [80], (50, 8_000), DRAWN;
    /// All machines lose power at once.
    PowerLossOfAll: [4, 5, 28], (50, 4_000), DRAWN;
    /// A process is paused, as by SIGSTOP. Sometimes this affects a whole zone, or all nodes but one.
    Hold: [8, 9], (50, 4_000), DRAWN;
    /// A process crashes within a second of startup, ten times.
    CrashLoop: [7], (0, 1_000), DRAWN;
    /// All nodes restart, one at a time.
    RollingRestart: [57], (100, 1_500), DRAWN;
    /// A rolling upgrade to the current cluster version. Sometimes some nodes roll back first.
    Upgrade: [57], (100, 1_500), DRAWN;
    /// A process runs for at most 1 ms in every 10 ms.
    SlowNode: [13], (200, 4_000), DRAWN;
    /// A machine stops together with all its clocks. Sometimes this affects a whole zone, or all machines but one.
    Suspend: [10, 45], (50, 10_000), DRAWN;
    /// A machine and its monotonic clock stop, while its boot and wall clocks continue. Sometimes this affects a whole
    /// zone, or all machines but one.
    KernelSuspend: [10], (50, 10_000), DRAWN;
    /// A process or machine crashes while writing, receiving or installing a snapshot.
    KillAtSnapshot: [6, 52], (500, 6_000), DRAWN;
    /// A process or machine crashes at a sync.
    KillAtSync: [6], (500, 4_000), DRAWN;
    /// A process or machine crashes at a rename.
    KillAtRename: [6], (500, 6_000), DRAWN;
    /// Leaders transfer leadership to another voter during writes.
    TransferLeader: [49], (200, 2_000), DRAWN;
    /// A zone is cut off from the others.
    CutZone: [15, 48], (50, 8_000), DRAWN;
    /// Traffic between two zones is dropped in one direction.
    CutOneWay: [16], (50, 4_000), DRAWN;
    /// A node can send but not receive.
    DeafNode: [16], (50, 4_000), DRAWN;
    /// Two nodes cannot reach each other but can reach all others.
    CutPair: [17], (50, 8_000), DRAWN;
    /// Two halves of the cluster are connected through only one node. The links recover one by one.
    Bridge: [18], (500, 4_000), DRAWN;
    /// Links between nodes fail one by one and recover in a different order.
    Swizzle: [18], (500, 6_000), DRAWN;
    /// A link between two nodes goes down or up every 100 ms.
    Flapping: [19], (500, 6_000), DRAWN;
    /// Clients cannot reach a leader.
    ClientsOffLeader: [25], (200, 6_000), DRAWN;
    /// Every link loses messages.
    Loss: [20], (50, 4_000), DRAWN;
    /// Every link delays some messages.
    Spikes: [20], (50, 4_000), DRAWN;
    /// Messages are reordered.
    Reorder: [20], (200, 6_000), DRAWN;
    /// Requests between nodes arrive twice.
    Duplicates: [20], (200, 8_000), DRAWN;
    /// Old requests between nodes, from any earlier time in the run, arrive again.
    Replay: [21], (50, 2_000), DRAWN;
    /// Bits flip in transit without the transport noticing.
    FlippedBits: [22], (200, 4_000), DRAWN;
    /// Connections break and lose their in-flight messages.
    BrokenConnections: [22, 23], (200, 4_000), DRAWN;
    /// A sync fails.
    FailedSync: [33], (500, 4_000), DRAWN;
    /// A disk is temporarily full.
    FullDisk: [34], (200, 6_000), DRAWN;
    /// Each disk operation takes an extra 10 ms, 100 ms or 1 s.
    SlowDisk: [35, 36], (200, 6_000), DRAWN;
    /// A disk hangs.
    HungDisk: [37], (200, 40_000), DRAWN;
    /// A bit flips in a part of the log that is recorded as durable.
    RotInLog: [29], (100, 2_000), DRAWN;
    /// A bit of a snapshot flips.
    RotInSnapshot: [30], (100, 2_000), DRAWN;
    /// A bit flips in the votes and positions of a segment's preamble.
    RotInVote: [31], (100, 2_000), DRAWN;
    /// A log sector is reported as written but never persisted.
    LostWrite: [32], (100, 2_000), DRAWN;
    /// A sector of one log segment overwrites another sector.
    MisdirectedWrite: [32], (100, 2_000), DRAWN;
    /// A machine restarts with an empty disk, and its replicas are rebuilt.
    LostDisk: [39], (50, 4_000), DRAWN;
    /// A node restarts with an old image of its disk.
    OldDisk: [40], (2_000, 8_000), DRAWN;
    /// A wall clock jumps by an hour, and back later.
    WallJump: [43, 45], (50, 8_000), DRAWN;
    /// A wall clock jumps by an hour and back, 200 times per second.
    WallStrobe: [43], (200, 2_000), DRAWN;
    /// A clock changes rate within the configured drift bound.
    Drift: [44], (500, 8_000), DRAWN;
    /// A machine and its disk are gone permanently.
    LostNode: [39], (0, 0), PLACEMENT;
    /// A machine restarts with an empty disk, and no operator steps in.
    EmptiedDisk: [39], (50, 4_000), PLACEMENT;
    /// A node is down for longer than health checks may take to notice.
    LongOutage: [1, 2], (12_000, 15_000), PLACEMENT;
    /// Two followers of a group cannot reach each other for that long.
    LongCut: [17], (12_000, 15_000), PLACEMENT;
    /// A disk is full for that long.
    LongFullDisk: [34], (12_000, 15_000), PLACEMENT;
}

impl FaultKind {
    /// The kinds that outlast the time allowed for detection.
    pub const LONG: [Self; 3] = [Self::LongOutage, Self::LongCut, Self::LongFullDisk];

    /// The kinds that any plan may select.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().filter(|spec| spec.drawn).map(|spec| spec.kind)
    }

    /// The row of [`TABLE`] for this kind.
    pub fn spec(self) -> &'static FaultSpec {
        &TABLE[self as usize]
    }

    /// Looks a kind up by its name.
    pub fn named(name: &str) -> Option<Self> {
        TABLE.iter().map(|spec| spec.kind).find(|kind| format!("{kind:?}") == name)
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
    pub fn keeps_nodes_connected(self) -> bool {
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

    /// Whether it changes durable bytes of a log.
    pub fn corrupts_log(self) -> bool {
        matches!(self, Self::RotInLog | Self::RotInVote | Self::LostWrite | Self::MisdirectedWrite)
    }

    /// Whether it moves wall clocks by more than a leader tolerates for event times in the future.
    pub fn jumps_wall_clocks(self) -> bool {
        matches!(self, Self::WallJump | Self::WallStrobe)
    }

    /// Whether it stops a machine's boot clock, which leases assume to keep running.
    pub fn stops_clocks(self) -> bool {
        self == Self::Suspend
    }
}
