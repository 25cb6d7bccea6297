//! Divides a limited resource between tenants.
//!
//! A tenant may hold at most [`HELD_PER_FREE`] times what remains free. A lone tenant gets three quarters of the
//! capacity, several greedy ones converge on equal parts, and something is always left for a newcomer (Choudhury and
//! Hahne, "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches", 1998).

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use tokio::sync::Notify;

const HELD_PER_FREE: u64 = 3;

/// One resource of a node.
#[derive(Debug)]
pub(crate) struct Shares {
    capacity: AtomicU64,
    total: Holding,
    released: Notify,
}

/// One tenant's use of a resource, or that of all.
#[derive(Debug, Default)]
pub(crate) struct Holding {
    amount: AtomicU64,
    /// The requests in [`Shares::acquire`].
    waiters: AtomicU64,
}

impl Holding {
    pub fn amount(&self) -> u64 {
        self.amount.load(SeqCst)
    }
}

/// A part of a node's resources, which is returned when this is dropped.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    shares: Arc<Shares>,
    holding: Arc<Holding>,
    amount: u64,
}

impl Permit {
    /// Returns all but `amount`, once it is known that the request needs no more.
    pub fn shrink_to(&mut self, amount: u64) {
        let returned = self.amount.saturating_sub(amount);
        self.amount -= returned;
        self.holding.amount.fetch_sub(returned, SeqCst);
        self.shares.total.amount.fetch_sub(returned, SeqCst);
        if self.shares.total.waiters.load(SeqCst) > 0 {
            self.shares.released.notify_waiters();
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl Shares {
    pub fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self { capacity: AtomicU64::new(capacity), total: Holding::default(), released: Notify::new() })
    }

    pub fn set_capacity(&self, capacity: u64) {
        self.capacity.store(capacity, Relaxed);
    }

    /// The most that one request may take. It fits while others hold up to a third of the capacity.
    pub fn amount_max(&self) -> u64 {
        self.capacity.load(Relaxed) / 2
    }

    /// Takes `amount`, unless the tenant would then exceed its share.
    pub fn try_acquire(self: &Arc<Self>, holding: &Arc<Holding>, amount: u64) -> Option<Permit> {
        let capacity = self.capacity.load(Relaxed);
        let before = holding.amount.fetch_add(amount, SeqCst);
        // Without this, a tenant with many requests would take back all that it releases, and starve a large request.
        // One that holds little may be a single request between two steps, which releases nothing while it yields.
        let must_yield = before > capacity / 8
            && before + amount > capacity / 4
            && self.total.waiters.load(SeqCst) > holding.waiters.load(SeqCst);
        let add = |total: u64| {
            let free = capacity.checked_sub(total + amount)?;
            (before + amount <= HELD_PER_FREE * free).then_some(total + amount)
        };
        if must_yield || self.total.amount.try_update(SeqCst, SeqCst, add).is_err() {
            holding.amount.fetch_sub(amount, SeqCst);
            return None;
        }
        Some(Permit { shares: self.clone(), holding: holding.clone(), amount })
    }

    /// Waits until [`Self::try_acquire`] succeeds. The caller must limit the wait.
    pub async fn acquire(self: &Arc<Self>, holding: &Arc<Holding>, amount: u64) -> Permit {
        let _waiting = Waiting::new(self, holding);
        loop {
            let mut released = pin!(self.released.notified());
            released.as_mut().enable();
            if let Some(permit) = self.try_acquire(holding, amount) {
                return permit;
            }
            released.await;
        }
    }

    /// The number of a tenant's requests that wait.
    pub fn waiters(holding: &Holding) -> u64 {
        holding.waiters.load(SeqCst)
    }
}

/// Counts a request as waiting until it is dropped.
struct Waiting<'a>(&'a Shares, &'a Holding);

impl<'a> Waiting<'a> {
    fn new(shares: &'a Shares, holding: &'a Holding) -> Self {
        holding.waiters.fetch_add(1, SeqCst);
        shares.total.waiters.fetch_add(1, SeqCst);
        Self(shares, holding)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let others = self.0.total.waiters.fetch_sub(1, SeqCst) - 1;
        self.1.waiters.fetch_sub(1, SeqCst);
        // Others may have yielded to this request.
        if others > 0 {
            self.0.released.notify_waiters();
        }
    }
}
