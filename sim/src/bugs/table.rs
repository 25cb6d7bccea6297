//! The list of injected bugs, each with its checker and the simulation that triggers it.

use std::time::Duration;

use stoa_planted::Bug;
use stoa_raft::RaftTiming;

use super::environments::{altering_network, lying_disks, replaying_network, wrong_wall_clock};
use super::{InjectedBug, Switch, Trigger};
use crate::checkers::{can_stop, log_cleaning, node_removal, placement_convergence};
use crate::federation::{self, model};
use crate::plan::FaultKind::{
    self, Bridge, CrashProcess, CutPair, CutZone, FailedSync, Hold, LongCut, LongFullDisk, Loss, LostDisk, LostNode,
    OldDisk, PowerLossOfAll, RollingRestart, RotInLog, RotInSnapshot, SlowDisk, SlowNode, Spikes, Upgrade,
};
use crate::plan::{MinimumWork, Moves, Plan, Sizes, Workloads};
use crate::scenarios;
use crate::workload::ingester;

const ABSENT: &str = "absent features keep their values";
const BOUNDS: &str = "what is bounded stays in its bounds";
const CATALOG: &str = "the catalog is what was defined";
const CATALOG_GROWS: &str = "what a node has of the catalog only grows";
const CHANGES: &str = "changes come once and in order";
const DELTAS: &str = "base and deltas add up";
const DIGESTS: &str = "equal digests at equal positions";
const DURABLE_FIRST: &str = "a promise is durable first";
const DURABLE_QUORUM: &str = "acknowledged is durable on a quorum";
const ATOMIC_CHANGE: &str = "a change is whole";
const TORN_ROW: &str = "no half row";
const LOG_RETAINED: &str = "logs are held for followers";
const INVENTED: &str = "no invented value";
const TTL: &str = "rows live as long as their group says";
const LINEARIZABLE: &str = "strong reads are linearizable";
const LOADS: &str = "a load says what is loaded";
const LOST_ROW: &str = "no acknowledged row lost";
const NEWEST: &str = "the newest event time wins";
const DISK_ROLLBACK: &str = "an old disk answers for nothing";
const OWN_WRITES: &str = "own writes are read";
const PURGED: &str = "what is purged is in a snapshot";
const REPLICA_ID: &str = "a replica id is one replica";
const PERMISSIONS: &str = "rights in force are kept to";
const LOG_CORRUPTION: &str = "rot in a log is found";
const STALENESS: &str = "no staler than said";
const VALID_REQUESTS: &str = "what fits is taken";
const REPORTED_ONCE: &str = "every row's outcome is told once";
const VERSIONS: &str = "versions interoperate";
const ZONES: &str = "a voter in each of three zones";

/// Defines a bug in production code, with either a plan adjustment or a scenario.
macro_rules! bug {
    ($name:ident, $place:literal, $checker:expr, $description:literal, needs $needs:literal, $adjust:expr) => {
        InjectedBug {
            name: stringify!($name),
            description: $description,
            place: $place,
            checker: $checker,
            switch: Switch::Code(Bug::$name),
            trigger: Trigger::RandomPlan { needs: $needs, adjust: $adjust },
        }
    };
    ($name:ident, $place:literal, $checker:expr, $description:literal, scenario $scenario:expr) => {
        InjectedBug {
            name: stringify!($name),
            description: $description,
            place: $place,
            checker: $checker,
            switch: Switch::Code(Bug::$name),
            trigger: Trigger::Scenario($scenario),
        }
    };
}

/// All injected bugs.
pub const BUGS: &[InjectedBug] = &[
    bug!(AckBeforeFsync, "raft/src/wal/writer.rs", DURABLE_QUORUM, "The log acknowledges an append before fsync.",
        needs "nothing", |plan| short(plan, &[])),
    InjectedBug {
        name: "AckBeforeFsyncLost",
        description: "The same bug, as observed by clients.",
        place: "raft/src/wal/writer.rs",
        checker: LOST_ROW,
        switch: Switch::Code(Bug::AckBeforeFsync),
        trigger: Trigger::RandomPlan {
            needs: "power losses of all machines",
            adjust: |plan| short(plan, &[PowerLossOfAll]),
        },
    },
    bug!(AckOnOneReplica, "raft/src/network/link.rs", DURABLE_QUORUM, "A lost append counts as acknowledged.",
        needs "isolated zones, message loss", |plan| short(plan, &[CutZone, Loss])),
    bug!(SkipVoteFsync, "raft/src/wal/writer.rs", DURABLE_FIRST, "The log acknowledges a vote before fsync.",
        needs "crashes", |plan| short(plan, &[CrashProcess])),
    bug!(RetryFailedFsync, "raft/src/wal/writer.rs", DURABLE_QUORUM,
        "A failed fsync is retried and its result trusted.",
        needs "syncs that fail", |plan| short(plan, &[FailedSync])),
    bug!(TruncateMiddle, "raft/src/wal/recovery.rs", LINEARIZABLE,
        "Corruption inside the log is truncated like a torn tail.",
        scenario scenarios::rot_in_the_middle),
    bug!(CleanTornTail, "raft/src/wal/writer/clean.rs", log_cleaning::CHECKER,
        "Log cleaning takes a torn tail for damage.",
        needs "power losses of all machines", |plan| short(plan, &[PowerLossOfAll])),
    bug!(BelieveRottenLog, "raft/src/wal/replay.rs", LOG_CORRUPTION,
        "A replica continues with the remainder of a corrupt log.",
        needs "log corruption", |plan| short(plan, &[RotInLog])),
    bug!(BelieveUnsyncedTail, "raft/src/wal/writer.rs", DURABLE_QUORUM,
        "Recovery treats an unsynced tail as durable.",
        needs "crashes", |plan| short(plan, &[CrashProcess])),
    InjectedBug {
        name: "CountStaleAcks",
        description: "A response to an old append counts for a newer one.",
        place: "raft/src/network/peers.rs",
        checker: DURABLE_QUORUM,
        switch: Switch::CodeAndWorld(Bug::CountStaleAcks, replaying_network),
        trigger: Trigger::RandomPlan { needs: "a network that replays", adjust: |plan| short(plan, &[]) },
    },
    bug!(VoteAfterRestart, "raft/src/log/group_log.rs", LINEARIZABLE,
        "A restarted replica votes during a lease it may have granted.",
        scenario scenarios::restarted_voter),
    bug!(SkipEntry, "raft/src/machine/adapter.rs", DIGESTS, "Followers occasionally skip an entry.",
        needs "nothing", |plan| short(plan, &[])),
    bug!(SnapshotWithoutTail, "raft/src/machine/adapter.rs", DIGESTS, "A snapshot claims two entries that it lacks.",
        needs "crashes", |plan| short(plan, &[CrashProcess])),
    bug!(DeltaLacksRows, "store/src/table/dirty_rows.rs", DELTAS, "A delta omits changed rows.",
        needs "fast clients", with_slow_snapshots),
    bug!(PurgePastSnapshot, "raft/src/log/group_log.rs", PURGED, "The log is purged beyond its snapshot.",
        needs "nothing", |plan| short(plan, &[])),
    bug!(ApplyOutOfOrder, "raft/src/machine/adapter.rs", DIGESTS, "Followers swap two entries.",
        needs "followers that lag", |plan| short(plan, &[Hold])),
    bug!(BelieveRottenSnapshot, "store/src/table/mapped/mod.rs", DIGESTS,
        "The rows of a corrupt chunk are silently skipped.",
    needs "snapshot corruption", |plan| {
        short(plan, &[RotInSnapshot]);
        // Snapshot early and with deltas, so that many of the files contain rows.
        plan.sizes.snapshot_log_bytes = 4 << 10;
        plan.chaos = Duration::from_secs(25);
    }),
    bug!(OlderEventWins, "store/src/table/writer/apply.rs", NEWEST, "An event overwrites a newer one.",
        needs "nothing", |plan| short(plan, &[])),
    bug!(LateIsLost, "store/src/table/writer/apply.rs", NEWEST,
        "A late event is dropped even for features with no newer value.",
    needs "partial rows", |plan| {
        short(plan, &[]);
        plan.work.partial_per_million = 300_000;
    }),
    bug!(TieIgnoresSequence, "store/src/table/writer/apply.rs", TTL,
        "Event time ties are resolved by log order alone.",
        needs "rows that expire", with_ttl),
    bug!(ReuseTooEarly, "store/src/table/writer.rs", DELTAS,
        "A row slot is reused while a snapshot references it.",
        needs "slow disks, restarts, fast clients", with_slow_snapshots),
    bug!(ReuseValueTooEarly, "store/src/table/context.rs", DELTAS,
        "A value's memory is reused while a snapshot references it.",
        needs "slow disks, restarts, fast clients", with_slow_snapshots),
    bug!(ChangeHeldSegment, "store/src/index/writer.rs", DELTAS,
        "An index segment changes while a snapshot reads it.",
        needs "slow disks, restarts, fast clients", with_slow_snapshots),
    bug!(SweepEarly, "store/src/table/mod.rs", TTL, "Tombstones are removed before their retention ends.",
        needs "rows that expire", with_ttl),
    InjectedBug {
        name: "TimeByOwnCalendar",
        description: "A replica uses its own wall clock as partition time.",
        place: "server/node/src/reads/multi_get.rs",
        checker: TTL,
        switch: Switch::CodeAndWorld(Bug::TimeByOwnCalendar, wrong_wall_clock),
        trigger: Trigger::RandomPlan { needs: "rows that expire, a wall clock an hour ahead", adjust: with_ttl },
    },
    bug!(TornRow, "store/src/table/writer/apply.rs", TORN_ROW, "An update writes only its first value.",
        needs "nothing", |plan| short(plan, &[])),
    bug!(ForgetAbsent, "store/src/table/writer/apply.rs", ABSENT, "An update clears the features that it omits.",
    needs "partial rows", |plan| {
        short(plan, &[]);
        plan.work.partial_per_million = 300_000;
    }),
    bug!(IgnorePosition, "store/src/read/reader.rs", OWN_WRITES,
        "A read does not wait for its position.",
        needs "followers that lag", |plan| short(plan, &[Loss, Hold])),
    bug!(StrongReadWithoutQuorum, "raft/src/replica/read_index.rs", LINEARIZABLE, "A leader confirms reads without a quorum.",
        scenario scenarios::held_leader),
    bug!(CachedLeaseVerdict, "raft/src/replica/read_index.rs", LINEARIZABLE,
        "A lease check is cached for as long as the replica leads.",
        scenario scenarios::held_leader),
    bug!(LeaseWithoutMargin, "raft/src/runtime/timing.rs", LINEARIZABLE, "Lease reads ignore clock drift.",
        scenario scenarios::clocks_apart),
    bug!(LeaseFromReceiveTime, "raft/src/replica/read_index.rs", LINEARIZABLE,
        "A lease starts at the response instead of the request.",
        scenario scenarios::late_answers),
    bug!(StalenessByLocalClock, "server/node/src/reads/read_index.rs", STALENESS,
        "Staleness is measured from the response instead of the request.",
        needs "delayed messages", |plan| short(plan, &[Spikes])),
    bug!(EchoWithoutLooking, "raft/src/replica/quiescence/mod.rs", STALENESS,
        "A quiescent replica is always told that it is up to date.",
        scenario scenarios::resting_group),
    bug!(HandOverUnheard, "raft/src/replica/leadership.rs", scenarios::TRANSFER_LATENCY,
        "Leadership is transferred to a voter that may be down.",
        scenario scenarios::handed_over),
    bug!(OutrunFollowers, "server/node/src/writes/flow_control/mod.rs", scenarios::THROTTLING, "Write flow control is disabled.",
        scenario scenarios::slow_voter),
    bug!(HoldInVain, "server/node/src/writes/flow_control/lag.rs", scenarios::THROTTLING, "Writes are throttled for a stalled node.",
        scenario scenarios::slow_voter),
    bug!(AwaitWithoutBound, "server/node/src/replicas/freshness.rs", BOUNDS,
        "A lagging replica keeps every response from its leader.",
        needs "slow disks", |plan| short(plan, &[SlowDisk])),
    bug!(HedgeWithoutBudget, "client/src/cluster/budget.rs", BOUNDS, "Hedged requests exceed their budget.",
    needs "slow nodes, links that are cut, fast clients", |plan| {
        short(plan, &[SlowNode, Bridge, CutPair]);
        plan.pace = Duration::from_millis(10);
    }),
    bug!(UnknownIsFailed, "client/src/cluster/leader_call.rs", INVENTED, "A write with an unknown outcome is reported as failed.",
        needs "isolated zones, message loss", |plan| short(plan, &[CutZone, Loss])),
    bug!(DropFirstOutcome, "client/src/write/group_writer.rs", REPORTED_ONCE,
        "A call omits the outcome of its first batch.", needs "nothing", |plan| short(plan, &[])),
    bug!(RefuseEarlierSchema, "store/src/partition/mod.rs", VALID_REQUESTS,
        "A batch with an older schema is rejected.",
    needs "catalog changes", |plan| {
        short(plan, &[]);
        plan.work.definitions = true;
    }),
    bug!(EarlierByPlace, "store/src/table/writer/apply.rs", INVENTED,
        "A batch with an older schema is decoded with the current types.",
    needs "catalog changes", |plan| {
        short(plan, &[]);
        plan.work.definitions = true;
    }),
    bug!(TwoReplicasInOneZone, "server/node/src/replicas/hosting.rs", ZONES, "Two voters are placed in one zone.",
    needs "six nodes", |plan| {
        short(plan, &[]);
        plan.nodes = 6;
    }),
    bug!(ReuseReplicaId, "metadata/cluster/src/moves.rs", REPLICA_ID, "A new replica reuses an old ID.",
    needs "six nodes, moves", |plan| {
        short(plan, &[]);
        plan.nodes = 6;
        plan.moves = Moves::Between;
        plan.chaos = Duration::from_secs(25);
    }),
    bug!(ReuseNodeId, "server/node/src/replicas/hosting.rs", REPLICA_ID,
        "A node with a different data directory is accepted as the same node.",
        needs "a lost disk", |plan| short(plan, &[LostDisk])),
    bug!(GrowUnderOneVersion, "metadata/catalog/src/definitions/define.rs", CATALOG_GROWS,
        "A feature group gains features without a new schema version.",
    needs "catalog changes", |plan| {
        short(plan, &[]);
        plan.work.definitions = true;
    }),
    bug!(ExchangeFeatures, "metadata/catalog/src/definitions/define.rs", CATALOG,
        "A feature group's features are replaced under the same name.",
    needs "catalog changes", |plan| {
        short(plan, &[]);
        plan.work.definitions = true;
    }),
    bug!(HalfChange, "metadata/catalog/src/definitions/transaction.rs", ATOMIC_CHANGE,
        "Only half of a change to several definitions is applied.",
        needs "permission changes", with_permissions),
    bug!(KeepAllowed, "server/node/src/access/gate/cache.rs", PERMISSIONS, "A cached permission remains valid after revocation.",
        needs "permission changes", with_permissions),
    bug!(DeliverRepeated, "raft/src/machine/apply_results.rs", CHANGES, "A duplicate session batch is delivered as a change.",
        needs "a change stream consumer, lost responses", |plan| with_change_consumer(plan, &[Loss, Hold, SlowDisk])),
    bug!(DeliverWholePack, "raft/src/machine/apply_results.rs", CHANGES, "Rejected batches of a packed entry are delivered.",
        scenario scenarios::packed_writes),
    bug!(HoldNothing, "server/node/src/reads/streams/consumers.rs", LOG_RETAINED, "The log is not retained for registered consumers.",
        needs "a change stream consumer", |plan| with_change_consumer(plan, &[])),
    bug!(WriteBehindSeal, "store/src/command/repartition.rs", LINEARIZABLE, "A sealed partition accepts writes.",
        needs "splits and merges", |plan| with_repartitions(plan, &[])),
    bug!(CopyLacksChanges, "store/src/snapshot/export.rs", LINEARIZABLE,
        "Rows that change during a copy are not transferred.",
        needs "splits and merges", |plan| with_repartitions(plan, &[])),
    bug!(MergeOneHalf, "server/node/src/placement/repartition/copy.rs", LINEARIZABLE, "A merge copies only its first source.",
        needs "splits and merges", |plan| with_repartitions(plan, &[])),
    bug!(MirrorMixesGenerations, "connectors/federation/src/mirror/generation.rs", model::ONE_GENERATION,
        "A mirror overwrites its readable rows with those of another generation.",
        scenario federation::run_scenario),
    bug!(MirrorIgnoresSchema, "metadata/catalog/src/federation/replacement.rs", model::OWN_NAME,
        "A mirror applies rows by position to a different schema.",
        scenario federation::run_scenario),
    bug!(MirrorReplaysEvents, "connectors/federation/src/mirror/stream.rs", model::COUNTED_ONCE,
        "A mirror of aggregates applies events instead of copying rows.",
        scenario federation::run_scenario),
    bug!(MirrorSkipsBacklog, "connectors/federation/src/mirror/stream.rs", model::CATCHES_UP,
        "A mirror resumes at the present instead of its checkpoint.",
        scenario federation::run_scenario),
    bug!(PromoteWithoutDrain, "connectors/federation/src/mirror/stream.rs", model::NOTHING_LOST,
        "A promotion does not wait for the old primary's last writes.",
        scenario federation::run_scenario),
    bug!(SkipStagedCopy, "server/node/src/writes/generations.rs", model::NOTHING_LOST,
        "Writes are not copied to a staged generation.",
        scenario federation::run_scenario),
    bug!(CountRepeatedEvents, "store/src/table/writer/apply/events.rs", ingester::CHECKER,
        "Aggregates count an event that is sent again.",
        needs "aggregates", with_aggregates),
    bug!(OneMarkForAllStreams, "store/src/table/writer/apply/events.rs", ingester::CHECKER,
        "Aggregates skip the events of a stream that is behind another.",
        needs "aggregates", with_aggregates),
    bug!(RetiredStaysFresh, "server/node/src/replicas/hosted.rs", STALENESS,
        "A split or merged partition still reports itself as up to date.",
        needs "splits and merges, a node with an old map", |plan| {
        // A node must miss the new map while it still reaches the old leader. With three nodes, that is too rare.
        with_repartitions(plan, &[CutPair, Bridge]);
        plan.nodes = 6;
        plan.overlap = 2;
    }),
    bug!(PassSourcesEarly, "client/src/stream/changes.rs", CHANGES,
        "A change stream leaves source partitions before their end.",
        needs "splits and merges, a change stream consumer", |plan| {
        with_repartitions(plan, &[]);
        plan.work.follower = true;
    }),
    bug!(DropLastBatch, "connectors/load/src/batcher.rs", LOADS, "A load omits its last batch.",
    needs "loads", |plan| {
        short(plan, &[]);
        plan.work.loads = true;
    }),
    bug!(SkipBatchOnResume, "connectors/load/src/session_writer.rs", LOST_ROW,
        "A resumed load skips a batch.",
    needs "loads", |plan| {
        short(plan, &[]);
        plan.work.loads = true;
    }),
    bug!(BelieveOldDisk, "server/node/src/replicas/rollback_check.rs", DISK_ROLLBACK,
        "A rolled-back data directory is accepted.",
        needs "disk rollback", |plan| short(plan, &[OldDisk])),
    bug!(ProposeUngated, "server/node/src/metadata/propose.rs", VERSIONS,
        "A command is proposed before all nodes support its version.",
        needs "six nodes, moves, an upgrade", |plan| {
        short(plan, &[Upgrade]);
        plan.nodes = 6;
        plan.moves = Moves::Between;
    }),
    bug!(AnyNodeCanStop, "metadata/cluster/src/health.rs", can_stop::NAME, "Every node is reported as safe to stop.",
        needs "placement, a disk that stays full", |plan| with_placement(plan, &[LongFullDisk])),
    bug!(IgnoreBrokenLinks, "server/node/src/maintenance/health/monitor.rs", can_stop::NAME, "Nodes do not report unreachable peers.",
        needs "placement, a long cut between two followers", |plan| with_placement(plan, &[LongCut])),
    bug!(NeverRepair, "metadata/cluster/src/planner/mod.rs", placement_convergence::NAME, "No node is ever declared lost.",
        needs "placement, a lost node", |plan| {
        with_placement(plan, &[LostNode]);
        // Given time, the administrator would drain the lost node.
        plan.chaos = Duration::from_secs(2);
    }),
    bug!(MetadataNeverMoves, "metadata/cluster/src/planner/mod.rs", placement_convergence::NAME,
        "Metadata replicas stay on draining and lost nodes.", needs "placement", |plan| with_placement(plan, &[])),
    bug!(RemovedNodeRejoins, "metadata/cluster/src/lifecycle.rs", node_removal::NAME, "A removal is not remembered.",
        needs "placement", |plan| with_placement(plan, &[])),
    InjectedBug {
        name: "LyingDisks",
        description: "Disks acknowledge syncs without persisting data.",
        place: "world",
        checker: DURABLE_QUORUM,
        switch: Switch::World(lying_disks),
        trigger: Trigger::RandomPlan { needs: "nothing", adjust: |plan| short(plan, &[]) },
    },
    InjectedBug {
        name: "AlteringNetwork",
        description: "Values change in transit without failing the checksum.",
        place: "world",
        checker: TORN_ROW,
        switch: Switch::World(altering_network),
        trigger: Trigger::RandomPlan { needs: "nothing", adjust: |plan| short(plan, &[]) },
    },
];

/// One partition, three nodes, ten seconds of work, and the given faults in quick succession.
fn short(plan: &mut Plan, faults: &[FaultKind]) {
    plan.nodes = 3;
    plan.partitions = 1;
    plan.clients = 3;
    plan.keys = 40;
    plan.chaos = Duration::from_secs(10);
    plan.minimum_work = MinimumWork::default();
    plan.pace = Duration::from_millis(60);
    plan.faults = faults.to_vec();
    plan.overlap = 1;
    plan.moves = Moves::None;
    plan.placement = false;
    plan.work = Workloads::default();
    plan.timing = RaftTiming::default();
    plan.sizes = Sizes::default();
    plan.fault_pause = Some(Duration::from_millis(800));
}

/// A [`short`] plan in which snapshots are slow, many rows are overwritten meanwhile, and nodes restart from them.
fn with_slow_snapshots(plan: &mut Plan) {
    short(plan, &[SlowDisk, RollingRestart]);
    plan.pace = Duration::from_millis(10);
    plan.overlap = 2;
    plan.sizes.snapshot_log_bytes = 16 << 10;
}

/// A [`short`] plan with a change stream consumer.
fn with_change_consumer(plan: &mut Plan, faults: &[FaultKind]) {
    short(plan, faults);
    plan.sizes.snapshot_log_bytes = 16 << 10;
    plan.work.follower = true;
}

/// A [`short`] plan in which partitions split and merge.
fn with_repartitions(plan: &mut Plan, faults: &[FaultKind]) {
    short(plan, faults);
    plan.pace = Duration::from_millis(10);
    plan.work.repartitions = true;
}

/// A [`short`] plan that ingests streams into aggregates.
fn with_aggregates(plan: &mut Plan) {
    short(plan, &[]);
    plan.work.aggregates = true;
}

/// A [`short`] plan with automatic placement, long enough that health reports must show a fault.
fn with_placement(plan: &mut Plan, faults: &[FaultKind]) {
    short(plan, faults);
    plan.chaos = Duration::from_secs(15);
    plan.placement = true;
}

/// A [`short`] plan with the permissions workload.
fn with_permissions(plan: &mut Plan) {
    short(plan, &[]);
    plan.work.teams = true;
}

/// A [`short`] plan with the TTL workload, long enough for rows to expire.
fn with_ttl(plan: &mut Plan) {
    short(plan, &[]);
    plan.chaos = Duration::from_secs(25);
    plan.work.aging = true;
}
