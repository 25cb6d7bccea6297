//! P13: offers more reads than a node can serve.
//!
//! The load is sent in two ways: through the client, which sheds most of the excess itself, and as raw frames that
//! model many small clients, where the node must reject each excess request.
#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use stoa_client::routes::Routes;
use stoa_client::split::Split;
use stoa_client::{ReadError, ReadLevel, ReadOptions, Rows, View};
use stoa_env::JoinSet;
use stoa_protocol::frame::{FrameHeader, encode_frame};
use stoa_protocol::message::{Caller, Kind};
use stoa_protocol::{ClusterMap, Wire};

use super::evaluate::{repeat_command, with_profile};
use super::large_cluster::{READERS, node_a, shape, single_node_options};
use super::offered::{Disposition, Offered};
use super::plan::Plan;
use super::raw_clients::{RawClients, RawRequests};
use super::results::{Bound, part, ratio, row, side, void_if};
use crate::data::rows::RandomIds;
use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::Cores;
use crate::host::profile::profile;
use crate::host::usage;
use crate::loadgen::measure::{Measurement, closed};
use crate::loadgen::stalls::{CpuSteal, StallMonitor};
use crate::loadgen::{LATENCY_TARGET, closed_loop, median_and_spread};
use crate::report::model::{Part, Row, Side};
use crate::workload::dataset::Dataset;
use crate::workload::{Keys, Reads, rows_of};

pub const TITLE: &str = "reads offered at 3 and 10 times the peak of a node";
/// The number of prepared requests, which are sent round-robin. Their rows far exceed the CPU caches.
const REQUESTS: u64 = 4_096;
/// The offered load, as multiples of the peak rate.
const TIMES: [f64; 2] = [3.0, 10.0];
/// Alternations of peak and overload per repetition. They are short, because a shared host changes speed within
/// seconds.
const ROUNDS: usize = 5;

/// An open loop that spawns no task for a request that finishes immediately.
async fn offer<F: Future<Output = Disposition> + Send + 'static>(
    rate: f64,
    time: Duration,
    call: impl Fn(usize) -> F,
) -> anyhow::Result<Offered> {
    let (mut result, mut in_flight, start) = (Offered::new(rate, time), JoinSet::new(), Instant::now());
    while let now = start.elapsed()
        && now < time
    {
        for (n, due) in result.due(now) {
            let mut request = Box::pin(call(n % REQUESTS as usize));
            match tokio::task::coop::unconstrained(&mut request).now_or_never() {
                Some(disposition) => result.record((due, now, disposition)),
                None => in_flight.spawn(request.map(move |disposition| (due, start.elapsed(), disposition))),
            }
        }
        while let Some(ended) = in_flight.try_join_next() {
            result.record(ended?);
        }
        tokio::task::yield_now().await;
    }
    while let Some(ended) = in_flight.join_next().await {
        result.record(ended?);
    }
    Ok(result)
}

/// The node and client under test.
#[derive(Clone, Copy)]
struct Setup<'a> {
    plan: Plan,
    cores: &'a Cores,
    /// The node's process ID.
    node: u32,
    reads: &'a Arc<Reads<BenchTransport>>,
}

/// A peak measurement, and the overload run that directly follows it.
struct Round {
    peak: Measurement,
    overload: Offered,
}

impl Setup<'_> {
    /// Alternates peak and overload. Each round offers `times` the best peak so far.
    async fn rounds(
        self,
        times: f64,
        offer: &mut impl AsyncFnMut(f64, Duration) -> anyhow::Result<Offered>,
    ) -> anyhow::Result<Vec<Round>> {
        let (lead, time) = (self.plan.repetition() / 16, self.plan.repetition() / 10);
        // This run also lets the client reconnect, in case the raw frames kept it off its core.
        let mut rate = times * closed_loop(self.reads.clone(), READERS, time, time * 4).await.rate;
        let mut rounds = Vec::new();
        for _ in 0..self.plan.repetitions() * ROUNDS {
            closed_loop(self.reads.clone(), READERS, Duration::ZERO, lead).await;
            let peak = closed(self.reads.clone(), READERS, time, &[self.node]).await?;
            rate = rate.max(times * peak.summary.rate);
            offer(rate, lead).await?;
            rounds.push(Round { peak, overload: offer(rate, time).await? });
        }
        Ok(rounds)
    }
}

/// The upper quartile of `rates`. A busy host lowers the peak more than the overload rate, during which no core sleeps,
/// so a ratio of medians would be too favorable.
fn upper_quartile(name: &str, mut rates: Vec<f64>) -> Side {
    rates.sort_by(f64::total_cmp);
    Side { spread: median_and_spread(&rates).1, ..side(name, rates[rates.len() * 3 / 4], "req/s") }
}

/// Two estimates of goodput relative to the peak: the ratio of the upper quartiles, and the median of the per-round
/// ratios. Either one can be too favorable.
fn ratios(goodputs: &[f64], peaks: &[f64]) -> [f64; 2] {
    let own: Vec<f64> = goodputs.iter().zip(peaks).map(|(goodput, peak)| goodput / peak).collect();
    let upper = |rates: &[f64]| upper_quartile("", rates.to_vec()).value;
    [upper(goodputs) / upper(peaks), median_and_spread(&own).0]
}

/// Alternates overload with the peak. Then follows a sustained run: the onset of overload, its steady state, and
/// recovery at half of the peak rate.
async fn overload(
    setup: Setup<'_>,
    name: &str,
    times: f64,
    mut offer: impl AsyncFnMut(f64, Duration) -> anyhow::Result<Offered>,
) -> anyhow::Result<([Part; 4], String)> {
    let (Setup { plan, cores, node, .. }, steal) = (setup, CpuSteal::from_now());
    let rounds = setup.rounds(times, &mut offer).await?;
    let all = |of: fn(&Round) -> f64| rounds.iter().map(of).collect::<Vec<_>>();
    let median = |of| median_and_spread(&all(of)).0;
    let (goodputs, peaks) = (all(|round| round.overload.goodput()), all(|round| round.peak.summary.rate));
    let [of_quartiles, per_round] = ratios(&goodputs, &peaks);
    let (goodput, peak) = (upper_quartile("answered", goodputs).value, upper_quartile("peak", peaks));
    let rate = times * peak.value;
    let usual_peak = median(|round| round.peak.summary.rate);
    // Drop below the peak first, so that the next run measures the onset of overload.
    offer(usual_peak / 2.0, plan.repetition() / 8).await?;
    let first = offer(rate, plan.repetition() / 4).await?;
    let before = usage::cpu_time(node)?;
    let run = offer(rate, plan.repetition()).await?;
    let busy = (usage::cpu_time(node)? - before).div_duration_f64(run.took) * 100.0;
    let watch = StallMonitor::begin(cores);
    let after = offer(usual_peak / 2.0, plan.repetition()).await?;
    let stalls = watch.end().describe(after.took);
    let [refused, failed, unsent] =
        [Disposition::Refused, Disposition::Failed, Disposition::Unsent].map(|disposition| run.rate(disposition));
    let void = |sent: f64| (sent < times * 0.95).then(|| format!("the load came to {sent:.1} times the peak"));
    let (name, bar) = (format!("{times} x, {name}"), (Bound::AtLeast, 0.9, "x the peak"));
    let sent_in_rounds = median(|round| round.overload.sent()) / peak.value;
    let in_rounds = part(&format!("{name}: goodput in turns"), of_quartiles.min(per_round), "x", bar);
    let (in_rounds, sent) = (void_if(in_rounds, void(sent_in_rounds)), run.sent() / peak.value);
    let [sustained, p99, back] = [
        ratio(&format!("{name}: goodput of the long run"), side("answered", run.goodput(), "req/s"), peak, bar),
        part(
            &format!("{name}: p99 of what is answered"),
            run.ms(Disposition::Answered, 0.99),
            "ms",
            (Bound::Below, LATENCY_TARGET.as_secs_f64() * 1e3, "ms"),
        ),
        part(
            &format!("{name}: all are answered again after"),
            after.last_lost.as_secs_f64(),
            "s",
            (Bound::AtMost, 2.0, "s"),
        ),
    ]
    .map(|part| void_if(part, void(sent)));
    let note = format!(
        "{name}: goodput in turns is {goodput:.0} requests/s or {of_quartiles:.2} x by upper quartiles, and {per_round:.2} x turn by turn. At the peak the node had its core for {:.0} % of the time. In the long run it had it for {busy:.0} %; \
         {refused:.0} a second were refused, after {:.2} ms (p50) and {:.2} (p99); {failed:.0} failed otherwise, and {unsent:.0} found no room on a connection. p99 of answers: \
         {:.1} ms in the second in which overload set in, {:.1} ms afterwards at half of the peak. Afterwards: {stalls} The host took {:.1} % of the time of the cores.",
        median(|round| round.peak.server) * 100.0,
        run.ms(Disposition::Refused, 0.5),
        run.ms(Disposition::Refused, 0.99),
        first.ms(Disposition::Answered, 0.99),
        after.ms(Disposition::Answered, 0.99),
        steal.percent()
    );
    Ok(([in_rounds, sustained, p99, back], note))
}

/// Measures and evaluates P13.
pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<Row> {
    Dataset::with(FixtureOptions::default(), cores, (shape(), plan.hash_rows()), async |fixture, dataset| {
        let client = fixture.client_of_node(node_a(fixture)?).await?;
        let reads =
            Arc::new(Reads::new(&client, dataset.shape, Keys::Uniform(dataset.rows), single_node_options()).await?);
        let ids = |n: u64| {
            RandomIds::new(n * dataset.shape.rows as u64, dataset.rows).take(dataset.shape.rows).collect::<Vec<_>>()
        };
        let rows = (0..REQUESTS).map(|n| rows_of(&ids(n))).collect::<Result<Vec<Rows>, _>>()?;
        let frames = frames(fixture, &client, &reads.view, &rows)?;
        let requests = Arc::new((reads.view.clone(), rows, ReadOptions::default()));
        let read = |at: usize| {
            let requests = requests.clone();
            async move {
                match requests.0.get(&requests.1[at], &requests.2).await {
                    Ok(answer) if answer.is_complete() => Disposition::Answered,
                    Err(ReadError::Overloaded { .. }) => Disposition::Refused,
                    _ => Disposition::Failed,
                }
            }
        };
        let (node, mut runs) = (node_a(fixture)?, Vec::new());
        let setup = Setup { plan, cores, node: fixture.cluster.process_id(node)?, reads: &reads };
        for times in TIMES {
            runs.push(overload(setup, "the client", times, async |rate, time| offer(rate, time, read).await).await?);
        }
        let mut raw_clients = RawClients::connect(fixture.cluster.addr(node)?, &fixture.cluster.certs(), frames)?;
        for times in TIMES {
            runs.push(overload(setup, "bare frames", times, async |rate, time| raw_clients.offer(rate, time)).await?);
        }
        let (parts, notes): (Vec<_>, _) = runs.into_iter().unzip();
        let row = Row { notes, ..row("P13", TITLE, &repeat_command("P13"), parts.concat()) };
        Ok(with_profile(row, &plan.profile(profile_under(setup, &mut raw_clients)).await))
    })
    .await
}

/// Profiles the node under the highest load of raw frames.
async fn profile_under(setup: Setup<'_>, raw_clients: &mut RawClients) -> Vec<String> {
    let round = setup.plan.repetition() / 8;
    let rate = TIMES[1] * closed_loop(setup.reads.clone(), READERS, round, round).await.rate;
    let load = async {
        loop {
            match raw_clients.offer(rate, round) {
                Ok(_) => tokio::task::yield_now().await,
                Err(error) => return vec![format!("no profile: {error:#}")],
            }
        }
    };
    let functions = tokio::select! {
        functions = profile(setup.node, setup.plan.repetition()) => functions,
        why = load => why,
    };
    functions.iter().map(|line| format!("node, {} x, bare frames: {line}", TIMES[1])).collect()
}

/// Encodes reads of `rows` as the client would.
fn frames(
    fixture: &Fixture,
    client: &BenchClient,
    view: &View<BenchTransport>,
    rows: &[Rows],
) -> anyhow::Result<RawRequests> {
    let (map, deadline) = (client.map(), ReadOptions::default().deadline);
    let header = FrameHeader {
        kind: Kind::Read as u16,
        request_id: 1,
        cluster: map.cluster,
        map_version: map.version,
        remaining_us: deadline.as_micros() as u64,
    };
    let routes = Routes::new(ClusterMap::clone(&map), "", 0);
    let frame = |rows| {
        let split = Split::multi_partition(view.plan(), rows, &routes)?;
        let mut body =
            Caller { project: fixture.cluster.options().project.clone(), principal: String::new() }.to_bytes();
        split.put_request(
            view.plan(),
            ReadLevel::default(),
            &Vec::from_iter(0..split.sections.len() as u32),
            &mut body,
        );
        Ok(encode_frame(&header, &body))
    };
    let values_bytes = shape().rows * usize::from(shape().floats) * size_of::<f32>();
    Ok(RawRequests { frames: rows.iter().map(frame).collect::<anyhow::Result<_>>()?, values_bytes, deadline })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_upper_quartile_ignores_slow_rounds_and_one_fast_round() {
        let rates = [vec![50.0], vec![10.0; 9], vec![40.0; 5]].concat();
        assert_eq!(upper_quartile("peak", rates).value, 40.0);
    }

    #[test]
    fn two_fast_rounds_raise_the_quartile_but_not_the_median_of_ratios() {
        assert_eq!(ratios(&[8.0, 12.0, 8.0, 12.0, 8.0], &[10.0; 5]), [1.2, 0.8]);
    }
}
