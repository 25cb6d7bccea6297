//! The simulator with the injected bugs compiled in. `stoa-sim bugs` builds and starts it, and reads its output: one
//! line of JSON per bug.

use std::process::ExitCode;

use clap::Parser;
use stoa_sim::bugs::detect::detect;
use stoa_sim::bugs::options::BugsOptions;

/// Inject bugs and verify that the checkers catch them.
#[derive(Debug, Parser)]
#[command(name = "stoa-sim bugs", version)]
struct Bugs {
    #[command(flatten)]
    options: BugsOptions,
}

#[global_allocator]
static HEAP: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match detect(&Bugs::parse().options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("stoa-sim bugs: {error}");
            ExitCode::FAILURE
        }
    }
}
