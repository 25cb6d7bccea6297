//! Counters of the optional workloads.

use std::fmt;

/// What the optional workloads did, in one run or in many.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExtraCounts {
    /// Acknowledged partial rows.
    pub partial_rows: u64,
    /// Client crashes.
    pub client_crashes: u64,
    /// Rows whose outcome was unknown when their client crashed.
    pub orphaned: u64,
    /// Accepted requests that added or changed a definition.
    pub definitions: u64,
    /// Rejected definition requests.
    pub refused_definitions: u64,
    /// Load attempts.
    pub loads: u64,
    /// Load attempts that reported a failure.
    pub loads_failed: u64,
    /// Load attempts that were interrupted.
    pub loads_interrupted: u64,
    /// Rows that loads acknowledged.
    pub loaded_rows: u64,
    /// Acknowledged rows with a TTL.
    pub ttl_rows: u64,
    /// Reads of keys with a TTL.
    pub ttl_reads: u64,
    /// Reads that returned an expired row.
    pub expired_reads: u64,
    /// Permission changes.
    pub permission_changes: u64,
    /// Reads whose permission check could be verified.
    pub permission_checks: u64,
    /// Batches that the change stream consumer received.
    pub consumed_batches: u64,
    /// Gaps that the consumer was told of.
    pub gaps: u64,
    /// Completed splits.
    pub splits: u64,
    /// Completed merges.
    pub merges: u64,
    /// Splits and merges that were aborted.
    pub aborted_repartitions: u64,
    /// Events that aggregates skipped because they had counted them.
    pub repeated_events: u64,
    /// Purges that finished.
    pub purges: u64,
}

impl ExtraCounts {
    /// Whether the workload with this description from `Workloads::kinds` did any work.
    pub fn did(&self, work: &str) -> bool {
        match work {
            "partial rows" => self.partial_rows > 0,
            "mortal clients" => self.client_crashes > 0,
            "catalog changes" => self.definitions > 0,
            "rows that expire" => self.ttl_rows > 0 && self.expired_reads > 0,
            "teams" => self.permission_changes > 1 && self.permission_checks > 0,
            "a follower" => self.consumed_batches > 0,
            "splits and merges" => self.splits + self.merges > 0,
            "aggregates" => self.repeated_events > 0,
            "erasures" => self.purges > 0,
            _ => self.loaded_rows > 0,
        }
    }
}

impl std::ops::AddAssign for ExtraCounts {
    fn add_assign(&mut self, other: Self) {
        self.partial_rows += other.partial_rows;
        self.client_crashes += other.client_crashes;
        self.orphaned += other.orphaned;
        self.definitions += other.definitions;
        self.refused_definitions += other.refused_definitions;
        self.loads += other.loads;
        self.loads_failed += other.loads_failed;
        self.loads_interrupted += other.loads_interrupted;
        self.loaded_rows += other.loaded_rows;
        self.ttl_rows += other.ttl_rows;
        self.ttl_reads += other.ttl_reads;
        self.expired_reads += other.expired_reads;
        self.permission_changes += other.permission_changes;
        self.permission_checks += other.permission_checks;
        self.consumed_batches += other.consumed_batches;
        self.gaps += other.gaps;
        self.splits += other.splits;
        self.merges += other.merges;
        self.aborted_repartitions += other.aborted_repartitions;
        self.repeated_events += other.repeated_events;
        self.purges += other.purges;
    }
}

impl fmt::Display for ExtraCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            partial_rows,
            client_crashes,
            orphaned,
            consumed_batches,
            gaps,
            splits,
            merges,
            aborted_repartitions,
            ..
        } = self;
        let Self { definitions, refused_definitions, loads, loads_failed, loads_interrupted, loaded_rows, .. } = self;
        let Self { ttl_rows, ttl_reads, expired_reads, permission_changes, permission_checks, .. } = self;
        write!(
            f,
            "{partial_rows} partial rows; {client_crashes} client crashes with {orphaned} rows in flight; \
             {definitions} definitions accepted, {refused_definitions} rejected; {loaded_rows} rows loaded in {loads} \
             attempts, {loads_failed} failed, {loads_interrupted} interrupted; {ttl_rows} rows with a TTL, read \
             {ttl_reads} times, {expired_reads} after expiry; {permission_changes} permission changes, \
             {permission_checks} reads checked against them; {consumed_batches} batches consumed, {gaps} gaps; \
             {splits} splits, {merges} merges, {aborted_repartitions} aborted; {} repeated events; {} purges",
            self.repeated_events, self.purges
        )
    }
}
