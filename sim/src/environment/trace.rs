//! The ordered record of a run: every message, disk operation, fault, client call and result. Each event is a line of
//! text that goes into a hash and, on request, into a file, which also gets the processes' [logs](super::log). Two runs
//! are identical if their traces are.

use std::fmt::Arguments;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

/// The trace of a run. Clones write to the same trace.
#[derive(Clone)]
pub struct Trace {
    start: Instant,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    hash: Xxh3,
    lines: u64,
    text: String,
    file: Option<BufWriter<File>>,
}

impl Trace {
    /// An empty trace whose time begins at `start`.
    pub fn new(start: Instant, file: Option<&Path>) -> std::io::Result<Self> {
        let file = file.map(File::create).transpose()?.map(BufWriter::new);
        let inner = Inner { hash: Xxh3::new(), lines: 0, text: String::new(), file };
        Ok(Self { start, inner: Arc::new(Mutex::new(inner)) })
    }

    /// Records an event, prefixed with the simulated time in microseconds.
    pub fn note(&self, event: Arguments<'_>) {
        use std::fmt::Write as _;
        let now_us = self.start.elapsed().as_micros();
        let mut inner = self.inner.lock().unwrap_or_else(|e| e.into_inner());
        let Inner { hash, lines, text, file } = &mut *inner;
        text.clear();
        writeln!(text, "{now_us} {event}").expect("a string takes what it is given");
        hash.update(text.as_bytes());
        *lines += 1;
        if let Some(file) = file {
            file.write_all(text.as_bytes()).expect("the trace file takes the next line");
        }
    }

    /// Writes a line to the trace file, if there is one, without changing the hash.
    pub fn note_unhashed(&self, event: Arguments<'_>) {
        let now_us = self.start.elapsed().as_micros();
        let mut inner = self.inner.lock().unwrap_or_else(|e| e.into_inner());
        if let Some(file) = &mut inner.file {
            writeln!(file, "{now_us} {event}").expect("the trace file takes the next line");
        }
    }

    /// The number of lines so far and their hash, excluding lines that are only in the file.
    pub fn digest(&self) -> (u64, u128) {
        let inner = self.inner.lock().unwrap_or_else(|e| e.into_inner());
        (inner.lines, inner.hash.digest128())
    }

    /// Flushes the trace file.
    pub fn flush(&self) -> std::io::Result<()> {
        let mut inner = self.inner.lock().unwrap_or_else(|e| e.into_inner());
        inner.file.as_mut().map_or(Ok(()), Write::flush)
    }
}
