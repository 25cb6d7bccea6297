//! The table of injected bugs, and the report on them.

#![allow(clippy::unwrap_used)] // in functions that only tests call

use std::path::{Path, PathBuf};

use clap::Parser;
use stoa_sim::bugs::options::BugsOptions;
use stoa_sim::bugs::report::{BugResult, SeedViolation};
use stoa_sim::bugs::table::BUGS;
use stoa_sim::checkers::Violation;

const CRATES: &[&str] = &[
    "protocol",
    "env",
    "store",
    "metadata/catalog",
    "metadata/cluster",
    "raft",
    "client",
    "connectors/federation",
    "connectors/load",
    "server/node",
    "server/runtime",
];

fn sources(dir: &Path, out: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        match entry.is_dir() {
            true => sources(&entry, out),
            false => out.push(entry),
        }
    }
}

/// Every `planted!(Name)` in production code, with its file.
fn injected_conditions() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut files = Vec::new();
    CRATES.iter().for_each(|name| sources(&root.join(name).join("src"), &mut files));
    let mut found = Vec::new();
    for file in files {
        let name = file.strip_prefix(root).unwrap().display().to_string();
        for part in std::fs::read_to_string(&file).unwrap().split("planted!(").skip(1) {
            found.push((part.split(')').next().unwrap().to_owned(), name.clone()));
        }
    }
    found.sort();
    found
}

#[test]
fn the_table_matches_the_conditions_in_production_code() {
    let mut lines = Vec::new();
    for (bug, line) in BUGS.iter().filter_map(|bug| Some((bug, bug.switch.code_bug()?))) {
        assert!(bug.name.starts_with(&format!("{line:?}")), "{}", bug.name);
        lines.push((format!("{line:?}"), bug.place.to_owned()));
    }
    lines.sort();
    // One condition can be listed twice, for two checkers.
    lines.dedup();
    assert_eq!(lines, injected_conditions());
}

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    options: BugsOptions,
}

fn replayed(result: &BugResult<'_>) -> Option<(String, u64, u64)> {
    let command = result.replay()?;
    let args = command.strip_prefix("cargo run --release -p stoa-sim -- ").expect("as all others are told");
    let BugsOptions { only, from, seeds, .. } = Arguments::try_parse_from(args.split(' ')).expect("it is one").options;
    Some((only.expect("one bug is named"), from, seeds))
}

#[test]
fn a_missed_bug_or_failed_control_run_has_a_replay_command() {
    let name = BUGS[0].name.to_owned();
    let mut result = BugResult { seeds: 40, ..BugResult::new(&BUGS[0], 3) };
    assert_eq!(replayed(&result), Some((name.clone(), 3, 40)), "it was not caught");
    result.seeds_needed = Some(2);
    assert_eq!(replayed(&result), None);
    result.control_violations.push(SeedViolation::new(17, &Violation { checker: "any", message: "thing".into() }));
    assert_eq!(replayed(&result), Some((name, 17, 1)), "it was not needed");
}

#[test]
fn a_bug_result_survives_encoding_as_a_line() {
    let others = vec![SeedViolation { seed: 4, checker: "any".into(), message: "a\nthing".into() }];
    let result =
        BugResult { seeds: 9, reached: 8, caught: 7, seeds_needed: Some(2), others, ..BugResult::new(&BUGS[1], 3) };
    let line = result.to_line();
    assert!(!line.contains('\n'));
    let again = BugResult::from_line(&line).unwrap();
    assert_eq!((again.bug.name, again.from, again.to_line()), (BUGS[1].name, 3, line));
    assert!(BugResult::from_line("{\"name\": \"NoSuchBug\"}").is_err());
    assert!(BugResult::from_line("thread main panicked").is_err());
}
