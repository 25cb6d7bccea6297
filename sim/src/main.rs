//! The command line of the simulator. Every failure prints its seed and the command that replays it.

mod commands;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use commands::federation::federation;
use commands::meta::meta;
use commands::minimise::minimise;
use commands::options::Overrides;
use commands::report::{summary, tell_broken};
use commands::scenarios::play;
use commands::sweep::{Form, sweep};
use stoa_sim::bugs::control::bugs;
use stoa_sim::bugs::options::BugsOptions;
use stoa_sim::run::{Planted, run};

/// Deterministic, single-threaded simulation of a whole cluster.
#[derive(Debug, Parser)]
#[command(name = "stoa-sim", version)]
struct Sim {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Runs one seed.
    Run {
        /// The seed.
        seed: u64,
        /// Writes every event to this file.
        #[arg(long)]
        trace: Option<PathBuf>,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Runs seeds twice each, in two processes, and compares every event.
    Meta {
        /// Number of seeds.
        #[arg(long, default_value_t = 3)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        from: u64,
    },
    /// Runs seeds sequentially.
    Sweep {
        /// Number of seeds.
        #[arg(long, alias = "seeds", default_value_t = 20)]
        count: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Runs only these seeds (comma-separated).
        #[arg(long, value_delimiter = ',', conflicts_with_all = ["count", "from"])]
        list: Vec<u64>,
        /// Prints one JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Shrinks the plan of a failing seed while the same invariant checker still reports it.
    Minimise {
        /// The seed.
        seed: u64,
        #[command(flatten)]
        overrides: Overrides,
    },
    /// Runs the scripted scenarios.
    Scenarios {
        /// Number of seeds per scenario.
        #[arg(long, default_value_t = 30)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Runs only the scenario with this name.
        #[arg(long)]
        only: Option<String>,
    },
    /// Runs two federated clusters with mirrors, moves, restores and rollbacks.
    Federation {
        /// Number of seeds.
        #[arg(long, default_value_t = 20)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Writes every event of the last seed to this file.
        #[arg(long)]
        trace: Option<PathBuf>,
    },
    /// Builds a binary with injected bugs and verifies that the invariant checkers report them.
    Bugs(BugsOptions),
}

#[global_allocator]
static HEAP: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let result = match Sim::parse().what {
        What::Run { seed, trace, overrides } => one(seed, trace.as_deref(), &overrides),
        What::Meta { seeds, from } => meta(from..from.saturating_add(seeds)),
        What::Sweep { count, from, list, json } => {
            let seeds = if list.is_empty() { (from..from.saturating_add(count)).collect() } else { list };
            sweep(&seeds, if json { Form::Json } else { Form::Text })
        }
        What::Minimise { seed, overrides } => minimise(seed, overrides),
        What::Scenarios { seeds, from, only } => play(from..from.saturating_add(seeds), only.as_deref()),
        What::Federation { seeds, from, trace } => federation(from..from.saturating_add(seeds), trace.as_deref()),
        What::Bugs(options) => bugs(&options),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("stoa-sim: {error}");
            ExitCode::FAILURE
        }
    }
}

fn one(seed: u64, trace: Option<&Path>, overrides: &Overrides) -> std::io::Result<bool> {
    let plan = overrides.plan(seed)?;
    println!("{plan}");
    let outcome = run(plan, trace, &Planted::default())?;
    println!("{}", summary(&outcome));
    tell_broken(&outcome, overrides);
    Ok(outcome.broken.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use commands::report::replay as replay_run;
    use commands::scenarios::replay as replay_scenario;

    fn parsed(told: &str) -> What {
        let words = told.strip_prefix("replay: cargo run --release -p stoa-sim -- ").expect("one command after a word");
        Sim::try_parse_from(std::iter::once("stoa-sim").chain(words.split(' '))).expect("it is understood").what
    }

    #[test]
    fn the_command_that_is_told_of_what_failed_plays_it_again() {
        let overrides = Overrides { clients: Some(2), no_moves: true, ..Overrides::default() };
        assert!(matches!(parsed(&replay_run(7, &overrides)),
            What::Run { seed: 7, overrides: again, trace: Some(_) } if again == overrides));
        assert!(matches!(parsed(&replay_scenario("held_leader", 9)),
            What::Scenarios { seeds: 1, from: 9, only: Some(name) } if name == "held_leader"));
    }
}
