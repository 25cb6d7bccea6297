//! Reads inputs on dedicated threads, because decoding blocks and the runtime's threads serve the network.
//!
//! A reader that exits without sending a final item has panicked. That is reported as a failure, never as the end of
//! the file.

use tokio::sync::{mpsc, oneshot};

use super::{BadRow, LoadError, ReadyBatch};

/// The maximum number of queued batches. One chunk can fill a dozen at once, and a shorter queue would block the reader
/// between them. A batch has at most 2 MiB, and typically a twentieth of that.
const QUEUED_MAX: usize = 16;

/// A message from the thread that reads an input.
pub enum Item {
    /// A batch for one partition.
    Batch(ReadyBatch),
    /// A chunk of rows was read.
    Rows {
        /// The number of rows, valid and invalid.
        read: u64,
        /// The number of invalid rows.
        bad: u64,
        /// The first invalid rows.
        first_bad: Vec<BadRow>,
    },
    /// The file was read to its end.
    End,
    /// Reading has failed. No more items follow.
    Failed(LoadError),
}

/// Why the reader stopped before the end of the file.
pub(super) enum ReadEnd {
    /// The receiver was dropped.
    Cancelled,
    /// The file cannot be read.
    Failed(LoadError),
}

impl From<LoadError> for ReadEnd {
    fn from(error: LoadError) -> Self {
        Self::Failed(error)
    }
}

/// The sending end of the channel, which the reader holds.
pub(super) struct Output(mpsc::Sender<Item>);

impl Output {
    pub fn batch(&mut self, batch: ReadyBatch) -> Result<(), ReadEnd> {
        self.send(Item::Batch(batch))
    }

    pub fn rows(&mut self, read: u64, bad: u64, first_bad: Vec<BadRow>) -> Result<(), ReadEnd> {
        self.send(Item::Rows { read, bad, first_bad })
    }

    pub fn end(&mut self) -> Result<(), ReadEnd> {
        self.send(Item::End)
    }

    fn send(&mut self, item: Item) -> Result<(), ReadEnd> {
        self.0.blocking_send(item).map_err(|_closed| ReadEnd::Cancelled)
    }
}

/// The receiving end of a file reader, created by [`super::read_file`]. Dropping it stops the reader.
pub struct Input(mpsc::Receiver<Item>);

impl Input {
    /// Returns the next item, or [`Item::Failed`] if the reader has exited without a final one.
    pub async fn next(&mut self) -> Item {
        self.0.recv().await.unwrap_or(Item::Failed(LoadError::Stopped { what: "read the file" }))
    }
}

/// Runs a reader on a thread of its own.
pub(super) fn read_on_a_thread(
    read: impl FnOnce(&mut Output) -> Result<(), ReadEnd> + Send + 'static,
) -> Result<Input, LoadError> {
    let (mut output, input) = channel();
    on_thread("load: read", move || {
        let last = match read(&mut output) {
            Ok(()) => Item::End,
            Err(ReadEnd::Failed(error)) => Item::Failed(error),
            Err(ReadEnd::Cancelled) => return,
        };
        drop(output.send(last));
    })?;
    Ok(input)
}

pub(super) fn channel() -> (Output, Input) {
    let (send, receive) = mpsc::channel(QUEUED_MAX);
    (Output(send), Input(receive))
}

/// Runs blocking work on a dedicated thread, and waits for the result.
pub(super) async fn run_blocking<R: Send + 'static>(
    what: &'static str,
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, LoadError> {
    let (send, receive) = oneshot::channel();
    on_thread("load: file", move || drop(send.send(work())))?;
    receive.await.map_err(|_panicked| LoadError::Stopped { what })
}

fn on_thread(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), LoadError> {
    let started = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    started.map(drop).map_err(|reason| LoadError::Thread { reason })
}
