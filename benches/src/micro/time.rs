//! `micro time`: measures wall time with criterion. The results include any noise on the machine.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use clap::Args;
use criterion::{Criterion, Throughput};

use super::case::{Case, Work, all};

/// Samples per case: enough for criterion's estimates, and few enough for the slow cases to finish.
const SAMPLES: usize = 30;

/// Time each microbenchmark.
#[derive(Debug, Args)]
pub struct Time {
    /// Run only benchmarks whose name contains this string, such as `gather` or `log/row`.
    filter: Option<String>,
    /// Seconds per benchmark, after a one-second warm-up.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Directory for log files. Put it on the disk to measure, because fsync costs nothing on tmpfs. Default: the
    /// system temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
}

impl Time {
    /// Criterion prints the results and the change since the previous run.
    pub fn run(&self) -> anyhow::Result<()> {
        let filter = self.filter.as_deref().unwrap_or_default();
        let cases: Vec<_> = all().into_iter().filter(|case| case.name.contains(filter)).collect();
        ensure!(!cases.is_empty(), "no part has {filter:?} in its name");
        let dir = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        let mut criterion = Criterion::default()
            .without_plots()
            .sample_size(SAMPLES)
            .warm_up_time(Duration::from_secs(1))
            .measurement_time(Duration::from_secs(self.seconds));
        for case in &cases {
            let mut work = (case.make)(&dir);
            let (group, name) = case.name.split_once('/').expect("a name has a group and a case");
            let mut group = criterion.benchmark_group(group);
            group.throughput(Throughput::Elements(case.rows));
            group.bench_function(name, |bencher| bencher.iter_custom(|count| spent(case, &mut *work, count)));
            group.finish();
        }
        Ok(())
    }
}

/// Returns the time of `count` operations, excluding their preparation.
fn spent(case: &Case, work: &mut dyn Work, count: u64) -> Duration {
    let mut spent = Duration::ZERO;
    let mut left = count;
    while left > 0 {
        let now = left.min(case.prepared_max);
        work.prepare(now);
        let start = Instant::now();
        work.run(now);
        spent += start.elapsed();
        left -= now;
    }
    spent
}
