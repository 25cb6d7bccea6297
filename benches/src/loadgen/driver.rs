//! The open and closed loops, which connect a schedule, a service and a recorder.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::JoinSet;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::recorder::{DROPPED_LATENCY, Outcome, Recorder, Summary};
use super::schedule::Schedule;

/// The maximum in-flight requests of an open loop: almost a second's worth at 20,000 per second. Further requests are
/// dropped and counted, so that a stalled service cannot exhaust memory.
const IN_FLIGHT_MAX: usize = 16_384;
/// The generator busy-waits for this long before a send time, because the timer's resolution is one millisecond.
const SPIN: Duration = Duration::from_micros(1_500);

/// The number of overdue requests to start before yielding. A generator that yielded after each one would never catch
/// up.
const OVERDUE_BURST: u64 = 16;

/// The system under test.
pub trait Service: Send + Sync + 'static {
    /// Sends request `n` and checks its response. It must enforce its own timeout, because the driver has none.
    fn call(&self, n: u64) -> impl Future<Output = Outcome> + Send;
}

/// How the open loop waits for the next send time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// Sleep on the timer, with a resolution of one millisecond.
    Timer,
    /// Sleep on the timer, and busy-wait for the last [`SPIN`].
    Exact,
    /// Sleep on the timer, and count latency from the actual send. Only valid if nothing else can delay the generator.
    FromSend,
}

/// Sends requests on schedule, regardless of responses, and then waits for those in flight.
pub async fn open_loop<S: Service>(service: Arc<S>, schedule: Schedule, pace: Pace) -> Summary {
    let (_never, stop) = watch::channel(false);
    open_loop_observed(service, schedule, pace, stop, |_, _, _| {}).await
}

/// Like [`open_loop`], but stops early when `stop` becomes true. The measured interval ends at that point.
pub async fn open_loop_until<S: Service>(
    service: Arc<S>,
    schedule: Schedule,
    pace: Pace,
    stop: watch::Receiver<bool>,
) -> Summary {
    open_loop_observed(service, schedule, pace, stop, |_, _, _| {}).await
}

/// Like [`open_loop_until`], and calls `watch` for every finished request, including those of the warm-up. Its
/// arguments are the scheduled send time, the latency, and whether the response was complete.
pub async fn open_loop_observed<S: Service>(
    service: Arc<S>,
    schedule: Schedule,
    pace: Pace,
    stop: watch::Receiver<bool>,
    mut watch: impl FnMut(Duration, Duration, bool),
) -> Summary {
    let mut recorder = Recorder::new();
    let mut in_flight = JoinSet::new();
    let start = Instant::now();
    for n in 0.. {
        let Some(due) = schedule.due(n).filter(|_| !*stop.borrow()) else { break };
        if pace != Pace::Exact || start.elapsed() < due || n % OVERDUE_BURST == 0 {
            wait_until(start + due, pace).await;
        }
        while let Some(finished) = in_flight.try_join_next() {
            record_finished(&mut recorder, schedule, finished, &mut watch);
        }
        if in_flight.len() >= IN_FLIGHT_MAX {
            if schedule.is_measured(due) {
                recorder.record_dropped(due);
            }
            watch(due, DROPPED_LATENCY, false);
            continue;
        }
        let service = service.clone();
        in_flight.spawn(async move {
            let sent = start.elapsed();
            let due = if pace == Pace::FromSend { sent } else { due };
            let outcome = service.call(n).await;
            Finished { due, sent, done: start.elapsed(), outcome }
        });
    }
    let measured = start.elapsed().saturating_sub(schedule.warm_up).min(schedule.measured);
    while let Some(finished) = in_flight.join_next().await {
        record_finished(&mut recorder, schedule, finished, &mut watch);
    }
    recorder.finish(measured)
}

/// Runs `callers` tasks that each send their next request when the previous one finishes. Requests that finish during
/// the warm-up or after the end are not recorded.
pub async fn closed_loop<S: Service>(
    service: Arc<S>,
    callers: usize,
    warm_up: Duration,
    measured: Duration,
) -> Summary {
    run_callers(service, callers, warm_up + measured, (warm_up, warm_up + measured)).await.finish(measured)
}

/// Like [`closed_loop`], but records every request, and lasts until the final response.
pub async fn closed_loop_drained<S: Service>(service: Arc<S>, callers: usize, time: Duration) -> Summary {
    let start = Instant::now();
    run_callers(service, callers, time, (Duration::ZERO, Duration::MAX)).await.finish(start.elapsed())
}

/// Sends requests until `end`, and records those that finish between `from` and `to`.
async fn run_callers<S: Service>(
    service: Arc<S>,
    callers: usize,
    end: Duration,
    (from, to): (Duration, Duration),
) -> Recorder {
    let start = Instant::now();
    let numbers = Arc::new(AtomicU64::new(0));
    let recorder = Arc::new(Mutex::new(Recorder::new()));
    let mut tasks = JoinSet::new();
    for _ in 0..callers {
        let (service, numbers, recorder) = (service.clone(), numbers.clone(), recorder.clone());
        tasks.spawn(async move {
            while let sent = start.elapsed()
                && sent < end
            {
                let outcome = service.call(numbers.fetch_add(1, Ordering::Relaxed)).await;
                let done = start.elapsed();
                let mut recorder = recorder.lock().unwrap_or_else(|e| e.into_inner());
                match outcome {
                    Outcome::Wrong(what) => recorder.record_wrong(what),
                    // Count requests by their finish time, so that the rate covers exactly the measured interval.
                    outcome if done >= from && done <= to => recorder.record(sent, done, outcome),
                    _ => {}
                }
            }
        });
    }
    let mut panics = Vec::new();
    while let Some(finished) = tasks.join_next().await {
        panics.extend(finished.err());
    }
    let recorder = Arc::into_inner(recorder).expect("all callers have ended");
    let mut recorder = recorder.into_inner().unwrap_or_else(|e| e.into_inner());
    panics.iter().for_each(|error| recorder.record_wrong(format!("a caller's task ended: {error}")));
    recorder
}

/// A finished request of the open loop. Times are relative to the start of the run.
struct Finished {
    due: Duration,
    sent: Duration,
    done: Duration,
    outcome: Outcome,
}

fn record_finished(
    recorder: &mut Recorder,
    schedule: Schedule,
    finished: Result<Finished, tokio::task::JoinError>,
    watch: &mut impl FnMut(Duration, Duration, bool),
) {
    if let Ok(Finished { due, sent, done, outcome }) = &finished {
        watch(*due, done.saturating_sub(*due), matches!(outcome, Outcome::Answered { .. }));
        recorder.record_sent(sent.saturating_sub(*due));
    }
    match finished {
        // A panic in the harness says nothing about the service, so it voids the run.
        Err(error) => recorder.record_wrong(format!("a request's task ended: {error}")),
        Ok(Finished { due, done, outcome, .. }) if schedule.is_measured(due) => recorder.record(due, done, outcome),
        Ok(Finished { outcome: Outcome::Wrong(what), .. }) => recorder.record_wrong(what),
        Ok(_) => {}
    }
}

async fn wait_until(at: Instant, pace: Pace) {
    if pace != Pace::Exact {
        // Sleep even when late, so that the tasks that handle responses can run.
        return sleep_until(at).await;
    }
    if at.saturating_duration_since(Instant::now()) > SPIN {
        sleep_until(at - SPIN).await;
    }
    loop {
        tokio::task::yield_now().await;
        if Instant::now() >= at {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICE_TIME: Duration = Duration::from_millis(1);
    const SECONDS: Duration = Duration::from_secs(10);

    fn schedule(rate: u32) -> Schedule {
        Schedule { rate, warm_up: Duration::from_secs(1), measured: SECONDS }
    }

    /// Responds after one millisecond, but stalls for the first 50 ms of each second.
    struct Stalling {
        start: Instant,
        wrong_at: Option<u64>,
    }

    impl Stalling {
        fn new(wrong_at: Option<u64>) -> Arc<Self> {
            Arc::new(Self { start: Instant::now(), wrong_at })
        }
    }

    impl Service for Stalling {
        async fn call(&self, n: u64) -> Outcome {
            let into_second = self.start.elapsed().subsec_millis();
            if into_second < 50 {
                tokio::time::sleep(Duration::from_millis(u64::from(50 - into_second))).await;
            }
            tokio::time::sleep(SERVICE_TIME).await;
            match self.wrong_at == Some(n) {
                true => Outcome::Wrong(format!("request {n}: 1 instead of 2")),
                false => Outcome::Answered { checked: true },
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_of_50_ms_in_each_second_is_seen_by_the_open_loop_and_hidden_by_the_closed_one() {
        let open = open_loop(Stalling::new(None), schedule(1_000), Pace::Timer).await;
        let closed = closed_loop(Stalling::new(None), 1, Duration::from_secs(1), SECONDS).await;
        let ms = Duration::from_millis;
        assert!(open.p99 >= ms(35) && open.p99 <= ms(55), "{open:?}");
        assert!(closed.p99 < ms(10), "{closed:?}");
        assert!(closed.max >= ms(50), "the closed loop met no stall: {closed:?}");
        assert_eq!((open.answered, open.failed, open.dropped, open.void), (10_000, 0, 0, None));
    }

    #[tokio::test(start_paused = true)]
    async fn one_wrong_value_voids_the_run_even_in_the_warm_up() {
        for n in [3, 5_000] {
            let open = open_loop(Stalling::new(Some(n)), schedule(1_000), Pace::Timer).await;
            let closed = closed_loop(Stalling::new(Some(n)), 2, Duration::from_secs(1), SECONDS).await;
            for summary in [open, closed] {
                assert_eq!(summary.wrong, 1, "request {n}");
                let why = summary.void.unwrap_or_default();
                assert!(why.contains(&format!("request {n}: 1 instead of 2")), "{why}");
            }
        }
    }

    /// Wraps [`Stalling`], and counts the requests that arrive before their scheduled time.
    struct Due {
        stalling: Arc<Stalling>,
        schedule: Schedule,
        early: AtomicU64,
    }

    impl Service for Due {
        async fn call(&self, n: u64) -> Outcome {
            let due = self.schedule.due(n).unwrap_or(Duration::MAX);
            let early = self.stalling.start.elapsed() < due;
            self.early.fetch_add(u64::from(early), Ordering::Relaxed);
            self.stalling.call(n).await
        }
    }

    /// Uses real time, because [`Pace::Exact`] would spin forever on a paused clock. It therefore asserts only what
    /// also holds on a busy machine.
    #[tokio::test]
    async fn the_exact_pace_sends_nothing_early_and_sees_the_stalls_too() {
        let schedule = Schedule { rate: 500, warm_up: Duration::from_millis(200), measured: Duration::from_secs(2) };
        let service = Arc::new(Due { stalling: Stalling::new(None), schedule, early: AtomicU64::new(0) });
        let summary = open_loop(service.clone(), schedule, Pace::Exact).await;
        assert_eq!((summary.answered, summary.failed, summary.dropped), (1_000, 0, 0), "{summary:?}");
        assert_eq!(service.early.load(Ordering::Relaxed), 0, "requests were sent before they were due");
        assert!(summary.p99 >= Duration::from_millis(35), "{summary:?}");
    }

    /// Request 1,000 stalls the whole machine, including the generator, for 30 ms. All others finish immediately.
    struct Holding;

    impl Service for Holding {
        async fn call(&self, n: u64) -> Outcome {
            if n == 1_000 {
                tokio::time::advance(Duration::from_millis(30)).await;
            }
            Outcome::Answered { checked: true }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_sent_late_counts_from_when_it_was_due() {
        let summary = open_loop(Arc::new(Holding), schedule(1_000), Pace::Timer).await;
        assert!(summary.max >= Duration::from_millis(29), "{summary:?}");
        // About 30 of the 10,000 requests were sent late, so p99.9 is one of them.
        assert!(summary.p999 >= Duration::from_millis(15), "{summary:?}");
        assert_eq!(summary.answered, 10_000);
    }

    /// Does not respond within the run.
    struct Stopped;

    impl Service for Stopped {
        async fn call(&self, _: u64) -> Outcome {
            tokio::time::sleep(Duration::from_secs(30)).await;
            Outcome::Failed("no answer within 30 s".into())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_open_loop_keeps_loading_a_stalled_service_and_counts_dropped_requests() {
        let summary = open_loop(Arc::new(Stopped), schedule(2_000), Pace::Timer).await;
        assert_eq!(summary.failed + summary.dropped, 20_000);
        assert_eq!(summary.dropped, 22_000 - IN_FLIGHT_MAX as u64);
        assert!(summary.p50 >= Duration::from_secs(30), "{summary:?}");
        assert!(summary.void.is_some());
    }
}
