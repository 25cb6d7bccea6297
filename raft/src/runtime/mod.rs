//! Openraft's async runtime, which takes time from the node's [`Clock`] and randomness from its [`Entropy`] so that the
//! simulator controls both. It knows nothing about logs or replicas. [`timing`] has the intervals and timeouts.
//!
//! Openraft calls a static `Instant::now()`, so the node's clock is stored in a task-local variable.
//! [`NodeContext::run`] sets it around every call into openraft, and every task that openraft spawns inherits it.
//!
//! Leases and election timeouts therefore use boot time, which continues while the machine is suspended. Sleeps use the
//! monotonic clock: they end late after a suspension, and early if the two clocks drift apart. That is safe because
//! openraft reads `now` again after each sleep.

mod channel;
pub(crate) mod timing;
mod watch;

use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::Arc;
use std::time::Duration;

use openraft_rt::{AsyncRuntime, OptionalSend, instant};
use openraft_rt_tokio::{TokioMutex, TokioOneshot, TokioRuntime};
use stoa_env::{BootTime, Bounds, Clock, Entropy};

/// The per-node values that openraft's tasks need.
#[derive(Clone)]
pub struct NodeContext {
    /// The node's clocks.
    pub clock: Arc<dyn Clock>,
    /// The node's source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// The gauges of the node's limits.
    pub bounds: Bounds,
}

tokio::task_local! {
    static CONTEXT: NodeContext;
    static TIMER_GRID: TimerGrid;
}

/// The instants at which a group's timers may fire, a little more than half a heartbeat interval apart.
///
/// Groups on a node share these instants, so that their heartbeats share a batch. The voters of one group use different
/// phases, or they would campaign at the same time.
#[derive(Debug, Clone, Copy, Default)]
struct TimerGrid {
    period: Duration,
    /// How long before each multiple of `period` the timers fire.
    phase: Duration,
    /// Added to openraft's request timeouts, which only cause warnings. Our own timeouts end the requests, and may be
    /// this much longer.
    slack: Duration,
}

impl TimerGrid {
    /// The first instant that is not before `due`.
    fn at_or_after(self, due: NodeInstant) -> NodeInstant {
        let instant = (due + self.phase).0.checked_next_multiple_of(nanos(self.period));
        instant.map_or(due, |instant| NodeInstant(instant) - self.phase)
    }
}

/// Runs `start`, which creates a group's Raft core, with the timer instants for this timing and replica.
pub(crate) fn with_timing<F: Future>(
    timing: timing::RaftTiming,
    replica: stoa_protocol::ReplicaId,
    start: F,
) -> impl Future<Output = F::Output> {
    let (period, slack) = (timing.heartbeat * 27 / 50, timing.overload_timeout_extension());
    TIMER_GRID.scope(TimerGrid { period, phase: period / 3 * (replica.0 % 3) as u32, slack }, start)
}

/// The time on the current node's clock; `None` outside [`NodeContext::run`].
pub(crate) fn boot_time() -> Option<BootTime> {
    CONTEXT.try_with(|context| context.clock.boot()).ok()
}

impl NodeContext {
    /// Runs `future` with this node's context. Every call into openraft must go through here.
    pub fn run<F: Future>(&self, future: F) -> impl Future<Output = F::Output> {
        CONTEXT.scope(self.clone(), future)
    }

    /// The time since an openraft instant, or zero if it is in the future.
    pub(crate) fn since(&self, instant: NodeInstant) -> Duration {
        NodeInstant(INSTANT_BASE + self.clock.boot().0) - instant
    }
}

/// Openraft's runtime: Tokio's tasks and channels, with the node's clock and randomness.
#[derive(Debug)]
pub struct StoaRuntime(TokioRuntime);

/// An instant on the node's boot clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeInstant(u64);

/// Added to all instants, because openraft subtracts timeouts from `now` and that must not underflow shortly after
/// boot.
const INSTANT_BASE: u64 = 1 << 60;

impl NodeInstant {
    /// The same instant as a boot time.
    pub(crate) fn boot(self) -> BootTime {
        BootTime(self.0.saturating_sub(INSTANT_BASE))
    }
}

impl instant::Instant for NodeInstant {
    fn now() -> Self {
        let boot = CONTEXT.with(|context| context.clock.boot());
        Self(INSTANT_BASE + boot.0)
    }

    fn checked_add(&self, by: Duration) -> Option<Self> {
        self.0.checked_add(by.as_nanos().try_into().ok()?).map(Self)
    }

    fn checked_sub(&self, by: Duration) -> Option<Self> {
        self.0.checked_sub(by.as_nanos().try_into().ok()?).map(Self)
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for NodeInstant {
    type Output = Self;
    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(nanos(by)))
    }
}

impl AddAssign<Duration> for NodeInstant {
    fn add_assign(&mut self, by: Duration) {
        *self = *self + by;
    }
}

impl Sub<Duration> for NodeInstant {
    type Output = Self;
    fn sub(self, by: Duration) -> Self {
        Self(self.0.saturating_sub(nanos(by)))
    }
}

impl SubAssign<Duration> for NodeInstant {
    fn sub_assign(&mut self, by: Duration) {
        *self = *self - by;
    }
}

impl Sub<NodeInstant> for NodeInstant {
    type Output = Duration;
    fn sub(self, earlier: NodeInstant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Openraft's random number generator, backed by the node's entropy.
pub struct NodeRng(Arc<dyn Entropy>);

impl rand::TryRng for NodeRng {
    type Error = std::convert::Infallible;
    fn try_next_u32(&mut self) -> Result<u32, Self::Error> {
        Ok((self.0.next_u64() >> 32) as u32)
    }
    fn try_next_u64(&mut self) -> Result<u64, Self::Error> {
        Ok(self.0.next_u64())
    }
    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Self::Error> {
        for chunk in out.chunks_mut(8) {
            let bytes = self.0.next_u64().to_le_bytes();
            chunk.copy_from_slice(&bytes[..chunk.len()]);
        }
        Ok(())
    }
}

impl AsyncRuntime for StoaRuntime {
    type JoinError = tokio::task::JoinError;
    // Dropping it leaves the task running, as openraft expects.
    type JoinHandle<T: OptionalSend + 'static> = tokio::task::JoinHandle<T>;
    type Sleep = stoa_env::timer::Sleep;
    type Instant = NodeInstant;
    type TimeoutError = stoa_env::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = stoa_env::timer::Timeout<T>;
    type ThreadLocalRng = NodeRng;
    type Mpsc = channel::BoxedMpsc;
    type Watch = watch::LightWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    // These tasks need no watching: openraft keeps the handle, and a panic halts the replica.
    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let context = CONTEXT.with(NodeContext::clone);
        let grid = TIMER_GRID.try_get().unwrap_or_default();
        // Unboxed, the future would take space twice in the task: before it runs and while it does.
        let future = Box::pin(future);
        stoa_env::task::spawn_unwatched(async move { context.run(TIMER_GRID.scope(grid, future)).await })
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        stoa_env::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        stoa_env::sleep(deadline - <NodeInstant as instant::Instant>::now())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        stoa_env::timeout(duration.saturating_add(TIMER_GRID.try_with(|grid| grid.slack).unwrap_or_default()), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        let instant = TIMER_GRID.try_get().unwrap_or_default().at_or_after(deadline);
        #[cfg(test)]
        tests::ALIGNED_TIMERS.fetch_add(u64::from(instant > deadline), std::sync::atomic::Ordering::Relaxed);
        stoa_env::timeout(instant - <NodeInstant as instant::Instant>::now(), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        NodeRng(CONTEXT.with(|context| context.entropy.clone()))
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        let context = NodeContext {
            clock: Arc::new(stoa_env::RealClock),
            entropy: Arc::new(stoa_env::OsEntropy),
            bounds: Bounds::default(),
        };
        self.0.block_on(context.run(future))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn openrafts_own_runtime_suite_passes() {
        openraft_rt::testing::Suite::<StoaRuntime>::test_all();
    }

    #[test]
    fn timers_run_out_at_shared_moments_and_never_early() {
        let grid =
            TimerGrid { period: Duration::from_nanos(54), phase: Duration::from_nanos(18), ..TimerGrid::default() };
        assert_eq!([36, 37, 89, 90, 91].map(|due| grid.at_or_after(NodeInstant(due)).0), [36, 90, 90, 90, 144]);
        assert_eq!(TimerGrid::default().at_or_after(NodeInstant(37)).0, 37, "outside a group");
    }

    /// Counts the timers that were postponed to an aligned instant.
    pub(super) static ALIGNED_TIMERS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

    #[tokio::test]
    async fn openraft_waits_for_its_timers_through_timeout_at() {
        let (_dir, replica) = crate::testing::start().await;
        replica.initialize(&[(replica.id(), stoa_protocol::NodeId(1))]).await.unwrap();
        let ticked = async {
            while ALIGNED_TIMERS.load(std::sync::atomic::Ordering::Relaxed) < 3 {
                stoa_env::sleep(Duration::from_millis(10)).await;
            }
        };
        stoa_env::timeout(Duration::from_secs(30), ticked).await.expect("it waits in another way by now");
        replica.shutdown().await;
    }

    struct CountingClock(std::sync::atomic::AtomicU64);
    impl Clock for CountingClock {
        fn boot(&self) -> stoa_env::BootTime {
            stoa_env::BootTime(self.0.fetch_add(7, std::sync::atomic::Ordering::SeqCst))
        }
        fn wall(&self) -> stoa_env::WallTime {
            stoa_env::WallTime(0)
        }
    }

    /// A clock that drifts from Tokio's time by this many parts per million.
    struct DriftingClock(tokio::time::Instant, i64);
    impl Clock for DriftingClock {
        fn boot(&self) -> stoa_env::BootTime {
            let true_ns = self.0.elapsed().as_nanos() as i128;
            stoa_env::BootTime((true_ns + true_ns * i128::from(self.1) / 1_000_000) as u64)
        }
        fn wall(&self) -> stoa_env::WallTime {
            stoa_env::WallTime(0)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_on_one_thread_give_openraft_their_own_clock_drift() {
        #[allow(clippy::disallowed_methods)] // Both clocks drift from Tokio's paused time.
        let start = tokio::time::Instant::now();
        let counted = |rate_ppm| {
            let context = NodeContext {
                clock: Arc::new(DriftingClock(start, rate_ppm)),
                entropy: Arc::new(stoa_env::OsEntropy),
                bounds: Bounds::default(),
            };
            // The tasks run concurrently on one thread, as nodes do in a simulation.
            let task = || {
                StoaRuntime::spawn(async {
                    let before = <NodeInstant as instant::Instant>::now();
                    let mut seen = Vec::new();
                    for _ in 0..10 {
                        StoaRuntime::sleep(Duration::from_secs(1)).await;
                        seen.push(<NodeInstant as instant::Instant>::now() - before);
                    }
                    seen
                })
            };
            async move { context.run(async move { task().await.expect("nothing panics there") }).await }
        };
        let (slow, fast) = tokio::join!(counted(-50_000), counted(50_000));
        let seconds = |rate_ms: u64| (1..=10).map(|n| Duration::from_millis(n * rate_ms)).collect::<Vec<_>>();
        assert_eq!((slow, fast), (seconds(950), seconds(1_050)));
    }

    #[test]
    fn openrafts_time_is_the_nodes_clock_in_every_task() {
        let context = NodeContext {
            clock: Arc::new(CountingClock(0.into())),
            entropy: Arc::new(stoa_env::OsEntropy),
            bounds: Bounds::default(),
        };
        let mut runtime = StoaRuntime::new(2);
        runtime.block_on(context.run(async {
            let first = <NodeInstant as instant::Instant>::now();
            let second = StoaRuntime::spawn(async { <NodeInstant as instant::Instant>::now() }).await.unwrap();
            assert_eq!(first, NodeInstant(INSTANT_BASE));
            assert_eq!(second - first, Duration::from_nanos(7), "the spawned task read another clock");
        }));
    }
}
