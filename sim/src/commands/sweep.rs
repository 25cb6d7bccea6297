//! `stoa-sim sweep`: runs many seeds in sequence and summarizes them.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use stoa_sim::checkers::bounds::HighWater;
use stoa_sim::cluster::operator_state::MoveCounts;
use stoa_sim::cluster::placement::PlacementCounts;
use stoa_sim::plan::{FaultKind, MINIMUM_WORK, Moves, Plan, TABLE};
use stoa_sim::run::{Outcome, RunHooks, run};
use stoa_sim::workload::{ExtraCounts, LevelCounts};

use super::options::Overrides;
use super::report::{print_violations, replay, summary};

/// For one kind of fault: the runs that selected it, the runs in which it took effect, and how often it did.
#[derive(Debug, Clone, Copy, Default)]
struct FaultTotals {
    drawn: u64,
    runs: u64,
    times: u64,
}

/// Totals over all runs.
#[derive(Default)]
struct Totals {
    seeds: u64,
    failed: Vec<u64>,
    simulated: Duration,
    cpu: Duration,
    writes: u64,
    acknowledged: u64,
    reads: u64,
    rows: u64,
    unavailable: u64,
    levels: LevelCounts,
    extra: ExtraCounts,
    /// For each optional workload: the number of runs that selected it, and the number in which it did any work.
    workloads: BTreeMap<&'static str, (u64, u64)>,
    /// What the simulated operators did.
    moves: MoveCounts,
    placement: PlacementCounts,
    /// Seeds whose plan included replica moves but that started none.
    without_moves: Vec<u64>,
    longest: Duration,
    longest_seed: u64,
    faults: BTreeMap<FaultKind, FaultTotals>,
    /// Seeds whose clients did less than the minimum work.
    idle: Vec<u64>,
    /// Seeds in which a planned fault never took effect.
    with_ineffective_fault: Vec<u64>,
    /// The high-water mark of every bounded resource.
    high_water: HighWater,
}

/// The output format of a sweep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON object. Failures go to standard error.
    Json,
}

/// Runs the seeds and returns whether all of them passed.
pub fn sweep(seeds: &[u64], format: Format) -> std::io::Result<bool> {
    let start = cpu();
    let mut totals = Totals::default();
    let current_seed = Arc::new(AtomicU64::new(NO_SEED));
    std::thread::spawn({
        let current_seed = current_seed.clone();
        move || report_slow_runs(&current_seed)
    });
    for &seed in seeds {
        current_seed.store(seed, Ordering::Relaxed);
        // A panic in a spawned task is caught there. A panic in the run's own task unwinds to here.
        let outcome = catch_unwind(AssertUnwindSafe(|| run(Plan::draw(seed), None, &RunHooks::default())));
        let Ok(outcome) = outcome else {
            eprintln!("seed {seed} BROKEN, nothing panics: see above\n{}", replay(seed, &Overrides::default()));
            totals.count_panic(seed);
            continue;
        };
        let outcome = outcome?;
        totals.count(&outcome);
        match format {
            _ if outcome.violations.is_empty() => {}
            Format::Text => {
                println!("{}\n{}", outcome.plan, summary(&outcome));
                print_violations(&outcome, &Overrides::default());
            }
            Format::Json => {
                let violations = outcome.violations.iter();
                violations.for_each(|violation| {
                    eprintln!("seed {seed} BROKEN, {}: {}", violation.checker, violation.message)
                });
                eprintln!("{}", replay(seed, &Overrides::default()));
            }
        }
    }
    totals.cpu = cpu().saturating_sub(start);
    match format {
        Format::Text => println!("{totals}"),
        Format::Json => println!("{}", totals.json()),
    }
    Ok(totals.failed.is_empty())
}

/// No run has started yet.
const NO_SEED: u64 = u64::MAX;
/// A run normally takes a second or two, or ten on a slow machine.
const SLOW: Duration = Duration::from_secs(300);

/// Prints the current seed if its run does not finish, because simulated time is stuck or the run never ends.
fn report_slow_runs(current_seed: &AtomicU64) {
    let (mut seen, mut polls) = (NO_SEED, 0);
    loop {
        std::thread::sleep(SLOW / 10);
        let seed = current_seed.load(Ordering::Relaxed);
        polls = if seed == seen { polls + 1 } else { 0 };
        seen = seed;
        if polls == 10 {
            eprintln!("seed {seed} is still running after {SLOW:?}\n{}", replay(seed, &Overrides::default()));
        }
    }
}

/// The CPU time of this process. Wall-clock time means little on a shared machine.
fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

impl Totals {
    fn count_panic(&mut self, seed: u64) {
        self.seeds += 1;
        self.failed.push(seed);
    }

    fn count(&mut self, outcome: &Outcome) {
        let (seed, counts) = (outcome.plan.seed, &outcome.counts);
        self.seeds += 1;
        if !outcome.violations.is_empty() {
            self.failed.push(seed);
        }
        self.simulated += outcome.simulated;
        self.writes += counts.writes;
        self.acknowledged += counts.acknowledged;
        self.reads += counts.reads;
        self.rows += counts.rows_read;
        self.unavailable += counts.unavailable;
        self.levels += counts.levels;
        self.extra += counts.extra;
        for (name, drawn) in outcome.plan.work.kinds() {
            let (runs_drawn, runs_done) = self.workloads.entry(name).or_default();
            *runs_drawn += u64::from(drawn);
            *runs_done += u64::from(drawn && counts.extra.did(name));
        }
        self.moves += outcome.moves;
        self.placement += outcome.placement;
        if outcome.plan.moves != Moves::None && outcome.moves.begun == 0 {
            self.without_moves.push(seed);
        }
        self.high_water.merge(&outcome.high_water);
        if let Some((_, equal)) = outcome.recovery_times.filter(|(_, equal)| *equal > self.longest) {
            (self.longest, self.longest_seed) = (equal, seed);
        }
        if counts.writes < MINIMUM_WORK.writes || counts.reads < MINIMUM_WORK.reads {
            self.idle.push(seed);
        }
        let mut all_took_effect = true;
        for kind in &outcome.plan.faults {
            let of_kind = self.faults.entry(*kind).or_default();
            let times = outcome.fault_counts.get(kind).copied().unwrap_or_default();
            of_kind.drawn += 1;
            of_kind.runs += u64::from(times > 0);
            of_kind.times += times;
            all_took_effect &= times > 0;
        }
        if !all_took_effect {
            self.with_ineffective_fault.push(seed);
        }
    }

    fn speed(&self) -> f64 {
        self.simulated.as_secs_f64() / self.cpu.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    fn json(&self) -> Value {
        let fault = |spec: &stoa_sim::plan::FaultSpec| {
            let FaultTotals { drawn, runs, times } = self.faults.get(&spec.kind).copied().unwrap_or_default();
            let summary = json!({ "numbers": spec.numbers, "drawn": drawn, "runs": runs, "strikes": times });
            (format!("{:?}", spec.kind), summary)
        };
        let faults: serde_json::Map<String, Value> = TABLE.iter().map(fault).collect();
        let work = |(name, &(drawn, runs)): (&&str, &(u64, u64))| {
            ((*name).to_owned(), json!({ "drawn": drawn, "runs": runs }))
        };
        let workloads: serde_json::Map<String, Value> = self.workloads.iter().map(work).collect();
        let bound = |(name, bound, high)| json!({ "name": name, "bound": bound, "high_water": high });
        let bounds: Vec<Value> = self.high_water.table().map(bound).collect();
        json!({
            "seeds": self.seeds,
            "failed": self.failed.len(),
            "failed_seeds": self.failed,
            "simulated_s": self.simulated.as_secs_f64(),
            "cpu_s": self.cpu.as_secs_f64(),
            "simulated_s_per_cpu_s": self.speed(),
            "writes": self.writes,
            "acknowledged": self.acknowledged,
            "reads": self.reads,
            "rows_read": self.rows,
            "unavailable": self.unavailable,
            "work": workloads,
            "moves": {
                "begun": self.moves.begun,
                "refused": self.moves.refused,
                "aborted": self.moves.aborted,
                "nodes_lost": self.moves.lost,
                "nodes_given_up": self.moves.rebuilds,
                "seeds_without": self.without_moves,
            },
            "placement": BTreeMap::from_iter(self.placement.named()),
            "longest_recovery_s": self.longest.as_secs_f64(),
            "longest_recovery_seed": self.longest_seed,
            "idle_seeds": self.idle,
            "seeds_with_a_fault_that_never_struck": self.with_ineffective_fault,
            "faults": faults,
            "bounds": bounds,
        })
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{} runs, {} failed {:?}; {:.0} simulated seconds in {:.1} s of one core ({:.0} a second); {} writes of \
             {} rows acknowledged, {} reads of {} rows ({}), {} unavailable; longest recovery: {:?} \
             (seed {})",
            self.seeds,
            self.failed.len(),
            self.failed,
            self.simulated.as_secs_f64(),
            self.cpu.as_secs_f64(),
            self.speed(),
            self.writes,
            self.acknowledged,
            self.reads,
            self.rows,
            self.levels,
            self.unavailable,
            self.longest,
            self.longest_seed,
        )?;
        writeln!(f, "  optional workloads: {}", self.extra)?;
        for (name, (drawn, runs)) in &self.workloads {
            writeln!(f, "    {name}: selected in {drawn} runs, did work in {runs}")?;
        }
        let MoveCounts { begun, refused, aborted, lost, rebuilds } = self.moves;
        writeln!(
            f,
            "  moves: {begun} started, {refused} rejected, {aborted} aborted; {lost} nodes lost their disks, {rebuilds} were \
             rebuilt; runs that planned moves and started none: {} {:?}",
            self.without_moves.len(),
            self.without_moves
        )?;
        writeln!(f, "  placement: {}", self.placement)?;
        writeln!(f, "  {:<18} {:<12} {:>6} {:>6} {:>8}", "fault", "numbers", "drawn", "effect", "times")?;
        for spec in TABLE {
            let FaultTotals { drawn, runs, times } = self.faults.get(&spec.kind).copied().unwrap_or_default();
            let numbers: Vec<String> = spec.numbers.iter().map(u32::to_string).collect();
            let (kind, numbers) = (format!("{:?}", spec.kind), numbers.join(","));
            writeln!(f, "  {kind:<18} {numbers:<12} {drawn:>6} {runs:>6} {times:>8}")?;
        }
        writeln!(
            f,
            "  runs in which a planned fault never took effect: {} {:?}",
            self.with_ineffective_fault.len(),
            self.with_ineffective_fault
        )?;
        writeln!(f, "  high-water marks of bounded resources:")?;
        for (name, bound, high) in self.high_water.table() {
            writeln!(f, "    {name}: {high} of {bound}")?;
        }
        write!(
            f,
            "  idle runs (under {} writes acknowledged or {} reads): {} {:?}",
            MINIMUM_WORK.writes,
            MINIMUM_WORK.reads,
            self.idle.len(),
            self.idle
        )
    }
}
