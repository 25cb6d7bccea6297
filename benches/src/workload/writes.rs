//! Writes of random keys through the public API, and their verification.
//!
//! Each write has a new version. The version selects its keys, is the event time of its rows and determines their
//! values, so that any reader can verify a row.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use stoa_client::{BufferOptions, GroupWriter, OnLostAnswer, ReadLevel, ReadOptions, RowWriter, WriterOptions};

use crate::harness::fixture::{BenchClient, BenchTransport};
use crate::loadgen::{Outcome, Service};
use crate::workload::dataset::Dataset;
use crate::workload::{Keys, Reads, Shape, VERSION};

/// The defaults with a longer deadline, so that a slow write lowers the result instead of failing.
pub const OPTIONS: WriterOptions =
    WriterOptions { deadline: Duration::from_secs(30), session: None, on_lost_answer: OnLostAnswer::Report };
/// The most recent writes that are remembered for verification: 8 MiB.
const REMEMBERED_MAX: usize = 1 << 20;
/// About this many rows are read back, in reads of the second size.
const VERIFIED_ROWS: usize = 10_000;
const READ_ROWS: usize = 1_000;

/// The counter from which all writers of a feature group take their versions.
pub fn versions() -> Arc<AtomicU64> {
    Arc::new(AtomicU64::new(VERSION as u64 + 1))
}

/// Chooses the rows of each write, and remembers what was written.
pub struct Ledger {
    /// `shape.rows` is the number of rows per write.
    shape: Shape,
    keys: Keys,
    versions: Arc<AtomicU64>,
    written: Mutex<VecDeque<i64>>,
}

impl Ledger {
    pub fn new(dataset: &Dataset, keys: Keys, batch: usize) -> Self {
        let shape = Shape { rows: batch, ..dataset.shape };
        Self { shape, keys, versions: dataset.versions.clone(), written: Mutex::default() }
    }

    /// Reads back a sample of the writes, including the last, and returns the number of rows verified.
    pub async fn verify(&self, client: &BenchClient) -> anyhow::Result<u64> {
        let level = ReadLevel::Linearizable { by: Default::default() };
        let options = ReadOptions { level, deadline: OPTIONS.deadline, ..ReadOptions::default() };
        self.verify_with(&Reads::new(client, self.shape, self.keys, options).await?).await
    }

    /// Like [`Self::verify`], with the caller's read options.
    pub async fn verify_with(&self, reads: &Reads<BenchTransport>) -> anyhow::Result<u64> {
        let sample = self.sample();
        for rows in sample.chunks(READ_ROWS) {
            let ids = Vec::from_iter(rows.iter().map(|(id, _)| *id));
            let answer = reads.get(&ids).await.map_err(|error| anyhow!(error))?;
            self.shape.compare(&ids, &answer).map_err(anyhow::Error::msg)?;
            for (at, (id, version)) in rows.iter().enumerate() {
                let found = answer.event_time(at, 0);
                ensure!(found >= Some(*version), "row {id} has version {found:?}, but {version} was acknowledged");
            }
        }
        Ok(sample.len() as u64)
    }

    fn sample(&self) -> Vec<(u64, i64)> {
        let written = self.written.lock().expect("nothing panics under the lock");
        let step = (written.len() * self.shape.rows).div_ceil(VERIFIED_ROWS).max(1);
        let rows = |&version| self.ids(version).into_iter().map(move |id| (id, version));
        written.iter().rev().step_by(step).flat_map(rows).collect()
    }

    fn next_version(&self) -> i64 {
        self.versions.fetch_add(1, Ordering::Relaxed) as i64
    }

    fn ids(&self, version: i64) -> Vec<u64> {
        self.keys.written(version as u64, self.shape.rows)
    }

    fn record(&self, version: i64) {
        let mut written = self.written.lock().expect("nothing panics under the lock");
        if written.len() == REMEMBERED_MAX {
            written.pop_front();
        }
        written.push_back(version);
    }
}

/// Calls of [`GroupWriter::write_rows`], each through the client with the fewest calls in flight.
pub struct Writes {
    pub ledger: Ledger,
    writers: Vec<Arc<GroupWriter<BenchTransport>>>,
}

impl Writes {
    pub async fn new(clients: &[BenchClient], ledger: Ledger, options: WriterOptions) -> anyhow::Result<Arc<Self>> {
        let mut writers = Vec::new();
        for client in clients {
            writers.push(Arc::new(Shape::writer(client, options).await?));
        }
        Ok(Arc::new(Self { ledger, writers }))
    }

    /// Batches of uniformly random rows, through one client.
    pub async fn uniform(client: &BenchClient, dataset: &Dataset, batch: usize) -> anyhow::Result<Arc<Self>> {
        Self::new(std::slice::from_ref(client), Ledger::new(dataset, Keys::Uniform(dataset.rows), batch), OPTIONS).await
    }

    async fn write(&self) -> anyhow::Result<Outcome> {
        let writer = self.writers.iter().min_by_key(|of| Arc::strong_count(of)).expect("there is a client").clone();
        let version = self.ledger.next_version();
        let rows = self.ledger.shape.write_rows(self.ledger.ids(version), version);
        let mut acknowledged = 0;
        for batch in writer.write_rows(&rows).await? {
            // A newer write of the same key may have overtaken this one.
            acknowledged += batch.result.map(|answer| answer.applied as usize + answer.older.len())?;
        }
        if acknowledged != rows.len() {
            return Ok(Outcome::Wrong(format!("write {version}: {acknowledged} of {} rows acknowledged", rows.len())));
        }
        self.ledger.record(version);
        Ok(Outcome::Answered { checked: true })
    }
}

impl Service for Writes {
    async fn call(&self, _: u64) -> Outcome {
        self.write().await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}

/// Calls of a [`RowWriter`]. Flush it before verifying.
pub struct BufferedWrites {
    pub ledger: Ledger,
    pub writer: RowWriter<BenchTransport>,
}

impl BufferedWrites {
    pub async fn new(dataset: &Dataset, ledger: Ledger) -> anyhow::Result<Arc<Self>> {
        let group = Shape::group(&dataset.clients[0]).await?;
        let features = Vec::from_iter(group.definition().features.iter().map(|feature| feature.name.as_str()));
        Ok(Arc::new(Self { ledger, writer: group.row_writer(&features, BufferOptions::default())? }))
    }

    async fn write(&self) -> anyhow::Result<Outcome> {
        let version = self.ledger.next_version();
        for row in self.ledger.shape.write_rows(self.ledger.ids(version), version) {
            self.writer.write(&row).await?;
        }
        self.ledger.record(version);
        Ok(Outcome::Answered { checked: true })
    }
}

impl Service for BufferedWrites {
    async fn call(&self, _: u64) -> Outcome {
        self.write().await.unwrap_or_else(|error| Outcome::Failed(format!("{error:#}")))
    }
}
