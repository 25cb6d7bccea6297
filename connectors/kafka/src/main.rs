//! The program behind `stoa ingest`, `stoa source dead-letters` and `stoa source replay`.
//!
//! Workers keep no durable state: checkpoints are stored in the cluster, and the Kafka consumer group only divides the
//! partitions. Start reading at `worker.rs` and `reader.rs`; `docs/internals/ingestion.md` explains the design.

mod batches;
mod bootstrap;
mod capture;
mod checkpoints;
mod checks;
mod cluster;
mod compaction;
mod dead_letters;
mod dry_run;
mod export;
mod guard;
mod job;
mod kafka;
mod letter_index;
mod login;
mod memory;
mod monitor;
mod offsets;
mod pending;
mod progress;
mod properties;
mod reader;
mod replay;
mod round;
mod run;
mod scan;
mod schema_history;
mod sink;
mod source;
mod start_check;
mod worker;

use std::io::Write;
use std::process::ExitCode;

use stoa_features as _;
use stoa_protocol::escape;

use crate::cluster::Cluster;
use crate::job::{Command, Job};
use crate::kafka::Kafka;

#[global_allocator]
static HEAP: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if std::env::args_os().nth(1).is_some_and(|argument| argument == "--version") {
        _ = print(&format!("stoa-ingest {}", env!("CARGO_PKG_VERSION")));
        return ExitCode::SUCCESS;
    }
    let job = Job::from_env();
    let is_worker = job.as_ref().is_ok_and(|job| matches!(job.command, Command::Run { .. }));
    let filter = if is_worker { "warn,stoa_ingest=info" } else { "warn" };
    let is_closed_pipe = |error: &std::io::Error| error.kind() == std::io::ErrorKind::BrokenPipe;
    stoa_log::run(stoa_log::Style::Worker, filter, || match run(job?) {
        Err(error) if error.downcast_ref().is_some_and(is_closed_pipe) => Ok(0),
        outcome => outcome,
    })
}

fn run(job: Job) -> anyhow::Result<u8> {
    let kafka = Kafka::new(&job.kafka)?;
    // Decoding runs on the sources' own threads and needs most of the cores.
    let threads = std::thread::available_parallelism().map_or(1, usize::from).div_ceil(4);
    // Never dropped: at exit, a thread may still be closing its consumer.
    let runtime =
        Box::leak(Box::new(tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?));
    let connect = || Cluster::connect(runtime.handle(), &job.cluster);
    match &job.command {
        Command::Run { sources, name } => worker::run(runtime.handle(), &job.cluster, kafka, sources, name.clone()),
        Command::DryRun { sources } => dry_run::run(&connect()?, &kafka, sources),
        Command::DeadLetters { source, json } => replay::list(&connect()?.for_source(source)?, &kafka, source, *json),
        Command::Rebuild { group } => export::run(&connect()?.for_source(group)?, &kafka),
        Command::Replay { source } => {
            replay::replay(&connect()?.for_source(source)?, &kafka, source, replay::Truncates::Report)
        }
        Command::ReplayWithTruncates { source } => {
            replay::replay(&connect()?.for_source(source)?, &kafka, source, replay::Truncates::Apply)
        }
    }
}

/// Prints a line of a command's result. It is escaped, because it may quote a record.
fn print(line: &str) -> std::io::Result<()> {
    writeln!(std::io::stdout().lock(), "{}", escape::line(line))
}
