//! The async runtime behind a connection.
//!
//! A thread that waits for a call drives the runtime itself, because waking another thread costs as much as a read.
//! A background "keeper" thread drives it between calls, to send pings, and while asyncio calls are in flight.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use pyo3::prelude::*;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// How often a waiting thread checks for signals such as Ctrl-C.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Well below the one-second ping interval of a connection.
const KEEPER_PAUSE: Duration = Duration::from_millis(200);
const KEEPER_TURN: Duration = Duration::from_millis(1);

pub struct Engine {
    runtime: Arc<Runtime>,
    keeper: Arc<Wakeup>,
    /// Each spawned call holds a receiver.
    calls: Arc<watch::Sender<()>>,
}

impl Engine {
    pub fn start() -> std::io::Result<Arc<Self>> {
        let runtime = Arc::new(Builder::new_current_thread().enable_all().build()?);
        let calls = Arc::new(watch::Sender::new(()));
        let (driven, alive) = (runtime.clone(), Arc::downgrade(&calls));
        let keeper = Arc::<Wakeup>::default();
        let wakeup = keeper.clone();
        thread::Builder::new().name("stoa".into()).spawn(move || {
            while let Some(calls) = alive.upgrade() {
                driven.block_on(async move {
                    stoa_env::sleep(KEEPER_TURN).await;
                    calls.closed().await;
                });
                wakeup.wait(KEEPER_PAUSE);
            }
        })?;
        Ok(Arc::new(Self { runtime, keeper, calls }))
    }

    /// Runs `call` to completion without the GIL. The call is cancelled if a signal handler raises.
    pub fn wait<V: Send>(&self, py: Python<'_>, call: impl Future<Output = V> + Send) -> PyResult<V> {
        let _context = self.runtime.enter();
        let mut call = std::pin::pin!(call);
        loop {
            match py.detach(|| self.runtime.block_on(stoa_env::timeout(SIGNAL_CHECK_INTERVAL, &mut call))) {
                Ok(value) => return Ok(value),
                Err(_elapsed) => py.check_signals()?,
            }
        }
    }

    pub fn spawn(&self, call: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        let in_flight = self.calls.subscribe();
        let task = self.runtime.spawn(async move {
            call.await;
            drop(in_flight);
        });
        self.keeper.send();
        task.abort_handle()
    }
}

/// Like parking a thread, which on macOS uses libdispatch. A forked child must not use that.
#[derive(Default)]
struct Wakeup {
    is_sent: Mutex<bool>,
    sent: Condvar,
}

impl Wakeup {
    fn send(&self) {
        if !std::mem::replace(&mut *self.is_sent.lock().unwrap_or_else(PoisonError::into_inner), true) {
            self.sent.notify_one();
        }
    }

    fn wait(&self, limit: Duration) {
        let is_sent = self.is_sent.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.sent.wait_timeout_while(is_sent, limit, |is_sent| !*is_sent);
        *waited.unwrap_or_else(PoisonError::into_inner).0 = false;
    }
}

/// A value that is leaked instead of dropped in a forked child.
///
/// The child shares its parent's sockets and poller, and has copies of locks that will never be released.
pub struct ProcessLocal<T> {
    value: Option<T>,
    process: u32,
}

impl<T> ProcessLocal<T> {
    /// False in a forked child.
    pub fn is_owning_process(&self) -> bool {
        self.process == std::process::id()
    }
}

impl<T> From<T> for ProcessLocal<T> {
    fn from(value: T) -> Self {
        Self { value: Some(value), process: std::process::id() }
    }
}

impl<T> Deref for ProcessLocal<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("only drop takes it")
    }
}

impl<T> DerefMut for ProcessLocal<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("only drop takes it")
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if !self.is_owning_process() {
            std::mem::forget(self.value.take());
        }
    }
}
