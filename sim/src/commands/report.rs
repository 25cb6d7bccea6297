//! Prints the outcome of a run.

use stoa_sim::run::Outcome;

use super::options::Overrides;

/// A one-line summary of a run.
pub fn summary(outcome: &Outcome) -> String {
    let Outcome { counts, net, compared, fault_counts, check_counts, placement, .. } = outcome;
    let recovery_times = match outcome.recovery_times {
        Some((writable, equal)) => format!("healed: writable after {writable:?}, equal after {equal:?}"),
        None => "never healed".into(),
    };
    let placement = if outcome.plan.placement { format!("placement: {placement}; ") } else { String::new() };
    format!(
        "{:?} simulated; {} writes of {} rows acknowledged, {} reads of {} rows ({}), {} unavailable; {}; {} messages, {} lost, {} cut, {} duplicated; {compared} \
         comparisons of replicas; {check_counts:?}; {:?}; {placement}faults {fault_counts:?}; {recovery_times}; trace {} lines, hash {:032x}",
        outcome.simulated,
        counts.writes,
        counts.acknowledged,
        counts.reads,
        counts.rows_read,
        counts.levels,
        counts.unavailable,
        counts.extra,
        net.sent,
        net.lost,
        net.cut,
        net.duplicated,
        outcome.moves,
        outcome.trace.0,
        outcome.trace.1
    )
}

/// Prints the first violations and the command that replays the run.
pub fn print_violations(outcome: &Outcome, overrides: &Overrides) {
    const SHOWN: usize = 5;
    for violation in outcome.violations.iter().take(SHOWN) {
        println!("BROKEN, {}: {}", violation.checker, violation.message);
    }
    if outcome.violations.len() > SHOWN {
        println!("and {} more", outcome.violations.len() - SHOWN);
    }
    if !outcome.violations.is_empty() {
        println!("{}", replay(outcome.plan.seed, overrides));
    }
}

/// The command that replays a run.
pub fn replay(seed: u64, overrides: &Overrides) -> String {
    format!("replay: cargo run --release -p stoa-sim -- run {seed}{} --trace trace.txt", overrides.args())
}
