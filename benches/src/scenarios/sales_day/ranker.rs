//! The Rust ranker of the sales day. It reads, logs and records; `benches/python/sales_day/rankers.py` describes its files.
#![allow(clippy::disallowed_methods)] // benchmarks are not simulated

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use stoa_client::{LogEntry, LogOptions, Logger, ReadOptions, Rows, View};
use stoa_env::{Clock, RealClock, RealTransport};
use stoa_runtime::cli::Connect;
use tokio::task::JoinHandle;

const DEADLINE: Duration = Duration::from_secs(2);
/// Reads that are not yet recorded. Beyond this, new ones are sent late, which counts as latency.
const PENDING_MAX: usize = 16_384;
const SHOWN_EVERY: usize = 5;

/// Options of `stoa-bench ranker`.
#[derive(Debug, Args)]
pub struct Ranker {
    view: String,
    candidates: usize,
    features: usize,
    requests: PathBuf,
    records: PathBuf,
    #[command(flatten)]
    connect: Connect,
}

impl Ranker {
    /// Reads in an open loop until standard input closes.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let _context = runtime.enter();
        let client = runtime.block_on(self.connect.client())?;
        let view = runtime.block_on(client.view(&self.view))?;
        let logger = runtime.block_on(view.logger(LogOptions::default()))?;
        let reader = Arc::new(Reader { view, logger, features: self.features });
        let requests = std::fs::read(&self.requests)?;
        let mut file = BufWriter::new(File::create(&self.records)?);
        let (pending, reads) = sync_channel::<JoinHandle<Vec<u8>>>(PENDING_MAX);
        let handle = runtime.handle().clone();
        let recorder = thread::spawn(move || -> anyhow::Result<()> {
            for read in reads {
                file.write_all(&handle.block_on(read)?)?;
            }
            Ok(file.flush()?)
        });

        let intervals = intervals();
        let mut interval_us = intervals.recv()?;
        let mut due_us = now_us();
        for request in requests.chunks_exact(8 * (1 + self.candidates)).cycle() {
            match intervals.try_recv() {
                Ok(next) => interval_us = next,
                Err(TryRecvError::Empty) => {}
                Err(TryRecvError::Disconnected) => break,
            }
            let rows = rows_of(request)?;
            due_us += interval_us;
            thread::sleep(Duration::from_micros(u64::try_from(due_us - now_us()).unwrap_or(0)));
            if pending.send(runtime.spawn(reader.clone().record(rows, due_us))).is_err() {
                break;
            }
        }
        drop(pending);
        recorder.join().map_err(|_| anyhow!("the recorder panicked"))??;
        let counts = runtime.block_on(reader.logger.flush());
        eprintln!("{counts:?}");
        println!("{}", counts.dropped);
        Ok(ExitCode::SUCCESS)
    }
}

/// Each line of standard input is a new interval between reads, in microseconds.
fn intervals() -> Receiver<i64> {
    let (send, receive) = sync_channel(1);
    thread::spawn(move || {
        let mut intervals = std::io::stdin().lines().map_while(|line| line.ok()?.parse::<i64>().ok());
        intervals.try_for_each(|interval| send.send(interval))
    });
    receive
}

fn rows_of(request: &[u8]) -> anyhow::Result<Rows> {
    let mut ids = request.as_chunks::<8>().0.iter().map(|bytes| i64::from_le_bytes(*bytes));
    let customer = ids.next().filter(|id| *id >= 0);
    let mut rows = Rows::with_capacity(&["customer_id", "product_id"], ids.len());
    for product in ids {
        rows.push_nullable(&[customer.map(Into::into), Some(product.into())])?;
    }
    Ok(rows)
}

struct Reader {
    view: View<RealTransport>,
    logger: Logger<RealTransport>,
    features: usize,
}

impl Reader {
    async fn record(self: Arc<Self>, rows: Rows, due_us: i64) -> Vec<u8> {
        let (sent_us, request_id) = (now_us(), format!("Rust-{due_us}"));
        let result = self.read_and_log(&rows, &request_id).await;
        let is_sampled = result.is_ok() && self.logger.samples(&request_id);
        let header = [due_us, sent_us, now_us(), i64::from(result.is_err()), i64::from(is_sampled)];
        let values = result.unwrap_or_else(|error| {
            eprintln!("the read at {sent_us} failed: {error:#}");
            vec![f32::NAN; rows.len() * self.features]
        });
        header.into_iter().flat_map(i64::to_le_bytes).chain(values.into_iter().flat_map(f32::to_le_bytes)).collect()
    }

    async fn read_and_log(&self, rows: &Rows, request_id: &str) -> anyhow::Result<Vec<f32>> {
        let answer = self.view.get(rows, &ReadOptions { deadline: DEADLINE, ..ReadOptions::default() }).await?;
        let matrix = answer.matrix(&Vec::from_iter(answer.columns()), f32::NAN)?;
        self.logger.log(rows, &answer, &LogEntry::new(request_id).shown((0..rows.len()).step_by(SHOWN_EVERY)))?;
        Ok(matrix)
    }
}

fn now_us() -> i64 {
    RealClock.wall().0
}
