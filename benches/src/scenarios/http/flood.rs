//! Measures native reads while the node's HTTP port is flooded with idle connections, slow senders, oversized bodies
//! and malformed JSON.
#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::PATH;
use super::client::{Connection, post};
use crate::loadgen::measure::micros;
use crate::loadgen::{Pace, Schedule, Service, histogram, median_and_spread, open_loop};

const IDLE: usize = 10_000;
/// The number of slow senders. Each sends about one byte per second.
const SLOW: usize = 100;
/// The pause between rounds. A round sends one malformed body, one oversized body and one byte of a slow sender.
const ROUND: Duration = Duration::from_millis(10);
const NATIVE_RATE: u32 = 2_000;
/// The time for the node to accept or close the connections.
const SETTLE: Duration = Duration::from_millis(700);
const TARGET: f64 = 1.2;

pub async fn measure<S: Service>(
    port: SocketAddr,
    key: &str,
    native: Arc<S>,
    time: Duration,
    repetitions: u64,
) -> anyhow::Result<Value> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let p99 = async || {
        let summary =
            open_loop(native.clone(), Schedule { rate: NATIVE_RATE, warm_up: SETTLE, measured: time }, Pace::Exact)
                .await;
        anyhow::ensure!(
            summary.failed + summary.wrong + summary.dropped == 0,
            "native reads failed: {:?}",
            summary.first_failure
        );
        Ok(micros(summary.p99))
    };
    let (mut baseline, mut flooded, mut refusals) = (Vec::new(), Vec::new(), histogram());
    for _ in 0..repetitions {
        baseline.push(p99().await?);
        let mut open = Vec::new();
        for _ in 0..SLOW + IDLE {
            let socket = TcpStream::connect(port).await.context("opening idle connections; see ulimit -n")?;
            // Otherwise the ports would stay in TIME_WAIT for a minute.
            rustix::net::sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
            open.push(socket);
        }
        tokio::select! {
            biased;
            result = p99() => flooded.push(result?),
            failed = flood(port, key, &open[..SLOW], |took| refusals.saturating_record(took.as_nanos() as u64)) => failed?,
        }
    }
    let [baseline, flooded] = [baseline, flooded].map(|all| median_and_spread(&all));
    Ok(json!({
        "idle_connections": IDLE, "slow_senders": SLOW, "refusals": refusals.len(),
        "refusal_p50_us": refusals.value_at_quantile(0.5) / 1_000, "refusal_p99_us": refusals.value_at_quantile(0.99) / 1_000,
        "native_p99_us": {"calm": baseline.0, "calm_spread": baseline.1, "abused": flooded.0, "abused_spread": flooded.1},
        "ratio": flooded.0 / baseline.0, "bar": TARGET, "holds": flooded.0 / baseline.0 <= TARGET,
    }))
}

/// Runs until it is dropped, or fails if the node responds with an unexpected status.
async fn flood(
    port: SocketAddr,
    key: &str,
    slow: &[TcpStream],
    mut refused: impl FnMut(Duration),
) -> anyhow::Result<()> {
    let malformed = post(PATH, key, &format!("{{\"keys\": {{\"id\": [{}", "1234567, ".repeat(100)));
    let large = post(PATH, key, "").replace("content-length: 0", "content-length: 1000000000");
    for slow in slow.iter().cycle() {
        let mut line = Connection::open(port).await?;
        for (request, status) in [(&malformed, 400), (&large, 413)] {
            let sent = Instant::now();
            line.send(request, status).await?;
            refused(sent.elapsed());
        }
        let _cut_off_by_now = slow.try_write(b"G");
        tokio::time::sleep(ROUND).await;
    }
    Ok(())
}
