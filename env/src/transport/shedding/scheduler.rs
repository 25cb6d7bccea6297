//! Fair turns for reads that run as futures.
//!
//! A runtime polls tasks in order of arrival, and keeps its backlog in the sockets and run queues. On a busy thread, a
//! read therefore needs a turn for each poll. Only about one [`TURN`] of work per thread is granted at a time, and it
//! starts after the thread has polled its sockets. That moves the backlog into a [`FairQueue`], and lets other tasks
//! pass it. A read has no turn while it waits for the network, and is never rejected once it has started.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use futures_util::task::AtomicWaker;
use tokio::sync::oneshot;

use super::fair_queue::{FairQueue, Place};
use super::{ReadClass, ReadSource, TURN};
use crate::{BootTime, Channel, Clock, Handler, PeerIdentity};

/// A poll counts as at least this long, which allows 16 per [`TURN`].
const POLL_MIN: Duration = Duration::from_nanos(TURN.as_nanos() as u64 / 16);
/// A thread that spends less than about one part in this many of its time on reads does not become busy.
const LOAD_DIVISOR: u32 = 8;
/// The most waiting reads. One counts once for each started [`UNIT_BYTES`], so they occupy at most 256 MiB.
const CAPACITY: usize = 16_384;
const UNIT_BYTES: usize = 16 << 10;

thread_local! {
    /// The time that this thread has recently spent on reads, and when it last did.
    static LOAD: Cell<(Duration, BootTime)> = const { Cell::new((Duration::ZERO, BootTime(0))) };
}

fn thread_load(now: BootTime) -> Duration {
    let (load, at) = LOAD.get();
    if load.is_zero() { load } else { load.saturating_sub(now.since(at) / LOAD_DIVISOR) }
}

/// Schedules the reads of one runtime. Clones share their queue.
#[derive(Clone)]
pub struct ReadScheduler(Arc<Shared>);

struct Shared {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

struct State {
    queue: FairQueue<oneshot::Sender<Turn>>,
    /// The expected CPU time that may still be granted.
    available: Duration,
}

/// The permission for one poll. Dropping it charges the tenant, and grants further turns.
struct Turn {
    scheduler: ReadScheduler,
    tenant: u64,
    expected: Duration,
    took: Option<Duration>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut state = self.scheduler.lock();
        state.available += self.expected;
        self.took.into_iter().for_each(|took| state.queue.charge(self.tenant, took));
        self.scheduler.grant(state);
    }
}

impl ReadScheduler {
    /// A scheduler for a runtime with this many threads.
    pub fn new(threads: usize, clock: Arc<dyn Clock>) -> Self {
        let state = State { queue: FairQueue::new(CAPACITY, threads), available: TURN * threads as u32 };
        Self(Arc::new(Shared { clock, state: Mutex::new(state) }))
    }

    /// Tells all schedulers that this thread has been idle, so that its next reads need no turn. Pass it to the
    /// runtime's `on_thread_unpark`.
    pub fn note_wakeup() {
        LOAD.set((Duration::ZERO, BootTime(0)));
    }

    /// Admits a read that holds `bytes` of memory, or returns `None` if it would wait too long. `source` is called only
    /// when the read needs a turn.
    pub fn admit<S: Fn() -> ReadSource>(
        &self,
        class: ReadClass,
        bytes: usize,
        source: S,
    ) -> Option<ScheduledRead<'_, S>> {
        let now = self.0.clock.boot();
        let mut read = ScheduledRead { scheduler: self, source, tenant: None, turn: None, since: now };
        if thread_load(now) >= TURN {
            let source = (read.source)();
            let mut state = self.lock();
            let place = state.queue.admit(source, class, bytes.div_ceil(UNIT_BYTES).max(1), now)?;
            (read.tenant, read.turn) = (Some(source.tenant), Some(self.enqueue(state, place, now)));
        }
        Some(read)
    }

    /// Calls [`Handler::handle`], in turns if the request is a read.
    pub(in crate::transport) async fn handle<H: Handler>(
        &self,
        handler: Arc<H>,
        from: Arc<PeerIdentity>,
        channel: Channel,
        request: Bytes,
    ) -> Bytes {
        let Some(class) = handler.read_class(&request) else { return handler.handle(from, channel, request).await };
        let Some(read) = self.admit(class, request.len(), || handler.read_source(&from, &request)) else {
            let mut refusal = Vec::new();
            handler.refuse(&request, &mut refusal);
            return refusal.into();
        };
        read.run(pin!(handler.clone().handle(from.clone(), channel, request.clone())), |_| {}).await
    }

    fn enqueue(&self, mut state: MutexGuard<'_, State>, place: Place, now: BootTime) -> oneshot::Receiver<Turn> {
        let (sender, receiver) = oneshot::channel();
        state.queue.push(sender, place, now);
        self.grant(state);
        receiver
    }

    fn grant(&self, mut state: MutexGuard<'_, State>) {
        let mut granted = Vec::new();
        while let Some(expected) = state.queue.next_cost().map(|cost| cost.clamp(POLL_MIN, TURN))
            && expected <= state.available
            && let Some((sender, tenant, _)) = state.queue.pop(self.0.clock.boot())
        {
            if !sender.is_closed() {
                state.available -= expected;
                granted.push((sender, Turn { scheduler: self.clone(), tenant, expected, took: None }));
            }
        }
        // A turn that cannot be delivered is dropped, which takes the lock.
        drop(state);
        granted.into_iter().for_each(|(sender, turn)| drop(sender.send(turn)));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A read that was admitted. Dropping it gives up its place.
pub struct ScheduledRead<'a, S> {
    scheduler: &'a ReadScheduler,
    source: S,
    tenant: Option<u64>,
    /// Set if the next poll needs a turn.
    turn: Option<oneshot::Receiver<Turn>>,
    /// When the read became ready for its next poll.
    since: BootTime,
}

impl<S: Fn() -> ReadSource> ScheduledRead<'_, S> {
    /// Runs the read's work, and reports each wait for a turn to `on_wait`.
    pub async fn run<F: Future>(mut self, mut work: Pin<&mut F>, on_wait: impl Fn(Duration)) -> F::Output {
        let clock = &self.scheduler.0.clock;
        // It is allocated only once the read has needed a turn.
        let mut wakeup: Option<Arc<Wakeup>> = None;
        loop {
            let (mut turn, mut started) = (None, self.since);
            if let Some(granted) = self.turn.take() {
                turn = granted.await.ok();
                // hyper may poll a handler again without a wakeup, which would end a bare yield early.
                FuturesUnordered::from_iter([tokio::task::yield_now()]).next().await;
                started = clock.boot();
                on_wait(started.since(self.since));
                // A swap, so that the poll below sees the cause of any wakeup that this discards.
                wakeup.get_or_insert_default().is_due.swap(false, Ordering::SeqCst);
            }
            let polled = poll_fn(|context| {
                Poll::Ready(match &wakeup {
                    Some(wakeup) => work.as_mut().poll(&mut Context::from_waker(&Waker::from(wakeup.clone()))),
                    None => work.as_mut().poll(context),
                })
            })
            .await;
            let ended = clock.boot();
            let took = ended.since(started).max(POLL_MIN);
            LOAD.set(((thread_load(started) + took).min(TURN * 2), ended));
            if let Some(mut turn) = turn {
                turn.took = Some(took);
            }
            if let Poll::Ready(output) = polled {
                return output;
            }
            let mut has_waited = false;
            poll_fn(|context| {
                let is_due = match &wakeup {
                    Some(wakeup) => wakeup.take(context),
                    None => std::mem::replace(&mut has_waited, true),
                };
                if is_due { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            self.since = clock.boot();
            if thread_load(self.since) >= TURN {
                let place = Place::resumed(*self.tenant.get_or_insert_with(|| (self.source)().tenant));
                self.turn = Some(self.scheduler.enqueue(self.scheduler.lock(), place, self.since));
            }
        }
    }
}

/// The waker of a read's work. It tells the work's wakeups from other polls of the task, which must not cost a turn.
#[derive(Default)]
struct Wakeup {
    is_due: AtomicBool,
    task: AtomicWaker,
}

impl Wakeup {
    /// Whether the work was woken. If not, the task will be woken with it.
    fn take(&self, context: &Context<'_>) -> bool {
        self.task.register(context.waker());
        self.is_due.swap(false, Ordering::SeqCst)
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_due.swap(true, Ordering::SeqCst);
        self.task.wake();
    }
}
