//! The HTTP baselines: a bare axum server with fixed-size responses, and Feast's server on Redis. Both run on the
//! nodes' core.

use std::net::SocketAddr;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tower_service::Service;

use super::client::{Columns, Requests};
use super::{PATH, shape};
use crate::baselines::redis::{Durability, Redis};
use crate::host::machine::Cores;
use crate::loadgen::measure::{Repetitions, closed};

/// Feast writes only a few hundred rows per second. These rows fit in the CPU cache, which favors Feast.
const FEAST_ROWS: u64 = 2_000;
/// Enough callers to saturate Feast's single process.
const FEAST_CALLERS: usize = 4;
const START_LIMIT: Duration = Duration::from_secs(180);

/// Options of `stoa-bench http-echo`.
#[derive(Debug, Args)]
pub struct EchoServer {
    bytes: usize,
}

impl EchoServer {
    /// Prints its address, and serves until it is killed.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let answer = Bytes::from(vec![7; self.bytes]);
        let router: axum::Router =
            axum::Router::new().route(PATH, axum::routing::post(async move |_: Bytes| answer)).with_state(());
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
            println!("{}", listener.local_addr()?);
            loop {
                let (socket, router) = (listener.accept().await?.0, router.clone());
                socket.set_nodelay(true)?;
                let service = hyper::service::service_fn(move |request| router.clone().call(request));
                stoa_env::spawn(
                    "echo",
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(socket), service),
                );
            }
        })
    }
}

pub struct Server {
    child: Child,
    pub addr: SocketAddr,
}

impl Server {
    /// Starts a server that prints its address as its first line of output.
    async fn start(command: &mut Command, cores: &Cores) -> anyhow::Result<Self> {
        cores.pin_to_server_core()?;
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        cores.pin_to_load_core()?;
        let mut child = child?;
        let mut lines = BufReader::new(child.stdout.as_mut().context("its output is piped")?).lines();
        let addr = tokio::time::timeout(START_LIMIT, lines.next_line()).await??.context("the server ended")?.parse()?;
        Ok(Self { child, addr })
    }

    pub fn processes(&self) -> anyhow::Result<Vec<u32>> {
        Ok(vec![self.child.id().context("the server ended")?])
    }
}

pub async fn echo(bytes: usize, cores: &Cores) -> anyhow::Result<Server> {
    Server::start(Command::new(std::env::current_exe()?).args(["http-echo", &bytes.to_string()]), cores).await
}

pub async fn feast(cores: &Cores, time: Duration) -> anyhow::Result<Repetitions> {
    let python =
        std::env::var_os("STOA_FEAST_PYTHON").context("STOA_FEAST_PYTHON names no Python with feast[redis]")?;
    cores.pin_to_server_core()?;
    let redis = Redis::start(Durability::Memory).await;
    cores.pin_to_load_core()?;
    let (redis, dir) = (redis?, tempfile::tempdir()?);
    std::fs::write(dir.path().join("rows.json"), shape().json(FEAST_ROWS))?;
    let arguments = ["-c", include_str!("feast_server.py"), &redis.addr().to_string()];
    let server = Server::start(Command::new(python).args(arguments).current_dir(dir.path()), cores).await?;
    let body = |keys: &[i64]| json!({"feature_service": "rank", "entities": {"id": keys}});
    let requests = Requests::new(server.addr, ("/get-online-features", ""), FEAST_ROWS, body, Some(feast_columns));
    requests.first().await?;
    let (processes, mut all) = ([server.processes()?, redis.process_ids()?].concat(), Repetitions::default());
    for _ in 0..3 {
        all.0.push(closed(requests.clone(), FEAST_CALLERS, time, &processes).await?);
    }
    Ok(all)
}

/// Looks up the columns by name, because Feast returns them in its own order.
fn feast_columns(bytes: &[u8]) -> anyhow::Result<Columns> {
    let mut answer: Value = serde_json::from_slice(bytes)?;
    let names: Vec<String> = serde_json::from_value(answer["metadata"]["feature_names"].take())?;
    let column = |at| {
        let place = names.iter().position(|name| *name == format!("f{at:02}")).context("a feature is missing")?;
        Ok(serde_json::from_value(answer["results"][place]["values"].clone())?)
    };
    (0..shape().floats).map(column).collect()
}
