//! Describes every checker for the manual. The tests compare this table with the names that the simulator reports.

#![allow(clippy::unwrap_used)] // in functions that only tests call

use std::collections::BTreeSet;
use std::path::Path;

use stoa_sim::checkers::READ_CHECKERS;

pub(crate) struct Checker {
    /// The file that implements it, relative to `sim/src` and without its extension.
    pub(crate) module: &'static str,
    /// Its name in the simulator's output.
    pub(crate) name: &'static str,
    pub(crate) invariant: &'static str,
}

pub(crate) const CHECKERS: &[Checker] = &[
    Checker {
        module: "federation/model",
        name: "no read mixes generations",
        invariant: "A response has the rows of one complete generation, also in a mirror.",
    },
    Checker {
        module: "federation/model",
        name: "a value keeps its feature",
        invariant: "No value is served under another feature's name or another key.",
    },
    Checker {
        module: "federation/model",
        name: "no copy counts an event twice",
        invariant: "Restores, mirrors and moves count no event twice.",
    },
    Checker {
        module: "federation/model",
        name: "switches and moves lose no write",
        invariant: "The primary has every acknowledged write that no restore or rollback has undone.",
    },
    Checker {
        module: "federation/model",
        name: "a mirror catches up",
        invariant: "A mirror eventually has the same rows as its primary.",
    },
    Checker {
        module: "checkers/bounds",
        name: "what is bounded stays in its bounds",
        invariant: "Every bounded resource stays within its limit, in every node process and client.",
    },
    Checker {
        module: "checkers/can_stop",
        name: "a node reported as safe to stop can stop",
        invariant: "If a report says \"healthy\" or that a node can stop, every group in which the node votes has a \
                    working, mutually connected quorum without it.",
    },
    Checker {
        module: "checkers/catalog_monotonicity",
        name: "what a node has of the catalog only grows",
        invariant: "A node's catalog never regresses, and a schema version always has the same features.",
    },
    Checker {
        module: "checkers/change_stream",
        name: "changes come once and in order",
        invariant: "Each acknowledged batch is delivered at its index or falls in a reported gap. Unapplied batches \
                    are never delivered.",
    },
    Checker {
        module: "checkers/committed",
        name: "committed entries stay",
        invariant: "No log loses an entry that it knows to be committed.",
    },
    Checker {
        module: "checkers/placement_convergence",
        name: "placement converges",
        invariant: "After healing, no replica is on a lost or draining node, no move is left, and the cluster is \
                    healthy.",
    },
    Checker {
        module: "checkers/deltas",
        name: "base and deltas add up",
        invariant: "A snapshot's rows match the digest of its replica.",
    },
    Checker {
        module: "checkers/digests",
        name: "equal digests at equal positions",
        invariant: "Replicas at the same log index have the same state.",
    },
    Checker {
        module: "checkers/durable_quorum",
        name: "acknowledged is durable on a quorum",
        invariant: "A write is durable on a majority of voters when it is acknowledged.",
    },
    Checker {
        module: "checkers/election_safety",
        name: "one leader a term",
        invariant: "Each term has at most one leader.",
    },
    Checker {
        module: "checkers/torn_row",
        name: "no half row",
        invariant: "If any value of a write is visible, all its values or newer ones are.",
    },
    Checker {
        module: "checkers/invented_value",
        name: "no invented value",
        invariant: "Every value read was written to that key by a write that was not reported as failed.",
    },
    Checker {
        module: "checkers/durable_promises",
        name: "a promise is durable first",
        invariant: "Votes, appended entries and the entries of a skipped snapshot are durable before the response.",
    },
    Checker {
        module: "checkers/leader_completeness",
        name: "a leader has what was committed",
        invariant: "A new leader has every committed entry in its log or snapshot.",
    },
    Checker {
        module: "checkers/ttl",
        name: "rows live as long as their group says",
        invariant: "TTL, tombstones and sequence tie-breaking behave as specified.",
    },
    Checker {
        module: "checkers/linearizable",
        name: "strong reads are linearizable",
        invariant: "A linearizable read sees everything acknowledged or read linearizably before it started.",
    },
    Checker {
        module: "checkers/log_cleaning",
        name: "every log can be cleaned",
        invariant: "At the end, every node can delete all its old segments, and takes no torn tail for damage.",
    },
    Checker {
        module: "checkers/log_matching",
        name: "logs match",
        invariant: "Entries with the same index and term have the same content and predecessor.",
    },
    Checker {
        module: "checkers/lost_row",
        name: "no acknowledged row lost",
        invariant: "After healing, each key has its last acknowledged write or one that supersedes it.",
    },
    Checker {
        module: "checkers/newest_wins",
        name: "the newest event time wins",
        invariant: "The newest event wins, and write responses identify superseded rows correctly.",
    },
    Checker {
        module: "checkers/disk_rollback",
        name: "an old disk answers for nothing",
        invariant: "A rolled-back disk acknowledges no votes or appends.",
    },
    Checker {
        module: "checkers/quorum_intersection",
        name: "one voting majority",
        invariant: "Two leaders never hold a lease at once, and majorities of successive memberships overlap.",
    },
    Checker {
        module: "checkers/single_move",
        name: "one move of a partition at a time",
        invariant: "A partition has at most one move in progress.",
    },
    Checker {
        module: "checkers/single_vote",
        name: "one vote a term",
        invariant: "A replica votes at most once per term, even across crashes.",
    },
    Checker {
        module: "checkers/read_your_writes",
        name: "own writes are read",
        invariant: "A read at a write's position sees that write.",
    },
    Checker {
        module: "checkers/partial_rows",
        name: "absent features keep their values",
        invariant: "Each feature shows its own newest event.",
    },
    Checker {
        module: "checkers/progress",
        name: "progress goes one way",
        invariant: "purged ≤ snapshot ≤ applied ≤ committed ≤ last, and only last may decrease while a process runs.",
    },
    Checker {
        module: "checkers/purged",
        name: "what is purged is in a snapshot",
        invariant: "Purged entries are covered by a durable snapshot.",
    },
    Checker {
        module: "checkers/replica_ids",
        name: "a replica id is one replica",
        invariant: "A replica ID always refers to one node and one data directory.",
    },
    Checker {
        module: "checkers/metadata_agreement",
        name: "equal root states at equal versions",
        invariant: "Cluster metadata at the same version is identical.",
    },
    Checker {
        module: "checkers/corruption_detection",
        name: "rot in a log is found",
        invariant: "A replica with a corrupt log never starts as healthy.",
    },
    Checker {
        module: "checkers/corruption_detection",
        name: "rot in a snapshot is found",
        invariant: "A corrupt snapshot is found at startup, and corrupt rows within 1 s after the hydration delay.",
    },
    Checker {
        module: "checkers/staleness",
        name: "no staler than said",
        invariant: "Reported staleness and stale flags are correct within the configured clock drift.",
    },
    Checker {
        module: "checkers/node_removal",
        name: "a removed node stays out",
        invariant: "A removed node never returns to the map. After a restart, it stops its replicas and is not \
                    ready.",
    },
    Checker {
        module: "checkers/versions",
        name: "versions interoperate",
        invariant: "All running nodes support the cluster version and can decode their logs.",
    },
    Checker {
        module: "checkers/voter_sets",
        name: "a voter in each of three zones",
        invariant: "Every voter set spans three zones, including both halves of a joint configuration.",
    },
    Checker {
        module: "checkers/atomic_changes",
        name: "a change is whole",
        invariant: "A change to several definitions is atomic on every node.",
    },
    Checker { module: "environment/panics", name: "nothing panics", invariant: "No task panics." },
    Checker { module: "run/mod", name: "liveness", invariant: "Each phase of a run completes in time." },
    Checker {
        module: "run/mod",
        name: "clients get work done",
        invariant: "Clients complete the minimum work that the plan requires.",
    },
    Checker {
        module: "scenarios/handed_over",
        name: "a hand-over holds no write up",
        invariant: "No write takes as long as an election during a leadership transfer.",
    },
    Checker {
        module: "scenarios/slow_voter",
        name: "heavy writers wait where that helps, and nowhere else",
        invariant: "Only bulk writes are throttled, and only for a voter that is slow but making progress.",
    },
    Checker {
        module: "scenarios/harness",
        name: "a scenario can be played",
        invariant: "A scenario's scripted steps succeed.",
    },
    Checker {
        module: "workload/catalog",
        name: "the catalog is what was defined",
        invariant: "Every node's final catalog matches the submitted definitions.",
    },
    Checker {
        module: "workload/eraser",
        name: "a purge leaves no erased value",
        invariant: "After a purge, no disk holds a value that was erased.",
    },
    Checker {
        module: "workload/change_consumer",
        name: "logs are held for followers",
        invariant: "Without faults or moves, a consumer with enough retention sees no gap.",
    },
    Checker {
        module: "workload/ingester",
        name: "each event is counted once",
        invariant: "Aggregates count each event exactly once, although workers crash and overlap.",
    },
    Checker {
        module: "workload/loader",
        name: "a load says what is loaded",
        invariant: "A load reports what it wrote accurately.",
    },
    Checker { module: "workload/mod", name: "what fits is taken", invariant: "No valid request is rejected." },
    Checker {
        module: "workload/mod",
        name: "every row's outcome is told once",
        invariant: "Each row's outcome is reported exactly once.",
    },
    Checker {
        module: "workload/mod",
        name: "a call ends by its deadline",
        invariant: "A call returns by its deadline. A write has several steps and is allowed eight times the \
                    timeout, or 24 times in runs with splits and merges.",
    },
    Checker {
        module: "workload/mod",
        name: "nothing is unavailable in a calm cluster",
        invariant: "Runs without faults have no unavailability.",
    },
    Checker {
        module: "workload/permissions",
        name: "rights in force are kept to",
        invariant: "Reads are allowed or denied according to the permissions that all nodes know.",
    },
    Checker {
        module: "cluster/world",
        name: "a node goes on",
        invariant: "No process exits unless a fault explains it.",
    },
];

const SOURCE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src");

/// The source under `path`, without unit tests and the table of bugs, which only refers to checkers.
fn source(path: &Path) -> String {
    if path.is_dir() {
        let entries = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
        return entries.filter(|entry| !entry.ends_with("table.rs")).map(|entry| source(&entry)).collect();
    }
    std::fs::read_to_string(path).unwrap().split("mod tests {").next().unwrap().to_owned()
}

#[test]
fn table_lists_each_reported_name_once() {
    let source = source(Path::new(SOURCE_DIR));
    let after = |marker: &str| source.split(marker).skip(1).map(str::trim_start).collect::<Vec<_>>();
    let mut reported = BTreeSet::from(READ_CHECKERS.map(|(name, _)| name));
    for argument in [after("checker: "), after(".report(")].concat() {
        // The name is a string literal or a constant.
        let constant = argument.split(',').next().unwrap().rsplit("::").next().unwrap();
        let values =
            if argument.starts_with('"') { vec![argument] } else { after(&format!("const {constant}: &str =")) };
        reported.extend(values.iter().filter_map(|value| value.split('"').nth(1)));
    }
    // Constants are matched without their module, and one `NAME` is that of a feature group.
    reported.retain(|name| !name.contains('@'));
    for Checker { name, .. } in CHECKERS {
        assert!(reported.remove(name), "{name:?} is never reported, or is listed twice");
    }
    assert!(reported.is_empty(), "add {reported:?} to CHECKERS");
}

#[test]
fn listed_modules_exist() {
    for Checker { module, .. } in CHECKERS {
        assert!(Path::new(SOURCE_DIR).join(module).with_extension("rs").is_file(), "{module}");
    }
}
