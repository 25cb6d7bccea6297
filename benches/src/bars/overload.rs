//! P13: more reads are offered than a node answers. Through the client, which refuses most of them itself; and as bare frames, as a crowd of
//! small clients would send them, of which the node must refuse each.
#![allow(clippy::disallowed_methods)] // a measurement is in true time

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

use super::big::{PARTITIONS, READERS, alone, node_a, shape};
use super::crowd::{Asked, Crowd};
use super::judge::repeat;
use super::offered::{Fate, Offered};
use super::parts::{Bar, part, ratio, row, side, void_if};
use super::plan::Plan;
use crate::cpu;
use crate::fixture::{BenchClient, BenchTransport, Fixture, FixtureOptions};
use crate::load::{GOOD, closed_loop};
use crate::machine::Cores;
use crate::report::model::{Part, Row};
use crate::rows::Picks;
use crate::scene::Scene;
use crate::stalls::Watch;
use crate::workload::{Keys, Reads, rows_of};

/// What the row is about.
pub const TITLE: &str = "reads offered at 3 and 10 times the peak of a node";
/// Requests that are made beforehand and sent in turn: their rows are far more than any cache holds.
const REQUESTS: u64 = 4_096;
/// What is offered, by the peak.
const TIMES: [f64; 2] = [3.0, 10.0];

/// An open loop in which a request that ends at once costs no task.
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

/// Overload sets in, is measured, and falls to half of the peak.
async fn overload(
    (plan, cores, node): (Plan, &Cores, u32),
    name: &str,
    (peak, times): (f64, f64),
    mut offer: impl AsyncFnMut(f64, Duration) -> anyhow::Result<Offered>,
) -> anyhow::Result<([Part; 3], String)> {
    let first = offer(peak * times, plan.repetition() / 4).await?;
    let before = cpu::of_process(node)?;
    let run = offer(peak * times, plan.repetition()).await?;
    let busy = (cpu::of_process(node)? - before).div_duration_f64(run.took) * 100.0;
    let watch = Watch::begin(cores);
    let after = offer(peak / 2.0, plan.repetition()).await?;
    let stalls = watch.end().told(after.took);
    let [answered, refused, failed, unsent] =
        [Fate::Answered, Fate::Refused, Fate::Failed, Fate::Unsent].map(|fate| run.rate(fate));
    let made = (answered + refused + failed) / peak;
    let void = (made < times * 0.95).then(|| format!("the load came to {made:.1} times the peak"));
    let name = format!("{times} x, {name}");
    let parts = [
        ratio(
            &format!("{name}: goodput"),
            side("answered", answered, "req/s"),
            side("peak", peak, "req/s"),
            (Bar::AtLeast, 0.9, "x the peak"),
        ),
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
    ];
    let note = format!(
        "{name}: {refused:.0} a second were refused, after {:.2} ms (p50) and {:.2} (p99); {failed:.0} failed otherwise, and {unsent:.0} found \
         no room on a connection. The node had its core for {busy:.0} % of the time. p99 of answers: {:.1} ms in the second in which overload \
         set in, {:.1} ms afterwards at half of the peak. Afterwards: {stalls}",
        run.ms(Fate::Refused, 0.5),
        run.ms(Fate::Refused, 0.99),
        first.ms(Fate::Answered, 0.99),
        after.ms(Fate::Answered, 0.99)
    );
    Ok((parts.map(|part| void_if(part, void.clone())), note))
}

/// Measures and judges it.
pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<Row> {
    Scene::with(FixtureOptions::new(PARTITIONS), cores, (shape(), plan.hash_rows()), async |fixture, scene| {
        let client = fixture.client_of_node(node_a(fixture)?).await?;
        let reads = Arc::new(Reads::new(&client, scene.shape, Keys::Uniform(scene.rows), alone()).await?);
        // The best of several: one that a busy host has lowered would flatter the goodput.
        let mut peak = 0_f64;
        for _ in 0..plan.repetitions() {
            peak = peak.max(closed_loop(reads.clone(), READERS, plan.repetition() / 5, plan.repetition()).await.rate);
        }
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
        let on = (plan, cores, fixture.cluster.process_id(node)?);
        for times in TIMES {
            runs.push(
                overload(on, "the client", (peak, times), async |rate, time| offer(rate, time, read).await).await?,
            );
        }
        let mut crowd = Crowd::connect(fixture.cluster.addr(node)?, &fixture.cluster.certs(), frames)?;
        for times in TIMES {
            runs.push(overload(on, "bare frames", (peak, times), async |rate, time| crowd.offer(rate, time)).await?);
        }
        let (parts, notes): (Vec<_>, _) = runs.into_iter().unzip();
        Ok(Row { notes, ..row("P13", TITLE, &repeat("P13"), parts.concat()) })
    })
    .await
}

/// The reads of these rows, as the client would send them.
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
