//! Prints the outcome of a run.

use stoa_sim::run::Outcome;

use super::options::Overrides;

/// A one-line summary of a run.
pub fn summary(outcome: &Outcome) -> String {
    let Outcome { counts, net, compared, strikes, judged, placement, .. } = outcome;
    let alive = match outcome.alive {
        Some((writable, equal)) => format!("healed: writable after {writable:?}, equal after {equal:?}"),
        None => "never healed".into(),
    };
    let placement = if outcome.plan.placement { format!("placement: {placement}; ") } else { String::new() };
    format!(
        "{:?} simulated; {} writes of {} rows acknowledged, {} reads of {} rows ({}), {} unavailable; {}; {} messages, {} lost, {} cut, {} doubled; {compared} \
         comparisons of replicas; {judged:?}; {:?}; {placement}faults {strikes:?}; {alive}; trace {} lines, hash {:032x}",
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
        net.doubled,
        outcome.moves,
        outcome.trace.0,
        outcome.trace.1
    )
}

/// Prints the first violations and the command that replays the run.
pub fn tell_broken(outcome: &Outcome, overrides: &Overrides) {
    const SHOWN: usize = 5;
    for broken in outcome.broken.iter().take(SHOWN) {
        println!("BROKEN, {}: {}", broken.judge, broken.what);
    }
    if outcome.broken.len() > SHOWN {
        println!("and {} more", outcome.broken.len() - SHOWN);
    }
    if !outcome.broken.is_empty() {
        println!("{}", replay(outcome.plan.seed, overrides));
    }
}

/// The command that replays a run.
pub fn replay(seed: u64, overrides: &Overrides) -> String {
    format!("replay: cargo run --release -p stoa-sim -- run {seed}{} --trace trace.txt", overrides.words())
}
