//! Control runs: the seeds that were run with a bug are repeated in the binary that has no bugs. They must pass,
//! because a violation that also occurs without the bug proves nothing.

use std::io::{BufRead, BufReader};
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::options::{BugsOptions, build_and_start};
use super::report::{Hunted, Report, Told};
use super::{PlantedBug, Way};
use crate::checkers::Broken;
use crate::cluster::world::World;
use crate::plan::Plan;
use crate::run::{Planted, run};

/// The simulation that one seed runs for a bug.
pub enum Shaped {
    /// A randomized plan, adjusted for the bug.
    Plan(Box<Plan>),
    /// A scenario and its seed.
    Scenario(fn(u64) -> Vec<Broken>, u64),
}

/// Builds the simulation that `seed` runs for `bug`.
pub fn shaped(bug: &PlantedBug, seed: u64) -> Shaped {
    match &bug.way {
        Way::Swarm { shape, .. } => {
            let mut plan = Plan::draw(seed);
            shape(&mut plan);
            Shaped::Plan(Box::new(plan))
        }
        Way::Scenario(scenario) => Shaped::Scenario(*scenario, seed),
    }
}

/// Runs a test case and returns its violations. A panic of the run itself counts as one.
///
/// # Errors
/// If the runtime cannot be created.
pub fn live(world: fn(&mut World), shaped: impl FnOnce() -> Shaped) -> std::io::Result<Vec<Broken>> {
    let planted = Planted { world, ..Planted::default() };
    let lived = catch_unwind(AssertUnwindSafe(|| match shaped() {
        Shaped::Plan(plan) => Ok(run(*plan, None, &planted)?.broken),
        Shaped::Scenario(scenario, seed) => Ok(scenario(seed)),
    }));
    lived.unwrap_or_else(|_| Ok(vec![Broken { judge: "nothing panics", what: "the run itself".into() }]))
}

/// Tests the bugs in the binary that contains them, repeats the same seeds without them, and prints the results.
/// Returns whether every bug was caught and every control run passed.
///
/// # Errors
/// If the other binary cannot be built or fails, or a runtime cannot be created.
pub fn bugs(options: &BugsOptions) -> std::io::Result<bool> {
    let mut hunter = build_and_start(options)?;
    let lines = BufReader::new(hunter.stdout.take().expect("it was asked for"));
    let mut report = Report::new(options.json);
    for line in lines.lines() {
        let mut hunted = Hunted::from_line(&line?).map_err(std::io::Error::other)?;
        let bug = hunted.bug;
        for seed in hunted.from..hunted.from + hunted.seeds {
            let broken = live(bug.switch.world(false), || shaped(bug, seed))?;
            hunted.clean.extend(broken.iter().map(|broken| Told::new(seed, broken)));
        }
        report.add(hunted);
    }
    let status = hunter.wait()?;
    if !status.success() {
        return Err(std::io::Error::other(format!("the program with the bugs ended with {status}")));
    }
    Ok(report.end())
}
