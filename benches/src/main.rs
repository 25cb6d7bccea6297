//! `stoa-bench`: Stoa's benchmarks and load tests. No product code depends on this crate.
//!
//! Each module uses only those below it in this table. Start at [`scenarios::cluster`].
//!
//! | Module | Responsibility |
//! |---|---|
//! | [`targets`] | The performance targets P1 to P13 and IDLE |
//! | [`micro`] | Microbenchmarks: timings and instruction counts |
//! | [`scenarios`] | The standalone benchmarks, with one module per subcommand |
//! | [`store`] | One in-memory partition, compared with plain memory copies |
//! | [`baselines`] | Redis, Valkey, memcached and echo servers |
//! | [`workload`] | Reads and writes of a cluster, and their verification |
//! | [`harness`] | Local clusters, their clients, and emulated zone latency |
//! | [`loadgen`] | Open and closed loops, latency histograms and CPU cost |
//! | [`report`] | The JSON schema, tables and the HTML report |
//! | [`host`] | CPU pinning, resource usage and profiles |
//! | [`data`] | Generated rows and keys |

mod baselines;
mod data;
mod harness;
mod host;
mod loadgen;
mod micro;
mod report;
mod scenarios;
mod store;
mod targets;
mod workload;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::scenarios::{
    against, aggregates, backup, catalog, chains, changes, clients, cluster, encoders, fanout, federation, file_load,
    http, ingest, logging, neighbor, python, rebuild, sales_day, smoke, start, workloads,
};

/// Benchmarks of Stoa.
#[derive(Debug, Parser)]
#[command(name = "stoa-bench", version)]
struct Bench {
    #[command(subcommand)]
    command: Subcommands,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Measure one in-memory partition: reads compared with a plain copy, writes, memory, and reads during writes.
    Store(store::StoreBench),
    /// Run read and write microbenchmarks: timings, and instruction counts against a committed baseline.
    Micro(micro::MicroBench),
    /// Compare the file reader of `stoa load` with DuckDB, without sending rows to a cluster.
    Load(file_load::LoadBench),
    /// Read a file once in a separate process. Used by `load`.
    #[command(hide = true)]
    LoadOnce(file_load::LoadOnce),
    /// Measure the time from starting `stoa dev` to the first read.
    Start(start::StartBench),
    /// Load a local cluster and read from it through the client, at a fixed rate or at peak throughput.
    Cluster(cluster::ClusterBench),
    /// Compare durable writes of random keys with Redis, in about a minute. Requires Redis.
    Writes(targets::WritesBench),
    /// Measure CPU, wakeups, system calls, messages and p99 per request at 1, 10 and 50% of the peak. Requires Redis.
    Ordinary(targets::OrdinaryBench),
    /// Measure reads with 1, 3 and 10 nodes per zone.
    Fanout(fanout::FanoutBench),
    /// Connect many clients to a local cluster at once, and measure what each costs a node.
    Clients(clients::ClientsBench),
    /// Run some of those clients in a separate process. Used by `clients`.
    #[command(hide = true)]
    ClientProcess(clients::ClientProcess),
    /// Measure concurrent reads and writes, with and without a change stream from the same node.
    Changes(changes::ChangesBench),
    /// Measure three federated clusters: a mirror's first copy and lag, API key revocation and a promotion.
    Federation(federation::FederationBench),
    /// Measure read latency while a node with an empty disk is rebuilt, and the rebuild rate against the load rate.
    Rebuild(rebuild::RebuildBench),
    /// Measure `stoa backup` and `stoa restore` against `stoa load`, and read latency while they run.
    Backup(backup::BackupBench),
    /// Measure `stoa ingest` against a bare Kafka consumer and a Python consumer that writes to Redis.
    Ingest(ingest::IngestBench),
    /// Compare window aggregates with plain features and with Redis sorted sets. Requires Redis.
    Aggregates(aggregates::AggregatesBench),
    /// Compare a chained lookup with two separate reads.
    Chains(chains::ChainsBench),
    /// Measure what 20 encoders add to a read.
    Encoders(encoders::EncodersBench),
    /// Measure what feature logging adds to a read.
    Logging(logging::LoggingBench),
    /// Compare HTTP reads with the native client, Feast and an echo server; measure native reads under abusive HTTP
    /// traffic.
    Http(http::HttpBench),
    /// Run a minimal axum server with fixed-size responses. Used by `http`.
    #[command(hide = true)]
    HttpEcho(http::EchoServer),
    /// Compare Python client reads with the Rust client, redis-py and Feast.
    Python(python::PythonBench),
    /// Rehearse a sales day on the whole platform, with faults, and check every value that is read.
    #[command(disable_help_flag = true)]
    SalesDay(sales_day::SalesDay),
    /// Read a view and record the responses. Used by `sales-day`.
    #[command(hide = true)]
    Ranker(sales_day::Ranker),
    /// Print the digests of all replicas. Used by `sales-day`.
    #[command(hide = true)]
    Digests(stoa_runtime::cli::Connect),
    /// Measure a large catalog: searches, updates, startup time and memory.
    Catalog(catalog::CatalogBench),
    /// Measure read latency beside a project that has a quota and sends the most expensive requests.
    Neighbor(neighbor::NeighborBench),
    /// Measure each workload's peak throughput, and its latency at half that rate.
    Workloads(workloads::WorkloadsCommand),
    /// Run every workload and comparison system for one second. Checks correctness, not performance.
    Smoke(smoke::SmokeCommand),
    /// Load-test a view on a running cluster and report the results.
    Against(against::AgainstCommand),
    /// Check performance targets P1 to P13, measuring the comparison systems in the same run.
    #[command(alias = "bars")]
    Targets(targets::TargetsCommand),
    /// Measure a growing partition in a separate process. Used by `targets`.
    #[command(hide = true, alias = "depth")]
    Growth(targets::GrowthBench),
    /// Run a node with emulated cross-zone latency. Used by benchmark clusters.
    #[command(hide = true)]
    Node(harness::zones::BenchNode),
    /// Run a server with fixed-size responses to measure the limit of a transport.
    #[command(hide = true)]
    Echo(baselines::echo::EchoServer),
    /// Print the results in a run's JSON file, and generate an HTML report with charts.
    Report(report::ReportCommand),
}

#[global_allocator]
static HEAP: stoa_runtime::cli::Heap = stoa_runtime::cli::Heap;

fn main() -> ExitCode {
    stoa_runtime::cli::begin_in_small_pages();
    let Bench { command } = Bench::parse();
    // As `stoa node` does; and a load that waits for its own code would blame the node.
    let _not_allowed = stoa_runtime::cli::keep_code_in_memory();
    let result = match command {
        Subcommands::Store(bench) => bench.run().map(|()| ExitCode::SUCCESS).map_err(anyhow::Error::msg),
        Subcommands::Micro(bench) => bench.run(),
        Subcommands::Load(bench) => bench.run(),
        Subcommands::LoadOnce(once) => once.run(),
        Subcommands::Start(bench) => bench.run(),
        Subcommands::Cluster(bench) => bench.run(),
        Subcommands::Writes(bench) => bench.run(),
        Subcommands::Ordinary(bench) => bench.run(),
        Subcommands::Fanout(bench) => bench.run(),
        Subcommands::Clients(bench) => bench.run(),
        Subcommands::ClientProcess(process) => process.run(),
        Subcommands::Changes(bench) => bench.run(),
        Subcommands::Federation(bench) => bench.run(),
        Subcommands::Rebuild(bench) => bench.run(),
        Subcommands::Backup(bench) => bench.run(),
        Subcommands::Ingest(bench) => bench.run(),
        Subcommands::Aggregates(bench) => bench.run(),
        Subcommands::Chains(bench) => bench.run(),
        Subcommands::Encoders(bench) => bench.run(),
        Subcommands::Logging(bench) => bench.run(),
        Subcommands::Http(bench) => bench.run(),
        Subcommands::HttpEcho(server) => server.run(),
        Subcommands::Python(bench) => bench.run(),
        Subcommands::SalesDay(day) => day.run(),
        Subcommands::Ranker(ranker) => ranker.run(),
        Subcommands::Digests(connect) => sales_day::print_digests(&connect),
        Subcommands::Catalog(bench) => bench.run(),
        Subcommands::Neighbor(bench) => bench.run(),
        Subcommands::Workloads(command) => command.run(),
        Subcommands::Smoke(command) => command.run(),
        Subcommands::Against(command) => command.run(),
        Subcommands::Targets(command) => command.run(),
        Subcommands::Growth(bench) => bench.run(),
        Subcommands::Node(node) => return node.run(),
        Subcommands::Echo(server) => server.run(),
        Subcommands::Report(command) => command.run(),
    };
    result.unwrap_or_else(|error| {
        eprintln!("stoa-bench: {error:#}");
        ExitCode::FAILURE
    })
}
