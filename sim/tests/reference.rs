//! Generates the manual's tables of checkers and injected bugs, and checks that the committed page is current.

use std::path::Path;

use stoa_sim::bugs::table::BUGS;

use crate::checker_table::{CHECKERS, Checker};

const PAGE: &str = "docs/internals/simulation-checkers.md";
const UPDATE: &str = "STOA_UPDATE_DOCS=1 cargo test --workspace --tests reference::";

fn tables() -> String {
    let mut page = String::from("\n## Invariant checkers\n\n| Module | Reported as | Invariant |\n|---|---|---|\n");
    for Checker { module, name, invariant } in CHECKERS {
        page += &format!("| `{module}` | {name} | {invariant} |\n");
    }
    page += "\n## Injected bugs\n\n| Bug | Effect | Caught by |\n|---|---|---|\n";
    for bug in BUGS {
        let checker = CHECKERS.iter().find(|checker| checker.name == bug.checker);
        let checker = checker.unwrap_or_else(|| panic!("{} names the unknown checker {:?}", bug.name, bug.checker));
        page += &format!("| `{}` | {} | `{}` |\n", bug.name, bug.description, checker.module);
    }
    page
}

#[test]
fn checker_reference_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    let current = std::fs::read_to_string(&path).unwrap();
    let (introduction, _) = current.split_once("<!-- Generated").unwrap();
    let expected = format!("{introduction}<!-- Generated below this line: {UPDATE} -->\n{}", tables());
    if std::env::var_os("STOA_UPDATE_DOCS").is_some() {
        std::fs::write(path, expected).unwrap();
    } else {
        assert!(current == expected, "{PAGE} is out of date; run `{UPDATE}`");
    }
}
