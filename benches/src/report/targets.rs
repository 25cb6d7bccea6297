//! Prints measurements next to their performance targets, for benchmarks that write no JSON report.

/// A bound on a measurement.
pub enum Target {
    AtLeast(f64),
    AtMost(f64),
}

/// Prints one line per measurement, and returns whether all targets are met.
pub fn print_targets(figures: &[(&str, f64, Target)]) -> bool {
    let mut are_met = true;
    for (name, figure, target) in figures {
        let (sign, limit, is_met) = match target {
            Target::AtLeast(limit) => (">=", limit, figure >= limit),
            Target::AtMost(limit) => ("<=", limit, figure <= limit),
        };
        println!("{name:<28} {figure:>8.2}  target {sign} {limit:<4} {}", if is_met { "met" } else { "MISSED" });
        are_met &= is_met;
    }
    are_met
}
