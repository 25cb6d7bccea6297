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

use super::evaluate::{bounded, repeat};
use super::large_cluster::{READERS, alone, node_a, shape};
use super::offered::{Fate, Offered};
use super::plan::Plan;
use super::raw_clients::{Asked, Crowd};
use super::results::{Bar, part, ratio, row, side, void_if};
use crate::data::rows::Picks;
use crate::harness::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::host::machine::Cores;
use crate::host::profile::profile;
use crate::host::usage;
use crate::loadgen::measure::{Measured, closed};
use crate::loadgen::stalls::{Stolen, Watch};
use crate::loadgen::{GOOD, closed_loop, median_and_spread};
use crate::report::model::{Part, Row, Side};
use crate::workload::dataset::Scene;
use crate::workload::{Keys, Reads, rows_of};

pub const TITLE: &str = "reads offered at 3 and 10 times the peak of a node";
/// The number of prepared requests, which are sent round-robin. Their rows far exceed the CPU caches.
const REQUESTS: u64 = 4_096;
/// The offered load, as multiples of the peak rate.
const TIMES: [f64; 2] = [3.0, 10.0];
/// Alternations of peak and overload per repetition. They are short, because a shared host changes speed within
/// seconds.
const TURNS: usize = 5;

/// An open loop that spawns no task for a request that finishes immediately.
async fn offer<F: Future<Output = Fate> + Send + 'static>(
    rate: f64,
    time: Duration,
    call: impl Fn(usize) -> F,
) -> anyhow::Result<Offered> {
    let (mut found, mut under_way, start) = (Offered::new(rate, time), JoinSet::new(), Instant::now());
    while let now = start.elapsed()
        && now < time
    {
        for (n, due) in found.due(now) {
            let mut request = Box::pin(call(n % REQUESTS as usize));
            match tokio::task::coop::unconstrained(&mut request).now_or_never() {
                Some(fate) => found.note((due, now, fate)),
                None => under_way.spawn(request.map(move |fate| (due, start.elapsed(), fate))),
            }
        }
        while let Some(ended) = under_way.try_join_next() {
            found.note(ended?);
        }
        tokio::task::yield_now().await;
    }
    while let Some(ended) = under_way.join_next().await {
        found.note(ended?);
    }
    Ok(found)
}

/// The node and client under test.
#[derive(Clone, Copy)]
struct On<'a> {
    plan: Plan,
    cores: &'a Cores,
    /// The node's process ID.
    node: u32,
    reads: &'a Arc<Reads<BenchTransport>>,
}

/// A peak measurement, and the overload run that directly follows it.
struct Turn {
    peak: Measured,
    overload: Offered,
}

impl On<'_> {
    /// Alternates peak and overload. Each round offers `times` the best peak so far.
    async fn turns(
        self,
        times: f64,
        offer: &mut impl AsyncFnMut(f64, Duration) -> anyhow::Result<Offered>,
    ) -> anyhow::Result<Vec<Turn>> {
        let (lead, time) = (self.plan.repetition() / 16, self.plan.repetition() / 10);
        // This run also lets the client reconnect, in case the raw frames kept it off its core.
        let mut rate = times * closed_loop(self.reads.clone(), READERS, time, time * 4).await.rate;
        let mut turns = Vec::new();
        for _ in 0..self.plan.repetitions() * TURNS {
            closed_loop(self.reads.clone(), READERS, Duration::ZERO, lead).await;
            let peak = closed(self.reads.clone(), READERS, time, &[self.node]).await?;
            rate = rate.max(times * peak.summary.rate);
            offer(rate, lead).await?;
            turns.push(Turn { peak, overload: offer(rate, time).await? });
        }
        Ok(turns)
    }
}

/// The upper quartile of `rates`. A busy host lowers the peak more than the overload rate, during which no core sleeps,
/// so a ratio of medians would be too favorable.
fn undisturbed(name: &str, mut rates: Vec<f64>) -> Side {
    rates.sort_by(f64::total_cmp);
    Side { spread: median_and_spread(&rates).1, ..side(name, rates[rates.len() * 3 / 4], "req/s") }
}

/// Two estimates of goodput relative to the peak: the ratio of the upper quartiles, and the median of the per-round
/// ratios. Either one can be too favorable.
fn ratios(goodputs: &[f64], peaks: &[f64]) -> [f64; 2] {
    let own: Vec<f64> = goodputs.iter().zip(peaks).map(|(goodput, peak)| goodput / peak).collect();
    let upper = |rates: &[f64]| undisturbed("", rates.to_vec()).value;
    [upper(goodputs) / upper(peaks), median_and_spread(&own).0]
}

/// Alternates overload with the peak. Then follows a sustained run: the onset of overload, its steady state, and
/// recovery at half of the peak rate.
async fn overload(
    on: On<'_>,
    name: &str,
    times: f64,
    mut offer: impl AsyncFnMut(f64, Duration) -> anyhow::Result<Offered>,
) -> anyhow::Result<([Part; 4], String)> {
    let (On { plan, cores, node, .. }, stolen) = (on, Stolen::from_now());
    let turns = on.turns(times, &mut offer).await?;
    let all = |of: fn(&Turn) -> f64| turns.iter().map(of).collect::<Vec<_>>();
    let median = |of| median_and_spread(&all(of)).0;
    let (goodputs, peaks) = (all(|turn| turn.overload.goodput()), all(|turn| turn.peak.summary.rate));
    let [of_quartiles, turn_by_turn] = ratios(&goodputs, &peaks);
    let (goodput, peak) = (undisturbed("answered", goodputs).value, undisturbed("peak", peaks));
    let rate = times * peak.value;
    let usual_peak = median(|turn| turn.peak.summary.rate);
    // Drop below the peak first, so that the next run measures the onset of overload.
    offer(usual_peak / 2.0, plan.repetition() / 8).await?;
    let first = offer(rate, plan.repetition() / 4).await?;
    let before = usage::of_process(node)?;
    let run = offer(rate, plan.repetition()).await?;
    let busy = (usage::of_process(node)? - before).div_duration_f64(run.took) * 100.0;
    let watch = Watch::begin(cores);
    let after = offer(usual_peak / 2.0, plan.repetition()).await?;
    let stalls = watch.end().told(after.took);
    let [refused, failed, unsent] = [Fate::Refused, Fate::Failed, Fate::Unsent].map(|fate| run.rate(fate));
    let void = |made: f64| (made < times * 0.95).then(|| format!("the load came to {made:.1} times the peak"));
    let (name, bar) = (format!("{times} x, {name}"), (Bar::AtLeast, 0.9, "x the peak"));
    let made_in_turns = median(|turn| turn.overload.made()) / peak.value;
    let in_turns = part(&format!("{name}: goodput in turns"), of_quartiles.min(turn_by_turn), "x", bar);
    let (in_turns, made) = (void_if(in_turns, void(made_in_turns)), run.made() / peak.value);
    let [sustained, p99, back] = [
        ratio(&format!("{name}: goodput of the long run"), side("answered", run.goodput(), "req/s"), peak, bar),
        part(
            &format!("{name}: p99 of what is answered"),
            run.ms(Fate::Answered, 0.99),
            "ms",
            (Bar::Below, GOOD.as_secs_f64() * 1e3, "ms"),
        ),
        part(
            &format!("{name}: all are answered again after"),
            after.last_lost.as_secs_f64(),
            "s",
            (Bar::AtMost, 2.0, "s"),
        ),
    ]
    .map(|part| void_if(part, void(made)));
    let note = format!(
        "{name}: goodput in turns is {goodput:.0} requests/s or {of_quartiles:.2} x by upper quartiles, and {turn_by_turn:.2} x turn by turn. At the peak the node had its core for {:.0} % of the time. In the long run it had it for {busy:.0} %; \
         {refused:.0} a second were refused, after {:.2} ms (p50) and {:.2} (p99); {failed:.0} failed otherwise, and {unsent:.0} found no room on a connection. p99 of answers: \
         {:.1} ms in the second in which overload set in, {:.1} ms afterwards at half of the peak. Afterwards: {stalls} The host took {:.1} % of the time of the cores.",
        median(|turn| turn.peak.server) * 100.0,
        run.ms(Fate::Refused, 0.5),
        run.ms(Fate::Refused, 0.99),
        first.ms(Fate::Answered, 0.99),
        after.ms(Fate::Answered, 0.99),
        stolen.percent()
    );
    Ok(([in_turns, sustained, p99, back], note))
}

/// Measures and evaluates P13.
pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<Row> {
    Scene::with(FixtureOptions::default(), cores, (shape(), plan.hash_rows()), async |fixture, scene| {
        let client = fixture.client_of_node(node_a(fixture)?).await?;
        let reads = Arc::new(Reads::new(&client, scene.shape, Keys::Uniform(scene.rows), alone()).await?);
        let ids =
            |n: u64| Picks::new(n * scene.shape.rows as u64, scene.rows).take(scene.shape.rows).collect::<Vec<_>>();
        let rows = (0..REQUESTS).map(|n| rows_of(&ids(n))).collect::<Result<Vec<Rows>, _>>()?;
        let frames = frames(fixture, &client, &reads.view, &rows)?;
        let asked = Arc::new((reads.view.clone(), rows, ReadOptions::default()));
        let read = |at: usize| {
            let asked = asked.clone();
            async move {
                match asked.0.get(&asked.1[at], &asked.2).await {
                    Ok(answer) if answer.is_complete() => Fate::Answered,
                    Err(ReadError::Overloaded { .. }) => Fate::Refused,
                    _ => Fate::Failed,
                }
            }
        };
        let (node, mut runs) = (node_a(fixture)?, Vec::new());
        let on = On { plan, cores, node: fixture.cluster.process_id(node)?, reads: &reads };
        for times in TIMES {
            runs.push(overload(on, "the client", times, async |rate, time| offer(rate, time, read).await).await?);
        }
        let mut crowd = Crowd::connect(fixture.cluster.addr(node)?, &fixture.cluster.certs(), frames)?;
        for times in TIMES {
            runs.push(overload(on, "bare frames", times, async |rate, time| crowd.offer(rate, time)).await?);
        }
        let (parts, notes): (Vec<_>, _) = runs.into_iter().unzip();
        let row = Row { notes, ..row("P13", TITLE, &repeat("P13"), parts.concat()) };
        Ok(bounded(row, &plan.profile(profile_under(on, &mut crowd)).await))
    })
    .await
}

/// Profiles the node under the highest load of raw frames.
async fn profile_under(on: On<'_>, crowd: &mut Crowd) -> Vec<String> {
    let turn = on.plan.repetition() / 8;
    let rate = TIMES[1] * closed_loop(on.reads.clone(), READERS, turn, turn).await.rate;
    let load = async {
        loop {
            match crowd.offer(rate, turn) {
                Ok(_) => tokio::task::yield_now().await,
                Err(error) => return vec![format!("no profile: {error:#}")],
            }
        }
    };
    let functions = tokio::select! {
        functions = profile(on.node, on.plan.repetition()) => functions,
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
) -> anyhow::Result<Asked> {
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
        let split = Split::mixed(view.plan(), rows, &routes)?;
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
    Ok(Asked { frames: rows.iter().map(frame).collect::<anyhow::Result<_>>()?, values_bytes, deadline })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_a_slow_spell_nor_one_lucky_turn_decides_a_rate() {
        let rates = [vec![50.0], vec![10.0; 9], vec![40.0; 5]].concat();
        assert_eq!(undisturbed("peak", rates).value, 40.0);
    }

    #[test]
    fn two_lucky_turns_raise_the_quartile_and_not_the_median_of_ratios() {
        assert_eq!(ratios(&[8.0, 12.0, 8.0, 12.0, 8.0], &[10.0; 5]), [1.2, 0.8]);
    }
}
