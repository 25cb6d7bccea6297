//! P1: compares the read throughput of one node with Redis, Valkey, memcached and echo servers.
//!
//! The node and one baseline at a time alternate in short rounds on the same core, so that host noise affects both
//! alike.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::evaluate::{bounded, client_was_the_limit, repeat, shares};
use super::large_cluster::{READERS, alone, node_a, shape};
use super::plan::Plan;
use super::results::{Bar, part, ratio, row, void_if};
use crate::baselines::echo::{Echo, Over};
use crate::baselines::memcached::Memcached;
use crate::baselines::reads::{Form, RedisReads};
use crate::baselines::redis::{Durability, Pipes, Redis};
use crate::harness::counting::CallBytes;
use crate::harness::fixture::{BenchTransport, Fixture, default_partitions};
use crate::host::machine::{Cores, Place};
use crate::host::process::step;
use crate::loadgen::measure::{Measured, Repetitions, closed, micros};
use crate::loadgen::{Pace, Schedule, Service, closed_loop, open_loop};
use crate::report::model::{Curve, CurvePoint, Part, Row};
use crate::workload::dataset::Scene;
use crate::workload::{Keys, Reads};

pub const TITLE: &str = "100 rows x 48 Float32, uniform keys, one node on one core";
/// Connections to a baseline server. More do not increase its throughput.
const CONNECTIONS: usize = 16;
/// A server that uses less than this fraction of its core is not the bottleneck.
const BUSY_MIN: f64 = 0.95;
/// Rounds per system in each repetition.
const TURNS: usize = 3;
/// The percentages of the peak rate at which latency is measured, and the duration of each measurement.
const CURVE_PERCENT: [u32; 5] = [10, 25, 50, 75, 90];
const CURVE_TIME: Duration = Duration::from_secs(2);

/// The node that is compared with each baseline.
struct Ours<'a> {
    plan: Plan,
    cores: &'a Cores,
    reads: Arc<Reads<BenchTransport>>,
    node: u32,
}

/// The interleaved rounds of Stoa and one baseline.
struct Beside {
    ours: Repetitions,
    peer: Repetitions,
}

/// Measures and evaluates P1. Also returns the latency curves of Stoa and Redis.
pub async fn measure(plan: Plan, cores: &Cores, fixture: &Fixture, scene: &Scene) -> anyhow::Result<(Row, Vec<Curve>)> {
    // One node serves all reads without hedging, so its CPU time is the whole cost of the reads.
    let (client, counts) = fixture.counted_client_of_node(node_a(fixture)?).await?;
    let reads = Arc::new(Reads::new(&client, scene.shape, Keys::Uniform(scene.rows), alone()).await?);
    let ours = Ours { plan, cores, reads, node: fixture.cluster.process_id(node_a(fixture)?)? };
    fixture.processes()?.into_iter().try_for_each(|node| cores.place(node, Place::Second))?;
    step("reads at their peak");
    counts.take();
    let peak = ours.turn().await?.summary;
    let bytes = counts.take();
    let (bound_by, latencies) = ours.profile_and_curve(peak.rate).await?;
    let mut curves = vec![latencies];
    let (quic, tls) = (ours.beside_echo(Over::Quic, bytes).await, ours.beside_echo(Over::Tls, bytes).await);
    let rates = [
        ("Redis MGET", 6.0, "x Redis MGET of packed rows", ours.beside_redis(&mut curves).await),
        ("Redis HMGET", 25.0, "x Redis HMGET", ours.beside_hashes().await),
        ("Valkey MGET", 3.0, "x Valkey MGET of packed rows", ours.beside_valkey().await),
        ("memcached", 2.0, "x a multi-get of memcached", ours.beside_memcached().await),
    ];
    let mut parts = vec![cpu_part(&quic)];
    parts.extend(rates.iter().map(|(name, times, of, both)| rate_part(name, *times, of, both)));
    let mut notes = notes(bytes, [("QUIC", &quic), ("TLS and TCP", &tls)]);
    let all = [&quic, &tls].into_iter().chain(rates.iter().map(|(.., both)| both)).flatten();
    notes
        .extend(all.filter_map(|both| both.ours.failures()).map(|(count, why)| format!("{count} reads failed: {why}")));
    Ok((bounded(Row { notes, ..row("P1", TITLE, &repeat("P1"), parts) }, &bound_by), curves))
}

impl Ours<'_> {
    /// Moves the node to the server core while `measure` runs. Only the system under load may run there.
    async fn on_servers_core<V>(&self, measure: impl Future<Output = V>) -> anyhow::Result<V> {
        self.cores.place(self.node, Place::First)?;
        let measured = measure.await;
        self.cores.place(self.node, Place::Second).map(|()| measured)
    }

    fn turn_time(&self) -> Duration {
        self.plan.repetition() / TURNS as u32
    }

    async fn turn(&self) -> anyhow::Result<Measured> {
        self.on_servers_core(closed(self.reads.clone(), READERS, self.turn_time(), &[self.node])).await?
    }

    async fn profile_and_curve(&self, peak: f64) -> anyhow::Result<(Vec<String>, Curve)> {
        self.on_servers_core(async {
            let during = closed_loop(self.reads.clone(), READERS, Duration::ZERO, self.plan.repetition());
            let functions = self.plan.profile_under(self.node, during).await;
            (functions, curve("Stoa", self.reads.clone(), peak).await)
        })
        .await
    }

    async fn beside<S: Service>(&self, peer: &Arc<S>, servers: &[u32]) -> anyhow::Result<Beside> {
        let mut both = Beside { ours: Repetitions::default(), peer: Repetitions::default() };
        for _ in 0..self.plan.repetitions() * TURNS {
            both.ours.0.push(self.turn().await?);
            both.peer.0.push(closed(peer.clone(), READERS, self.turn_time(), servers).await?);
        }
        Ok(both)
    }

    /// Compares with a baseline that uses one connection, as Stoa's client does, or many, whichever is faster.
    async fn beside_its_best<S: Service>(
        &self,
        peer: &Arc<S>,
        pipes: &Pipes,
        servers: &[u32],
    ) -> anyhow::Result<Beside> {
        let mut best = (0, 1);
        for count in [CONNECTIONS, 1] {
            pipes.used.store(count, Ordering::Relaxed);
            let found = closed(peer.clone(), READERS, self.plan.repetition() / 2, servers).await?;
            best = best.max((found.summary.answered, count));
        }
        pipes.used.store(best.1, Ordering::Relaxed);
        self.beside(peer, servers).await
    }

    async fn beside_echo(&self, over: Over, bytes: CallBytes) -> anyhow::Result<Beside> {
        step("an echo of the same bytes");
        let echo = self.cores.start_server(Echo::start(over, bytes.down)).await?;
        self.beside(&Arc::new(echo.calls(bytes.up, READERS).await?), &[echo.process_id()?]).await
    }

    async fn loaded(&self, server: &Redis, form: Form) -> anyhow::Result<Arc<RedisReads>> {
        let rows = if form == Form::Hash { self.plan.hash_rows() } else { self.plan.rows() };
        Ok(Arc::new(RedisReads::load(server, form, (rows, shape().floats), shape().rows, CONNECTIONS).await?))
    }

    async fn beside_redis(&self, curves: &mut Vec<Curve>) -> anyhow::Result<Beside> {
        step("Redis MGET");
        let redis = self.cores.start_server(Redis::start(Durability::Memory)).await?;
        let reads = self.loaded(&redis, Form::Packed).await?;
        let both = self.beside_its_best(&reads, &reads.pipes, &redis.process_ids()?).await?;
        curves.push(curve("Redis MGET", reads, both.peer.median(|one| one.summary.rate)).await);
        Ok(both)
    }

    async fn beside_hashes(&self) -> anyhow::Result<Beside> {
        step("Redis HMGET");
        let redis = self.cores.start_server(Redis::start(Durability::Memory)).await?;
        self.beside(&self.loaded(&redis, Form::Hash).await?, &redis.process_ids()?).await
    }

    async fn beside_valkey(&self) -> anyhow::Result<Beside> {
        step("Valkey MGET");
        let valkey = self.cores.start_server(Redis::start_of("valkey-server".into(), Durability::Memory)).await?;
        let reads = self.loaded(&valkey, Form::Packed).await?;
        self.beside_its_best(&reads, &reads.pipes, &valkey.process_ids()?).await
    }

    async fn beside_memcached(&self) -> anyhow::Result<Beside> {
        step("memcached");
        let server = self.cores.start_server(Memcached::start()).await?;
        let reads = Arc::new(server.load((self.plan.rows(), shape().floats), shape().rows, CONNECTIONS).await?);
        self.beside_its_best(&reads, &reads.pipes, &[server.process_id()?]).await
    }
}

/// Measures latency at several fractions of the peak rate.
async fn curve<S: Service>(name: &str, service: Arc<S>, peak: f64) -> Curve {
    let mut points = Vec::new();
    for percent in CURVE_PERCENT {
        let rate = (peak * f64::from(percent) / 100.0).max(1.0) as u32;
        let schedule = Schedule { rate, warm_up: CURVE_TIME / 4, measured: CURVE_TIME };
        let summary = open_loop(service.clone(), schedule, Pace::Exact).await;
        points.push(CurvePoint {
            rate: rate.into(),
            answered: summary.rate,
            p50_us: micros(summary.p50),
            p99_us: micros(summary.p99),
            p999_us: micros(summary.p999),
        });
    }
    Curve { name: name.to_owned(), points }
}

impl Beside {
    /// For Stoa, only wrong values or a saturated client void the comparison. Its failed or slow reads are part of the
    /// result.
    fn void(&self) -> Option<String> {
        self.ours.wrong().or(client_was_the_limit(&self.ours)).or(self.peer.void())
    }

    fn peer_was_idle(&self) -> Option<String> {
        let busy = self.peer.median(|one| one.server);
        (busy < BUSY_MIN).then(|| format!("the peer had its core for {:.0} % of the time", busy * 100.0))
    }
}

fn judged(name: &str, bar: (Bar, f64, &str), both: &anyhow::Result<Beside>, judge: impl Fn(&Beside) -> Part) -> Part {
    both.as_ref().map_or_else(|error| void_if(part(name, f64::NAN, "x", bar), Some(format!("{error:#}"))), judge)
}

fn cpu_part(echo: &anyhow::Result<Beside>) -> Part {
    let (name, bar) = ("server CPU vs. a QUIC echo", (Bar::AtMost, 1.1, "x a QUIC echo of the same bytes"));
    let cpu = |whose, all: &Repetitions| all.side(whose, "us", Measured::server_us);
    judged(name, bar, echo, |both| {
        void_if(ratio(name, cpu("Stoa", &both.ours), cpu("echo", &both.peer), bar), both.void())
    })
}

fn rate_part(name: &str, times: f64, of: &str, both: &anyhow::Result<Beside>) -> Part {
    let bar = (Bar::AtLeast, times, of);
    let rate = |whose, all: &Repetitions| all.side(whose, "req/s", |one| one.summary.rate);
    judged(name, bar, both, |both| {
        let void = both.void().or(both.peer_was_idle());
        void_if(ratio(name, rate("Stoa", &both.ours), rate(name, &both.peer), bar), void)
    })
}

fn notes(bytes: CallBytes, echoes: [(&str, &anyhow::Result<Beside>); 2]) -> Vec<String> {
    let mut notes = vec![format!(
        "A request has {} bytes and its response {}. The cluster has the default of {} partitions. HMGET uses a tenth of the rows. \
         Idle nodes run on the client's core.",
        bytes.up,
        bytes.down,
        default_partitions()
    )];
    for (name, both) in echoes {
        let Ok(Beside { ours, peer }) = both else { continue };
        let (us, rate) = (peer.median(Measured::server_us), peer.median(|one| one.summary.rate));
        notes.push(format!(
            "Echo over {name}: {us:.1} us a call, {rate:.0} calls/s; Stoa costs {:.1} x as much. {}. {}.",
            ours.median(Measured::server_us) / us,
            shares("Its server", peer),
            shares("The node", ours)
        ));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loadgen::measure::tests::repetitions;

    fn both(client: f64, peer: Repetitions) -> anyhow::Result<Beside> {
        Ok(Beside { ours: repetitions(30_000.0, 30.0, 0.99, client), peer })
    }

    #[test]
    fn reads_are_judged_by_medians_cpu_from_above_and_rates_from_below() {
        let found = |part: Part| ((part.value * 1e3).round() / 1e3, part.holds);
        let cpu = |us| found(cpu_part(&both(0.5, repetitions(40_000.0, us, 0.9, 1.0))));
        assert_eq!([cpu(30.0), cpu(20.0)], [(1.0, Some(true)), (1.5, Some(false))]);
        let rate = |rate| found(rate_part("Redis", 3.0, "x", &both(0.5, repetitions(rate, 120.0, 0.99, 0.5))));
        assert_eq!([rate(8_000.0), rate(20_000.0)], [(3.75, Some(true)), (1.5, Some(false))]);
    }

    #[test]
    fn rates_are_void_beside_a_client_that_was_the_limit_and_a_peer_that_was_idle_or_absent() {
        let peer = |busy| repetitions(8_000.0, 120.0, busy, 0.5);
        for (both, why) in [
            (both(0.97, peer(0.99)), "the client had its core for 97 %"),
            (both(0.5, peer(0.6)), "the peer had its core for 60 %"),
            (Err(anyhow::anyhow!("there is no redis-server")), "no redis-server"),
        ] {
            let part = rate_part("Redis", 3.0, "x", &both);
            assert!(part.holds.is_none() && part.void.is_some_and(|void| void.contains(why)), "{why}");
        }
    }
}
