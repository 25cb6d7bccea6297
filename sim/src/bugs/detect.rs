//! Runs the injected bugs and records which checkers report them. Each result is printed as a line of JSON for
//! `stoa-sim bugs`, which does the control runs and prints the table.

use std::collections::BTreeMap;

use super::InjectedBug;
use super::control::{run_case, test_case};
use super::options::BugsOptions;
use super::report::{BugResult, SeedViolation};
use super::table::BUGS;
use crate::checkers::Violation;

/// Tests all bugs, or only the one that `options` names.
///
/// # Errors
/// If no bug has the given name, or a runtime cannot be created.
pub fn detect(options: &BugsOptions) -> std::io::Result<()> {
    // Some bugs make production code panic. Panics are recorded as violations, and printing them would bury the table.
    std::panic::set_hook(Box::new(|_| {}));
    let is_selected = |bug: &&InjectedBug| options.only.as_ref().is_none_or(|name| name == bug.name);
    let bugs: Vec<&InjectedBug> = BUGS.iter().filter(is_selected).collect();
    if bugs.is_empty() {
        let names: Vec<_> = BUGS.iter().map(|bug| bug.name).collect();
        return Err(std::io::Error::other(format!("there is no such bug; there are {}", names.join(", "))));
    }
    for bug in bugs {
        println!("{}", detect_one(bug, options)?.to_line());
    }
    Ok(())
}

fn detect_one<'a>(bug: &'a InjectedBug, options: &BugsOptions) -> std::io::Result<BugResult<'a>> {
    let mut result = BugResult::new(bug, options.from);
    for nth in 0..options.seeds {
        if result.seeds_needed.is_some() && (options.quick || nth >= options.rate) {
            break;
        }
        let seed = options.from + nth;
        result.seeds += 1;
        let code_bug = bug.switch.code_bug();
        stoa_planted::set(code_bug);
        let violations = run_case(bug.switch.world(true), || test_case(bug, seed));
        result.reached += u64::from(code_bug.is_none() || stoa_planted::reached() > 0);
        stoa_planted::set(None);
        let violations = violations?;
        if violations.iter().any(|violation| violation.checker == bug.checker) {
            result.caught += 1;
            result.seeds_needed.get_or_insert(result.seeds);
        } else {
            let by_checker: BTreeMap<&str, &Violation> =
                violations.iter().map(|violation| (violation.checker, violation)).collect();
            result.others.extend(by_checker.into_values().map(|violation| SeedViolation::new(seed, violation)));
        }
    }
    Ok(result)
}
