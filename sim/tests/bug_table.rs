//! The table of injected bugs matches the source.

use std::path::{Path, PathBuf};

use stoa_sim::bugs::table::BUGS;

const CRATES: &[&str] = &[
    "protocol",
    "env",
    "store",
    "metadata/catalog",
    "metadata/cluster",
    "raft",
    "client",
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

/// Every `planted!(Name)` in the product, with the file it stands in.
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
    // A bug may be there twice, for two judges; its line is not.
    lines.dedup();
    assert_eq!(lines, planted());
}
