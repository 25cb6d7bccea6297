//! Runs one repetition of a load, and measures the CPU cost of the servers and the client.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::host::usage;
use crate::loadgen::{Pace, Schedule, Service, Summary, closed_loop, median_and_spread, open_loop};
use crate::report::model::Side;

/// The results of one repetition.
#[derive(Debug, Clone)]
pub struct Measurement {
    pub summary: Summary,
    /// The combined CPU use of the servers, in cores.
    pub server: f64,
    /// The CPU use of this process, in cores.
    pub client: f64,
    /// The servers' user and system time per request.
    pub server_per_request: Duration,
}

/// Runs a closed loop after a warm-up of a fifth of `measured`. `servers` are the process IDs whose CPU time is
/// counted.
pub async fn closed<S: Service>(
    service: Arc<S>,
    callers: usize,
    measured: Duration,
    servers: &[u32],
) -> anyhow::Result<Measurement> {
    let warm = closed_loop(service.clone(), callers, Duration::ZERO, measured / 5).await;
    let before = CpuUsage::now(servers)?;
    let mut summary = closed_loop(service, callers, Duration::ZERO, measured).await;
    // A wrong value during the warm-up also voids the run.
    if warm.wrong > 0 && summary.void.is_none() {
        summary.void = warm.void;
    }
    Measurement::new(summary, before, servers)
}

/// Runs an open loop. `servers` are the process IDs whose CPU time is counted.
pub async fn open<S: Service>(service: Arc<S>, schedule: Schedule, servers: &[u32]) -> anyhow::Result<Measurement> {
    let before = CpuUsage::now(servers)?;
    let summary = open_loop(service, schedule, Pace::Exact).await;
    Measurement::new(summary, before, servers)
}

/// The CPU time of the servers and of this process at one instant.
#[derive(Clone, Copy)]
pub struct CpuUsage {
    at: Instant,
    servers: Duration,
    client: Duration,
}

impl CpuUsage {
    pub fn now(servers: &[u32]) -> anyhow::Result<Self> {
        let servers = servers.iter().map(|server| usage::cpu_time(*server)).sum::<anyhow::Result<Duration>>()?;
        Ok(Self { at: Instant::now(), servers, client: usage::own_cpu_time() })
    }
}

impl Measurement {
    /// Combines a summary with the CPU time used since `before`.
    pub fn new(summary: Summary, before: CpuUsage, servers: &[u32]) -> anyhow::Result<Self> {
        // The last responses arrive slightly after the measured interval. Both the elapsed time and the CPU time
        // include them.
        let after = CpuUsage::now(servers)?;
        let time = after.at - before.at;
        let (server, client) = (after.servers - before.servers, after.client - before.client);
        let share = |cpu: Duration| cpu.as_secs_f64() / time.as_secs_f64();
        let ended = summary.answered + summary.failed;
        let server_per_request = server.div_f64(ended.max(1) as f64);
        Ok(Self { summary, server: share(server), client: share(client), server_per_request })
    }

    /// This process's CPU microseconds per request.
    pub fn client_us(&self) -> f64 {
        self.client * 1e6 / self.summary.rate
    }

    /// The servers' CPU microseconds per request.
    pub fn server_us(&self) -> f64 {
        self.server_per_request.as_secs_f64() * 1e6
    }
}

/// The repetitions of one load.
#[derive(Debug, Clone, Default)]
pub struct Repetitions(pub Vec<Measurement>);

impl Repetitions {
    /// The median and spread of a metric.
    pub fn figure(&self, of: impl Fn(&Measurement) -> f64) -> (f64, f64) {
        median_and_spread(&self.0.iter().map(of).collect::<Vec<_>>())
    }

    /// The median of a metric.
    pub fn median(&self, of: impl Fn(&Measurement) -> f64) -> f64 {
        self.figure(of).0
    }

    /// A metric as the numerator or denominator of a ratio.
    pub fn side(&self, name: &str, unit: &str, of: impl Fn(&Measurement) -> f64) -> Side {
        let (value, spread) = self.figure(of);
        Side { name: name.to_owned(), value, unit: unit.to_owned(), spread }
    }

    /// The reason why a baseline's results are invalid: a wrong value or a failed request.
    pub fn void(&self) -> Option<String> {
        let failures = || self.failures().map(|(count, why)| format!("{count} requests failed: {why}"));
        self.wrong().or_else(failures)
    }

    /// The reason why Stoa's results are invalid: only a wrong value. Its failed or slow requests are part of the
    /// result.
    pub fn wrong(&self) -> Option<String> {
        self.0.iter().find_map(|one| one.summary.void.clone().filter(|_| one.summary.wrong > 0))
    }

    /// The number of failed requests and the first error, if any failed.
    pub fn failures(&self) -> Option<(u64, String)> {
        let count: u64 = self.0.iter().map(|one| one.summary.failed + one.summary.dropped).sum();
        let why = self.0.iter().find_map(|one| one.summary.first_failure.clone());
        (count > 0).then(|| (count, why.unwrap_or_else(|| "never sent".to_owned())))
    }
}

pub fn micros(of: Duration) -> f64 {
    of.as_nanos() as f64 / 1_000.0
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::loadgen::{Outcome, Recorder};

    /// A synthetic repetition with these results.
    pub fn measured(rate: f64, server_us: f64, server: f64, client: f64) -> Measurement {
        let mut summary = Recorder::new().finish(Duration::from_secs(1));
        summary.void = None;
        summary.rate = rate;
        summary.answered = rate as u64;
        Measurement { summary, server, client, server_per_request: Duration::from_secs_f64(server_us / 1e6) }
    }

    /// Three repetitions whose median has these results. The other two are far below and above it.
    pub fn repetitions(rate: f64, us: f64, server: f64, client: f64) -> Repetitions {
        let of = |by: f64| measured(rate * by, us * by, server, client);
        Repetitions(vec![of(0.5), of(1.0), of(7.0)])
    }

    #[test]
    fn failed_requests_void_a_baseline_but_not_stoa() {
        let mut all = Repetitions(vec![measured(10.0, 1.0, 1.0, 0.5)]);
        assert_eq!((all.void(), all.wrong()), (None, None));
        all.0[0].summary.failed = 3;
        assert!(all.void().is_some_and(|why| why.contains("3 requests failed")));
        assert_eq!(all.wrong(), None);
        all.0[0].summary.wrong = 1;
        all.0[0].summary.void = Some("1 wrong values".into());
        assert_eq!(all.wrong().as_deref(), Some("1 wrong values"));
    }

    struct Busy;

    impl Service for Busy {
        async fn call(&self, _: u64) -> Outcome {
            let mut sum = 0_u64;
            (0..200_000).for_each(|at| sum = std::hint::black_box(sum.wrapping_add(at)));
            tokio::task::yield_now().await;
            Outcome::Answered { checked: true }
        }
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    async fn server_cpu_per_request_agrees_with_its_share_of_a_core() {
        // This process is also the server, so both have the same CPU time.
        let found = closed(Arc::new(Busy), 2, Duration::from_millis(500), &[std::process::id()]).await.unwrap();
        let total = found.server_per_request.as_secs_f64() * found.summary.answered as f64;
        let share = found.server;
        assert!(found.summary.answered > 0 && share > 0.0);
        assert!((total / 0.5 / share - 1.0).abs() < 0.5, "{total} s of 0.5, and a share of {share}");
    }
}
