//! The results of checks, as the dictionaries of `stoa/_reports.py`.

use pyo3::prelude::*;
use stoa_protocol::checks::{CheckResult, CheckResults};

#[derive(FromPyObject, IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive", from_item_all)]
pub struct Checked {
    name: String,
    checked: u64,
    failed: u64,
    mostly: Option<f64>,
    on_failure: String,
    outcome: String,
}

impl Checked {
    pub fn all(results: Vec<CheckResult>) -> Vec<Self> {
        let convert = |result: CheckResult| {
            let (on_failure, outcome) = (result.on_failure().into(), result.outcome().name().into());
            let CheckResult { name, checked, failed, mostly, .. } = result;
            Self { name, checked, failed, mostly, on_failure, outcome }
        };
        results.into_iter().map(convert).collect()
    }

    pub fn sum(parts: &[Self]) -> CheckResults {
        let convert = |part: &Self| {
            let mut result = CheckResult::default();
            (result.name, result.checked, result.failed) = (part.name.clone(), part.checked, part.failed);
            (result.mostly, result.warns) = (part.mostly, part.on_failure == "warn");
            result
        };
        parts.iter().map(convert).collect()
    }
}

#[pyfunction]
pub fn sum_checks(parts: Vec<Checked>) -> Vec<Checked> {
    Checked::all(Checked::sum(&parts).all)
}

#[pyfunction]
pub fn check_refusal(results: Vec<Checked>, replaces: bool) -> Option<String> {
    Checked::sum(&results).refusal(replaces)
}

#[pyfunction]
pub fn describe_checks(results: Vec<Checked>) -> Vec<String> {
    Checked::sum(&results).all.iter().map(ToString::to_string).collect()
}
