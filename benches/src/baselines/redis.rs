//! Starts `redis-server` processes, and provides a minimal pipelining client.
//!
//! The client sends commands as soon as they arrive, with many in flight per connection. It checks replies in its
//! receive buffer, in the order of the commands.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use stoa_env::JoinSet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};

use super::resp::{end_of, expect_ok, first_line, number, put_command};

/// The timeout for a server's first reply, and for the replicas to catch up with the primary.
pub(super) const START_LIMIT: Duration = Duration::from_secs(20);
/// The timeout of one request, so that a hanging server fails the run.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);
/// The maximum requests per connection that wait to be sent, and also the maximum that wait for replies.
const WAITING_MAX: usize = 4_096;
/// The minimum free space in the receive buffer for each socket read.
const READ_BYTES: usize = 256 << 10;

/// What the primary guarantees before it acknowledges a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Nothing: the rows are only in memory.
    Memory,
    /// `appendfsync always`, with this many replicas. Writers wait for replication with `WAIT`.
    Replicated(usize),
}

/// The server processes, primary first. They are killed on drop.
pub struct Redis {
    servers: Vec<Server>,
}

struct Server {
    process: Child,
    addr: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Redis {
    /// Finds `redis-server` on the `PATH`. The error says what to install.
    pub fn find() -> anyhow::Result<PathBuf> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path).map(|dir| dir.join("redis-server")).find(|file| file.is_file());
        found.context("there is no redis-server in the path (Debian: apt-get install redis-server)")
    }

    /// Starts the servers on this thread's core, and waits until they respond and the replicas have caught up.
    pub async fn start(durability: Durability) -> anyhow::Result<Self> {
        Self::start_binary(Self::find()?, durability).await
    }

    /// Like [`Self::start`], with another binary that supports the Redis protocol.
    pub async fn start_binary(program: PathBuf, durability: Durability) -> anyhow::Result<Self> {
        let mut redis = Self { servers: Vec::new() };
        let replicas = if let Durability::Replicated(replicas) = durability { replicas } else { 0 };
        for _ in 0..=replicas {
            let server = Server::start(&program, durability, redis.servers.first().map(|primary| primary.addr))?;
            redis.servers.push(server);
            let started = redis.servers.last().expect("it has just been pushed").wait_until_ready().await;
            started.context("redis-server does not answer")?;
        }
        if replicas > 0 {
            redis.wait_for_replicas(replicas).await?;
        }
        Ok(redis)
    }

    /// The address of the primary.
    pub fn addr(&self) -> SocketAddr {
        self.servers[0].addr
    }

    /// The process IDs of the servers, primary first.
    pub fn process_ids(&self) -> anyhow::Result<Vec<u32>> {
        self.servers.iter().map(|server| server.process.id().context("redis-server has ended")).collect()
    }

    async fn wait_for_replicas(&self, replicas: usize) -> anyhow::Result<()> {
        let pipe = Pipeline::open(self.addr(), end_of).await?;
        let catch_up = async {
            loop {
                // WAIT needs a preceding write to wait for.
                let set: [&[u8]; 3] = [b"SET", b"up", b"1"];
                pipe.send(1, |out| put_command(out, set.into_iter()), expect_ok).await?;
                let wait: [&[u8]; 3] = [b"WAIT", b"2", b"1000"];
                if pipe.send(1, |out| put_command(out, wait.into_iter()), number).await? >= replicas as i64 {
                    return anyhow::Ok(());
                }
            }
        };
        let limited = tokio::time::timeout(START_LIMIT, catch_up).await;
        limited.with_context(|| format!("{replicas} replicas have not come up within {START_LIMIT:?}"))?
    }
}

impl Server {
    fn start(program: &PathBuf, durability: Durability, primary: Option<SocketAddr>) -> anyhow::Result<Self> {
        let dir = tempfile::Builder::new().prefix("stoa-bench-redis-").tempdir()?;
        let addr = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let port = addr.port().to_string();
        let mut command = Command::new(program);
        command
            .args(["--bind", "127.0.0.1", "--port", &port, "--save", "", "--daemonize", "no", "--dir"])
            .arg(dir.path());
        // By default, replicas wait 5 s for their first copy.
        command.args(["--repl-diskless-sync-delay", "0"]);
        match durability {
            Durability::Memory => command.args(["--appendonly", "no"]),
            // Disable log rewrites, which would distort a run.
            Durability::Replicated(_) => {
                command.args(["--appendonly", "yes", "--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"])
            }
        };
        if let Some(primary) = primary {
            command.args(["--replicaof", "127.0.0.1", &primary.port().to_string()]);
        }
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).spawn();
        let process = process.with_context(|| format!("starting {}", program.display()))?;
        Ok(Self { process, addr, _dir: dir })
    }

    async fn wait_until_ready(&self) -> anyhow::Result<()> {
        let answers = async {
            loop {
                if let Ok(pipe) = Pipeline::open(self.addr, end_of).await {
                    let ping: [&[u8]; 1] = [b"PING"];
                    return pipe.send(1, |out| put_command(out, ping.into_iter()), expect_ok).await;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(START_LIMIT, answers).await?
    }
}

/// Receives all replies to one request as a single slice.
type ReplyHandler = Box<dyn FnOnce(anyhow::Result<&[u8]>) + Send>;

/// Returns the end of the reply that starts at an offset, or `None` if it is incomplete.
type EndOf = fn(&[u8], usize) -> anyhow::Result<Option<usize>>;

struct Request {
    commands: Vec<u8>,
    answers: usize,
    check: ReplyHandler,
}

/// A connection with many requests in flight. It closes on drop.
pub struct Pipeline {
    sender: mpsc::Sender<Request>,
    /// The number of requests without a reply.
    in_flight: AtomicUsize,
    _driver: JoinSet<()>,
}

impl Pipeline {
    pub async fn open(addr: SocketAddr, end_of: EndOf) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        let mut driver = JoinSet::new();
        driver.spawn(drive(stream, receiver, end_of));
        Ok(Self { sender, in_flight: AtomicUsize::new(0), _driver: driver })
    }

    /// Sends the commands that `put` writes, waits for `answers` replies, and returns the result of `check` on them.
    /// Also fails on a timeout or a closed connection.
    pub async fn send<R: Send + 'static>(
        &self,
        answers: usize,
        put: impl FnOnce(&mut Vec<u8>),
        check: impl FnOnce(&[u8]) -> anyhow::Result<R> + Send + 'static,
    ) -> anyhow::Result<R> {
        let _counted = InFlight::of(&self.in_flight);
        let (send_result, result) = oneshot::channel();
        let check: ReplyHandler = Box::new(move |answer| drop(send_result.send(answer.and_then(check))));
        let mut commands = Vec::new();
        put(&mut commands);
        let request = Request { commands, answers, check };
        if self.sender.send(request).await.is_err() {
            bail!("the connection to the peer has ended");
        }
        let result = tokio::time::timeout(ANSWER_LIMIT, result).await;
        result
            .with_context(|| format!("Redis has not answered within {ANSWER_LIMIT:?}"))?
            .context("the connection to the peer has ended")?
    }
}

/// Counts one request as in flight until it is dropped.
struct InFlight<'a>(&'a AtomicUsize);

impl<'a> InFlight<'a> {
    fn of(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Several connections to one server.
pub struct PipelinePool {
    pipes: Vec<Pipeline>,
    /// The number of connections that [`Self::pick`] chooses from.
    pub used: AtomicUsize,
}

impl PipelinePool {
    /// Opens `count` connections to the primary.
    pub async fn open(redis: &Redis, count: usize) -> anyhow::Result<Self> {
        Self::to(redis.addr(), count, end_of).await
    }

    /// Opens `count` connections to a server of any protocol that replies in order.
    pub async fn to(addr: SocketAddr, count: usize, end_of: EndOf) -> anyhow::Result<Self> {
        let mut pipes = Vec::new();
        for _ in 0..count {
            pipes.push(Pipeline::open(addr, end_of).await?);
        }
        Ok(Self { pipes, used: count.into() })
    }

    /// Returns the connection with the fewest requests in flight, because a new request queues behind them.
    pub fn pick(&self) -> &Pipeline {
        let in_flight = |pipe: &&Pipeline| pipe.in_flight.load(Ordering::Relaxed);
        self.pipes
            .iter()
            .take(self.used.load(Ordering::Relaxed))
            .min_by_key(in_flight)
            .expect("there is one connection at the least")
    }
}

/// Sends requests and dispatches replies, until the sender is dropped or the connection fails.
async fn drive(mut stream: TcpStream, mut receiver: mpsc::Receiver<Request>, end_of: EndOf) {
    let mut waiting: VecDeque<Request> = VecDeque::new();
    if let Err(error) = exchange(&mut stream, &mut receiver, &mut waiting, end_of).await {
        let why = format!("{error:#}");
        receiver.close();
        while let Ok(request) = receiver.try_recv() {
            waiting.push_back(request);
        }
        waiting
            .into_iter()
            .for_each(|request| (request.check)(Err(anyhow::anyhow!("the connection to the peer has ended: {why}"))));
    }
}

async fn exchange(
    stream: &mut TcpStream,
    receiver: &mut mpsc::Receiver<Request>,
    waiting: &mut VecDeque<Request>,
    end_of: EndOf,
) -> anyhow::Result<()> {
    let (mut input, mut out) = (Input::default(), Vec::new());
    let (mut from, mut to) = stream.split();
    loop {
        tokio::select! {
            biased;
            count = from.read(input.free_space()) => input.take(count?, waiting, end_of)?,
            request = receiver.recv(), if waiting.len() < WAITING_MAX => {
                let Some(request) = request else { return Ok(()) };
                let mut next = Some(request);
                // Combine all queued requests into one write.
                while let Some(request) = next {
                    out.extend_from_slice(&request.commands);
                    waiting.push_back(request);
                    next = if waiting.len() < WAITING_MAX { receiver.try_recv().ok() } else { None };
                }
                to.write_all(&out).await?;
                out.clear();
            }
        }
    }
}

/// Buffers received bytes until all replies to a request are complete.
#[derive(Default)]
struct Input {
    bytes: Vec<u8>,
    /// The number of valid bytes in `bytes`.
    filled: usize,
}

impl Input {
    fn free_space(&mut self) -> &mut [u8] {
        if self.bytes.len() < self.filled + READ_BYTES {
            self.bytes.resize(self.filled + READ_BYTES, 0);
        }
        &mut self.bytes[self.filled..]
    }

    /// Accounts for `count` more received bytes, and completes every request whose replies have all arrived.
    fn take(&mut self, count: usize, waiting: &mut VecDeque<Request>, end_of: EndOf) -> anyhow::Result<()> {
        ensure!(count > 0, "the server has closed it");
        self.filled += count;
        let mut done = 0;
        while let Some(request) = waiting.front() {
            let received = &self.bytes[..self.filled];
            let mut end = done;
            for _ in 0..request.answers {
                let Some(next) = end_of(received, end)? else {
                    self.drop_before(done);
                    return Ok(());
                };
                end = next;
            }
            let request = waiting.pop_front().expect("it is the first");
            (request.check)(Ok(&received[done..end]));
            done = end;
        }
        ensure!(done == self.filled, "Redis answers what nobody asked: {}", first_line(&self.bytes[done..self.filled]));
        self.drop_before(done);
        Ok(())
    }

    fn drop_before(&mut self, done: usize) {
        self.bytes.copy_within(done..self.filled, 0);
        self.filled -= done;
    }
}
