//! Evaluates the measurements of P2 to P11 against their targets. This module measures nothing.

use std::time::Duration;

use super::durable_writes;
use super::failover::{How, Kills, LED_MIN};
use super::growth::Depth;
use super::idle_partitions::Quiet;
use super::large_cluster::Big;
use super::multi_zone::{Apart, SilentZone, WAY};
use super::restart::{FAST_LIMIT, GIVE_UP, Restart};
use super::results::{Bar, part, ratio, row, side, void_if, void_row};
use crate::harness::fixture::default_partitions;
use crate::loadgen::measure::Repetitions;
use crate::loadgen::{GOOD, Summary};
use crate::report::model::{Part, Row};
use crate::store::FEATURES;

/// The minimum number of calls that can support a success rate of 99.999%.
const CALLS_MIN: u64 = 300_000;
/// If the client uses more than this fraction of its core, it may be the bottleneck.
const CLIENT_BUSY_MAX: f64 = 0.90;
/// P3 allows `BYTES_FACTOR` times the size of a row's values, plus `BYTES_MORE`.
const VALUE_BYTES: f64 = (FEATURES * 4) as f64;
const BYTES_FACTOR: f64 = 1.15;
const BYTES_MORE: f64 = 48.0;
/// P5 is void if the concurrent writes reach less than this fraction of their intended rate.
const FULL_RATE: f64 = 0.5;
/// P2's limit for p99 before the failure, and the interval after the failure that is reported separately.
const ABOVE_WAY_MS: f64 = 1.0;
const LOSS_WINDOW: Duration = Duration::from_secs(5);

/// The command that reproduces one target.
pub fn repeat(id: &str) -> String {
    format!("cargo run --release -p stoa-bench -- bars --only {id} --json {}.json", id.to_lowercase())
}

/// Returns a reason to void a throughput result if the client may have been the bottleneck.
pub fn client_was_the_limit(all: &Repetitions) -> Option<String> {
    let busy = all.median(|one| one.client);
    (busy > CLIENT_BUSY_MAX).then(|| format!("the client had its core for {:.0} % of the time", busy * 100.0))
}

/// Describes the CPU use of the server and the client.
pub fn shares(server: &str, all: &Repetitions) -> String {
    let (server_share, client) = (all.median(|one| one.server) * 100.0, all.median(|one| one.client) * 100.0);
    format!("{server} used {server_share:.0} % of its core, and the client {client:.0} %")
}

/// Attaches a CPU profile to the row, unless its target is met.
pub fn bounded(row: Row, profile: &[String]) -> Row {
    let bound_by = if row.holds == Some(true) { Vec::new() } else { profile.to_vec() };
    Row { bound_by, ..row }
}

/// Read latency and availability during the loss of a zone.
pub fn p2(apart: &Apart) -> Row {
    let (run, at) = (&apart.loss.run, apart.loss.at);
    // A run without any response is a valid result. Only wrong values void it.
    let void = run.void.clone().filter(|_| run.wrong > 0);
    let calm = apart.loss.calm_p99.as_secs_f64() * 1e3;
    let parts = vec![
        void_if(
            part("p99 before the failure", calm, "ms", (Bar::Below, ABOVE_WAY_MS, "ms above the delay")),
            void.clone(),
        ),
        void_if(
            part(
                "complete within 10 ms, whole run",
                whole_share(&apart.loss),
                "%",
                (Bar::AtLeast, 99.9, "% within 10 ms"),
            ),
            void,
        ),
    ];
    let mut row = row("P2", "read latency with zone delay; one zone stops responding halfway", &repeat("P2"), parts);
    let told = |what: &str, zone: &SilentZone| {
        format!(
            "{what}, {} requests/s for {:.0} s: p99 before the failure {:.2} ms; {:.3} % of {} calls were complete within {} ms, {:.2} % of those \
             in the {} s after the loss; {} failed; 99 % were sent within {:.2} ms of their time. {}",
            zone.rate,
            zone.time.as_secs_f64(),
            zone.calm_p99.as_secs_f64() * 1e3,
            whole_share(zone),
            zone.run.answered + zone.run.failed + zone.run.dropped,
            GOOD.as_millis(),
            share(zone.run.late_between(zone.at, zone.at + LOSS_WINDOW)),
            LOSS_WINDOW.as_secs(),
            zone.run.failed + zone.run.dropped,
            zone.run.sent_late_p99.as_secs_f64() * 1e3,
            zone.stalls.told(zone.time)
        )
    };
    row.notes = vec![
        told("Target run", &apart.loss),
        match &apart.echo {
            Ok((run, stalls)) => format!(
                "An echo over TLS of the same bytes, at the same rate, for as long as the period before the failure: p99 {:.2} ms; {:.3} % of the calls were \
                 complete within {} ms. {}",
                run.p99.as_secs_f64() * 1e3,
                share(run.late_between(Duration::ZERO, Duration::MAX)),
                GOOD.as_millis(),
                stalls.told(apart.loss.at)
            ),
            Err(error) => format!("The same load on an echo failed: {error:#}"),
        },
        told("At a lower rate, silent", &apart.lower),
        told("At a lower rate, killed", &apart.killed),
        format!(
            "The peak of all zones together is {:.0} requests/s (three nodes on one core). Zones are {:.1} ms apart, one way; at {} s the \
             node of a zone stands still. A read is answered in its client's own zone, so nothing is taken off for the way.",
            apart.peak,
            WAY.0.as_secs_f64() * 1e3,
            at.as_secs()
        ),
    ];
    bounded(row, &apart.profile)
}

fn share((all, late): (u64, u64)) -> f64 {
    100.0 * (1.0 - late as f64 / all as f64)
}

/// The percentage of calls that completed within 10 ms. Calls that were never sent count as late.
fn whole_share(zone: &SilentZone) -> f64 {
    share(zone.run.late_between(Duration::ZERO, Duration::MAX))
}

/// Memory per row.
pub fn p3(depth: &Depth, node_bytes: Option<[f64; 2]>) -> Row {
    let (rows, worst) = depth.bytes.iter().copied().max_by(|a, b| a.1.total_cmp(&b.1)).unwrap_or((0, f64::NAN));
    let limit = BYTES_FACTOR * VALUE_BYTES + BYTES_MORE;
    let parts = vec![part("bytes of a row", worst, "bytes", (Bar::AtMost, limit, "bytes: 1.15 x the values + 48"))];
    let mut row =
        row("P3", "memory per row of 48 Float32 in one partition, during writes and a snapshot", &repeat("P3"), parts);
    let each = |of: &[(u64, f64)]| {
        of.iter().map(|(rows, bytes)| format!("{:.1} M: {bytes:.0}", *rows as f64 / 1e6)).collect::<Vec<_>>().join(", ")
    };
    row.notes = vec![
        format!(
            "The worst is at {:.1} M rows. Resident memory of a process with one partition: {}.",
            rows as f64 / 1e6,
            each(&depth.bytes)
        ),
        format!("As the store accounts for it, without the snapshot: {}.", each(&depth.accounted)),
    ];
    if let Some([loaded, rewritten]) = node_bytes {
        row.notes.push(format!(
            "A whole node has {loaded:.0} resident bytes per row after its load, and {rewritten:.0} after sustained writes."
        ));
    }
    row
}

/// Durable writes.
pub fn p4(big: &Big) -> Row {
    let mut parts = match &big.writes {
        Ok(writes) => writes.parts(),
        Err(error) => {
            let missing = part("comparison with Redis", f64::NAN, "x", (Bar::AtLeast, 1.0, "x Redis SET"));
            vec![void_if(missing, Some(format!("{error:#}")))]
        }
    };
    parts.push(part("write amplification", big.amplification, "x", (Bar::AtMost, 4.0, "x the bytes of batches")));
    let mut row = row("P4", durable_writes::TITLE, &repeat("P4"), parts);
    row.notes = vec![
        "Three nodes and three Redis servers alternate on one core, and overwrite the same random keys.".to_owned(),
        format!("The cluster had {} partitions at first, and {} at the end.", default_partitions(), big.partitions),
        format!("The initial load, in single-partition batches on all cores, reached {:.0} rows/s.", big.load_rate),
        format!("Amplification covers the log and snapshots of two full rewrites, at {:.0} rows/s.", big.sustained),
    ];
    row.notes.extend(big.writes.iter().flat_map(durable_writes::Comparison::notes));
    bounded(row, &big.writes_profile)
}

/// Read latency during writes. `why` is the reason to report for a half that was not measured.
pub fn p5(depth: Option<&Depth>, big: Option<&Big>, why: &str) -> Row {
    let bar = (Bar::AtMost, 2.0, "x without writes");
    let absent = |name: &str| void_if(part(name, f64::NAN, "x", bar), Some(why.to_owned()));
    let in_process = depth.map_or_else(
        || absent("in process"),
        |depth| {
            let (beside, alone) = (depth.p99_writes_us, depth.p99_alone_us);
            let slow = depth.applied_beside_reads < depth.apply_rows_per_s * FULL_RATE;
            let void = slow.then(|| format!("only {:.0} rows/s were applied meanwhile", depth.applied_beside_reads));
            void_if(ratio("in process", side("with writes", beside, "us"), side("without", alone, "us"), bar), void)
        },
    );
    let end_to_end = big.map_or_else(
        || absent("end to end"),
        |big| {
            let ((alone, beside), (writes, due)) = (&big.beside, &big.beside_writes);
            let p99 = |name: &str, of: &Summary| side(name, of.p99.as_secs_f64() * 1e6, "us");
            let wrong = [alone, beside, writes].iter().find_map(|of| of.void.clone().filter(|_| of.wrong > 0));
            let few = writes.rate < f64::from(*due) * FULL_RATE;
            let void = wrong.or(few.then(|| format!("{:.0} of {due} writes a second were made", writes.rate)));
            let lost = alone.failed + alone.dropped;
            let void = void.or((lost > 0).then(|| format!("{lost} reads failed without any writes")));
            void_if(ratio("end to end", p99("with writes", beside), p99("without", alone), bar), void)
        },
    );
    let mut row = row("P5", "p99 of 100-row reads during writes", &repeat("P5"), vec![in_process, end_to_end]);
    if let Some(depth) = depth {
        row.notes.push(format!("In process: {:.0} rows/s were applied beside the reads.", depth.applied_beside_reads));
    }
    if let Some(big) = big {
        let ((alone, beside), (writes, _)) = (&big.beside, &big.beside_writes);
        row.notes.push(format!(
            "End to end: {:.0} reads/s of one node beside {:.0} rows/s, a quarter of the peaks of each, from one client process; {} and {} \
             reads failed, and {} writes. {}",
            beside.rate,
            writes.rate * 1_000.0,
            alone.failed + alone.dropped,
            beside.failed + beside.dropped,
            writes.failed + writes.dropped,
            big.beside_stalls.0.told(big.beside_stalls.1)
        ));
        let first = [alone, beside, writes].into_iter().find_map(|of| of.first_failure.as_ref());
        row.notes.extend(first.map(|why| format!("The first that failed: {why}")));
    }
    row
}

/// Failover after the loss of a leader.
pub fn p6(kills: &Kills) -> Row {
    let most = |how: How| {
        let of = kills.losses.iter().filter(|loss| loss.how == how).map(|loss| loss.writable.as_secs_f64());
        of.fold(f64::NAN, f64::max)
    };
    let bar = (Bar::AtMost, 1.5, "s until every partition takes writes");
    let parts = vec![
        part("by kill -9, the longest", most(How::Kill), "s", bar),
        part("by silence, the longest", most(How::Silence), "s", bar),
        part("local reads that failed", kills.reads_failed as f64, "reads", (Bar::AtMost, 0.0, "failed")),
    ];
    let mut row = row("P6", "20 failures of a node that leads many partitions", &repeat("P6"), parts);
    let mut all: Vec<f64> = kills.losses.iter().map(|loss| loss.writable.as_secs_f64()).collect();
    all.sort_by(f64::total_cmp);
    let led = kills.losses.iter().map(|loss| loss.led).min().unwrap_or(0);
    row.notes = vec![
        format!(
            "{} losses of a node that led {led} partitions or more (at least {LED_MIN}); median {:.2} s.",
            all.len(),
            all.get(all.len() / 2).copied().unwrap_or_default()
        ),
        format!(
            "{} local reads in the other zones; the largest age was {:.0} ms.",
            kills.reads,
            kills.age_max.as_secs_f64() * 1e3
        ),
    ];
    row.notes.extend(kills.first_failure.as_ref().map(|why| format!("The first read that failed: {why}")));
    bounded(row, &kills.profile)
}

/// The restart time of a node.
pub fn p7(big: &Big) -> Row {
    let bar = (Bar::AtMost, 2.0, "s until 1,000 keys are correct");
    let (mut notes, mut bound_by) = (Vec::new(), None);
    let mut one = |restart: &anyhow::Result<Restart>, name: &str| -> Part {
        let found = match restart {
            Ok(found) => found,
            Err(error) => return void_if(part(name, f64::NAN, "s", bar), Some(format!("{error:#}"))),
        };
        bound_by.get_or_insert_with(|| found.profile.clone());
        let right = match &found.right {
            Ok(right) => right.as_secs_f64(),
            Err(last) => {
                notes.push(format!("{name}: not right within {} s; at last: {last}.", GIVE_UP.as_secs()));
                GIVE_UP.as_secs_f64()
            }
        };
        let late = || format!("not within {} s more", FAST_LIMIT.as_secs());
        let fast = found.fast.map_or_else(late, |fast| format!("{:.1} s", fast.as_secs_f64()));
        let (before, ms) = (&found.before, |time: Duration| time.as_secs_f64() * 1e3);
        let times = match found.right {
            Ok(_) => format!(
                "right after {right:.1} s, in which the node had its core for {:.1} s and read {} MiB from its device; p99 within \
                 twice that before after: {fast}",
                found.cpu.as_secs_f64(),
                found.from_device >> 20
            ),
            Err(_) => "given up".to_owned(),
        };
        notes.push(format!(
            "{name}: {times}. Before, under the same writes: p50 \
             {:.2} ms, p99 {:.2} ms, {} of {} reads not answered whole in time.",
            ms(before.p50),
            ms(before.p99),
            before.failed + before.dropped,
            before.answered + before.failed + before.dropped
        ));
        part(name, right, "s", bar)
    };
    let warm = one(&big.restarts[0], "warm page cache");
    // The target applies to a warm page cache. The cold restart only adds a note.
    let _told = one(&big.restarts[1], "dropped page cache");
    let what = "time from kill -9 under load until 1,000 random keys are correct and at most 1 s stale";
    let mut row = row("P7", what, &repeat("P7"), vec![warm]);
    if let Err(error) = &big.restarts[1] {
        notes.push(format!("dropped page cache: {error:#}"));
    }
    row.notes = notes;
    bounded(row, &bound_by.unwrap_or_default())
}

/// The cost of idle partitions.
pub fn p8(quiet: &Quiet) -> Row {
    let (many, few) = quiet.bytes;
    let each = (many as f64 - few as f64) / (quiet.partitions - quiet.few) as f64 / 1024.0;
    let first = quiet.first_write_p99.as_secs_f64() * 1e3;
    let parts = vec![
        part("CPU of a node", quiet.core * 100.0, "%", (Bar::AtMost, 5.0, "% of a core")),
        part("memory of a partition", each, "KiB", (Bar::AtMost, 100.0, "KiB")),
        part("first write to an idle partition, p99", first, "ms", (Bar::AtMost, 20.0, "ms")),
        part("all writable after a node failure", quiet.writable.as_secs_f64(), "s", (Bar::AtMost, 3.0, "s")),
    ];
    let mut row = row("P8", &format!("{} idle partitions in one process", quiet.partitions), &repeat("P8"), parts);
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    row.notes = vec![format!(
        "A node with {} partitions has {:.0} MiB resident, one with {} {:.0} MiB, both without rows.",
        quiet.partitions,
        mib(many),
        quiet.few,
        mib(few)
    )];
    bounded(row, &quiet.profile)
}

/// Read cost by table size.
pub fn p9(depth: &Depth) -> Row {
    let ((small_rows, small, _), (rows, large, copy)) = (depth.small, depth.large);
    let millions = |rows: u64| format!("{:.1} M rows", rows as f64 / 1e6);
    let ours = || side(&millions(rows), large, "ns a row");
    let parts = vec![
        ratio(
            "vs. a small table",
            ours(),
            side(&millions(small_rows), small, "ns a row"),
            (Bar::AtMost, 2.5, "x that at 1 M rows"),
        ),
        ratio(
            "vs. a copy",
            ours(),
            side(&format!("touched copy (asked for: {:.1} ns)", depth.large_copy_asked), copy, "ns a row"),
            (Bar::AtMost, 2.0, "x a copy of the same rows, each touched before"),
        ),
    ];
    bounded(row("P9", "cost of a key read at 20 M rows", &repeat("P9"), parts), &depth.reads_profile)
}

/// The time until a write is readable in all zones.
pub fn p10(apart: &Apart) -> Row {
    let title = "time until an acknowledged write is readable in all zones";
    let visible = match &apart.visible {
        Ok(visible) => visible,
        Err(error) => return void_row("P10", title, &format!("the measurement came to no end: {error:#}")),
    };
    let at = |quantile| visible.value_at_quantile(quantile) as f64 / 1e6;
    let parts = vec![part("p99", at(0.99), "ms", (Bar::AtMost, 20.0, "ms"))];
    let mut row = row("P10", title, &repeat("P10"), parts);
    row.notes = vec![format!(
        "{} writes, one after the other, zones {:.1} ms apart one way, each looked for until it is there with pauses of 1 to 2 ms; \
         p50 {:.1} ms, the longest {:.1} ms.",
        visible.len(),
        WAY.0.as_secs_f64() * 1e3,
        at(0.5),
        at(1.0)
    )];
    row
}

/// Availability during rolling restarts and the loss of a zone.
pub fn p11(apart: &Apart) -> Row {
    let bar = (Bar::AtLeast, 99.999, "% complete");
    let title = "a rolling restart and the loss of a zone";
    let run = match &apart.rolling {
        Ok(run) => run,
        // A cluster that does not recover misses the target, instead of voiding it.
        Err(error) => {
            let mut row = row("P11", title, &repeat("P11"), vec![part("calls complete", 0.0, "%", bar)]);
            row.notes = vec![format!("The run came to no end: {error:#}")];
            return row;
        }
    };
    let (failed, all) = (run.failed + run.dropped, run.failed + run.dropped + run.answered);
    let complete = 100.0 * (1.0 - failed as f64 / all as f64);
    let few = failed == 0 && all < CALLS_MIN;
    let void = run.void.clone().filter(|_| run.wrong > 0);
    let void = void.or(few.then(|| format!("no call failed, and {all} are too few to tell {} %", bar.1)));
    let mut row = row("P11", title, &repeat("P11"), vec![void_if(part("calls complete", complete, "%", bar), void)]);
    row.notes = vec![format!(
        "{failed} of {all} calls, {} a second, were not complete within the default deadline of 50 ms. {}",
        apart.rolling_rate,
        apart.rolling_stalls.told(Duration::from_secs_f64(all as f64 / f64::from(apart.rolling_rate)))
    )];
    row.notes.push(format!("A node ended at most {:.2} s after SIGTERM.", apart.longest_end.as_secs_f64()));
    row.notes.extend(run.first_failure.as_ref().map(|why| format!("The first that failed: {why}")));
    bounded(row, &apart.profile)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loadgen::measure::tests::measured;

    fn summary(p99_us: u64) -> Summary {
        let mut summary = measured(100.0, 1.0, 1.0, 0.5).summary;
        summary.p99 = Duration::from_micros(p99_us);
        summary
    }

    fn big() -> Big {
        let restart = |right| {
            let (before, profile) = (summary(1_000), vec!["50 % replay".to_owned()]);
            Ok(Restart { right, fast: None, from_device: 3 << 20, cpu: Duration::from_secs(1), before, profile })
        };
        Big {
            load_rate: 1.0,
            node_bytes_per_row: [300.0; 2],
            partitions: 12,
            writes: Err(anyhow::anyhow!("no Redis")),
            amplification: 3.0,
            sustained: 1.0,
            writes_profile: Vec::new(),
            beside: (summary(100), summary(250)),
            beside_writes: (summary(0), 100),
            beside_stalls: Default::default(),
            restarts: vec![restart(Ok(Duration::from_secs(3))), restart(Err("not there".to_owned()))],
        }
    }

    fn values(row: &Row) -> Vec<(f64, Option<bool>)> {
        row.parts.iter().map(|part| ((part.value * 1e3).round() / 1e3, part.holds)).collect()
    }

    #[test]
    fn without_redis_writes_are_void_and_amplification_is_still_reported() {
        let row = p4(&big());
        assert_eq!(values(&row), [(0.0, None), (3.0, Some(true))]);
        assert_eq!(row.void.as_deref(), Some("comparison with Redis: no Redis"));
    }

    #[test]
    fn reads_beside_writes_are_void_without_the_writes() {
        let row = p5(None, Some(&big()), "it failed");
        assert_eq!(row.parts[0].void.as_deref(), Some("it failed"));
        assert_eq!((row.parts[1].value, row.parts[1].holds), (2.5, Some(false)));
        let mut few = big();
        few.beside_writes.1 = 1_000;
        assert!(p5(None, Some(&few), "").parts[1].void.is_some());
    }

    #[test]
    fn reads_that_fail_without_writes_are_no_measure_of_those_beside_them() {
        let mut big = big();
        (big.beside.0.failed, big.beside.0.p99) = (9, Duration::from_secs(1));
        let end_to_end = &p5(None, Some(&big), "").parts[1];
        assert_eq!((end_to_end.holds, end_to_end.void.as_deref()), (None, Some("9 reads failed without any writes")));
    }

    #[test]
    fn a_node_that_does_not_come_back_fails_its_bar_and_voids_nothing() {
        let mut big = big();
        assert_eq!(values(&p7(&big)), [(3.0, Some(false))]);
        big.restarts.swap(0, 1);
        let row = p7(&big);
        assert_eq!((row.value, row.holds, row.void), (Some(GIVE_UP.as_secs_f64()), Some(false), None));
        assert_eq!(row.bound_by, ["50 % replay"]);
    }
}
