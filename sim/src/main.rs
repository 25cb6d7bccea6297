//! The command line of the simulator. Every failure prints its seed and the command that replays it.

mod commands;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use commands::federation::federation;
use commands::meta::meta;
use commands::minimise::minimise;
use commands::options::Overrides;
use commands::report::{print_violations, summary};
use commands::scenarios::run_scenarios;
use commands::sweep::{Format, sweep};
use stoa_sim::bugs::control::bugs;
use stoa_sim::bugs::options::BugsOptions;
use stoa_sim::run::{RunHooks, run};

/// Deterministic, single-threaded simulation of a whole cluster.
#[derive(Debug, Parser)]
#[command(name = "stoa-sim", version)]
struct Sim {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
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
    let result = match Sim::parse().command {
        Command::Run { seed, trace, overrides } => run_seed(seed, trace.as_deref(), &overrides),
        Command::Meta { seeds, from } => meta(from..from.saturating_add(seeds)),
        Command::Sweep { count, from, list, json } => {
            let seeds = if list.is_empty() { (from..from.saturating_add(count)).collect() } else { list };
            sweep(&seeds, if json { Format::Json } else { Format::Text })
        }
        Command::Minimise { seed, overrides } => minimise(seed, overrides),
        Command::Scenarios { seeds, from, only } => run_scenarios(from..from.saturating_add(seeds), only.as_deref()),
        Command::Federation { seeds, from, trace } => federation(from..from.saturating_add(seeds), trace.as_deref()),
        Command::Bugs(options) => bugs(&options),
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

fn run_seed(seed: u64, trace: Option<&Path>, overrides: &Overrides) -> std::io::Result<bool> {
    let plan = overrides.plan(seed)?;
    println!("{plan}");
    let outcome = run(plan, trace, &RunHooks::default())?;
    println!("{}", summary(&outcome));
    print_violations(&outcome, overrides);
    Ok(outcome.violations.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use commands::report::replay as replay_run;
    use commands::scenarios::replay as replay_scenario;

    fn parsed(printed: &str) -> Command {
        let args =
            printed.strip_prefix("replay: cargo run --release -p stoa-sim -- ").expect("one command after a word");
        Sim::try_parse_from(std::iter::once("stoa-sim").chain(args.split(' '))).expect("it is understood").command
    }

    #[test]
    fn printed_replay_commands_parse_back_to_the_same_run() {
        let overrides = Overrides { clients: Some(2), no_moves: true, ..Overrides::default() };
        assert!(matches!(parsed(&replay_run(7, &overrides)),
            Command::Run { seed: 7, overrides: again, trace: Some(_) } if again == overrides));
        assert!(matches!(parsed(&replay_scenario("held_leader", 9)),
            Command::Scenarios { seeds: 1, from: 9, only: Some(name) } if name == "held_leader"));
    }
}
