//! `stoa-bench clients`: many clients that are connected to a default cluster at the same time.
//!
//! The clients run in child processes, because each needs several file descriptors. A child runs one round for each
//! line on its standard input, and prints that round's failures. It connects its clients in the first round.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use futures_util::{StreamExt, stream};
use stoa_client::{Client, ReadOptions};
use stoa_env::transport::Descriptors;
use stoa_env::{Clock, Credentials, RealClock, RealTransport};
use stoa_runtime::local_cluster::{LocalCluster, LocalClusterOptions, ZONES};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::data::rows::RandomIds;
use crate::harness::fixture::default_partitions;
use crate::host::memory::resident_bytes;
use crate::host::process::{interruptible, log_progress, print_line, stoa_program};
use crate::host::usage;
use crate::workload::preload::{self, RowsByPartition};
use crate::workload::{Keys, PROJECT, Reads, Shape, VERSION};

const SHAPE: Shape = Shape { rows: 10, floats: 48, array: false };
const ROWS: u64 = 1_000;
/// A UDP socket, a connection to each node and one to the seed, and a margin.
const FILES_PER_CLIENT: usize = 6;
const CLIENTS_PER_PROCESS_MAX: usize = 1_000;
/// The clients that connect or read at the same moment.
const CONCURRENCY: usize = 4;
/// The time for clients to connect to the other zones and to close their seed connections.
const SETTLE: Duration = Duration::from_secs(7);
/// One keepalive interval of an idle connection.
const IDLE: Duration = Duration::from_secs(10);
const READ_DEADLINE: Duration = Duration::from_secs(5);
const START_LIMIT: Duration = Duration::from_secs(120);

/// Measures what connected clients cost a node.
#[derive(Debug, Args)]
pub struct ClientsBench {
    /// Number of clients.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    count: u32,
    /// Path to the `stoa` binary. Default: next to this one.
    #[arg(long)]
    program: Option<PathBuf>,
}

impl ClientsBench {
    /// Prints the results. Exit status 1 if a client failed or is not connected to every node.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(interruptible(async {
            let options = LocalClusterOptions {
                partitions: default_partitions(),
                config: "http: {listen: \"127.0.0.1:0\", drain_s: 0}\n".into(),
                ..LocalClusterOptions::new("clients", stoa_program(self.program.as_deref())?)
            };
            let mut cluster = LocalCluster::start(options, START_LIMIT).await?;
            let outcome = self.measure(&cluster).await.inspect_err(|_| eprintln!("{}", cluster.log_tails()));
            cluster.stop().await;
            outcome
        }))
    }

    async fn measure(&self, cluster: &LocalCluster) -> anyhow::Result<ExitCode> {
        load(cluster).await?;
        let nodes = cluster.nodes().into_iter().map(|node| cluster.process_id(node)).collect::<Result<Vec<_>, _>>()?;
        let (count, without) = (self.count as usize, Usage::while_idle(&nodes).await?);
        let per_process = (Descriptors::of_process().limit() / FILES_PER_CLIENT).min(CLIENTS_PER_PROCESS_MAX);
        let (mut children, mut failures) = (Vec::new(), Vec::new());
        for first in (0..count).step_by(per_process) {
            let end = count.min(first + per_process);
            let mut child = ClientProcess { seeds: cluster.seeds(), certs: cluster.certs(), first, end }.spawn()?;
            failures.extend(round(&mut child).await?);
            children.push(child);
            log_progress(&format!("{end} clients started, {} failures", failures.len()));
        }
        tokio::time::sleep(SETTLE).await;
        let processes = Vec::from_iter(children.iter().filter_map(Child::id));
        let (with, own) = tokio::try_join!(Usage::while_idle(&nodes), Usage::while_idle(&processes))?;
        for node in cluster.nodes() {
            let open = connections(cluster.http(node)?).await?;
            print_line(&format!("connections at node {node}: {open}"));
            failures.extend((open < count).then(|| format!("node {node} has only {open} connections")));
        }
        for child in &mut children {
            failures.extend(round(child).await?);
        }
        let added = Usage { kib: with.kib - without.kib, cpu_us_per_s: with.cpu_us_per_s - without.cpu_us_per_s };
        added.print("each node, per idle client", count * nodes.len());
        own.print("each idle client", count);
        print_line(&format!("clients: {count}\nfailures: {}", failures.len()));
        failures.iter().take(10).for_each(|failure| print_line(failure));
        Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

async fn load(cluster: &LocalCluster) -> anyhow::Result<()> {
    let client = cluster.client(ZONES[0]).await?;
    SHAPE.define(&client).await?;
    let rows = RowsByPartition::of(&client, ROWS).await?;
    preload::load(&client, SHAPE, rows.batches(SHAPE), VERSION).await
}

/// Lets a child run one round, and returns its failures.
async fn round(child: &mut Child) -> anyhow::Result<Vec<String>> {
    child.stdin.as_mut().expect("it is piped").write_all(b"\n").await?;
    let line = BufReader::new(child.stdout.as_mut().expect("it is piped")).lines().next_line().await?;
    Ok(serde_json::from_str(&line.context("a client process has exited")?)?)
}

/// A node's own count of its client connections.
async fn connections(http: SocketAddr) -> anyhow::Result<usize> {
    let (mut socket, mut text) = (tokio::net::TcpStream::connect(http).await?, String::new());
    socket.write_all(b"GET /metrics HTTP/1.0\r\nhost: localhost\r\n\r\n").await?;
    socket.read_to_string(&mut text).await?;
    let count = text.lines().find_map(|line| line.strip_prefix("stoa_native_connections "));
    Ok(count.context("the node does not export stoa_native_connections")?.parse()?)
}

/// The combined usage of several processes. The kernel's memory for sockets is not included.
struct Usage {
    kib: f64,
    cpu_us_per_s: f64,
}

impl Usage {
    async fn while_idle(processes: &[u32]) -> anyhow::Result<Self> {
        let cpu = || processes.iter().map(|id| usage::cpu_time(*id)).sum::<anyhow::Result<Duration>>();
        let before = cpu()?;
        tokio::time::sleep(IDLE).await;
        let bytes = processes.iter().map(|id| resident_bytes(*id)).sum::<anyhow::Result<u64>>()?;
        Ok(Self { kib: bytes as f64 / 1_024.0, cpu_us_per_s: (cpu()? - before).div_duration_f64(IDLE) * 1e6 })
    }

    fn print(&self, name: &str, shares: usize) {
        let (kib, cpu) = (self.kib / shares as f64, self.cpu_us_per_s / shares as f64);
        print_line(&format!("{name}: {kib:.1} KiB of memory, {cpu:.1} us of CPU per second"));
    }
}

/// The clients with the numbers `first..end`.
#[derive(Debug, Args)]
pub struct ClientProcess {
    certs: PathBuf,
    first: usize,
    end: usize,
    seeds: Vec<SocketAddr>,
}

impl ClientProcess {
    /// Runs rounds until standard input closes.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        // A QUIC socket has a large buffer that is hardly used. Huge pages would make megabytes of it resident.
        crate::host::os::disable_huge_pages()?;
        // Its thread keeps the connections alive between rounds.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut clients = Vec::from_iter((self.first..self.end).map(|number| (number, None)));
        for _ in std::io::stdin().lines() {
            let reads = stream::iter(&mut clients).map(|(number, client)| async move {
                self.read(*number, client).await.err().map(|error| format!("client {number}: {error:#}"))
            });
            let failures: Vec<_> =
                runtime.block_on(reads.buffer_unordered(CONCURRENCY).filter_map(std::future::ready).collect());
            print_line(&serde_json::to_string(&failures)?);
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Connects a client unless it is connected, and verifies one read.
    async fn read(&self, number: usize, client: &mut Option<Reads<RealTransport>>) -> anyhow::Result<()> {
        let reads = match client {
            Some(reads) => reads,
            None => {
                let (zone, credentials) = (ZONES[number % ZONES.len()], self.credentials()?);
                let connected = Client::connect(self.seeds.clone(), zone, PROJECT, credentials).await?;
                let options = ReadOptions { deadline: READ_DEADLINE, ..ReadOptions::default() };
                client.insert(Reads::new(&connected, SHAPE, Keys::Uniform(ROWS), options).await?)
            }
        };
        let ids = Vec::from_iter(RandomIds::new(number as u64, ROWS).take(SHAPE.rows));
        let answer = reads.get(&ids).await.map_err(|error| anyhow!("{error}"))?;
        SHAPE.compare(&ids, &answer).map_err(anyhow::Error::msg)
    }

    /// Loads the credentials as strings, because each client would otherwise check the files for a renewal every
    /// second.
    fn credentials(&self) -> anyhow::Result<Credentials> {
        let pem = |name| std::fs::read_to_string(self.certs.join(name));
        Ok(Credentials::from_pem(&pem("ca.pem")?, &pem("client-app.pem")?, &pem("client-app.key")?, RealClock.wall())?)
    }

    fn spawn(&self) -> anyhow::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("client-process").arg(&self.certs).args([self.first.to_string(), self.end.to_string()]);
        command.args(self.seeds.iter().map(SocketAddr::to_string));
        Ok(command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?)
    }
}
