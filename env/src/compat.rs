//! The former names of renamed public items. They are hidden from the documentation, and new code must not use them.
//!
//! Each submodule is re-exported by the public module of the same name.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use crate::task::BatchWaiter;
use crate::trace::{Span, SpanSink, Trace};
use crate::transport::tcp::AdmissionQueue;
use crate::{
    Address, BootTime, Bounds, Gauge, GaugeGuard, Process, RealDisk, Reservation, TaskGroup, Urgency, WallTime,
};

pub(crate) mod bounds {
    pub use crate::bounds::{BoundStats as Bounded, GaugeGuard as Hold, Reservation as Taken};
}

pub(crate) mod task {
    pub use crate::task::{BatchWaiter as Gatherer, yield_to_ready_tasks as let_others_run};
}

pub(crate) mod transport {
    pub use crate::transport::{
        ClientProtocol as Over, FastPath as AnswerNow, InvalidAddress as NoAddress, Urgency as Haste,
        client_identity as caller_of,
    };
}

pub(crate) mod tcp {
    pub use crate::transport::tcp::AdmissionQueue as Queue;
}

pub(crate) mod messages {
    pub use crate::transport::tcp::messages::{HEADER_BYTES as HEAD_BYTES, Header as Head, MessageDecoder as Messages};
}

#[doc(hidden)]
impl Address {
    pub async fn look_up(&self) -> io::Result<Vec<SocketAddr>> {
        self.resolve().await
    }
}

#[doc(hidden)]
impl<T> AdmissionQueue<T> {
    pub fn wait(&self) -> Duration {
        self.expected_wait()
    }
    pub fn lets_in(&mut self, urgency: Urgency, now: BootTime) -> bool {
        self.admits(urgency, now)
    }
    pub fn done(&mut self, arrived: BootTime, now: BootTime) {
        self.record_completion(arrived, now);
    }
}

#[doc(hidden)]
impl BatchWaiter {
    pub fn gather(&mut self, count: impl FnMut() -> usize) -> impl Future<Output = ()> {
        self.wait_for_batch(count)
    }
}

#[doc(hidden)]
impl Bounds {
    pub fn held(&self) -> Vec<(&'static str, u64)> {
        self.current_values()
    }
}

#[doc(hidden)]
impl Gauge {
    pub fn hold(&self, amount: u64) -> GaugeGuard {
        self.track(amount)
    }
    #[must_use = "dropping the reservation releases it"]
    pub fn take(&self, amount: u64) -> Option<Reservation<'_>> {
        self.try_reserve(amount)
    }
    pub fn note(&self, value: u64) {
        self.observe(value);
    }
    pub fn note_len(&self, len: usize) {
        self.observe_len(len);
    }
    pub fn now(&self) -> u64 {
        self.value()
    }
}

#[doc(hidden)]
impl Process {
    pub fn hold(&self) {
        self.pause();
    }
    pub fn go_on(&self) {
        self.resume();
    }
    pub fn stood(&self) -> Duration {
        self.suspended_time()
    }
}

#[doc(hidden)]
impl RealDisk {
    pub fn counted(root: &Path, bounds: Bounds) -> io::Result<Self> {
        Self::with_bounds(root, bounds)
    }
}

#[doc(hidden)]
impl Span {
    pub fn within(&self) -> Trace {
        self.child_context()
    }
}

#[doc(hidden)]
impl TaskGroup {
    pub fn spawn_vital<F>(&self, name: &'static str, future: F, on_panic: impl FnOnce(String) + Send + 'static)
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_critical(name, future, on_panic);
    }
}

#[doc(hidden)]
impl Trace {
    pub fn of_header(traceparent: &str, sink: SpanSink) -> Option<Self> {
        Self::from_traceparent(traceparent, sink)
    }
    pub fn over<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        self.scope(work)
    }
}

#[doc(hidden)]
impl WallTime {
    pub fn until_step(self, step: Duration, least: Duration) -> Duration {
        self.until_aligned(step, least)
    }
}
