//! `stoa-sim federation`: runs a range of seeds with two federated clusters.

use std::ops::Range;
use std::path::Path;

/// Returns whether all seeds were clean.
///
/// # Errors
/// If the trace cannot be written.
pub fn federation(seeds: Range<u64>, trace: Option<&Path>) -> std::io::Result<bool> {
    let mut is_clean = true;
    for seed in seeds {
        let outcome = stoa_sim::federation::run(seed, trace)?;
        println!("seed {seed}: {:?}, trace {:032x}", outcome.counts, outcome.trace.1);
        for violation in &outcome.violations {
            println!("  BROKEN, {}: {}", violation.checker, violation.message);
        }
        if !outcome.violations.is_empty() {
            println!(
                "  replay: cargo run --release -p stoa-sim -- federation --from {seed} --seeds 1 --trace trace.txt"
            );
            is_clean = false;
        }
    }
    Ok(is_clean)
}
