//! The table of injected bugs, and the report on them.

#![allow(clippy::unwrap_used)] // in functions that only tests call

use std::path::{Path, PathBuf};

use clap::Parser;
use stoa_sim::bugs::options::BugsOptions;
use stoa_sim::bugs::report::{Hunted, Told};
use stoa_sim::bugs::table::BUGS;
use stoa_sim::checkers::Broken;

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
    "node",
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
fn planted() -> Vec<(String, String)> {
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
fn each_line_of_the_table_is_one_line_of_the_product_and_the_other_way_round() {
    let mut lines = Vec::new();
    for (bug, line) in BUGS.iter().filter_map(|bug| Some((bug, bug.switch.line()?))) {
        assert!(bug.name.starts_with(&format!("{line:?}")), "{}", bug.name);
        lines.push((format!("{line:?}"), bug.place.to_owned()));
    }
    lines.sort();
    // One condition can be listed twice, for two checkers.
    lines.dedup();
    assert_eq!(lines, planted());
}

#[derive(Parser)]
struct Asked {
    #[command(flatten)]
    options: BugsOptions,
}

fn replayed(hunted: &Hunted<'_>) -> Option<(String, u64, u64)> {
    let command = hunted.replay()?;
    let words = command.strip_prefix("cargo run --release -p stoa-sim -- ").expect("as all others are told");
    let BugsOptions { only, from, seeds, .. } = Asked::try_parse_from(words.split(' ')).expect("it is one").options;
    Some((only.expect("one bug is named"), from, seeds))
}

#[test]
fn a_bug_that_is_not_caught_or_not_needed_comes_with_the_command_that_shows_it_again() {
    let name = BUGS[0].name.to_owned();
    let mut hunted = Hunted { seeds: 40, ..Hunted::new(&BUGS[0], 3) };
    assert_eq!(replayed(&hunted), Some((name.clone(), 3, 40)), "it was not caught");
    hunted.needed = Some(2);
    assert_eq!(replayed(&hunted), None);
    hunted.clean.push(Told::new(17, &Broken { judge: "any", what: "thing".into() }));
    assert_eq!(replayed(&hunted), Some((name, 17, 1)), "it was not needed");
}

#[test]
fn what_one_program_tells_the_other_is_what_was_seen() {
    let others = vec![Told { seed: 4, judge: "any".into(), what: "a\nthing".into() }];
    let hunted = Hunted { seeds: 9, reached: 8, caught: 7, needed: Some(2), others, ..Hunted::new(&BUGS[1], 3) };
    let line = hunted.to_line();
    assert!(!line.contains('\n'));
    let again = Hunted::from_line(&line).unwrap();
    assert_eq!((again.bug.name, again.from, again.to_line()), (BUGS[1].name, 3, line));
    assert!(Hunted::from_line("{\"name\": \"NoSuchBug\"}").is_err());
    assert!(Hunted::from_line("thread main panicked").is_err());
}
