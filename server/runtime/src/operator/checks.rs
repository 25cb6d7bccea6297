//! The JSON forms of checks and their results.

use serde::Serialize;
use stoa_protocol::checks::{self, Checks};
use utoipa::ToSchema;

/// A condition that written rows must meet.
#[derive(Debug, Serialize, ToSchema)]
pub struct CheckDefinition {
    name: String,
    expression: String,
    /// The share of a load's rows that must pass.
    mostly: Option<f64>,
    /// `reject` or `warn`.
    on_failure: &'static str,
}

/// How many rows have failed a check.
#[derive(Debug, Serialize, ToSchema)]
pub struct CheckResult {
    name: String,
    checked: u64,
    failed: u64,
    mostly: Option<f64>,
    /// `reject` or `warn`.
    on_failure: &'static str,
    /// `passed`, `warned`, `failed`, or `skipped` if no row was checked.
    outcome: &'static str,
}

impl CheckDefinition {
    /// Converts each check.
    pub fn all(checks: &Checks) -> Vec<Self> {
        let convert = |check: &checks::Check| Self {
            name: check.name.clone(),
            expression: check.expression.clone(),
            mostly: check.mostly,
            on_failure: if check.warns { "warn" } else { "reject" },
        };
        checks.all.iter().map(convert).collect()
    }
}

impl CheckResult {
    /// Converts each result.
    pub fn all(results: &[checks::CheckResult]) -> Vec<Self> {
        let convert = |result: &checks::CheckResult| {
            let checks::CheckResult { name, checked, failed, mostly, .. } = result.clone();
            Self { name, checked, failed, mostly, on_failure: result.on_failure(), outcome: result.outcome().name() }
        };
        results.iter().map(convert).collect()
    }
}
