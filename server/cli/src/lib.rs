//! The `stoa` command line. Commands parse arguments, call the client and the connectors, and print the results.
//! Running a node, and the operations shared with the REST API, are in `stoa-runtime`.
//!
//! Start at `Command` below. Each subcommand has one file, and the doc comments of its arguments are its help text.
//!
//! | Module | Commands |
//! |---|---|
//! | `local` | `dev`, `demo` |
//! | `definitions` | `infer`, `plan`, `apply`, `drop`, `import`, `export` |
//! | `catalog` | `list`, `search`, `describe`, `lineage`, `statistics`, `health` |
//! | `rows` | `get`, `load`, `loads`, `dump`, `delete` |
//! | `kafka` | `ingest`, `source` |
//! | `offline` | `archive`, `history`, `training-set`, `compare` |
//! | `access` | `key`, `certificate`, `audit`, `forget` |
//! | `cluster` | `init`, `status`, `node`, `capacity`, `quotas`, `placement`, `partition`, `replica`, `clock` |
//! | `federation` | `federation` |
//! | `recovery` | `backup`, `restore`, `rollback`, `rebuild`, `recover` |
//! | `common` | Helpers that the commands share |

mod access;
mod catalog;
mod cluster;
mod common;
mod completions;
mod definitions;
mod failure;
mod federation;
mod help;
mod kafka;
mod local;
mod offline;
mod recovery;
#[cfg(test)]
mod reference;
mod rows;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

pub use stoa_runtime::cli::Heap;
use stoa_runtime::cli::{LOG_FILTER, begin_in_small_pages, keep_code_in_memory, logged_above};

use crate::access::{audit, certificate, forget, key};
use crate::catalog::{describe, health, lineage, list, search, statistics};
use crate::cluster::{capacity, clock, init, node, partition, placement, quotas, replica, status};
use crate::common::{block_on, options};
use crate::definitions::{apply, drop, export, import, infer, plan};
use crate::kafka::{ingest, source};
pub use crate::local::demo::DemoCommand;
use crate::local::dev::DevCommand;
use crate::offline::{archive, compare, history, training_set};
use crate::recovery::{backup, rebuild, recover, restore, rollback};
use crate::rows::{delete, dump, get, load, loads};

/// The log filter of `stoa dev`. The usual logs of three nodes in one terminal would bury its instructions.
const DEV_LOG_FILTER: &str = "error,openraft=off";

/// Parses the command line and runs the command. This is the entire `stoa` binary, so that the binary of the end-to-end
/// tests behaves identically.
pub fn main() -> ExitCode {
    main_of("")
}

/// Like [`main`], for a binary built from `commit`, which `--version` shows. An empty string means unknown.
pub fn main_of(commit: &str) -> ExitCode {
    begin_in_small_pages();
    if stoa_env::os::IS_PORTABLE {
        // The default of macOS is too low for loads, and for the Python jobs that inherit it.
        stoa_env::os::raise_open_files_limit();
    }
    let cli = parse(commit, &Vec::from_iter(std::env::args_os())).unwrap_or_else(|error| error.exit());
    let kept = matches!(&cli.command, Command::Node(node) if node.runs_server()).then(keep_code_in_memory);
    logged_above(cli.log_filter(), || {
        if let Some(Err(error)) = kept {
            tracing::info!(%error, "cannot lock the binary in memory; raise the memlock limit to 256 MiB");
        }
        cli.run().inspect_err(failure::report)
    })
}

fn parse(commit: &str, arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let release = env!("CARGO_PKG_VERSION");
    let version = if commit.is_empty() { release.to_owned() } else { format!("{release} ({commit})") };
    let lists_summaries = matches!(arguments, [_, command] if command == "help");
    let cli = help::grouped(Cli::command(), lists_summaries).version(&*version.leak());
    let matches = cli.try_get_matches_from(arguments);
    Cli::from_arg_matches(&matches.or_else(|error| forget::parse_as_entity(Cli::command(), arguments).ok_or(error))?)
}

/// Stoa, a distributed in-memory columnar feature store.
#[derive(Debug, Parser)]
#[command(name = "stoa", version, about, max_term_width = 100)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a three-node development cluster on this machine.
    Dev(DevCommand),
    /// Run a cluster node, or list, drain and remove nodes.
    Node(node::NodeArgs),
    /// Apply YAML definitions of projects, entities, feature groups, grants, views and sources.
    Apply(apply::ApplyCommand),
    /// Show what `apply` would change.
    Plan(plan::PlanCommand),
    /// Export the catalog as YAML files.
    Export(export::ExportCommand),
    /// Convert Hopsworks or Feast definitions to YAML for `plan` and `apply`.
    Import(import::ImportCommand),
    /// Infer the definition of a feature group from a file.
    Infer(infer::InferCommand),
    /// Load Parquet files, CSV files or a Delta table into a feature group.
    Load(Box<load::LoadCommand>),
    /// List the recent loads of a feature group.
    Loads(loads::LoadsCommand),
    /// Write Kafka records to feature groups, as the sources in the catalog define.
    Ingest(ingest::IngestCommand),
    /// Show, pause, resume and rewind Kafka sources, and handle their dead letters.
    #[command(subcommand)]
    Source(source::SourceCommand),
    /// Archive the changes of feature groups with history to Delta Lake tables.
    Archive(archive::ArchiveCommand),
    /// Show, backfill and repair the history of feature groups.
    #[command(subcommand)]
    History(history::HistoryCommand),
    /// Join labels with the values that a view's features had at each label's time.
    TrainingSet(training_set::TrainingSetCommand),
    /// Compare the online or logged values of a view with its history, and explain the differences.
    Compare(compare::CompareCommand),
    /// Write the rows of a feature group to a Parquet file.
    Dump(dump::DumpCommand),
    /// Back up the catalog, access rules and rows, or list, verify and prune backups.
    Backup(backup::BackupCommand),
    /// Restore everything, one project or one feature group from a backup.
    Restore(restore::RestoreCommand),
    /// Undo a load, a restore or a drop, or return a feature group to an earlier time.
    Rollback(rollback::RollbackCommand),
    /// Compute aggregates again from Kafka and history.
    Rebuild(rebuild::RebuildCommand),
    /// Read a feature view.
    Get(get::GetCommand),
    /// Delete rows of a feature group by their keys.
    Delete(delete::DeleteCommand),
    /// Erase people from all feature groups and from history, and write a receipt.
    Forget(Box<forget::ForgetCommand>),
    /// Remove a feature view, feature group, source, grant or training set from the catalog.
    Drop(drop::DropCommand),
    /// Create, list and delete API keys.
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Export and verify the audit log.
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Create a client certificate for a local cluster, or revoke certificates.
    Certificate(certificate::CertificateCommand),
    /// Search features, feature groups, views, sources, entities and projects.
    Search(search::SearchCommand),
    /// Show the lineage of features, from their sources to the models that read them.
    Lineage(lineage::LineageCommand),
    /// List projects, entities, feature groups, views, sources and training sets.
    List(list::ListCommand),
    /// Show the schema, statistics and readers of a feature group or view, or the definition of a source.
    Describe(describe::DescribeCommand),
    /// Show the distribution of each feature of a feature group or view, and its drift from a training set.
    Statistics(statistics::StatisticsCommand),
    /// List the data that is stale, failing, drifting, empty or near its quota.
    Health(health::HealthCommand),
    /// Form a new cluster from empty nodes.
    Init(init::InitCommand),
    /// Show cluster health, nodes, partitions and replica moves.
    Status(status::StatusCommand),
    /// Show, pause and resume automatic replica placement.
    #[command(subcommand)]
    Placement(placement::PlacementCommand),
    /// Show the recommended number of nodes for each pool and zone.
    Capacity(options::Options),
    /// Show each project's memory usage and quotas, or set the quota of new projects.
    Quotas(quotas::QuotasCommand),
    /// Replace damaged or lost replicas, individually or for a whole node.
    #[command(subcommand)]
    Replica(replica::ReplicaCommand),
    /// Recover from the permanent loss of two of three replicas. Shows what may be lost first.
    Recover(recover::RecoverCommand),
    /// List, split and merge partitions.
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    /// Accept the nodes' clocks after they have jumped.
    #[command(subcommand)]
    Clock(clock::ClockCommand),
    /// Join clusters under one catalog, show their state, and move projects between them.
    #[command(subcommand)]
    Federation(federation::FederationCommand),
    /// Print a shell completion script.
    Completions(completions::CompletionsCommand),
    /// Run a ranking workload on retail features in three zones, and kill one zone.
    Demo(DemoCommand),
}

impl Cli {
    fn log_filter(&self) -> &'static str {
        if matches!(self.command, Command::Dev(_)) { DEV_LOG_FILTER } else { LOG_FILTER }
    }

    /// Runs the command and returns its exit status.
    pub fn run(self) -> anyhow::Result<u8> {
        match self.command {
            Command::Dev(command) => tokio::runtime::Runtime::new()?.block_on(command.run()),
            Command::Node(command) => command.run(),
            Command::Apply(command) => block_on(Box::pin(command.run())),
            Command::Audit(command) => block_on(Box::pin(command.run())),
            Command::Key(command) => block_on(Box::pin(command.run())),
            Command::Certificate(command) => command.run(),
            Command::Plan(command) => block_on(Box::pin(command.run())),
            Command::Export(command) => block_on(Box::pin(command.run())),
            Command::Import(command) => command.run(),
            Command::Infer(command) => block_on(Box::pin(command.run())),
            Command::Search(command) => block_on(Box::pin(command.run())),
            Command::Lineage(command) => block_on(Box::pin(command.run())),
            Command::Load(command) => block_on(Box::pin(command.run())),
            Command::Loads(command) => block_on(Box::pin(command.run())),
            Command::Ingest(command) => command.run(),
            Command::Source(command) => command.run(),
            Command::Archive(command) => command.run(),
            Command::History(command) => command.run(),
            Command::TrainingSet(command) => command.run(),
            Command::Compare(command) => command.run(),
            Command::Dump(command) => block_on(Box::pin(command.run())),
            Command::Backup(command) => block_on(Box::pin(command.run())),
            Command::Rebuild(command) => block_on(Box::pin(command.run())),
            Command::Rollback(command) => block_on(Box::pin(command.run())),
            Command::Restore(command) => block_on(Box::pin(command.run())),
            Command::Get(command) => block_on(Box::pin(command.run())),
            Command::Delete(command) => block_on(Box::pin(command.run())),
            Command::Forget(command) => block_on(Box::pin(command.run())),
            Command::Drop(command) => block_on(Box::pin(command.run())),
            Command::List(command) => block_on(Box::pin(command.run())),
            Command::Describe(command) => block_on(Box::pin(command.run())),
            Command::Statistics(command) => block_on(Box::pin(command.run())),
            Command::Health(command) => block_on(Box::pin(command.run())),
            Command::Init(command) => block_on(Box::pin(command.run())),
            Command::Status(command) => block_on(Box::pin(command.run())),
            Command::Placement(command) => block_on(Box::pin(command.run())).map_err(options::hint_upgrade),
            Command::Capacity(options) => block_on(Box::pin(capacity::run(options))).map_err(options::hint_upgrade),
            Command::Quotas(command) => block_on(Box::pin(command.run())),
            Command::Recover(command) => block_on(Box::pin(command.run())).map_err(options::hint_upgrade),
            Command::Replica(command) => block_on(Box::pin(command.run())),
            Command::Clock(command) => block_on(Box::pin(command.run())),
            Command::Partition(command) => block_on(Box::pin(command.run())),
            Command::Federation(command) => block_on(Box::pin(command.run())),
            Command::Completions(command) => command.run(),
            Command::Demo(command) => block_on(Box::pin(command.run())),
        }
    }
}
