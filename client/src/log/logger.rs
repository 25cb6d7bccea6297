//! The logger of a view, and its background task.
//!
//! A call only copies values into a buffer. The task hands that to a [`RowWriter`], counts the rows that fail, and
//! fetches the view's setting and the log's schema again after the catalog has changed.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use stoa_env::{BootTime, Transport};
use stoa_protocol::about::FullName;
use stoa_protocol::logging::{LOGGING, Logging, log_name};
use stoa_protocol::{ErrorClass, MapVersion};
use tokio::sync::Notify;

use super::buffer::{Buffer, Counters, LogCounts, lock};
use super::entry::LogEntry;
use super::layout::{Layout, Refusal, ViewColumns};
use crate::error::{ReadError, WriteError};
use crate::read::answer::ViewAnswer;
use crate::read::rows::Rows;
use crate::read::view::View;
use crate::write::row_writer::{BufferOptions, RowWriter};

/// How long rows wait for others, unless there are [`SEND_BYTES`] of them.
const LINGER: Duration = Duration::from_millis(500);
const SEND_BYTES: usize = 1 << 20;
/// The least time between two requests for the view's setting.
const REFRESH_PAUSE: Duration = Duration::from_secs(5);
/// The least time between two warnings about dropped rows.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// The settings of a [`Logger`].
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct LogOptions {
    /// Requests are dropped while the unacknowledged rows have this size. The default is 32 MiB.
    pub bytes_max: usize,
    /// How long a write is retried before its rows are dropped: 30 s by default, up to 60 s.
    pub deadline: Duration,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self { bytes_max: 32 << 20, deadline: Duration::from_secs(30) }
    }
}

/// Why a [`Logger`] could not be opened, or refused an entry.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The view has no `logging`.
    #[error("view {0} has no log; add `logging: true` to its definition")]
    Off(String),
    /// The entry does not fit the answer.
    #[error("cannot log the request: {0}")]
    Invalid(String),
    /// The view's definition could not be fetched.
    #[error(transparent)]
    View(#[from] ReadError),
    /// The log could not be opened.
    #[error(transparent)]
    Log(#[from] WriteError),
}

/// Logs the answers of a view without waiting for the cluster. Tasks and threads can share it.
///
/// Rows that do not fit in the buffer, or that the cluster does not take, are dropped and [counted](Self::counts). A
/// dropped logger still sends its rows while the runtime lasts.
pub struct Logger<T: Transport>(Arc<Shared<T>>);

struct Shared<T: Transport> {
    view: View<T>,
    options: LogOptions,
    /// The last one is current. Earlier ones are from before a change of the setting or schema, and may have rows left.
    targets: Mutex<Vec<Arc<Target<T>>>>,
    is_on: AtomicBool,
    is_closed: AtomicBool,
    /// The size of the rows that the writers held when the task last looked.
    sent_bytes: AtomicUsize,
    /// The catalog version as of which the setting was fetched.
    checked: AtomicU64,
    counters: Counters,
    /// Held while rows move from the buffers to the writers, so that a flush misses none.
    sending: tokio::sync::Mutex<()>,
    has_rows: Notify,
}

struct Target<T: Transport> {
    logging: Logging,
    layout: Layout,
    buffer: Buffer,
    writer: RowWriter<T>,
}

impl<T: Transport> View<T> {
    /// A logger for this view. It runs as a task of the current Tokio runtime, and follows changes of the view's
    /// `logging` within seconds. Every caller that may read the view may log.
    ///
    /// # Errors
    /// [`LogError::Off`] unless the view has `logging`, or the error of a request.
    pub async fn logger(&self, options: LogOptions) -> Result<Logger<T>, LogError> {
        let checked = self.current_client().catalog_version().0.into();
        let target = Target::open(self, options).await?;
        let shared = Arc::new(Shared {
            view: self.clone(),
            options,
            targets: Mutex::new(vec![Arc::new(target)]),
            is_on: true.into(),
            is_closed: false.into(),
            sent_bytes: 0.into(),
            checked,
            counters: Counters::default(),
            sending: tokio::sync::Mutex::default(),
            has_rows: Notify::new(),
        });
        stoa_env::spawn("feature logger", shared.clone().run());
        Ok(Logger(shared))
    }
}

impl<T: Transport> Logger<T> {
    /// Logs the answer to a read of `rows`. Returns whether it was buffered: it is not if the request is outside the
    /// sample or was dropped.
    ///
    /// # Errors
    /// [`LogError::Invalid`], for a mistake of the caller. The state of the cluster causes no error. Nor does an entry
    /// that does not fit the view's `logging`, which can change at any time: it is dropped.
    pub fn log(&self, rows: &Rows, answer: &ViewAnswer, entry: &LogEntry<'_>) -> Result<bool, LogError> {
        let Shared { counters, options, .. } = &*self.0;
        let (target, count) = (self.0.current(), entry.shown.as_ref().map_or(answer.rows(), Vec::len));
        entry.check(rows, answer).map_err(LogError::Invalid)?;
        if !self.0.is_on.load(Ordering::Relaxed) || !target.logging.samples(entry.request_id) {
            counters.skipped.fetch_add(count as u64, Ordering::Relaxed);
            return Ok(false);
        }
        let buffered = target.buffer.bytes();
        let request = match buffered + self.0.sent_bytes.load(Ordering::Relaxed) < options.bytes_max.max(1) {
            true => target.layout.request(rows, answer, entry),
            false => Err(Refusal::Dropped(format!("the buffer of {} bytes is full", options.bytes_max))),
        };
        let (dropped, why) = match request {
            Err(Refusal::Invalid(why)) => return Err(LogError::Invalid(why)),
            Err(Refusal::Dropped(why)) => (count, why),
            Ok(request) => (target.buffer.add(&request, self.0.time_of(answer)), String::new()),
        };
        counters.sampled.fetch_add(count as u64, Ordering::Relaxed);
        if dropped > 0 {
            counters.drop_rows(
                dropped,
                if why.is_empty() { "a row is over 1 MiB, or a value over 64 KiB".into() } else { why },
            );
        }
        if buffered < SEND_BYTES && target.buffer.bytes() >= SEND_BYTES {
            self.0.has_rows.notify_one();
        }
        Ok(dropped == 0)
    }

    /// Whether a request would be logged. Use it to skip preparing an entry.
    pub fn samples(&self, request_id: &str) -> bool {
        self.0.is_on.load(Ordering::Relaxed) && self.0.current().logging.samples(request_id)
    }

    /// The view's setting, as of the last time that it was on.
    pub fn logging(&self) -> Logging {
        self.0.current().logging.clone()
    }

    /// The definition of the log.
    pub fn log_definition(&self) -> stoa_protocol::FeatureGroup {
        self.0.current().layout.group().clone()
    }

    /// Sends the rows so far, and waits until each is durable or dropped.
    pub async fn flush(&self) -> LogCounts {
        self.0.flush().await;
        self.counts()
    }

    /// What has become of the rows so far.
    pub fn counts(&self) -> LogCounts {
        self.0.counters.read()
    }
}

impl<T: Transport> Drop for Logger<T> {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.has_rows.notify_one();
    }
}

impl<T: Transport> Target<T> {
    async fn open(view: &View<T>, options: LogOptions) -> Result<Self, LogError> {
        let name = &view.plan().name;
        let logging = view.fetch_tagged_definition().await?.fields.value(LOGGING).map_err(ReadError::from)?;
        let logging = logging.ok_or_else(|| LogError::Off(name.clone()))?;
        let log = log_name(&FullName::parse("the name of a view", name).map_err(ReadError::from)?).to_string();
        // A view that is read from a mirror is logged in the cluster of its project.
        let client = view.current_client();
        let owner = Box::pin(client.for_project(&log)).await;
        let group = owner.as_ref().unwrap_or(&client).group(&log).await?;
        let columns = ViewColumns {
            keys: view.plan().keys.iter().map(|key| key.name.clone()).collect(),
            inputs: view.inputs().iter().map(|input| input.name.clone()).collect(),
            values: view.columns().map(|column| column.name.clone()).collect(),
        };
        let buffering = BufferOptions {
            bytes_max: usize::MAX,
            deadline: options.deadline,
            limits_throttling: true,
            ..BufferOptions::default()
        };
        Ok(Self {
            layout: Layout::new(group.definition().clone(), &logging, &columns),
            buffer: Buffer::new(group.definition()),
            writer: group.row_writer(&[], buffering)?,
            logging,
        })
    }

    async fn send(&self, counters: &Counters) {
        self.count_failed(counters);
        let batches = self.buffer.take();
        // The writer refuses rows while it has failed ones.
        while !batches.is_empty()
            && let Err(error) = self.writer.write_batches(&batches).await
        {
            if !self.count_failed(counters) {
                return counters.drop_rows(batches.iter().map(|batch| batch.rows()).sum(), error.to_string());
            }
        }
    }

    /// Returns whether any rows had failed.
    fn count_failed(&self, counters: &Counters) -> bool {
        let failed = self.writer.take_failed();
        let Some(first) = failed.first() else { return false };
        counters.drop_rows(failed.iter().map(|failed| failed.rows.rows()).sum(), first.error.to_string());
        true
    }
}

impl<T: Transport> Shared<T> {
    fn current(&self) -> Arc<Target<T>> {
        lock(&self.targets).last().expect("the current target is never removed").clone()
    }

    /// The wall time at which a read began.
    fn time_of(&self, answer: &ViewAnswer) -> i64 {
        let shared = &self.view.inner.shared;
        shared.clock.wall().0 - shared.now().since(answer.started).as_micros() as i64
    }

    async fn run(self: Arc<Self>) {
        let send = async {
            let (mut warned_at, mut reported) = (None::<BootTime>, 0);
            while !self.is_closed.load(Ordering::Acquire) {
                let is_busy = self.sent_bytes.load(Ordering::Relaxed) > 0;
                _ = stoa_env::timeout(if is_busy { LINGER / 2 } else { LINGER }, self.has_rows.notified()).await;
                self.send().await;
                let (LogCounts { dropped, error, .. }, now) = (self.counters.read(), self.view.inner.shared.now());
                if dropped > reported && warned_at.is_none_or(|at| now.since(at) >= WARNING_PAUSE) {
                    tracing::warn!(
                        view = self.view.plan().name,
                        rows = dropped - reported,
                        error,
                        "dropped logged rows"
                    );
                    (warned_at, reported) = (Some(now), dropped);
                }
            }
            self.flush().await;
        };
        let follow = async {
            loop {
                stoa_env::sleep(REFRESH_PAUSE).await;
                self.refresh().await;
            }
        };
        tokio::select! {
            biased;
            () = send => {}
            () = follow => {}
        }
    }

    /// Hands all buffered rows to the writers.
    async fn send(&self) {
        let (_sending, targets) = (self.sending.lock().await, lock(&self.targets).clone());
        for target in &targets {
            target.send(&self.counters).await;
        }
        self.sent_bytes.store(targets.iter().map(|target| target.writer.buffered_bytes()).sum(), Ordering::Relaxed);
        drop(targets);
        let mut targets = lock(&self.targets);
        // Unlike `strong_count`, `get_mut` synchronizes with the last caller that has added rows.
        if let [oldest, _, ..] = &mut targets[..]
            && let Some(oldest) = Arc::get_mut(oldest)
            && oldest.buffer.bytes() + oldest.writer.buffered_bytes() == 0
        {
            targets.remove(0).count_failed(&self.counters);
        }
    }

    async fn flush(&self) {
        self.send().await;
        let targets = lock(&self.targets).clone();
        for target in &targets {
            // Failures are counted below.
            _ = target.writer.flush().await;
        }
        self.send().await;
    }

    /// Fetches the setting and the schema again if the catalog has changed.
    async fn refresh(&self) {
        let MapVersion(version) = self.view.current_client().inner.shared.newest_seen();
        if version == self.checked.load(Ordering::Relaxed) {
            return;
        }
        match Box::pin(Target::open(&self.view, self.options)).await {
            Ok(new) => {
                let old = self.current();
                if (&new.logging, new.layout.group()) != (&old.logging, old.layout.group()) {
                    lock(&self.targets).push(Arc::new(new));
                }
                self.is_on.store(true, Ordering::Relaxed);
            }
            Err(LogError::Off(_)) => self.is_on.store(false, Ordering::Relaxed),
            // The writes fail for the same reason, and their rows are counted.
            Err(LogError::View(ReadError::Rejected { error, .. })) if error.code.class() == ErrorClass::Reject => {}
            Err(_) => return,
        }
        self.checked.store(version, Ordering::Relaxed);
    }
}
