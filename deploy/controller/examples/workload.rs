//! The application of the end-to-end test (`deploy/e2e.sh`): reads in every zone, writes, and counts what goes wrong.
//!
//! Usage: `workload SEEDS CERTS PROJECT READ_DEADLINE_MS [PERIOD_MS]`. The period is the time between the reads of a
//! zone, and the pause after each write. It never retries a read. Every write adds new keys, so no later write can hide
//! the loss of an earlier one.
//!
//! A connection to port 9000 sends one line and receives the counters as JSON:
//!
//! | Line | Effect |
//! |---|---|
//! | `report` | None |
//! | `rate N` | Read N keys per second in each zone |
//! | `verify` | First check all acknowledged rows with linearizable reads |

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use stoa_client::{Client, GroupWriter, ReadOptions, Rows, WriteRow, WriterOptions};
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::Value;
use tokio::time::{MissedTickBehavior, interval, sleep};

type View = stoa_client::View<QuicTransport>;
type Writer = GroupWriter<QuicTransport>;

/// Local reads may lag behind writes, so they ask only for these rows, which are written at the start.
const INITIAL_ROWS: i64 = 1000;
const DEFAULT_PERIOD_MS: u64 = 100;
const KEYS_PER_READ_MIN: usize = 8;
const ROWS_PER_WRITE: i64 = 4;

#[derive(Default)]
struct State {
    keys_per_second: u32,
    reads: u64,
    failed_reads: u64,
    wrong_reads: u64,
    slowest_read: Duration,
    acknowledged: Vec<i64>,
    unacknowledged: usize,
    verified: usize,
    lost: usize,
}

fn state() -> MutexGuard<'static, State> {
    static STATE: LazyLock<Mutex<State>> = LazyLock::new(Mutex::default);
    STATE.lock().expect("nothing panics while holding the lock")
}

#[tokio::main(worker_threads = 1)]
async fn main() -> Result<()> {
    let [_, seeds, certs, project, deadline_ms, optional @ ..] = &std::env::args().collect::<Vec<_>>()[..] else {
        bail!("usage: workload SEEDS CERTS PROJECT READ_DEADLINE_MS [PERIOD_MS]");
    };
    let options = ReadOptions { deadline: Duration::from_millis(deadline_ms.parse()?), ..ReadOptions::default() };
    let period = Duration::from_millis(optional.first().map_or(Ok(DEFAULT_PERIOD_MS), |text| text.parse())?);
    let seeds: Vec<_> = seeds.split(',').map(str::parse).collect::<Result<_, _>>()?;
    let (mut clients, mut views) = (Vec::new(), Vec::new());
    for zone in ["a", "b", "c"] {
        let client = Client::connect_to(seeds.clone(), zone, project, stoa_client::credentials(certs, "app")?).await?;
        views.push(client.view(&format!("{project}/lookup@1")).await?);
        clients.push(client);
    }
    let writer = clients[0].group(&format!("{project}/items@1")).await?.writer(&["value"], WriterOptions::default())?;

    let initial: Vec<_> = (0..INITIAL_ROWS).collect();
    write(&writer, &initial).await;
    ensure!(state().unacknowledged == 0, "cannot write the initial rows");
    for view in &views {
        while !wrong_keys(view, &initial, &options).await?.is_empty() {
            sleep(period).await;
        }
    }
    for view in &views {
        tokio::spawn(keep_reading(view.clone(), options.clone(), period));
    }
    tokio::spawn(keep_writing(writer, period));

    // This blocks only the main thread, which runs no other task.
    for stream in TcpListener::bind("0.0.0.0:9000")?.incoming() {
        if let Err(error) = answer(&stream?, &views[0]).await {
            log(&format!("command failed: {error:#}"));
        }
    }
    Ok(())
}

async fn keep_reading(view: View, options: ReadOptions, period: Duration) {
    let mut keys = (0..INITIAL_ROWS).cycle();
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        let count = KEYS_PER_READ_MIN.max((period * state().keys_per_second).as_secs() as usize);
        tokio::spawn(read(view.clone(), keys.by_ref().take(count).collect(), options.clone()));
    }
}

async fn read(view: View, keys: Vec<i64>, options: ReadOptions) {
    let start = Instant::now();
    let result = wrong_keys(&view, &keys, &options).await;
    let mut state = state();
    state.reads += 1;
    match result {
        Ok(wrong) if wrong.is_empty() => state.slowest_read = state.slowest_read.max(start.elapsed()),
        Ok(wrong) => {
            state.wrong_reads += 1;
            log(&format!("wrong values for keys {wrong:?}"));
        }
        Err(error) => {
            state.failed_reads += 1;
            log(&format!("read failed after {:?}: {error:#}", start.elapsed()));
        }
    }
}

/// The keys whose value is absent or not the one written. An incomplete answer is an error.
async fn wrong_keys(view: &View, keys: &[i64], options: &ReadOptions) -> Result<Vec<i64>> {
    let mut rows = Rows::new(&["id"]);
    for &key in keys {
        rows.push(&[key.into()])?;
    }
    let answer = view.get(&rows, options).await?;
    ensure!(answer.is_complete(), "incomplete: {:?}, {:?}", answer.failure(), answer.stats());
    if answer.stats().elapsed > options.deadline / 4 {
        log(&format!("slow read: {:?}", answer.stats()));
    }
    let column = answer.columns().next().context("the view has no column")?;
    Ok((0..keys.len()).filter(|&row| column.i64(row) != Some(value_of(keys[row]))).map(|row| keys[row]).collect())
}

async fn keep_writing(writer: Writer, period: Duration) {
    for first in (INITIAL_ROWS..).step_by(ROWS_PER_WRITE as usize) {
        write(&writer, &Vec::from_iter(first..first + ROWS_PER_WRITE)).await;
        sleep(period).await;
    }
}

async fn write(writer: &Writer, keys: &[i64]) {
    let rows = Vec::from_iter(keys.iter().map(|&key| WriteRow {
        key: vec![key.into()],
        event_time: RealClock.wall().0,
        sequence: 0,
        values: Some(vec![Value::Int(value_of(key))]),
    }));
    let batches = writer.write_rows(&rows).await.inspect_err(|error| log(&format!("write failed: {error}")));
    let mut acknowledged = Vec::new();
    for batch in batches.unwrap_or_default() {
        match batch.result {
            Ok(_) => acknowledged.extend(batch.rows.iter().map(|&row| keys[row as usize])),
            Err(error) => log(&format!("write failed: {error}")),
        }
    }
    let mut state = state();
    state.unacknowledged += keys.len() - acknowledged.len();
    state.acknowledged.extend(acknowledged);
}

async fn answer(mut stream: &TcpStream, view: &View) -> Result<()> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        // A readiness probe.
        [] => return Ok(()),
        ["report"] => {}
        ["rate", keys] => state().keys_per_second = keys.parse()?,
        ["verify"] => verify(view).await.unwrap_or_else(|error| log(&format!("cannot verify: {error:#}"))),
        _ => bail!("unknown command {line:?}"),
    }
    let mut state = state();
    let report = json!({
        "reads": state.reads,
        "failed_reads": state.failed_reads,
        "wrong_reads": state.wrong_reads,
        "slowest_read_ms": std::mem::take(&mut state.slowest_read).as_millis(),
        "acknowledged": state.acknowledged.len(),
        "unacknowledged": state.unacknowledged,
        "verified": state.verified,
        "lost": state.lost,
    });
    Ok(stream.write_all(report.to_string().as_bytes())?)
}

async fn verify(view: &View) -> Result<()> {
    let options = ReadOptions { deadline: Duration::from_secs(30), ..ReadOptions::default() }.linearizable();
    let acknowledged = state().acknowledged.clone();
    for keys in acknowledged.chunks(1000) {
        let lost = wrong_keys(view, keys, &options).await?;
        if !lost.is_empty() {
            log(&format!("lost keys {lost:?}"));
            state().lost += lost.len();
        }
    }
    state().verified = acknowledged.len();
    Ok(())
}

fn value_of(key: i64) -> i64 {
    key * 7919 + 1
}

fn log(message: &str) {
    eprintln!("{} {message}", time::OffsetDateTime::now_utc().time());
}
