//! The single ordered queue between the callers and the writer.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;

use super::frame::frame_bytes;
use super::options::GROUPS_MAX;
use super::{WalError, WalOptions, WalStats};

/// How long commit indexes wait to share a round with other requests. From ten writes per second, they then need no
/// disk operation of their own. A crash may lose them in any case, because they are not synced.
const COMMITTED_LINGER: Duration = Duration::from_millis(100);

/// An encoded entry in two parts, which its frame concatenates. This avoids copying the body.
#[derive(Debug)]
pub(crate) struct Payload {
    pub head: Vec<u8>,
    pub body: Bytes,
}

impl Payload {
    pub fn parts(&self) -> [&[u8]; 2] {
        [&self.head, &self.body]
    }

    pub fn bytes(&self) -> usize {
        self.head.len() + self.body.len()
    }
}

#[derive(Debug)]
pub(super) enum Request {
    Append(Vec<(u64, Payload)>),
    Vote(Bytes),
    Committed(Bytes),
    Truncate(Option<u64>),
    Purge(u64, Bytes),
    Forget,
    Rewrite,
    ReleaseDamage,
    Close,
}

impl Request {
    /// Whether the request completes only after a sync.
    pub(super) fn needs_sync(&self) -> bool {
        !matches!(self, Self::Committed(_) | Self::Purge(..))
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Append(entries) => entries.iter().map(|(_, payload)| frame_bytes(payload.bytes())).sum(),
            Self::Vote(bytes) | Self::Committed(bytes) | Self::Purge(_, bytes) => frame_bytes(bytes.len()),
            Self::Truncate(_) | Self::Forget | Self::Rewrite | Self::ReleaseDamage | Self::Close => frame_bytes(8),
        }
    }
}

type Done = Box<dyn FnOnce(Result<(), WalError>) + Send>;

/// Completes a request exactly once. If it is dropped first, as when the writer has exited, it reports a failure.
pub(super) struct Completion(Option<Done>);

impl Completion {
    pub(super) fn new(done: impl FnOnce(Result<(), WalError>) + Send + 'static) -> Self {
        Self(Some(Box::new(done)))
    }

    pub(super) fn complete(mut self, result: Result<(), WalError>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(writer_gone()));
        }
    }
}

fn writer_gone() -> WalError {
    WalError::failed("waiting for the writer", std::io::Error::other("the log writer stopped"))
}

/// A request in the queue.
pub(super) struct Op {
    pub group: u64,
    pub request: Request,
    pub bytes: u64,
    pub done: Completion,
}

/// The state that the callers and the writer share.
pub(super) struct Queue {
    pub(super) options: WalOptions,
    state: Mutex<State>,
    wake: Notify,
    /// Wakes the tasks that wait for the log to end.
    end: Notify,
    /// Called with the duration of each sync.
    pub(super) on_sync: OnceLock<Box<dyn Fn(Duration) + Send + Sync>>,
}

#[derive(Default)]
struct State {
    ops: VecDeque<Op>,
    /// The bytes that are queued or being written.
    bytes: u64,
    /// The bytes that were admitted and are not durable yet, including those not yet queued.
    admitted: u64,
    /// The index that each group must append next, if it is known.
    next: BTreeMap<u64, Option<u64>>,
    suspects: std::collections::BTreeSet<u64>,
    /// Why the queue accepts no more requests.
    ended: Option<WalError>,
    /// Whether all handles have been dropped.
    abandoned: bool,
    full: bool,
    stats: WalStats,
}

pub(super) enum Taken {
    Ops(Vec<Op>),
    Nothing,
    Abandoned,
}

impl Queue {
    pub(super) fn new(options: WalOptions, next: BTreeMap<u64, Option<u64>>, suspects: Vec<u64>) -> Self {
        let stats = WalStats { groups_worst: next.len() as u64, ..WalStats::default() };
        let state = State { next, suspects: suspects.into_iter().collect(), stats, ..State::default() };
        Self { options, state: Mutex::new(state), wake: Notify::new(), end: Notify::new(), on_sync: OnceLock::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Reserves `bytes` of the queue's capacity, or fails.
    pub(super) fn admit(&self, bytes: u64) -> Result<(), WalError> {
        let (mut state, options) = (self.lock(), &self.options);
        if let Some(error) = &state.ended {
            return Err(error.clone());
        }
        if state.full {
            return Err(WalError::Full { wanted: options.reserve_bytes });
        }
        if state.stats.is_at_size_limit {
            return Err(WalError::Overgrown { live: state.stats.live_bytes, limit: options.max_live_bytes });
        }
        // Always admit a request if no other is pending. One that is larger than the limit must not be rejected
        // forever.
        if state.admitted > 0 && state.admitted.saturating_add(bytes) > options.queue_bytes {
            return Err(WalError::Busy { queued: state.admitted, limit: options.queue_bytes });
        }
        state.admitted += bytes;
        state.stats.admitted_bytes_worst = state.stats.admitted_bytes_worst.max(state.admitted);
        Ok(())
    }

    /// Returns the capacity that [`Queue::admit`] reserved.
    pub(super) fn release_admitted(&self, bytes: u64) {
        self.lock().admitted -= bytes;
    }

    /// Queues a request. If the request is rejected, the error is returned and `done` is never called.
    pub(super) fn put(&self, group: u64, request: Request, mut done: Completion) -> Result<(), WalError> {
        let bytes = request.bytes();
        let closes = matches!(request, Request::Close);
        let mut state = self.lock();
        let wakes = !matches!(request, Request::Committed(_)) || state.ops.is_empty();
        if let Err(error) = state.accept(group, &request) {
            // The callback may own a reservation, which takes the lock when it is dropped.
            drop(state);
            done.0 = None; // The error is returned instead: only accepted requests are called back.
            return Err(error);
        }
        state.bytes += bytes;
        state.stats.queue_bytes_worst = state.stats.queue_bytes_worst.max(state.bytes);
        state.ops.push_back(Op { group, request, bytes, done });
        drop(state);
        if wakes {
            self.wake.notify_one();
        }
        if closes {
            self.end.notify_waiters();
        }
        Ok(())
    }

    /// Removes pending requests, up to about `round_bytes`.
    pub(super) fn take(&self) -> Taken {
        let mut state = self.lock();
        let (mut bytes, mut ops) = (0, Vec::new());
        while let Some(op) = state.ops.front() {
            if !ops.is_empty() && bytes + op.bytes > self.options.round_bytes {
                break;
            }
            bytes += op.bytes;
            ops.extend(state.ops.pop_front());
        }
        match ops.is_empty() {
            false => Taken::Ops(ops),
            true if state.abandoned => Taken::Abandoned,
            true => Taken::Nothing,
        }
    }

    /// The number of requests that wait for a sync, or `usize::MAX` if the queue fills a round.
    pub(super) fn pending(&self) -> usize {
        let state = self.lock();
        match state.bytes < self.options.round_bytes {
            true => state.ops.iter().filter(|op| op.request.needs_sync()).count(),
            false => usize::MAX,
        }
    }

    pub(super) async fn wait(&self) {
        self.wake.notified().await;
    }

    /// Waits for up to [`COMMITTED_LINGER`] while the queue holds only commit indexes, which no caller waits for.
    pub(super) async fn gather(&self) {
        let can_wait = || {
            let state = self.lock();
            !state.abandoned
                && !state.ops.is_empty()
                && state.ops.iter().all(|op| matches!(op.request, Request::Committed(_)))
        };
        let linger = async {
            while can_wait() {
                self.wait().await;
            }
        };
        // The timeout does not cover the yield, because starting a timer can cost a system call.
        let _timed_out = stoa_env::timeout(COMMITTED_LINGER, linger).await;
        // Let runnable groups add their entries.
        stoa_env::task::yield_to_ready_tasks().await;
    }

    /// Records that the writer has finished with `bytes` of the requests that it took.
    pub(super) fn release(&self, bytes: u64) {
        self.lock().bytes -= bytes;
    }

    pub(super) fn abandon(&self) {
        self.lock().abandoned = true;
        self.wake.notify_one();
    }

    /// Ends the log. All pending and later requests fail with `error`.
    pub(super) fn end(&self, error: WalError) {
        let pending = {
            let mut state = self.lock();
            state.ended.get_or_insert(error.clone());
            std::mem::take(&mut state.ops)
        };
        for op in pending {
            op.done.complete(Err(error.clone()));
        }
        self.end.notify_waiters();
    }

    /// Waits until the queue accepts no more requests, and returns why.
    pub(super) async fn ended(&self) -> WalError {
        loop {
            let mut woken = std::pin::pin!(self.end.notified());
            woken.as_mut().enable(); // Register before the check, so that no notification is missed.
            if let Some(error) = self.lock().ended.clone() {
                return error;
            }
            woken.await;
        }
    }

    pub(super) fn set_full(&self, full: bool) {
        self.lock().full = full;
    }

    pub(super) fn update_stats(&self, update: impl FnOnce(&mut WalStats)) {
        update(&mut self.lock().stats);
    }

    pub(super) fn stats(&self) -> WalStats {
        let state = self.lock();
        WalStats { queue_bytes: state.bytes, admitted_bytes: state.admitted, full: state.full, ..state.stats.clone() }
    }

    pub(super) fn groups_with_entries(&self) -> Vec<u64> {
        self.lock().next.iter().filter(|(_, next)| next.is_some()).map(|(group, _)| *group).collect()
    }

    pub(super) fn is_ended(&self) -> bool {
        self.lock().ended.is_some()
    }
}

impl State {
    /// Validates a request, and tracks the group's next index. This never rejects for lack of space. Entries were
    /// admitted earlier, and everything else (votes, a leader's first entry, memberships, truncations and purges) is
    /// small and must succeed.
    fn accept(&mut self, group: u64, request: &Request) -> Result<(), WalError> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }
        let needs_group =
            !matches!(request, Request::Forget | Request::Rewrite | Request::ReleaseDamage | Request::Close);
        if self.suspects.contains(&group) && needs_group {
            return Err(WalError::Suspect { group });
        }
        let makes_group = needs_group && !self.next.contains_key(&group);
        if makes_group && self.next.len() >= GROUPS_MAX {
            return Err(WalError::TooManyGroups { group, limit: GROUPS_MAX as u64 });
        }
        match request {
            Request::Append(entries) => {
                let mut next = self.next.get(&group).copied().flatten();
                for (got, _) in entries {
                    if let Some(expected) = next.filter(|expected| expected != got) {
                        return Err(WalError::Gap { group, expected, got: *got });
                    }
                    next = got.checked_add(1);
                }
                self.next.insert(group, next);
            }
            Request::Truncate(keep) => {
                let next = self.next.entry(group).or_default();
                *next = keep.and_then(|keep| keep.checked_add(1)).and_then(|keep| next.map(|next| next.min(keep)));
            }
            Request::Purge(upto, _) => {
                let next = self.next.entry(group).or_default();
                *next = upto.checked_add(1).map(|after| next.map_or(after, |next| next.max(after)));
            }
            Request::Forget => {
                self.next.remove(&group);
                self.suspects.remove(&group);
                self.stats.groups_forgotten += 1;
            }
            Request::Rewrite | Request::ReleaseDamage => {}
            Request::Close => self.ended = Some(WalError::Closed),
            Request::Vote(_) | Request::Committed(_) => drop(self.next.entry(group).or_default()),
        }
        self.stats.groups_worst = self.stats.groups_worst.max(self.next.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of the first round, if a commit index is followed by a vote after `pause`.
    async fn first_round(pause: Duration) -> usize {
        let queue = Queue::new(WalOptions::default(), BTreeMap::new(), Vec::new());
        let put = |request| queue.put(1, request, Completion::new(|_| {})).unwrap();
        put(Request::Committed(Bytes::new()));
        let vote = async {
            stoa_env::sleep(pause).await;
            put(Request::Vote(Bytes::new()));
        };
        let round = async {
            queue.gather().await;
            let Taken::Ops(ops) = queue.take() else { panic!("the queue is empty") };
            ops.len()
        };
        tokio::join!(vote, round).1
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_shares_the_next_round_unless_that_is_long_in_coming() {
        assert_eq!(first_round(Duration::from_millis(50)).await, 2);
        assert_eq!(first_round(Duration::from_millis(500)).await, 1);
    }
}
