//! What a request of one tenant can be charged: a place among the requests in progress, working memory and CPU time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use stoa_env::{Background, BootTime};
use stoa_protocol::cost::Cost;
use stoa_protocol::interrupt::Interrupt;
use stoa_protocol::{ErrorBody, ErrorCode};
use tokio::sync::Semaphore;

use super::Admission;
use super::cpu_rate::CpuRate;
use super::shares::{Holding, Permit, Shares};
use crate::context::lock;

/// The retry delay for a tenant that exceeds its share, in which some of its requests can finish.
const RETRY_AFTER_MS: u32 = 5;
/// The requests of a tenant that may wait for memory. Every release wakes them all.
const WAITERS_MAX: u64 = 256;
/// A tenant may occupy one in this many of the threads for computation.
const THREADS_DIVISOR: usize = 4;

/// How much CPU time a tenant's requests may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// A project with a quota.
    Quota,
    /// Any other caller but the following.
    Default,
    /// `admin`, nodes and other clusters.
    None,
}

impl Limit {
    /// The rate of one class of requests, as a percentage of the node's cores.
    fn percent(self, cost: Cost) -> Option<u32> {
        match (self, cost) {
            (Self::None, _) | (_, Cost::Free) | (Self::Default, Cost::Rows) => None,
            (Self::Default, _) | (Self::Quota, Cost::Rows | Cost::Stream) => Some(50),
            (Self::Quota, _) => Some(20),
        }
    }
}

/// The state that all requests of a tenant share.
#[derive(Debug)]
pub(super) struct Usage {
    name: String,
    requests: Arc<Holding>,
    request_bytes: Arc<Holding>,
    catalog_waiters: Arc<Holding>,
    streams: Arc<Holding>,
    memory: Arc<Holding>,
    threads: Arc<Semaphore>,
    /// Limits [`Tenant::run_in_place`]. Its futures may wait for `threads`, so it cannot use that.
    steps_in_place: Semaphore,
    rates: Mutex<Vec<(Cost, CpuRate)>>,
}

impl Usage {
    pub fn new(name: &str, background: &Background) -> Self {
        let threads = background.compute_threads() / THREADS_DIVISOR;
        Self {
            name: name.to_owned(),
            requests: Arc::default(),
            request_bytes: Arc::default(),
            catalog_waiters: Arc::default(),
            streams: Arc::default(),
            memory: Arc::default(),
            threads: Arc::new(Semaphore::new(threads)),
            steps_in_place: Semaphore::new(threads),
            rates: Mutex::default(),
        }
    }

    pub fn is_idle(&self, now: BootTime) -> bool {
        self.requests.amount() == 0
            && self.memory.amount() == 0
            && lock(&self.rates).iter().all(|(_, rate)| rate.is_idle(now))
    }

    fn with_rate<V>(&self, cost: Cost, action: impl FnOnce(&mut CpuRate) -> V) -> V {
        let mut rates = lock(&self.rates);
        let at = rates.iter().position(|(known, _)| *known == cost).unwrap_or_else(|| {
            rates.push((cost, CpuRate::default()));
            rates.len() - 1
        });
        action(&mut rates[at].1)
    }
}

/// A project, or a caller that no project lists. Clones are cheap, and valid until the catalog changes.
#[derive(Clone)]
pub struct Tenant {
    admission: Arc<Admission>,
    usage: Arc<Usage>,
    limit: Limit,
}

impl std::fmt::Debug for Tenant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

impl Tenant {
    pub(super) fn new(admission: Arc<Admission>, usage: Arc<Usage>, limit: Limit) -> Self {
        Self { admission, usage, limit }
    }

    /// The name in messages, such as `project shop`. It identifies the tenant.
    pub fn name(&self) -> &str {
        &self.usage.name
    }

    /// The separate tenant for the rows that this one logs.
    #[must_use]
    pub fn of_logs(&self) -> Self {
        self.admission.tenant_named(format!("the logs of {}", self.name()), self.limit)
    }

    /// Takes a place among the node's requests in progress, for a request that may wait.
    ///
    /// # Errors
    /// `Overloaded`, if the tenant has used up its share.
    pub fn enter(&self, body_bytes: usize) -> Result<[Permit; 2], ErrorBody> {
        let (node, own) = (&self.admission, &self.usage);
        let place = node.requests.try_acquire(&own.requests, 1);
        let place = place.ok_or_else(|| self.overloaded("client requests in progress"))?;
        let bytes = node.request_bytes.try_acquire(&own.request_bytes, body_bytes as u64);
        Ok([place, bytes.ok_or_else(|| self.overloaded("bytes of client requests in progress"))?])
    }

    /// Takes a place among the requests that wait for a newer catalog.
    pub(crate) fn enter_catalog_wait(&self) -> Result<Permit, ErrorBody> {
        let place = self.admission.catalog_waiters.try_acquire(&self.usage.catalog_waiters, 1);
        place.ok_or_else(|| self.overloaded("client requests waiting for a catalog update"))
    }

    /// Takes a place among the requests of change streams and scans.
    pub(crate) fn enter_stream(&self) -> Result<Permit, ErrorBody> {
        let place = self.admission.streams.try_acquire(&self.usage.streams, 1);
        place.ok_or_else(|| self.overloaded("concurrent change stream requests"))
    }

    /// The most working memory that one request can reserve, in bytes.
    pub fn memory_max(&self) -> u64 {
        self.admission.memory.amount_max()
    }

    /// Reserves working memory.
    ///
    /// # Errors
    /// `TooLarge` above [`Self::memory_max`]. `Overloaded`, if the tenant has used up its share.
    pub fn reserve(&self, bytes: u64) -> Result<Permit, ErrorBody> {
        let max = self.memory_max();
        if bytes > max {
            let message = format!(
                "the request needs about {} MiB of memory, and node {} allows {} MiB per request (an eighth of \
                 memory.max_mib): split it into smaller requests",
                bytes.div_ceil(1 << 20),
                self.admission.node,
                max >> 20
            );
            return Err(ErrorBody::new(ErrorCode::TooLarge, message));
        }
        self.admission.memory.try_acquire(&self.usage.memory, bytes).ok_or_else(|| self.overloaded("working memory"))
    }

    /// Like [`Self::reserve`], but waits up to `timeout` for other requests to finish.
    ///
    /// # Errors
    /// As for [`Self::reserve`].
    pub async fn reserve_within(&self, bytes: u64, timeout: Duration) -> Result<Permit, ErrorBody> {
        match self.reserve(bytes) {
            Err(error) if error.code == ErrorCode::Overloaded && Shares::waiters(&self.usage.memory) < WAITERS_MAX => {
                let acquire = Box::pin(self.admission.memory.acquire(&self.usage.memory, bytes));
                stoa_env::timeout(timeout, acquire).await.map_err(|_| error)
            }
            other => other,
        }
    }

    /// Charges estimated CPU time to the rate for this class of requests. If earlier requests have exceeded the rate,
    /// waits up to `timeout` for its turn.
    ///
    /// # Errors
    /// `QuotaExceeded`, or `Overloaded` without a quota, if the wait would be longer. Nothing is charged then.
    pub async fn charge(&self, cost: Cost, cpu: Duration, timeout: Duration) -> Result<(), ErrorBody> {
        let Some(percent) = self.limit.percent(cost) else { return Ok(()) };
        let now = self.admission.clock.boot();
        let delay = self.usage.with_rate(cost, |rate| {
            let delay = rate.delay(now);
            if delay <= timeout {
                rate.charge(cpu, percent * self.admission.cores, now);
            }
            delay
        });
        if delay > timeout {
            return Err(self.rate_exceeded(cost, percent, delay));
        }
        if !delay.is_zero() {
            stoa_env::sleep(delay).await;
        }
        Ok(())
    }

    /// Charges CPU time that has already been used.
    pub fn charge_used(&self, cost: Cost, cpu: Duration) {
        if let Some(percent) = self.limit.percent(cost) {
            let now = self.admission.clock.boot();
            self.usage.with_rate(cost, |rate| rate.charge(cpu, percent * self.admission.cores, now));
        }
    }

    /// Runs a long computation on a low-priority thread, and charges its CPU time. Tenants take turns.
    ///
    /// The interrupt is set after `timeout`, or when this future is dropped. The work may run for a moment longer, so
    /// move the permit for its memory into it. In a simulation, it runs on the caller's thread.
    ///
    /// # Errors
    /// `DeadlineExceeded` after `timeout`. As for [`Self::charge`], if the tenant has exceeded its rate.
    pub async fn compute<V: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce(&Interrupt) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        self.compute_as(Cost::Rows, timeout, work).await
    }

    /// As [`Self::compute`], charged to the rate of another class.
    pub(crate) async fn compute_as<V: Send + 'static>(
        &self,
        cost: Cost,
        timeout: Duration,
        work: impl FnOnce(&Interrupt) -> V + Send + 'static,
    ) -> Result<V, ErrorBody> {
        let guard = InterruptOnDrop::default();
        let (interrupt, tenant) = (guard.0.clone(), self.clone());
        let run = async {
            // The tenant's own permit comes first, so that its backlog is not ahead of other tenants in the node's queue.
            let own = self.usage.threads.clone().acquire_owned().await;
            self.charge(cost, Duration::ZERO, timeout / 2).await?;
            let permits = (own, self.admission.threads.clone().acquire_owned().await);
            let job = move || {
                let (value, cpu) = tenant.admission.background.measure(|| work(&interrupt));
                tenant.charge_used(cost, cpu);
                drop(permits);
                value
            };
            Ok(self.admission.background.compute(job).await)
        };
        stoa_env::timeout(timeout, run).await.map_err(|_| self.deadline_exceeded())?
    }

    /// Runs a future, and charges the CPU time that it uses beyond `prepaid`.
    pub(crate) async fn measure<F: Future>(&self, cost: Cost, mut prepaid: Duration, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|context| {
            let (poll, cpu) = self.admission.background.measure(|| future.as_mut().poll(context));
            if cpu > prepaid {
                self.charge_used(cost, cpu - prepaid);
            }
            prepaid = prepaid.saturating_sub(cpu);
            poll
        })
        .await
    }

    /// Runs a future whose steps can be long, and which borrows its data. Another thread serves the runtime's tasks
    /// during each step, and the tenant's steps take turns. Calls must not be nested.
    pub(crate) async fn run_in_place<F: Future>(&self, future: F) -> F::Output {
        let (mut future, background) = (pin!(future), &self.admission.background);
        loop {
            let turn = self.usage.steps_in_place.acquire().await;
            let step = poll_fn(|context| Poll::Ready(background.run_in_place(|| future.as_mut().poll(context))));
            if let Poll::Ready(output) = step.await {
                return output;
            }
            drop(turn);
            // The future has registered this task's waker.
            let mut has_waited = false;
            poll_fn(|_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }).await;
        }
    }

    pub(crate) fn deadline_exceeded(&self) -> ErrorBody {
        let message = format!("node {} could not finish the request before its deadline", self.admission.node);
        ErrorBody::new(ErrorCode::DeadlineExceeded, message)
    }

    fn overloaded(&self, what: &str) -> ErrorBody {
        let message =
            format!("{} has reached its share of the {what} on node {}; retry later", self.name(), self.admission.node);
        ErrorBody { retry_after_ms: RETRY_AFTER_MS, ..ErrorBody::new(ErrorCode::Overloaded, message) }
    }

    fn rate_exceeded(&self, cost: Cost, percent: u32, delay: Duration) -> ErrorBody {
        let what = match cost {
            Cost::Stream => "scans and change streams",
            Cost::Report => "progress reports",
            Cost::Lookup => "lookups",
            Cost::Catalog => "catalog queries",
            Cost::Inspection => "statistics and reports",
            Cost::Change => "changes",
            _ => "large requests",
        };
        let message = format!(
            "{} has exceeded its limit for {what}, {percent}% of the CPU time of node {}; retry later",
            self.name(),
            self.admission.node
        );
        let code = if self.limit == Limit::Quota { ErrorCode::QuotaExceeded } else { ErrorCode::Overloaded };
        let retry_after_ms = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX).max(1);
        ErrorBody { retry_after_ms, ..ErrorBody::new(code, message) }
    }
}

#[derive(Default)]
struct InterruptOnDrop(Interrupt);

impl Drop for InterruptOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}
