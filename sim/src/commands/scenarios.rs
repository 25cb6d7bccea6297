//! `stoa-sim scenarios`: runs the scripted scenarios.

use std::collections::BTreeMap;
use std::ops::Range;

use stoa_sim::checkers::Broken;
use stoa_sim::scenarios::{self, Scenario};

/// The maximum number of violations printed per seed.
const SHOWN: usize = 3;

/// Runs all scenarios, or the named one, with each seed, and prints a replay command for every failure. Returns whether
/// all of them passed.
///
/// # Errors
/// If there is no scenario of that name.
pub fn play(seeds: Range<u64>, only: Option<&str>) -> std::io::Result<bool> {
    let chosen = |scenario: &&Scenario| only.is_none_or(|name| name == scenario.name);
    let chosen: Vec<&Scenario> = scenarios::ALL.iter().filter(chosen).collect();
    if chosen.is_empty() {
        let names: Vec<_> = scenarios::ALL.iter().map(|scenario| scenario.name).collect();
        return Err(std::io::Error::other(format!("there is no such scenario; there are {}", names.join(", "))));
    }
    let mut kept = true;
    for scenario in chosen {
        let played = seeds.clone().map(|seed| (seed, (scenario.play)(seed)));
        let failed: BTreeMap<u64, Vec<Broken>> = played.filter(|(_, broken)| !broken.is_empty()).collect();
        println!("{}: {}", scenario.name, scenario.what);
        println!("  {} seeds, {} failed {:?}", seeds.end - seeds.start, failed.len(), failed.keys());
        for (seed, broken) in &failed {
            for broken in broken.iter().take(SHOWN) {
                println!("  BROKEN in seed {seed}, {}: {}", broken.judge, broken.what);
            }
            println!("  {}", replay(scenario.name, *seed));
        }
        kept &= failed.is_empty();
    }
    Ok(kept)
}

/// The command that replays one seed of a scenario.
pub fn replay(scenario: &str, seed: u64) -> String {
    format!("replay: cargo run --release -p stoa-sim -- scenarios --only {scenario} --from {seed} --seeds 1")
}
