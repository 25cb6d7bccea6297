//! The ranking workload, an open loop. Requests are sent on schedule regardless of earlier ones, and latency is
//! measured from the scheduled time to avoid coordinated omission.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hdrhistogram::Histogram;
use stoa_client::{Client, ReadOptions, ValueStatus, View};
use stoa_env::{BootTime, Clock, Entropy, OsEntropy, QuicTransport, RealClock, spawn};
use stoa_runtime::demo::shop::VIEW;
use stoa_runtime::demo::truth::Truth;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::report::{PhaseReport, Report};

/// The number of candidate products per request.
const CANDIDATES: usize = 100;
/// The read deadline, measured from the actual call.
const DEADLINE: Duration = Duration::from_millis(200);
/// One response in this many is compared with the files, value by value.
const CHECK_EVERY: u64 = 10;
/// The period after the zone failure that is evaluated separately.
const LOSS_WINDOW: Duration = Duration::from_secs(5);
/// The latency target in that period.
const LATENCY_TARGET: Duration = Duration::from_millis(10);
/// The capacity of the request and result queues. If they fill up, sending falls behind, which counts as latency.
const IN_FLIGHT_MAX: usize = 4_096;

/// The upper bound of the latency histograms: one minute.
const LATENCY_US_MAX: u32 = 60_000_000;
/// The number of failures that the report describes.
const FAILURES_SHOWN: usize = 10;

/// The timeline of the run.
#[derive(Debug, Clone, Copy)]
pub struct Phases {
    /// The first request.
    pub start: BootTime,
    /// The zone is killed.
    pub loss: BootTime,
    /// The zone starts again.
    pub back: BootTime,
}

struct Outcome {
    scheduled: BootTime,
    latency: Duration,
    failure: Option<String>,
    checked: u64,
    wrong: u64,
    hedges: u32,
}

/// A running workload.
pub struct Workload {
    results: JoinHandle<Option<Results>>,
    expected: u64,
}

/// Accumulates the results as requests finish.
struct Results {
    phases: Phases,
    overall: Histogram<u64>,
    of_phase: [Histogram<u64>; 3],
    window: u64,
    good: u64,
    report: Counts,
}

/// Counts that are copied to the report unchanged.
#[derive(Default)]
struct Counts {
    ended: u64,
    failed: u64,
    failures: Vec<String>,
    checked: u64,
    wrong: u64,
    hedges: u64,
}

impl Workload {
    /// Starts sending requests.
    pub async fn start(
        clients: &[Client<QuicTransport>],
        truth: Arc<Truth>,
        phases: Phases,
        rate: u64,
        seconds: u64,
    ) -> anyhow::Result<Self> {
        let mut views = Vec::new();
        for client in clients {
            views.push(client.view(VIEW).await?);
        }
        let (tick, mut ticks) = mpsc::channel::<(u64, BootTime)>(IN_FLIGHT_MAX);
        // A dedicated thread keeps the schedule, because Tokio's timers have only millisecond resolution.
        std::thread::spawn(move || {
            for number in 0..rate * seconds {
                let due = phases.start.plus(Duration::from_nanos(number * 1_000_000_000 / rate));
                std::thread::sleep(due.since(RealClock.boot()));
                if tick.blocking_send((number, due)).is_err() {
                    return;
                }
            }
        });
        let (done, mut outcomes) = mpsc::channel(IN_FLIGHT_MAX);
        let results = spawn("demo tally", async move {
            let mut results = Results::new(phases);
            while let Some(outcome) = outcomes.recv().await {
                results.record(outcome);
            }
            results
        });
        spawn("demo workload", async move {
            while let Some((number, due)) = ticks.recv().await {
                let view = views[number as usize % views.len()].clone();
                let (truth, done) = (truth.clone(), done.clone());
                spawn("demo request", async move {
                    let outcome = send_request(&view, &truth, number, due).await;
                    // The receiver is gone only if the demo is being aborted.
                    let _ = done.send(outcome).await;
                });
            }
        });
        Ok(Self { results, expected: rate * seconds })
    }

    /// Waits for the last response and fills in the report. A request without an outcome counts as failed.
    pub async fn finish(self, report: &mut Report) -> anyhow::Result<()> {
        let results = self.results.await?.context("failed to collect the demo's request results")?;
        let Counts { ended, failed, failures, checked, wrong, hedges } = results.report;
        let missing = self.expected.saturating_sub(ended);
        report.reads_total = self.expected;
        report.reads_failed = failed + missing;
        report.failures = failures;
        if missing > 0 {
            report.failures.push(format!("{missing} requests were never sent or did not complete"));
        }
        report.values_checked += checked;
        report.values_wrong += wrong;
        report.hedges = hedges;
        report.overall = PhaseReport::of(&results.overall);
        report.phases = results.of_phase.each_ref().map(PhaseReport::of);
        report.good_share = if results.window == 0 { 0.0 } else { results.good as f64 / results.window as f64 };
        Ok(())
    }
}

impl Results {
    fn new(phases: Phases) -> Self {
        let of_phase = [histogram(), histogram(), histogram()];
        Self { phases, overall: histogram(), of_phase, window: 0, good: 0, report: Counts::default() }
    }

    fn record(&mut self, outcome: Outcome) {
        let micros = outcome.latency.as_micros().clamp(1, LATENCY_US_MAX.into()) as u64;
        let at =
            usize::from(outcome.scheduled >= self.phases.loss) + usize::from(outcome.scheduled >= self.phases.back);
        self.overall.saturating_record(micros);
        self.of_phase[at].saturating_record(micros);
        self.report.ended += 1;
        self.report.checked += outcome.checked;
        self.report.wrong += outcome.wrong;
        self.report.hedges += u64::from(outcome.hedges);
        if at > 0 && outcome.scheduled.since(self.phases.loss) < LOSS_WINDOW {
            self.window += 1;
            self.good += u64::from(outcome.failure.is_none() && outcome.latency <= LATENCY_TARGET);
        }
        if let Some(why) = outcome.failure {
            self.report.failed += 1;
            if self.report.failures.len() < FAILURES_SHOWN {
                let at = outcome.scheduled.since(self.phases.start);
                self.report.failures.push(format!("at {:.3} s: {why}", at.as_secs_f64()));
            }
        }
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_US_MAX.into(), 3).expect("the bounds are constants that fit")
}

async fn send_request(view: &View<QuicTransport>, truth: &Truth, number: u64, scheduled: BootTime) -> Outcome {
    let request = truth.request(|| OsEntropy.next_u64(), CANDIDATES);
    let mut outcome = Outcome { scheduled, latency: Duration::ZERO, failure: None, checked: 0, wrong: 0, hedges: 0 };
    let rows = match request.rows() {
        Ok(rows) => rows,
        Err(error) => {
            outcome.failure = Some(error.to_string());
            return outcome;
        }
    };
    let called = RealClock.boot();
    let answer = view.get(&rows, &ReadOptions { deadline: DEADLINE, ..ReadOptions::default() }).await;
    let ended = RealClock.boot();
    outcome.latency = ended.since(scheduled);
    match answer {
        Err(error) => outcome.failure = Some(error.to_string()),
        Ok(answer) => {
            outcome.hedges = answer.stats().hedges;
            let unavailable = answer
                .columns()
                .map(|column| (0..answer.rows()).filter(|row| column.status(*row) == ValueStatus::Unavailable).count())
                .sum::<usize>();
            if unavailable > 0 {
                outcome.failure =
                    Some(format!("{unavailable} values were unavailable after {:?}", ended.since(called)));
            } else if ended.since(called) > DEADLINE {
                outcome.failure = Some(format!("deadline exceeded: the response took {:?}", ended.since(called)));
            }
            if number.is_multiple_of(CHECK_EVERY) && unavailable == 0 {
                match truth.compare(&request, &answer) {
                    Ok((checked, wrong)) => (outcome.checked, outcome.wrong) = (checked, wrong),
                    Err(error) => outcome.failure = Some(error.to_string()),
                }
            }
        }
    }
    outcome
}
