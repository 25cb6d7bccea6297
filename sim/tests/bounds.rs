//! A run reports the high-water mark of every resource that production code bounds.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use stoa_client::READS_MAX;
use stoa_env::task::spawn_unwatched;
use stoa_sim::cluster::world::World;
use stoa_sim::plan::{Moves, Plan, Workloads};
use stoa_sim::run::{RunHooks, run};

const CRATES: [&str; 8] =
    ["protocol", "env", "store", "raft", "client", "connectors/load", "server/node", "server/runtime"];
/// The simulator has a network and disks of its own, and Prometheus gauges are not bounds.
const OUTSIDE: [&str; 3] = ["transport: ", "disk: ", "stoa_"];
/// The source text that precedes the name of a bounded resource where it is registered.
const MARKS: [&str; 2] = ["gauge(", "BoundStats { name: "];

fn sources(dir: &Path, out: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("the sources are here").map(|entry| entry.expect("and are read").path())
    {
        match entry.is_dir() {
            true => sources(&entry, out),
            false => out.push(entry),
        }
    }
}

/// The names of all bounded resources in production code, except in the parts that the simulator replaces.
fn registered() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace");
    let mut files = Vec::new();
    CRATES.iter().for_each(|name| sources(&root.join(name).join("src"), &mut files));
    let mut names = BTreeSet::new();
    for text in files.iter().filter_map(|file| std::fs::read_to_string(file).ok()) {
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for mark in MARKS {
            let behind = product.split(mark).skip(1).filter_map(|rest| rest.trim_start().strip_prefix('"'));
            names.extend(behind.filter_map(|rest| rest.split('"').next()).map(str::to_owned));
        }
    }
    names.retain(|name| !OUTSIDE.iter().any(|outside| name.starts_with(outside)));
    names
}

#[test]
fn a_run_reports_a_high_water_mark_for_every_bounded_resource() {
    let names = registered();
    assert!(names.contains("proposals of a group") && names.contains("log: groups"), "names are found: {names:?}");
    let plan = Plan {
        moves: Moves::Between,
        nodes: 6,
        work: Workloads {
            aggregates: false,
            erasures: false,
            partial_per_million: 300_000,
            mortal: true,
            definitions: true,
            loads: true,
            aging: true,
            teams: true,
            follower: true,
            repartitions: true,
        },
        ..Plan::fault_free(1, 2, Duration::from_secs(8))
    };
    let outcome = run(plan, None, &RunHooks::default()).expect("a run without a trace file needs nothing");
    assert_eq!(outcome.violations, []);
    let table: BTreeSet<String> = outcome.high_water.table().map(|(name, ..)| name.to_owned()).collect();
    assert_eq!(table, names);
}

/// Starts a replacement client that exceeds a bound and disappears before it can be sampled.
fn client_that_exceeds_a_bound(world: &mut World) {
    let client_factory = world.client_factory();
    spawn_unwatched(async move {
        tokio::time::sleep(Duration::from_secs(4)).await;
        let client = client_factory.client(1, 7).await.expect("the cluster has been formed");
        drop(client.bounds_registry().node_gauge("client: reads under way", READS_MAX).track(READS_MAX + 1));
    });
}

#[test]
fn the_bounds_of_a_short_lived_replacement_client_are_checked() {
    let hooks = RunHooks { world: client_that_exceeds_a_bound, ..RunHooks::default() };
    let outcome = run(Plan::fault_free(1, 1, Duration::from_secs(6)), None, &hooks).expect("as above");
    let reported: Vec<_> =
        outcome.violations.iter().map(|violation| (violation.checker, violation.message.as_str())).collect();
    let wanted = "client 1 life 7: client: reads under way: 16385 of at most 16384";
    assert_eq!(reported, [("what is bounded stays in its bounds", wanted)]);
}
