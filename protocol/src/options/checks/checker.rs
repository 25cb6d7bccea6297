//! Evaluates checks for batches, for the columns of a file, and for single rows.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Check, CheckResult, CheckResults, Checks};
use crate::expression::Cost;
use crate::expression::predicate::{BLOCK_ROWS, Block, Cells, Predicate, mask};
use crate::interrupt::Interrupt;
use crate::model::catalog::FeatureGroup;
use crate::rows::batch::{RowBatch, RowOp};
use crate::rows::columns::RowColumns;
use crate::values::types::{FeatureType, Width};
use crate::values::value::Value;

// Upper estimates for an entry of [`CheckReport::rejected`].
const REJECTION_NS: u64 = 60;
const REJECTION_BYTES: u64 = 96;

/// The compiled checks of one generation of a feature group. The default has none.
#[derive(Debug, Default)]
pub struct Checker {
    checks: Checks,
    /// One for each check.
    compiled: Vec<Compiled>,
    /// The features that any of them reads, ascending.
    inputs: Vec<Input>,
    /// Whether a feature that a write omits has a known value, instead of keeping its stored one.
    has_whole_rows: bool,
    /// For each feature that every row must have, the index of the first check that says so.
    required: BTreeMap<u16, usize>,
}

#[derive(Debug)]
struct Compiled {
    predicate: Predicate,
    features: String,
    reason: String,
}

#[derive(Debug)]
struct Input {
    position: u16,
    ty: FeatureType,
    if_omitted: Option<Vec<u8>>,
}

/// A row that is invalid because of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rejection<'a> {
    /// The names of the features that the check reads.
    pub features: &'a str,
    /// Names the check and its expression, and none of the row's values.
    pub reason: &'a str,
}

/// The result of checking some rows.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct CheckReport<'a> {
    /// One for each check.
    pub results: CheckResults,
    /// The index of each invalid row, with the first check that rejects it.
    pub rejected: BTreeMap<usize, Rejection<'a>>,
}

impl Checker {
    /// Leaves out checks that do not fit the features, which is possible only for a hidden generation.
    pub fn new(checks: &Checks, group: &FeatureGroup) -> Self {
        let mut this = Self { has_whole_rows: group.has_aggregates(), ..Self::default() };
        for check in &checks.all {
            let Ok(predicate) = Predicate::compile(&check.expression, &group.features) else { continue };
            let read = || predicate.features.iter().map(|at| (*at, &group.features[usize::from(*at)]));
            this.inputs.extend(read().map(|(position, feature)| {
                // Aggregates read an omitted field as null.
                Input {
                    position,
                    ty: feature.ty,
                    if_omitted: feature.default.clone().filter(|_| !group.has_aggregates()),
                }
            }));
            let features = Vec::from_iter(read().map(|(_, feature)| feature.name.as_str())).join(", ");
            let reason =
                format!("fails check {}: {:.200}", check.name, check.expression.trim().replace(char::is_control, " "));
            if check.mostly.is_none_or(|share| share >= 1.0) && !this.has_whole_rows {
                let required = predicate.required_features().into_iter();
                for feature in required.filter(|at| group.features[usize::from(*at)].default.is_none()) {
                    this.required.entry(feature).or_insert(this.compiled.len());
                }
            }
            this.compiled.push(Compiled { predicate, features, reason });
            this.checks.all.push(check.clone());
        }
        this.inputs.sort_by_key(|input| input.position);
        this.inputs.dedup_by_key(|input| input.position);
        this
    }

    /// For the rows of a load. If it replaces all rows, the features that it omits get their defaults.
    pub fn for_load(checks: &Checks, group: &FeatureGroup, replaces: bool) -> Self {
        Self { has_whole_rows: replaces || group.has_aggregates(), ..Self::new(checks, group) }
    }

    /// The checks that it evaluates.
    pub fn checks(&self) -> &Checks {
        &self.checks
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.compiled.is_empty()
    }

    /// The features that a check requires in every row with `IS NOT NULL`, and that a write can leave unset without
    /// failing it. Each comes with the first such check.
    pub fn required_features(&self) -> impl Iterator<Item = (u16, &Check)> {
        self.required.iter().map(|(feature, at)| (*feature, &self.checks.all[*at]))
    }

    /// The results before any row.
    pub fn no_results(&self) -> CheckResults {
        CheckResults { all: self.checks.all.iter().map(CheckResult::new).collect() }
    }

    /// An upper estimate for [`Self::check_batch`].
    pub fn cost(&self, batch: &RowBatch) -> Cost {
        let rows = batch.rows() as u64;
        let bytes = |input: &Input| match batch.values_of(input.position) {
            _ if input.ty.width() != Width::Variable => 0,
            Some(values) => (0..batch.rows()).filter_map(|row| values.value(row)).map(<[u8]>::len).sum(),
            None => input.if_omitted.as_ref().map_or(0, Vec::len) * batch.rows().div_ceil(BLOCK_ROWS),
        };
        let columns = Vec::from_iter(self.inputs.iter().map(|input| (input.ty, bytes(input) as u64)));
        let applicable = self.applicable(|feature| batch.values_of(feature).is_some());
        let cpu_ns = applicable.map(|at| self.compiled[at].predicate.cpu_ns(rows, &|at| columns[self.input_of(at)]));
        let rejected = if self.checks.all.iter().any(Check::rejects_rows) { rows } else { 0 };
        Cost::new(cpu_ns.sum::<u64>() + rejected * REJECTION_NS, rejected * REJECTION_BYTES)
    }

    /// Checks the upserts of a batch that [fits](RowBatch::check) the feature group.
    pub fn check_batch(&self, batch: &RowBatch) -> CheckReport<'_> {
        self.check_batch_while(batch, &|| true)
    }

    /// As [`Self::check_batch`], but returns `None` soon after the interrupt is set.
    pub fn check_batch_until(&self, batch: &RowBatch, interrupt: &Interrupt) -> Option<CheckReport<'_>> {
        let report = self.check_batch_while(batch, &|| !interrupt.is_set());
        (!interrupt.is_set()).then_some(report)
    }

    fn check_batch_while(&self, batch: &RowBatch, may_continue: &dyn Fn() -> bool) -> CheckReport<'_> {
        self.check_blocks(
            batch.rows(),
            &|rows| mask(rows.map(|row| batch.op(row) == RowOp::Upsert)),
            &|feature| batch.columns().binary_search_by_key(&feature, |column| column.feature).ok(),
            &|at, rows| batch.block(at, rows),
            may_continue,
        )
    }

    /// Checks rows whose columns are those of `features`, which ascend.
    pub fn check_columns(&self, features: &[u16], rows: &RowColumns) -> CheckReport<'_> {
        self.check_blocks(
            rows.len(),
            &|rows| u64::MAX >> (BLOCK_ROWS - rows.len()),
            &|feature| features.binary_search(&feature).ok(),
            &|at, range| rows.columns[at].block(range),
            &|| true,
        )
    }

    /// Evaluates only the checks that reject rows, for valid values of the ascending `features`. `results` come from
    /// [`Self::no_results`] and are added to. `buffers` are reused from row to row.
    pub fn check_row(
        &self,
        (features, values): (&[u16], &[Value]),
        buffers: &mut Vec<Vec<u8>>,
        results: &mut CheckResults,
    ) -> Option<Rejection<'_>> {
        let given = |feature: u16| features.binary_search(&feature).ok().map(|at| &values[at]);
        buffers.resize(self.inputs.len(), Vec::new());
        for (input, buffer) in self.inputs.iter().zip(&mut *buffers) {
            buffer.clear();
            _ = given(input.position).map(|value| value.encode(input.ty, buffer));
        }
        let column = |feature| {
            let at = self.input_of(feature);
            let value = given(feature).map(|value| (!matches!(value, Value::Null)).then_some(&buffers[at][..]));
            value.map_or_else(
                || self.omitted(&self.inputs[at], 1),
                |value| Block::repeated(self.inputs[at].ty, value, 1),
            )
        };
        let mut first = None;
        for at in self.applicable(|feature| given(feature).is_some()).filter(|at| self.checks.all[*at].rejects_rows()) {
            let failed = self.compiled[at].predicate.failures(&column) & 1;
            results.all[at].checked += 1;
            results.all[at].failed += failed;
            first = first.or((failed == 1).then(|| self.rejection(at)));
        }
        first
    }

    fn check_blocks<'a>(
        &self,
        count: usize,
        upserts: &dyn Fn(Range<usize>) -> u64,
        column_of: &dyn Fn(u16) -> Option<usize>,
        block: &dyn Fn(usize, Range<usize>) -> Block<'a>,
        may_continue: &dyn Fn() -> bool,
    ) -> CheckReport<'_> {
        let mut report = CheckReport { results: self.no_results(), rejected: BTreeMap::new() };
        let (checks, mut blocks) =
            (Vec::from_iter(self.applicable(|feature| column_of(feature).is_some())), Vec::new());
        for start in (0..count).step_by(BLOCK_ROWS).take_while(|_| !checks.is_empty()) {
            let rows = start..count.min(start + BLOCK_ROWS);
            blocks.clear();
            blocks.extend(self.inputs.iter().map(|input| match column_of(input.position) {
                Some(at) => block(at, rows.clone()),
                None => self.omitted(input, rows.len()),
            }));
            let (upserts, mut rejected) = (upserts(rows), 0);
            for &at in &checks {
                if !may_continue() {
                    return report;
                }
                let failed = upserts & self.compiled[at].predicate.failures(&|feature| blocks[self.input_of(feature)]);
                report.results.all[at].checked += u64::from(upserts.count_ones());
                report.results.all[at].failed += u64::from(failed.count_ones());
                if failed & !rejected != 0 && self.checks.all[at].rejects_rows() {
                    for row in (0..BLOCK_ROWS).filter(|row| (failed & !rejected) >> row & 1 == 1) {
                        report.rejected.insert(start + row, self.rejection(at));
                    }
                    rejected |= failed;
                }
            }
        }
        report
    }

    fn omitted<'a>(&self, input: &'a Input, rows: usize) -> Block<'a> {
        match self.has_whole_rows {
            true => Block::repeated(input.ty, input.if_omitted.as_deref(), rows),
            false => Block { ty: input.ty, valid: 0, rows, cells: Cells::Unknown },
        }
    }

    /// The checks that a write of some features can fail.
    fn applicable(&self, is_written: impl Fn(u16) -> bool) -> impl Iterator<Item = usize> {
        let applies = move |of: &Compiled| self.has_whole_rows || of.predicate.can_fail(&is_written);
        (0..self.compiled.len()).filter(move |at| applies(&self.compiled[*at]))
    }

    fn input_of(&self, feature: u16) -> usize {
        self.inputs.partition_point(|input| input.position < feature)
    }

    fn rejection(&self, check: usize) -> Rejection<'_> {
        Rejection { features: &self.compiled[check].features, reason: &self.compiled[check].reason }
    }
}
