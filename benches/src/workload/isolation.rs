//! Gives one node a core to itself, so that read latency reflects only that node's background work.
//!
//! Everything else shares the second core with the reader, which preempts it with real-time priority.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use stoa_client::{Hedging, ReadOptions};

use crate::harness::fixture::{BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::{Cores, Place, has_sys_nice};
use crate::workload::phases::read_options;
use crate::workload::{Keys, Reads, Shape};

/// Options that `backup` and `rebuild` share.
#[derive(Debug, Args)]
pub struct Isolation {
    /// Measure only the read latency of one node that has a core to itself. Requires root and `chrt`.
    #[arg(long, conflicts_with = "all_cores")]
    pub alone: bool,
    /// Start the nodes without CAP_SYS_NICE, as the Helm chart does. Requires root and `setpriv`.
    #[arg(long)]
    without_sys_nice: bool,
}

impl Isolation {
    /// The options of the cluster. Fails if this machine cannot isolate a node.
    pub fn cluster(&self, partitions: u64, cores: &Cores) -> anyhow::Result<FixtureOptions> {
        if self.alone {
            ensure!(cores.has_two_cores(), "--alone needs two cores");
            RealTime::enter()?;
        }
        let mut options = FixtureOptions::new(partitions);
        if self.without_sys_nice {
            let launch = "prlimit --nice=0 setpriv --bounding-set=-sys_nice --inh-caps=-sys_nice";
            options.launch = launch.split(' ').map(str::to_owned).collect();
        }
        Ok(options)
    }
}

/// Moves `node` to the first core, and the other nodes and this process to the second.
pub fn isolate(fixture: &Fixture, node: u64, cores: &Cores) -> anyhow::Result<()> {
    let measured = fixture.cluster.process_id(node)?;
    let mut all = fixture.processes()?.into_iter().chain([std::process::id()]);
    all.try_for_each(|process| cores.place(process, if process == measured { Place::First } else { Place::Second }))
}

/// Reads that only `node` can serve: hedging would hide its slow responses.
pub async fn reads_of(fixture: &Fixture, node: u64, shape: Shape, rows: u64) -> anyhow::Result<Reads<BenchTransport>> {
    println!("node     {node}, CAP_SYS_NICE: {}", has_sys_nice(fixture.cluster.process_id(node)?));
    let options = ReadOptions { hedging: Hedging::Off, ..read_options() };
    Reads::new(&fixture.client_of_node(node).await?, shape, Keys::Uniform(rows), options).await
}

/// The threads of this process have real-time priority until this is dropped. Child processes do not inherit it.
pub struct RealTime(());

impl RealTime {
    pub fn enter() -> anyhow::Result<Self> {
        set_policy("--fifo", "1").context("cannot give the reader real-time priority").map(Self)
    }
}

impl Drop for RealTime {
    fn drop(&mut self) {
        if let Err(error) = set_policy("--other", "0") {
            eprintln!("cannot restore the reader's priority: {error:#}");
        }
    }
}

fn set_policy(policy: &str, priority: &str) -> anyhow::Result<()> {
    let args = ["--all-tasks", "--reset-on-fork", policy, "--pid", priority, &std::process::id().to_string()];
    let output = Command::new("chrt").args(args).output().context("starting chrt")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// The total time that this thread has waited for a core, if the kernel reports it.
pub fn run_queue_wait() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}
