//! Injected bugs, which prove that the simulator's checkers can fail. Each is one `planted!` condition in production
//! code. The condition is the constant `false` unless the Cargo feature `planted` is enabled, in which case it tests
//! whether that bug is switched on. `stoa-sim bugs` enables one bug at a time, and a designated checker must report it.
//!
//! This crate depends on no other, because any of them may contain a bug. `sim/src/bugs` lists each bug with its
//! checker, and docs/internals/simulation.md explains how to add one.

/// An injected bug. Each variant appears in exactly one `planted!` condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Bug {
    /// The log acknowledges an append before fsync.
    AckBeforeFsync,
    /// The log does not sync a vote.
    SkipVoteFsync,
    /// A failed fsync is retried and its result trusted.
    RetryFailedFsync,
    /// Corruption inside the log is truncated like a torn tail.
    TruncateMiddle,
    /// Log cleaning takes a torn tail for damage.
    CleanTornTail,
    /// Recovery treats an unsynced tail of the log as durable.
    BelieveUnsyncedTail,
    /// A write is acknowledged when only one replica has it.
    AckOnOneReplica,
    /// A response to an old append counts for a newer one.
    CountStaleAcks,
    /// A restarted replica votes during a lease that it may have granted.
    VoteAfterRestart,
    /// A committed entry is skipped instead of applied.
    SkipEntry,
    /// Two entries are applied in the wrong order.
    ApplyOutOfOrder,
    /// A snapshot lacks the last entries that it claims to cover.
    SnapshotWithoutTail,
    /// A snapshot delta omits some changed rows.
    DeltaLacksRows,
    /// The log is purged beyond the snapshot.
    PurgePastSnapshot,
    /// A replica continues with the remainder of a corrupt log.
    BelieveRottenLog,
    /// A replica silently skips the rows of a corrupt snapshot chunk.
    BelieveRottenSnapshot,
    /// An event overwrites a newer one.
    OlderEventWins,
    /// A late event is dropped even for features with no newer value.
    LateIsLost,
    /// An update writes only its first value.
    TornRow,
    /// An update clears the features that it omits.
    ForgetAbsent,
    /// A read does not wait until its required position is applied.
    IgnorePosition,
    /// A leader confirms linearizable reads without a quorum.
    StrongReadWithoutQuorum,
    /// The result of a lease check is cached and reused.
    CachedLeaseVerdict,
    /// The lease has no margin for clock drift.
    LeaseWithoutMargin,
    /// A lease starts at the response instead of the request.
    LeaseFromReceiveTime,
    /// Staleness is measured from the response instead of the request.
    StalenessByLocalClock,
    /// A quiescent replica is always told that it is up to date.
    EchoWithoutLooking,
    /// Leadership is transferred to a voter that has the whole log but may be down.
    HandOverUnheard,
    /// Write flow control is disabled.
    OutrunFollowers,
    /// Writes are throttled for a stalled node.
    HoldInVain,
    /// Only half of a change to several definitions is applied.
    HalfChange,
    /// A cached read permission remains valid after its revocation.
    KeepAllowed,
    /// A duplicate batch of a writer session is delivered as a change.
    DeliverRepeated,
    /// The rejected and duplicate batches of a packed entry are delivered as changes.
    DeliverWholePack,
    /// The log is not retained for registered consumers.
    HoldNothing,
    /// A lagging replica keeps every response from its leader, beyond the list's bound.
    AwaitWithoutBound,
    /// Hedged requests exceed their budget.
    HedgeWithoutBudget,
    /// Two voters of a Raft group are placed in one zone.
    TwoReplicasInOneZone,
    /// A new replica reuses the ID of an old one.
    ReuseReplicaId,
    /// A node with a different data directory is accepted as the same node.
    ReuseNodeId,
    /// A rolled-back data directory is accepted.
    BelieveOldDisk,
    /// A command is proposed before all nodes support its version.
    ProposeUngated,
    /// A feature group gains features without a new schema version.
    GrowUnderOneVersion,
    /// A feature group's features are replaced under the same name.
    ExchangeFeatures,
    /// A load ends without the last batch of the last partition.
    DropLastBatch,
    /// A resumed load skips the first batch that its session lacks.
    SkipBatchOnResume,
    /// A write with an unknown outcome is reported as failed.
    UnknownIsFailed,
    /// A call omits the outcome of its first batch.
    DropFirstOutcome,
    /// Event time ties are resolved by log order, ignoring the sequence.
    TieIgnoresSequence,
    /// A replica uses its own wall clock as partition time.
    TimeByOwnCalendar,
    /// A row slot is reused while readers may still reference it.
    ReuseTooEarly,
    /// A value's memory is reused while readers may still reference it.
    ReuseValueTooEarly,
    /// An index segment is changed in place while a snapshot reads it.
    ChangeHeldSegment,
    /// Tombstones are removed before their retention ends.
    SweepEarly,
    /// A batch with an older schema version is rejected.
    RefuseEarlierSchema,
    /// A batch with an older schema is decoded with the current types.
    EarlierByPlace,
    /// A partition that is sealed for a split or merge accepts writes.
    WriteBehindSeal,
    /// Some rows that changed while a partition was copied are not copied again.
    CopyLacksChanges,
    /// A split or merged partition still reports itself as up to date.
    RetiredStaysFresh,
    /// A change stream moves to new partitions before the end of the old ones.
    PassSourcesEarly,
    /// A merge copies only its first source.
    MergeOneHalf,
    /// Aggregates count an event that its key's offset mark already covers.
    CountRepeatedEvents,
    /// A key has one offset mark for all streams, so it skips events of those that are behind.
    OneMarkForAllStreams,
    /// Every node is reported as safe to stop.
    AnyNodeCanStop,
    /// A node does not report the peers that it cannot reach.
    IgnoreBrokenLinks,
    /// No node is ever declared lost.
    NeverRepair,
    /// The planner leaves metadata replicas on draining and lost nodes.
    MetadataNeverMoves,
    /// A removed node can rejoin with its old data directory.
    RemovedNodeRejoins,
    /// A mirror overwrites its readable rows with those of another generation.
    MirrorMixesGenerations,
    /// A mirror treats any schema as an extension of its own.
    MirrorIgnoresSchema,
    /// A mirror of aggregates applies events instead of copying rows.
    MirrorReplaysEvents,
    /// A mirror resumes at the present instead of its checkpoint.
    MirrorSkipsBacklog,
    /// A promotion does not wait for the old primary's last writes.
    PromoteWithoutDrain,
    /// Writes are not copied to a staged generation.
    SkipStagedCopy,
}

/// Whether the named bug is enabled. Without the feature `planted`, it is the constant `false`.
///
/// ```
/// if stoa_planted::planted!(AckBeforeFsync) {
///     unreachable!("no build but that of the simulator's `bugs` has it");
/// }
/// ```
#[cfg(not(feature = "planted"))]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {{
        const _: $crate::Bug = $crate::Bug::$bug;
        false
    }};
}

/// Whether the named bug is enabled on this thread.
#[cfg(feature = "planted")]
#[macro_export]
macro_rules! planted {
    ($bug:ident) => {
        $crate::is_on($crate::Bug::$bug)
    };
}

#[cfg(feature = "planted")]
pub use switch::{is_on, reached, set};

#[cfg(feature = "planted")]
mod switch {
    use std::cell::Cell;

    use super::Bug;

    // Each simulation runs on one thread, and several may run in parallel.
    thread_local! {
        static ON: Cell<Option<Bug>> = const { Cell::new(None) };
        static REACHED: Cell<u64> = const { Cell::new(0) };
    }

    /// Enables one bug on this thread and disables all others. `None` disables all.
    pub fn set(bug: Option<Bug>) {
        ON.set(bug);
        REACHED.set(0);
    }

    /// Whether `bug` is enabled on this thread. `planted!` expands to this call.
    pub fn is_on(bug: Bug) -> bool {
        let on = ON.get() == Some(bug);
        REACHED.set(REACHED.get() + u64::from(on));
        on
    }

    /// How often the enabled bug's condition has been evaluated since [`set`].
    pub fn reached() -> u64 {
        REACHED.get()
    }
}
