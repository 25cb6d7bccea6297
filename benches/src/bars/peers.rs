//! The peers of P1 and P4: Redis, Valkey, memcached, and echoes of the same bytes. They run after the cluster, on the same cores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::big::{READERS, WRITES, curve, shape};
use super::plan::Plan;
use crate::counted::CallBytes;
use crate::load::Service;
use crate::machine::Cores;
use crate::measure::{Repetitions, closed};
use crate::peers::echo::{Echo, Over};
use crate::peers::memcached::Memcached;
use crate::peers::reads::{Form, RedisReads};
use crate::peers::redis::{Durability, Pipes, Redis};
use crate::peers::writes::RedisWrites;
use crate::process::step;
use crate::report::model::Curve;

/// Connections to Redis for reads: with more its server does no more.
const CONNECTIONS: usize = 16;
/// A server that is the limit of a run has its core for this share of the time at the least.
pub const BUSY_MIN: f64 = 0.95;

/// What was found; a peer that could not be run says why.
pub struct Peers {
    /// QUIC's echo of the same bytes.
    pub quic: anyhow::Result<Repetitions>,
    /// TLS over TCP.
    pub tls: anyhow::Result<Repetitions>,
    /// Packed rows, and latencies by rate.
    pub mget: anyhow::Result<(Repetitions, Curve)>,
    /// Packed rows of Valkey.
    pub valkey: anyhow::Result<Repetitions>,
    /// Packed rows of memcached.
    pub memcached: anyhow::Result<Repetitions>,
    /// Hashes.
    pub hmget: anyhow::Result<Repetitions>,
    /// Durable writes of packed rows, by the rows of a batch.
    pub writes: anyhow::Result<BTreeMap<usize, Repetitions>>,
}

/// Runs them all.
pub async fn measure(plan: Plan, cores: &Cores, bytes: CallBytes) -> Peers {
    step("a quinn echo of the same bytes");
    let quic = echo(plan, cores, Over::Quic, bytes).await;
    step("an echo over TLS and TCP");
    let tls = echo(plan, cores, Over::Tls, bytes).await;
    step("Redis MGET");
    let mget = mget(plan, cores).await;
    step("Valkey MGET");
    let valkey = valkey(plan, cores).await;
    step("memcached");
    let memcached = memcached(plan, cores).await;
    step("Redis HMGET");
    let hmget = hmget(plan, cores).await;
    step("durable writes to Redis");
    let writes = writes(plan, cores).await;
    Peers { quic, tls, mget, valkey, memcached, hmget, writes }
}

async fn echo(plan: Plan, cores: &Cores, over: Over, bytes: CallBytes) -> anyhow::Result<Repetitions> {
    cores.go_to_servers()?;
    let echo = Echo::start(over, bytes.down).await;
    cores.go_to_load()?;
    let echo = echo?;
    let calls = Arc::new(echo.calls(bytes.up, READERS).await?);
    repeat(plan, calls, READERS, &[echo.process_id()?]).await
}

async fn repeat<S: Service>(
    plan: Plan,
    service: Arc<S>,
    callers: usize,
    servers: &[u32],
) -> anyhow::Result<Repetitions> {
    let mut all = Repetitions::default();
    for _ in 0..plan.repetitions() {
        all.0.push(closed(service.clone(), callers, plan.repetition(), servers).await?);
    }
    Ok(all)
}

async fn start(cores: &Cores, durability: Durability) -> anyhow::Result<Redis> {
    cores.go_to_servers()?;
    let redis = Redis::start(durability).await;
    cores.go_to_load()?;
    redis
}

async fn mget(plan: Plan, cores: &Cores) -> anyhow::Result<(Repetitions, Curve)> {
    let redis = start(cores, Durability::Memory).await?;
    let rows = (plan.rows(), shape().floats);
    let reads = Arc::new(RedisReads::load(&redis, Form::Packed, rows, shape().rows, CONNECTIONS).await?);
    let all = at_its_best(plan, &reads, &reads.pipes, &redis.process_ids()?).await?;
    let curve = curve("Redis MGET", reads, all.median(|one| one.summary.rate)).await;
    Ok((all, curve))
}

/// With one connection, as Stoa's client has, or with many: whichever is faster.
async fn at_its_best<S: Service>(
    plan: Plan,
    reads: &Arc<S>,
    pipes: &Pipes,
    servers: &[u32],
) -> anyhow::Result<Repetitions> {
    let mut best = (0, 1);
    for count in [CONNECTIONS, 1] {
        pipes.used.store(count, Ordering::Relaxed);
        best =
            best.max((closed(reads.clone(), READERS, plan.repetition() / 2, servers).await?.summary.answered, count));
    }
    pipes.used.store(best.1, Ordering::Relaxed);
    repeat(plan, reads.clone(), READERS, servers).await
}

async fn valkey(plan: Plan, cores: &Cores) -> anyhow::Result<Repetitions> {
    cores.go_to_servers()?;
    let valkey = Redis::start_of("valkey-server".into(), Durability::Memory).await;
    cores.go_to_load()?;
    let (valkey, rows) = (valkey?, (plan.rows(), shape().floats));
    let reads = Arc::new(RedisReads::load(&valkey, Form::Packed, rows, shape().rows, CONNECTIONS).await?);
    at_its_best(plan, &reads, &reads.pipes, &valkey.process_ids()?).await
}

async fn memcached(plan: Plan, cores: &Cores) -> anyhow::Result<Repetitions> {
    cores.go_to_servers()?;
    let server = Memcached::start().await;
    cores.go_to_load()?;
    let server = server?;
    let reads = Arc::new(server.load((plan.rows(), shape().floats), shape().rows, CONNECTIONS).await?);
    at_its_best(plan, &reads, &reads.pipes, &[server.process_id()?]).await
}

async fn hmget(plan: Plan, cores: &Cores) -> anyhow::Result<Repetitions> {
    let redis = start(cores, Durability::Memory).await?;
    let rows = (plan.hash_rows(), shape().floats);
    let reads = Arc::new(RedisReads::load(&redis, Form::Hash, rows, shape().rows, CONNECTIONS).await?);
    repeat(plan, reads, READERS, &redis.process_ids()?).await
}

async fn writes(plan: Plan, cores: &Cores) -> anyhow::Result<BTreeMap<usize, Repetitions>> {
    let mut all = BTreeMap::new();
    for (batch, writers) in WRITES {
        // A new one each time: its append-only file must not have to be rewritten in the middle of a run.
        let redis = start(cores, Durability::Replicated(2)).await?;
        let rows = (plan.hash_rows(), shape().floats);
        let writes = RedisWrites::open(&redis, Form::Packed, rows, batch, writers).await?;
        all.insert(batch, repeat(plan, Arc::new(writes), writers, &redis.process_ids()?).await?);
    }
    Ok(all)
}
