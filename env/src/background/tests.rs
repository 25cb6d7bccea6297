#![allow(clippy::disallowed_methods, reason = "the tests run on Tokio's paused clock")]

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::WallTime;

const MS: Duration = Duration::from_millis(1);
const IDLE: Option<Duration> = None;
const PROMPT: Option<Duration> = Some(Duration::ZERO);
const DELAYED: Option<Duration> = Some(READ_DELAY_MIN);

struct PausedClock(Instant);

impl Clock for PausedClock {
    fn boot(&self) -> BootTime {
        BootTime(1 << 40).plus(self.0.elapsed())
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }
}

fn background() -> Background {
    Background::new(Arc::new(PausedClock(Instant::now())))
}

/// Checks the steps per second of each of four jobs, once the budget has adapted to the reads. A step takes 1 ms.
async fn assert_rate(background: &Background, reads: Option<Duration>, pay: impl AsyncFn(), expected: u32) {
    let (steps, start) = (<[Cell<u32>; 4]>::default(), Instant::now());
    let job = async |steps: &Cell<u32>| loop {
        sleep(MS).await;
        reads.into_iter().for_each(|waited| background.note_read(background.0.clock.boot(), waited));
        pay().await;
        steps.set(steps.get() + u32::from(start.elapsed() > 2_000 * MS));
    };
    _ = timeout(3_000 * MS, join_all(steps.iter().map(job))).await;
    assert!(steps.iter().all(|steps| steps.get().abs_diff(expected) <= 1), "{steps:?} instead of {expected}");
}

#[tokio::test(start_paused = true)]
async fn jobs_share_a_disk_budget_that_follows_the_reads() {
    let background = background();
    let write = async || background.pay_disk(1 << 20).await;
    for (reads, mib_per_s) in [(IDLE, 4_000), (PROMPT, 128), (DELAYED, 32), (PROMPT, 128), (IDLE, 4_000)] {
        assert_rate(&background, reads, write, mib_per_s / 4).await;
    }
    background.configure(CPU_PERCENT_DEFAULT, Some(400 << 20));
    for (reads, mib_per_s) in [(IDLE, 400), (DELAYED, 100)] {
        assert_rate(&background, reads, write, mib_per_s / 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_share_a_cpu_budget_that_follows_the_reads() {
    let background = background();
    for (reads, ms_per_s) in [(IDLE, 4_000), (PROMPT, 500), (DELAYED, 125), (IDLE, 4_000)] {
        assert_rate(&background, reads, async || background.pay_cpu(MS).await, ms_per_s / 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_long_step_nor_work_that_never_waits_starves_other_jobs() {
    let background = background();
    let unpaced = async || {
        background.charge_cpu(1_000 * MS);
        background.pay_cpu(Duration::ZERO).await;
    };
    assert_rate(&background, DELAYED, unpaced, 1_000 / 11).await;
    assert_rate(&background, DELAYED, async || background.pay_cpu(60_000 * MS).await, 4).await;
}

#[tokio::test(start_paused = true)]
async fn cancelled_disk_waits_leave_no_debt_for_other_jobs() {
    let background = background();
    background.configure(CPU_PERCENT_DEFAULT, Some(16 << 20));
    for _ in 0..200 {
        assert!(timeout(MS, background.pay_disk(1 << 20)).await.is_err());
    }
    assert!(timeout(70 * MS, background.pay_disk(1 << 20)).await.is_ok());
}

#[tokio::test]
async fn steps_run_at_a_lower_priority_and_a_panic_reaches_the_caller() {
    let (background, nice) = (background(), || rustix::process::getpriority_process(None).unwrap());
    assert_eq!((background.run(nice).await, background.usage().cpu), (nice(), Duration::ZERO));
    background.start_threads().unwrap();
    assert!(std::panic::AssertUnwindSafe(background.run(|| panic!("a bug"))).catch_unwind().await.is_err());
    assert_eq!(background.run(nice).await, 19.min(nice() + if crate::os::IS_PORTABLE { 0 } else { 3 }));
    background.run(|| while thread_cpu_time() < 2 * MS {}).await;
    assert!(background.usage().cpu > Duration::ZERO);
}
