//! `micro count`: counts the instructions of the hot paths, and compares them with the baseline.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use super::baseline::{Baseline, Change, REGRESSION_PERCENT_MAX};
use super::callgrind::{Callgrind, valgrind_version};
use super::case::{Case, all};
use super::toolchain::{Toolchain, is_optimized};

/// The committed baseline.
const BASELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/instructions.json");

/// Count instructions on the hot paths and compare them with the baseline.
#[derive(Debug, Args)]
#[command(after_help = "Exit status: 0 no regression above 2%, 1 regression found, 2 invalid arguments, 3 the \
    baseline is not comparable with this build or machine, 4 valgrind is not installed, 5 \
    counting failed.")]
pub struct Count {
    /// Run only benchmarks whose name contains this string, such as `gather`.
    filter: Option<String>,
    /// Write the baseline instead of comparing with it.
    #[arg(long, conflicts_with = "filter")]
    update: bool,
    /// Baseline file.
    #[arg(long, default_value = BASELINE)]
    baseline: PathBuf,
}

/// Why no comparison was possible.
enum CountError {
    /// The counts are not comparable. The message says what differs and what to do.
    Incomparable(String),
    NoValgrind,
    Failed(anyhow::Error),
}

impl From<anyhow::Error> for CountError {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}

impl Count {
    /// Prints the results. The command's help lists the exit statuses.
    pub fn run(&self) -> ExitCode {
        let (status, message) = match self.try_run() {
            Ok(regressions) if regressions.is_empty() => return ExitCode::SUCCESS,
            Ok(regressions) => (1, describe_regressions(&regressions)),
            Err(CountError::Incomparable(why)) => (3, why),
            Err(CountError::NoValgrind) => (
                4,
                "valgrind is not installed, and it is what counts: apt-get install valgrind, or your system's package of \
                 that name"
                    .into(),
            ),
            Err(CountError::Failed(error)) => (5, format!("{error:#}")),
        };
        eprintln!("stoa-bench: {message}");
        ExitCode::from(status)
    }

    fn try_run(&self) -> Result<BTreeMap<&'static str, Change>, CountError> {
        if !is_optimized() {
            let why = "instructions of a build without optimisation say nothing: cargo run --release -p stoa-bench -- \
                       micro count";
            return Err(CountError::Incomparable(why.into()));
        }
        let version = valgrind_version()?.ok_or(CountError::NoValgrind)?;
        let made_with = Toolchain::here(&version);
        let cases = self.cases()?;
        let baseline = if self.update { None } else { Some(self.comparable(&made_with, &cases)?) };
        let callgrind = Callgrind::new()?;
        println!("{:<26}{:>14}{:>12}{:>14}{:>10}", "instructions", "an operation", "a row", "baseline", "change");
        let mut instructions = BTreeMap::new();
        let mut changes = BTreeMap::new();
        for (case, operations) in &cases {
            let now = per_operation(callgrind.count(case)?, *operations);
            let change = baseline.as_ref().and_then(|baseline| baseline.change(case.name, now));
            println!("{}", line(case, now, change));
            instructions.insert(case.name.to_owned(), now);
            changes.extend(change.map(|change| (case.name, change)));
        }
        if self.update {
            Baseline { made_with, instructions }.write(&self.baseline)?;
            println!("written to {}: commit it with the reason for what changed", self.baseline.display());
        }
        if changes.values().any(|change| change.is_improvement()) {
            println!("some cost less: micro count --update keeps that from being lost again unseen");
        }
        changes.retain(|_, change| change.is_regression());
        Ok(changes)
    }

    fn cases(&self) -> Result<Vec<(Case, u64)>, CountError> {
        let filter = self.filter.as_deref().unwrap_or_default();
        let wanted = all().into_iter().filter(|case| case.name.contains(filter));
        let cases: Vec<_> = wanted.filter_map(|case| case.counted.map(|count| (case, count))).collect();
        if cases.is_empty() {
            return Err(CountError::Failed(anyhow::anyhow!("no part that is counted has {filter:?} in its name")));
        }
        Ok(cases)
    }

    /// Loads the baseline, and checks that counts of these cases are comparable with it.
    fn comparable(&self, ours: &Toolchain, cases: &[(Case, u64)]) -> Result<Baseline, CountError> {
        let path = self.baseline.display();
        let Some(baseline) = Baseline::read(&self.baseline)? else {
            let why = format!("there is no baseline at {path}: micro count --update writes one");
            return Err(CountError::Incomparable(why));
        };
        let names: Vec<_> = cases.iter().map(|(case, _)| case.name).collect();
        let mut incompatibilities = baseline.incompatibilities(ours, &names);
        if self.filter.is_none() {
            incompatibilities.extend(baseline.obsolete_cases(&names));
        }
        if incompatibilities.is_empty() {
            return Ok(baseline);
        }
        Err(CountError::Incomparable(format!(
            "counts of this build do not compare with {path}:\n  {}\nnothing was counted. Use what the baseline was made \
             with; or check out the commit whose cost is the measure, run micro count --update there, and compare with \
             what that wrote",
            incompatibilities.join("\n  ")
        )))
    }
}

/// Rounds to one decimal, because further digits are noise.
fn per_operation(total: u64, operations: u64) -> f64 {
    (total as f64 / operations as f64 * 10.0).round() / 10.0
}

fn line(case: &Case, now: f64, change: Option<Change>) -> String {
    let (name, each) = (case.name, now / case.rows as f64);
    let compared = change.map(|change| format!("{:>14.1}{:>+9.2}%", change.before, change.percent()));
    format!("{name:<26}{now:>14.1}{each:>12.1}{}", compared.unwrap_or_default())
}

fn describe_regressions(regressions: &BTreeMap<&'static str, Change>) -> String {
    let mut out = format!("over {REGRESSION_PERCENT_MAX} % more instructions than the baseline:");
    for (name, change) in regressions {
        out += &format!("\n  {name:<26}{:>14.1} -> {:<14.1}{:>+8.2} %", change.before, change.now, change.percent());
    }
    out + "\nIf that is the price of something wanted, micro count --update accepts it; say what for in the commit"
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn the_message_names_each_regression() {
        let change = |now| Change { before: 1_000.0, now };
        let text = describe_regressions(&[("gather/1x3", change(1_030.0)), ("apply/new", change(1_100.0))].into());
        assert_eq!(text.lines().count(), 4);
        assert!(text.contains("gather/1x3") && text.contains("+3.00 %") && text.contains("+10.00 %"), "{text}");
    }

    #[test]
    fn the_committed_baseline_has_exactly_the_counted_cases() {
        let baseline = Baseline::read(Path::new(BASELINE)).unwrap().expect("benches/instructions.json is committed");
        let cases = all();
        let names: Vec<_> = cases.iter().filter(|s| s.counted.is_some()).map(|s| s.name).collect();
        assert!(baseline.incompatibilities(&baseline.made_with, &names).is_empty());
        assert!(baseline.obsolete_cases(&names).is_empty());
    }
}
