//! Counters of the optional workloads.

use std::fmt;

/// What the optional workloads did, in one run or in many.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExtraCounts {
    /// Acknowledged partial rows.
    pub partial_rows: u64,
    /// Client crashes.
    pub deaths: u64,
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
    pub loads_cut: u64,
    /// Rows that loads acknowledged.
    pub loaded_rows: u64,
    /// Acknowledged rows with a TTL.
    pub aging_rows: u64,
    /// Reads of keys with a TTL.
    pub aging_reads: u64,
    /// Reads that returned an expired row.
    pub expired_reads: u64,
    /// Permission changes.
    pub rights_changed: u64,
    /// Reads whose permission check could be verified.
    pub rights_judged: u64,
    /// Batches that the change stream consumer received.
    pub followed: u64,
    /// Gaps that the consumer was told of.
    pub gaps: u64,
    /// Completed splits.
    pub splits: u64,
    /// Completed merges.
    pub merges: u64,
    /// Splits and merges that were aborted.
    pub given_up: u64,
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
            "mortal clients" => self.deaths > 0,
            "catalog changes" => self.definitions > 0,
            "rows that expire" => self.aging_rows > 0 && self.expired_reads > 0,
            "teams" => self.rights_changed > 1 && self.rights_judged > 0,
            "a follower" => self.followed > 0,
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
        self.deaths += other.deaths;
        self.orphaned += other.orphaned;
        self.definitions += other.definitions;
        self.refused_definitions += other.refused_definitions;
        self.loads += other.loads;
        self.loads_failed += other.loads_failed;
        self.loads_cut += other.loads_cut;
        self.loaded_rows += other.loaded_rows;
        self.aging_rows += other.aging_rows;
        self.aging_reads += other.aging_reads;
        self.expired_reads += other.expired_reads;
        self.rights_changed += other.rights_changed;
        self.rights_judged += other.rights_judged;
        self.followed += other.followed;
        self.gaps += other.gaps;
        self.splits += other.splits;
        self.merges += other.merges;
        self.given_up += other.given_up;
        self.repeated_events += other.repeated_events;
        self.purges += other.purges;
    }
}

impl fmt::Display for ExtraCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partial_rows, deaths, orphaned, followed, gaps, splits, merges, given_up, .. } = self;
        let Self { definitions, refused_definitions, loads, loads_failed, loads_cut, loaded_rows, .. } = self;
        let Self { aging_rows, aging_reads, expired_reads, rights_changed, rights_judged, .. } = self;
        write!(
            f,
            "{partial_rows} partial rows; {deaths} clients died with {orphaned} rows under way; {definitions} definitions \
             taken, {refused_definitions} refused; {loaded_rows} rows loaded in {loads} runs of loads, {loads_failed} failed, \
             {loads_cut} cut; {aging_rows} rows that expire, read {aging_reads} times, {expired_reads} when they had; {rights_changed} changes of rights, {rights_judged} reads judged by them; \
             {followed} batches followed, {gaps} gaps; {splits} splits, {merges} merges, {given_up} given up; {} repeated events; {} purges",
            self.repeated_events, self.purges
        )
    }
}
