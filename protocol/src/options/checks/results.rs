//! How many rows have failed each check. Results hold no keys or values.

use std::fmt;

use super::Check;

/// The overall outcome of a [`CheckResult`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CheckOutcome {
    /// No row failed, or no more than `mostly` allows.
    Passed,
    /// Too many failed, and the check only warns.
    Warned,
    /// Too many failed.
    Failed,
    /// No row was checked.
    Skipped,
}

impl CheckOutcome {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Warned => "warned",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }
}

/// The counts of one check.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct CheckResult {
    /// The check's name.
    pub name: String,
    /// The rows that it was evaluated for.
    pub checked: u64,
    /// The rows that failed.
    pub failed: u64,
    /// As in the [`Check`].
    pub mostly: Option<f64>,
    /// As in the [`Check`].
    pub warns: bool,
}
crate::wire_struct!(CheckResult { name, checked, failed, mostly, warns });

impl CheckResult {
    /// The result before any row.
    pub fn new(check: &Check) -> Self {
        Self { name: check.name.clone(), checked: 0, failed: 0, mostly: check.mostly, warns: check.warns }
    }

    /// Adds the counts of further rows.
    pub fn add(&mut self, other: &Self) {
        self.checked = self.checked.saturating_add(other.checked);
        self.failed = self.failed.saturating_add(other.failed);
    }

    /// The outcome that the counts imply.
    pub fn outcome(&self) -> CheckOutcome {
        let passed = self.checked.saturating_sub(self.failed) as f64 / self.checked as f64;
        match self.checked {
            0 => CheckOutcome::Skipped,
            _ if passed >= self.mostly.unwrap_or(1.0) => CheckOutcome::Passed,
            _ if self.warns => CheckOutcome::Warned,
            _ => CheckOutcome::Failed,
        }
    }

    /// The check's `on_failure`.
    pub fn on_failure(&self) -> &'static str {
        if self.warns { "warn" } else { "reject" }
    }
}

impl fmt::Display for CheckResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, checked, failed, .. } = self;
        match self.outcome() {
            CheckOutcome::Skipped => return write!(f, "check {name} was skipped"),
            CheckOutcome::Passed => {
                write!(f, "check {name} passed for {} of {checked} rows", checked.saturating_sub(*failed))?
            }
            _ => write!(f, "check {name} failed for {failed} of {checked} rows")?,
        }
        self.mostly.map_or(Ok(()), |share| write!(f, " (mostly: {share})"))
    }
}

/// The results of several checks.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct CheckResults {
    /// One result for each check name.
    pub all: Vec<CheckResult>,
}
crate::wire_struct!(CheckResults { all: list });

/// Results with the same name are added up.
impl Extend<CheckResult> for CheckResults {
    fn extend<I: IntoIterator<Item = CheckResult>>(&mut self, results: I) {
        for result in results {
            match self.all.iter_mut().find(|known| known.name == result.name) {
                Some(known) => known.add(&result),
                None => self.all.push(result),
            }
        }
    }
}

impl FromIterator<CheckResult> for CheckResults {
    fn from_iter<I: IntoIterator<Item = CheckResult>>(results: I) -> Self {
        let mut sum = Self::default();
        sum.extend(results);
        sum
    }
}

impl CheckResults {
    /// The results with [`CheckOutcome::Failed`].
    pub fn failed(&self) -> impl Iterator<Item = &CheckResult> {
        self.all.iter().filter(|result| result.outcome() == CheckOutcome::Failed)
    }

    /// Why a load with these results must write nothing, even if it may skip invalid rows.
    pub fn refusal(&self, replaces: bool) -> Option<String> {
        let failed = self.failed().filter(|result| replaces || result.mostly.is_some_and(|share| share < 1.0));
        let failed = Vec::from_iter(failed.map(ToString::to_string)).join(", and ");
        let effect = if replaces { "nothing was replaced" } else { "no rows were written" };
        (!failed.is_empty()).then(|| format!("{failed}, so {effect}. Fix the input, or change the check"))
    }
}
