//! A completion queue for asyncio reads. The event loop polls a socket to learn that results are ready.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use stoa_client::ReadError;
use tokio::task::AbortHandle;

use crate::answer::Answer;
use crate::engine::{Engine, ProcessLocal};
use crate::error::of_read;

type Outcome = Result<Answer, ReadError>;

#[pyclass(frozen)]
pub struct CompletionQueue(ProcessLocal<Arc<Mutex<State>>>);

struct State {
    /// Holds one unread byte whenever `done` is not empty.
    wake_reader: UnixStream,
    wake_writer: UnixStream,
    last: u64,
    in_flight: BTreeMap<u64, AbortHandle>,
    done: Vec<(u64, Outcome)>,
}

#[pymethods]
impl CompletionQueue {
    #[new]
    fn new() -> PyResult<Self> {
        let (wake_reader, wake_writer) = UnixStream::pair()?;
        let state = State { wake_reader, wake_writer, last: 0, in_flight: BTreeMap::new(), done: Vec::new() };
        Ok(Self(Arc::new(Mutex::new(state)).into()))
    }

    fn fileno(&self) -> i32 {
        lock(&self.0).wake_reader.as_raw_fd()
    }

    /// The reads that have ended, each with its answer or exception.
    fn take(&self, py: Python<'_>) -> PyResult<Vec<(u64, Py<PyAny>)>> {
        let done = {
            let mut state = lock(&self.0);
            if !state.done.is_empty() {
                state.wake_reader.read_exact(&mut [0])?;
            }
            std::mem::take(&mut state.done)
        };
        let object = |outcome: Outcome| match outcome {
            Ok(answer) => answer.into_py_any(py),
            Err(error) => of_read(error).into_py_any(py),
        };
        done.into_iter().map(|(number, outcome)| Ok((number, object(outcome)?))).collect()
    }

    fn cancel(&self, number: u64) {
        lock(&self.0).in_flight.remove(&number).inspect(AbortHandle::abort);
    }
}

impl CompletionQueue {
    pub fn expect(&self, engine: &Engine, read: impl Future<Output = Outcome> + Send + 'static) -> u64 {
        let (shared, mut state) = (self.0.clone(), lock(&self.0));
        state.last += 1;
        let number = state.last;
        let task = engine.spawn(async move {
            let outcome = read.await;
            let mut state = lock(&shared);
            if state.done.is_empty() {
                state.wake_writer.write_all(&[0]).expect("the socket is empty, and both ends are here");
            }
            state.in_flight.remove(&number);
            state.done.push((number, outcome));
        });
        state.in_flight.insert(number, task);
        number
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
