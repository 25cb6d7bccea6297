//! P12: the effect of the number of partitions on read cost. It alternates between two clusters with the same rows.

use std::sync::Arc;
use std::time::Duration;

use super::evaluate::{repeat_command, with_profile};
use super::large_cluster::{READERS, node_a, shape, single_node_options};
use super::plan::Plan;
use super::results::{Bound, ratio, row, void_if};
use crate::harness::fixture::{Fixture, FixtureOptions};
use crate::host::machine::Cores;
use crate::host::profile::profile;
use crate::loadgen::measure::{Measurement, Repetitions, closed};
use crate::loadgen::median_and_spread;
use crate::report::model::Row;
use crate::workload::dataset::Dataset;
use crate::workload::{Keys, Reads, Shape};

pub const TITLE: &str = "reads with 64 vs. 3 partitions";
const PARTITIONS: u64 = 64;
const FEW_PARTITIONS: u64 = 3;
/// Rounds per cluster in each repetition. They are short, so that host noise affects both clusters alike.
const ROUNDS: usize = 5;
/// The number of functions to report from each profile.
const FUNCTIONS: usize = 7;

/// Measures and evaluates P12.
pub async fn measure(plan: Plan, cores: &Cores) -> anyhow::Result<Row> {
    let rows = (shape(), plan.hash_rows());
    Dataset::with(FixtureOptions::new(FEW_PARTITIONS), cores, rows, async |few, _| {
        Dataset::with(FixtureOptions::new(PARTITIONS), cores, rows, async |many, _| {
            let (mut result, round) = (Vec::new(), plan.repetition() / 2 / ROUNDS as u32);
            for rows in [shape().rows, 1] {
                let (mut of_many, mut of_few) = (Repetitions::default(), Repetitions::default());
                for _ in 0..plan.repetitions() * ROUNDS {
                    of_many.0.push(peak(plan, many, rows, round).await?);
                    of_few.0.push(peak(plan, few, rows, round).await?);
                }
                result.push((rows, of_many, of_few));
            }
            if !plan.profiles {
                return Ok(evaluate(&result));
            }
            let node = |fixture: &Fixture| fixture.cluster.process_id(node_a(fixture)?);
            let mut functions = Vec::new();
            for (name, process, fixture, rows) in [
                ("node, 64 partitions", node(many)?, &*many, shape().rows),
                ("node, 3 partitions", node(few)?, &*few, shape().rows),
                ("client, 1 row", std::process::id(), &*many, 1),
            ] {
                let time = plan.repetition();
                let (lines, during) = tokio::join!(profile(process, time), peak(plan, fixture, rows, time));
                let lines = during.map_or_else(|error| vec![format!("no profile: {error:#}")], |_| lines);
                functions.extend(lines.iter().take(FUNCTIONS).map(|line| format!("{name}: {line}")));
            }
            Ok(with_profile(evaluate(&result), &functions))
        })
        .await
    })
    .await
}

async fn peak(plan: Plan, fixture: &Fixture, rows: usize, time: Duration) -> anyhow::Result<Measurement> {
    let node = node_a(fixture)?;
    let client = fixture.client_of_node(node).await?;
    let reads =
        Reads::new(&client, Shape { rows, ..shape() }, Keys::Uniform(plan.hash_rows()), single_node_options()).await?;
    closed(Arc::new(reads), READERS, time, &[fixture.cluster.process_id(node)?]).await
}

fn evaluate(result: &[(usize, Repetitions, Repetitions)]) -> Row {
    let (mut parts, mut notes) = (Vec::new(), Vec::new());
    for (rows, many, few) in result {
        let of = if *rows == 1 { "1 row".to_owned() } else { format!("{rows} rows") };
        let rate = |name, all: &Repetitions| all.side(name, "req/s", |one| one.summary.rate);
        let (client, server) =
            (many.side("client", "us", Measurement::client_us), many.side("server", "us", Measurement::server_us));
        let both = [
            ratio(
                &of,
                rate("64 partitions", many),
                rate("3 partitions", few),
                (Bound::AtLeast, 0.9, "x with 3 partitions"),
            ),
            ratio(&format!("{of}, CPU of the client"), client, server, (Bound::AtMost, 1.0, "x that of the server")),
        ];
        parts.extend(both.map(|part| void_if(part, many.void().or(few.void()))));
        let (server, client) = (few.median(Measurement::server_us), few.median(Measurement::client_us));
        let own: Vec<f64> = many.0.iter().zip(&few.0).map(|(many, few)| many.summary.rate / few.summary.rate).collect();
        notes.push(format!(
            "{of} of 3 partitions: the server takes {server:.1} us, the client {client:.1}. Turn by turn, 64 reach {:.2} x their rate.",
            median_and_spread(&own).0
        ));
    }
    notes.push(
        "The client's CPU is that of its whole process, which also makes keys and checks every 16th answer.".to_owned(),
    );
    Row { notes, ..row("P12", TITLE, &repeat_command("P12"), parts) }
}
