//! What Stoa costs, measured. Start reading at [`store`], one partition in memory, in process; or at [`cluster`], reads
//! through the client from real processes, with [`load`] as the generator of its requests. [`peers`] are what it is measured
//! beside.
//!
//! Every figure of [`store`] is printed beside a limit that was measured in the same run, on the same rows.

mod against;
mod bars;
mod catalog;
mod changes;
mod cluster;
mod counted;
mod cpu;
mod directed;
mod files;
mod fixture;
mod health;
mod http;
mod layouts;
mod load;
mod machine;
mod measure;
mod micro;
mod peers;
mod process;
mod profile;
mod python;
mod ranking;
mod redis;
mod report;
mod rows;
mod scene;
mod smoke;
mod stalls;
mod start;
mod store;
mod store_files;
mod widths;
mod workload;
mod workloads;
mod writes;
mod ycsb;
mod zones;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Benchmarks of Stoa.
#[derive(Debug, Parser)]
#[command(name = "stoa-bench", version)]
struct Bench {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// One partition in memory: reads beside a plain copy of the same rows, writes, memory, reads under writes.
    Store(store::StoreBench),
    /// One partition in memory, as it grows: reads by the width of its lanes, which says how wide they should be.
    Widths(widths::WidthsBench),
    /// The parts of a read and a write, each by itself: time, and instructions against a committed baseline.
    Micro(micro::MicroBench),
    /// Feature files, read as `stoa load` reads them up to where rows leave for the cluster, beside DuckDB.
    Load(files::LoadBench),
    /// One reading of a file, in a process of its own: part of `load`.
    #[command(hide = true)]
    LoadOnce(files::LoadOnce),
    /// `stoa dev`, from its start to the first read.
    Start(start::StartBench),
    /// A cluster of local processes: rows loaded and read through the client, on a schedule or at its peak.
    Cluster(cluster::ClusterBench),
    /// Reads beside writes, with and without a change stream from the same node.
    Changes(changes::ChangesBench),
    /// Reads over HTTP beside the native client, Feast and an echo; native reads while the port is abused.
    Http(http::HttpBench),
    /// A bare axum that answers with so many bytes: part of `http`.
    #[command(hide = true)]
    HttpEcho(http::EchoServer),
    /// Reads from Python beside the client for Rust, redis-py and Feast.
    Python(python::PythonBench),
    /// A large catalog: searches, changes, starts, memory.
    Catalog(catalog::CatalogBench),
    /// Every workload: its peak, and its latencies at half of that.
    Workloads(workloads::WorkloadsCommand),
    /// Every workload and every peer for a second each; looks at answers, judges no speed.
    Smoke(smoke::SmokeCommand),
    /// Loads a cluster that lives with one of its views; shows what comes of it, and writes it down.
    Against(against::AgainstCommand),
    /// P1 to P13 of the design, each beside its bar, with the peers in the same run.
    Bars(bars::BarsCommand),
    /// One partition as it grows, in a process of its own: part of `bars`.
    #[command(hide = true)]
    Depth(bars::DepthBench),
    /// A node whose messages to other zones are delayed: what the clusters of measurements are made of.
    #[command(hide = true)]
    Node(zones::BenchNode),
    /// A server that answers with so many bytes: the limit of what a transport can do.
    #[command(hide = true)]
    Echo(peers::echo::EchoServer),
    /// The same reads from Redis, which must be installed: a peer for the peak rate of `cluster`.
    Redis(redis::RedisBench),
    /// Documents and pictures of a run, from its JSON file.
    Report(report::ReportCommand),
}

#[global_allocator]
static HEAP: stoa::cli::Heap = stoa::cli::Heap;

fn main() -> ExitCode {
    stoa::cli::begin_in_small_pages();
    let Bench { what } = Bench::parse();
    // As `stoa node` does; and a load that waits for its own code would blame the node.
    let _not_allowed = stoa::cli::keep_code_in_memory();
    let result = match what {
        What::Store(bench) => bench.run().map(|()| ExitCode::SUCCESS).map_err(anyhow::Error::msg),
        What::Widths(bench) => bench.run().map(|()| ExitCode::SUCCESS),
        What::Micro(bench) => bench.run(),
        What::Load(bench) => bench.run(),
        What::LoadOnce(once) => once.run(),
        What::Start(bench) => bench.run(),
        What::Cluster(bench) => bench.run(),
        What::Changes(bench) => bench.run(),
        What::Http(bench) => bench.run(),
        What::HttpEcho(server) => server.run(),
        What::Python(bench) => bench.run(),
        What::Catalog(bench) => bench.run(),
        What::Workloads(command) => command.run(),
        What::Smoke(command) => command.run(),
        What::Against(command) => command.run(),
        What::Bars(bars) => bars.run(),
        What::Depth(bench) => bench.run(),
        What::Node(node) => return node.run(),
        What::Echo(server) => server.run(),
        What::Redis(bench) => bench.run(),
        What::Report(command) => command.run(),
    };
    result.unwrap_or_else(|error| {
        eprintln!("stoa-bench: {error:#}");
        ExitCode::FAILURE
    })
}
