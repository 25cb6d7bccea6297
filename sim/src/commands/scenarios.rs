//! `stoa-sim scenarios`: runs the scripted scenarios.

use std::collections::BTreeMap;
use std::ops::Range;

use stoa_sim::checkers::Violation;
use stoa_sim::scenarios::{self, Scenario};

/// The maximum number of violations printed per seed.
const SHOWN: usize = 3;

/// Runs all scenarios, or the named one, with each seed, and prints a replay command for every failure. Returns whether
/// all of them passed.
///
/// # Errors
/// If there is no scenario of that name.
pub fn run_scenarios(seeds: Range<u64>, only: Option<&str>) -> std::io::Result<bool> {
    let chosen = |scenario: &&Scenario| only.is_none_or(|name| name == scenario.name);
    let chosen: Vec<&Scenario> = scenarios::ALL.iter().filter(chosen).collect();
    if chosen.is_empty() {
        let names: Vec<_> = scenarios::ALL.iter().map(|scenario| scenario.name).collect();
        return Err(std::io::Error::other(format!("there is no such scenario; there are {}", names.join(", "))));
    }
    let mut all_passed = true;
    for scenario in chosen {
        let results = seeds.clone().map(|seed| (seed, (scenario.run)(seed)));
        let failed: BTreeMap<u64, Vec<Violation>> = results.filter(|(_, violations)| !violations.is_empty()).collect();
        println!("{}: {}", scenario.name, scenario.description);
        println!("  {} seeds, {} failed {:?}", seeds.end - seeds.start, failed.len(), failed.keys());
        for (seed, violations) in &failed {
            for violation in violations.iter().take(SHOWN) {
                println!("  BROKEN in seed {seed}, {}: {}", violation.checker, violation.message);
            }
            println!("  {}", replay(scenario.name, *seed));
        }
        all_passed &= failed.is_empty();
    }
    Ok(all_passed)
}

/// The command that replays one seed of a scenario.
pub fn replay(scenario: &str, seed: u64) -> String {
    format!("replay: cargo run --release -p stoa-sim -- scenarios --only {scenario} --from {seed} --seeds 1")
}
