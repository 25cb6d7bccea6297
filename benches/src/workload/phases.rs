//! Reads at a fixed rate during the phases of an operation, compared with reads before it.

#![allow(clippy::disallowed_methods)] // measures real time

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use stoa_client::ReadOptions;
use tokio::sync::watch;

use crate::harness::fixture::BenchTransport;
use crate::host::usage;
use crate::loadgen::{Pace, Schedule, Summary, open_loop_until};
use crate::workload::Reads;
use crate::workload::isolation::{RealTime, run_queue_wait};

/// Reads stop after this long, even if the phase continues.
pub const PHASE_LIMIT: Duration = Duration::from_secs(3_600);

/// A read that takes longer than a second has failed.
pub fn read_options() -> ReadOptions {
    ReadOptions { deadline: Duration::from_secs(1), ..ReadOptions::default() }
}

/// Named clients, and what they measured in each phase so far.
pub struct Phases {
    clients: Vec<(&'static str, Arc<Reads<BenchTransport>>)>,
    rate: u32,
    measured: Vec<(&'static str, Vec<Summary>)>,
    /// The process of the node that has a core to itself, and the reader's priority.
    isolated: Option<(u32, RealTime)>,
}

impl Phases {
    /// Warms up, and measures the phase `before`. `rate` is in reads per second for each client.
    pub async fn start(
        clients: impl IntoIterator<Item = (&'static str, Reads<BenchTransport>)>,
        rate: u32,
        before: Duration,
    ) -> Self {
        let clients = clients.into_iter().map(|(name, reads)| (name, Arc::new(reads))).collect();
        Self { clients, rate, measured: Vec::new(), isolated: None }.baseline(before).await
    }

    /// Like [`Self::start`], for an [isolated](super::isolation) node with this process ID.
    pub async fn start_isolated(
        reads: Reads<BenchTransport>,
        process: u32,
        rate: u32,
        before: Duration,
    ) -> anyhow::Result<Self> {
        let (clients, isolated) = (vec![("isolated node", Arc::new(reads))], Some((process, RealTime::enter()?)));
        Ok(Self { clients, rate, measured: Vec::new(), isolated }.baseline(before).await)
    }

    async fn baseline(mut self, before: Duration) -> Self {
        self.during("warm-up", tokio::time::sleep(Duration::from_secs(1))).await;
        self.measured.clear();
        self.during("before", tokio::time::sleep(before)).await;
        self
    }

    /// The CPU time of the isolated node, and how long the reader has waited for its core.
    fn usage(&self) -> Option<[Duration; 2]> {
        Some([usage::cpu_time(self.isolated.as_ref()?.0).ok()?, run_queue_wait()?])
    }

    /// Reads until `phase` ends. The clients' schedules are staggered evenly.
    pub async fn during<R>(&mut self, name: &'static str, phase: impl Future<Output = R>) -> R {
        let (stop, stopped) = watch::channel(false);
        let schedule = Schedule { rate: self.rate, warm_up: Duration::ZERO, measured: PHASE_LIMIT };
        // Busy-waiting at real-time priority would starve the other processes on the core.
        let pace = if self.isolated.is_some() { Pace::FromSend } else { Pace::Exact };
        let (start, before) = (Instant::now(), self.usage());
        let turn = Duration::from_secs(1) / self.rate / self.clients.len() as u32;
        let reads = (0..).zip(&self.clients).map(|(at, (_, reads))| {
            let reading = open_loop_until(reads.clone(), schedule, pace, stopped.clone());
            async move {
                tokio::time::sleep(turn * at).await;
                reading.await
            }
        });
        let (summaries, outcome) = tokio::join!(join_all(reads), async {
            let outcome = phase.await;
            stop.send_replace(true);
            outcome
        });
        if let Some((before, after)) = before.zip(self.usage()) {
            let [node, wait] = [0, 1].map(|at| 100.0 * (after[at] - before[at]).div_duration_f64(start.elapsed()));
            println!("{name:<8} node CPU {node:.0}%; the reader waited for its core {wait:.2}% of the time");
        }
        self.measured.push((name, summaries));
        outcome
    }

    /// The p99 of a phase relative to `before`, for the client that it affected most.
    pub fn ratio(&self, phase: &str) -> f64 {
        let (_, summaries) = self.measured.iter().find(|(name, _)| *name == phase).expect("the phase was measured");
        let ratios = summaries.iter().zip(&self.measured[0].1).map(|(of, before)| of.p99.div_duration_f64(before.p99));
        ratios.fold(0.0, f64::max)
    }

    /// Failed reads in all phases. A phase without a valid result counts as at least one.
    pub fn failed(&self) -> u64 {
        let summaries = self.measured.iter().flat_map(|(_, summaries)| summaries);
        summaries.map(|of| failed(of).max(of.void.is_some().into())).sum()
    }

    /// Prints a line for each client and phase.
    pub fn print(&self) {
        println!("client        phase          reads  failed   p50 ms   p99 ms   max ms  p99 ratio");
        for (client, (name, _)) in self.clients.iter().enumerate() {
            for (phase, summaries) in &self.measured {
                let of = &summaries[client];
                let (reads, failed) = (of.answered, failed(of));
                let [p50, p99, max] = [of.p50, of.p99, of.max].map(|time| time.as_secs_f64() * 1e3);
                let ratio = of.p99.div_duration_f64(self.measured[0].1[client].p99);
                println!(
                    "{name:<13} {phase:<11} {reads:>8} {failed:>7} {p50:>8.2} {p99:>8.2} {max:>8.2} {ratio:>10.2}"
                );
                if let Some(why) = of.void.as_ref().or(of.first_failure.as_ref()) {
                    println!("  {why}");
                }
            }
        }
    }
}

fn failed(of: &Summary) -> u64 {
    of.failed + of.dropped + of.wrong
}
