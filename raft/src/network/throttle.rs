//! The node's rate limit for copying snapshots and log entries to learners. All groups share it, and it applies to
//! sending and receiving separately. [`super::pacing`] decides what has to wait for it. The same bytes also count
//! toward the disk budget for background work.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use stoa_env::{Background, BootTime, Clock};
use tokio::sync::Mutex;

use crate::snapshot::manifest::CHUNK_BYTES_MAX;

/// Unused time that carries over, to make up for timers that fire late.
const BURST: Duration = Duration::from_millis(2);
const SLICE_BYTES_MIN: u64 = 64 << 10;
/// The background budget slows no transfer below this rate. Without this minimum, each small message of a transfer
/// would wait for a whole chunk of every snapshot that is being written.
const BUDGETED_BYTES_PER_S_MIN: u64 = 4 << 20;
/// How long a receiver holds a reservation request before it tells the sender to ask again.
pub(crate) const RESERVE_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct Throttle(Arc<Shared>);

#[derive(Default)]
struct Shared {
    background: Background,
    bytes_per_s: AtomicU64,
    /// Whether all nodes understand reservations and snapshot slices.
    flow_control: AtomicBool,
    /// When the next bytes may pass. Waiters queue on the lock, so one that is cancelled uses no quota.
    next_send: Mutex<BootTime>,
    next_receive: Mutex<BootTime>,
}

impl Throttle {
    pub fn new(background: Background) -> Self {
        Self(Arc::new(Shared { background, ..Shared::default() }))
    }

    pub fn set_rate(&self, bytes_per_s: u64) {
        self.0.bytes_per_s.store(bytes_per_s, Ordering::Relaxed);
    }

    pub fn enable_flow_control(&self) {
        self.0.flow_control.store(true, Ordering::Relaxed);
    }

    pub fn has_flow_control(&self) -> bool {
        self.0.flow_control.load(Ordering::Relaxed)
    }

    /// The size of one message: a millisecond of the rate. Copying and encrypting a whole chunk at once would block
    /// reads for several milliseconds.
    pub fn slice_bytes(&self) -> usize {
        match self.0.bytes_per_s.load(Ordering::Relaxed) {
            0 => CHUNK_BYTES_MAX,
            rate => (rate / 1_000).clamp(SLICE_BYTES_MIN, CHUNK_BYTES_MAX as u64) as usize,
        }
    }

    /// Waits until the node may send these bytes.
    pub async fn send(&self, clock: &dyn Clock, bytes: usize) {
        self.take(&self.0.next_send, clock, bytes).await;
        self.pay_disk(bytes).await;
    }

    /// Whether the node may receive these bytes, after waiting for up to [`RESERVE_WAIT`], and half as long again
    /// for the background budget.
    pub async fn reserve(&self, clock: &dyn Clock, bytes: usize) -> bool {
        let taken = self.take(&self.0.next_receive, clock, bytes.min(CHUNK_BYTES_MAX));
        let is_granted = stoa_env::timeout(RESERVE_WAIT, taken).await.is_ok();
        if is_granted {
            _ = stoa_env::timeout(RESERVE_WAIT / 2, self.pay_disk(bytes.min(CHUNK_BYTES_MAX))).await;
        }
        is_granted
    }

    async fn pay_disk(&self, bytes: usize) {
        let wait_max = Duration::from_micros(bytes as u64 * 1_000_000 / BUDGETED_BYTES_PER_S_MIN);
        _ = stoa_env::timeout(wait_max, self.0.background.pay_disk(bytes)).await;
    }

    async fn take(&self, next: &Mutex<BootTime>, clock: &dyn Clock, bytes: usize) {
        let rate = self.0.bytes_per_s.load(Ordering::Relaxed);
        let Some(nanos) = (bytes as u64 * 1_000_000_000).checked_div(rate) else { return };
        let mut next = next.lock().await;
        let wait = next.since(clock.boot());
        if !wait.is_zero() {
            stoa_env::sleep(wait).await;
        }
        let idle = clock.boot().since(*next).saturating_sub(BURST);
        *next = next.plus(idle + Duration::from_nanos(nanos));
    }
}
