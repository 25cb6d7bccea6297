//! Control runs: the seeds that were run with a bug are repeated in the binary that has no bugs. They must pass,
//! because a violation that also occurs without the bug proves nothing.

use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::options::{BugsOptions, build_and_start};
use super::report::{BugResult, Report, SeedViolation};
use super::{InjectedBug, Trigger};
use crate::checkers::Violation;
use crate::cluster::world::World;
use crate::plan::Plan;
use crate::run::{RunHooks, run};

/// The simulation that one seed runs for a bug.
pub enum TestCase {
    /// A randomized plan, adjusted for the bug.
    Plan(Box<Plan>),
    /// A scenario and its seed.
    Scenario(fn(u64) -> Vec<Violation>, u64),
}

/// Builds the simulation that `seed` runs for `bug`.
pub fn test_case(bug: &InjectedBug, seed: u64) -> TestCase {
    match &bug.trigger {
        Trigger::RandomPlan { adjust, .. } => {
            let mut plan = Plan::draw(seed);
            adjust(&mut plan);
            TestCase::Plan(Box::new(plan))
        }
        Trigger::Scenario(scenario) => TestCase::Scenario(*scenario, seed),
    }
}

/// Runs a test case and returns its violations. A panic of the run itself counts as one.
///
/// # Errors
/// If the runtime cannot be created.
pub fn run_case(world: fn(&mut World), test_case: impl FnOnce() -> TestCase) -> std::io::Result<Vec<Violation>> {
    let hooks = RunHooks { world, ..RunHooks::default() };
    let result = catch_unwind(AssertUnwindSafe(|| match test_case() {
        TestCase::Plan(plan) => Ok(run(*plan, None, &hooks)?.violations),
        TestCase::Scenario(scenario, seed) => Ok(scenario(seed)),
    }));
    result.unwrap_or_else(|_| Ok(vec![Violation { checker: "nothing panics", message: "the run itself".into() }]))
}

/// Tests the bugs in the binary that contains them, repeats the same seeds without them, and prints the results.
/// Returns whether every bug was caught and every control run passed.
///
/// # Errors
/// If the other binary cannot be built or fails, or a runtime cannot be created.
pub fn bugs(options: &BugsOptions) -> std::io::Result<bool> {
    let mut child = build_and_start(options)?;
    let lines = BufReader::new(child.stdout.take().expect("it was asked for"));
    let mut report = Report::new(options.json);
    for line in lines.lines() {
        let mut result = BugResult::from_line(&line?).map_err(std::io::Error::other)?;
        let bug = result.bug;
        for seed in result.from..result.from + result.seeds {
            let violations = run_case(bug.switch.world(false), || test_case(bug, seed))?;
            result.control_violations.extend(violations.iter().map(|violation| SeedViolation::new(seed, violation)));
        }
        report.add(result);
    }
    let status = child.wait()?;
    if !status.success() {
        return Err(std::io::Error::other(format!("the program with the bugs ended with {status}")));
    }
    Ok(report.end())
}
