//! The accepted instruction count of each case. The file is committed, so that changes to it are reviewed.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use super::toolchain::Toolchain;

/// The allowed increase, in percent. Counts of one binary repeat to a hundredth of this; smaller changes come from
/// differences in code layout.
pub const REGRESSION_PERCENT_MAX: f64 = 2.0;

/// The contents of `instructions.json`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Baseline {
    /// The toolchain that produced the counts.
    pub made_with: Toolchain,
    /// Instructions per operation, by case name.
    pub instructions: BTreeMap<String, f64>,
}

/// One case's instructions per operation, in the baseline and now.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Change {
    pub before: f64,
    pub now: f64,
}

impl Change {
    /// The relative change in percent. It is positive for an increase.
    pub fn percent(self) -> f64 {
        (self.now - self.before) / self.before * 100.0
    }

    /// Whether the increase exceeds the allowed one.
    pub fn is_regression(self) -> bool {
        self.percent() > REGRESSION_PERCENT_MAX
    }

    /// Whether the count has dropped so far that the baseline would miss a later regression.
    pub fn is_improvement(self) -> bool {
        self.percent() < -REGRESSION_PERCENT_MAX
    }
}

impl Baseline {
    /// Returns `None` if the file does not exist.
    pub fn read(path: &Path) -> anyhow::Result<Option<Self>> {
        let text = match std::fs::read_to_string(path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).with_context(|| format!("reading {}", path.display())),
        };
        serde_json::from_str(&text).map(Some).with_context(|| format!("{} is no baseline", path.display()))
    }

    pub fn write(&self, path: &Path) -> anyhow::Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
    }

    /// Lists the reasons why counts of these cases with the toolchain `ours` are not comparable with the baseline.
    pub fn incompatibilities(&self, ours: &Toolchain, cases: &[&str]) -> Vec<String> {
        let mut out = self.made_with.differences(ours);
        let missing = cases.iter().filter(|case| !self.instructions.contains_key(**case));
        out.extend(missing.map(|case| format!("{case}: the baseline does not have it")));
        out
    }

    /// Lists the cases in the baseline that are no longer counted.
    pub fn obsolete_cases(&self, cases: &[&str]) -> Vec<String> {
        let obsolete_cases = self.instructions.keys().filter(|name| !cases.contains(&name.as_str()));
        obsolete_cases.map(|name| format!("{name}: the baseline has it, and it is not counted any more")).collect()
    }

    /// Compares a count with the baseline. Returns `None` if the baseline lacks the case.
    pub fn change(&self, case: &str, now: f64) -> Option<Change> {
        self.instructions.get(case).map(|&before| Change { before, now })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn baseline() -> Baseline {
        let instructions = [("gather/1x3".to_owned(), 500.0), ("apply/new".to_owned(), 2e6)];
        Baseline { made_with: Toolchain::here("valgrind-3.19.0"), instructions: instructions.into() }
    }

    #[test]
    fn a_change_over_two_percent_is_a_regression_or_an_improvement() {
        let change = |now| baseline().change("gather/1x3", now).unwrap();
        assert!(!change(500.0).is_regression() && !change(500.0).is_improvement());
        assert!(!change(510.0).is_regression());
        assert!(change(510.5).is_regression());
        assert!(change(489.0).is_improvement() && !change(489.0).is_regression());
        assert_eq!(baseline().change("gather/2x3", 1.0), None);
    }

    #[test]
    fn another_compiler_or_a_missing_case_is_incompatible() {
        let ours = baseline().made_with;
        assert!(baseline().incompatibilities(&ours, &["apply/new"]).is_empty());
        let other = Toolchain { rustc: "rustc 1.2.3".into(), ..ours.clone() };
        assert_eq!(baseline().incompatibilities(&other, &["apply/new", "apply/old"]).len(), 2);
        assert_eq!(
            baseline().obsolete_cases(&["apply/new"]),
            ["gather/1x3: the baseline has it, and it is not counted any more"]
        );
    }

    #[test]
    fn a_baseline_round_trips_and_other_files_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("instructions.json");
        assert_eq!(Baseline::read(&path).unwrap(), None);
        baseline().write(&path).unwrap();
        assert_eq!(Baseline::read(&path).unwrap(), Some(baseline()));
        std::fs::write(&path, "{}").unwrap();
        assert!(Baseline::read(&path).unwrap_err().to_string().ends_with("is no baseline"));
    }
}
