//! Counts the outcomes of a [source's](crate::source) records, and how often its paths matched.
//!
//! Workers report increments with their checkpoints, and the cluster adds them up for each epoch.

use std::collections::BTreeMap;

use crate::control::ingest::source_status::{SourceStatus, SourcesAnswer};
use crate::options::extension::Extensions;
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_list};
use crate::wire::tagged::{Tag, Tagged, TaggedFields};

/// Maximum number of counted paths per source. Each is in every report and metadata snapshot, and has two metric
/// series.
pub const COUNTED_FIELDS_MAX: usize = 256;
/// In a `Sources` or `ReportSources` request: the newest cluster version whose source options the caller applies.
pub const OPTIONS_VERSION: Tag<u32> = Tag::new(70);
/// The counter increments in a `ReportSources` request.
pub const COUNTS: Tag<CountsReports> = Tag::new(71);
/// In the response to a `Sources` request that has [`OPTIONS_VERSION`].
const DETAILS: Tag<DetailMap> = Tag::new(70);

/// Matches have stopped after a run of misses this many times as long as the mean distance between them.
const STOPPED_FACTOR: u64 = 100;
/// Rows that the store skipped cause a warning for this long, or for as long as they are a tenth of all rows.
const SKIP_WARNING_US: i64 = 3_600_000_000;

/// How often a test succeeded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MatchRate {
    /// The number of tests.
    pub total: u64,
    /// How many succeeded.
    pub matched: u64,
    /// How many have failed since the last success.
    pub since_match: u64,
}
crate::wire_struct!(MatchRate { total, matched, since_match });

impl MatchRate {
    /// Counts one test.
    #[inline]
    pub fn note(&mut self, is_match: bool) {
        self.add(Self { total: 1, matched: is_match.into(), since_match: (!is_match).into() });
    }

    /// How many tests failed.
    pub fn missed(self) -> u64 {
        self.total.saturating_sub(self.matched)
    }

    #[inline]
    fn add(&mut self, later: Self) {
        self.total = self.total.saturating_add(later.total);
        self.matched = self.matched.saturating_add(later.matched);
        self.since_match = later.since_match.saturating_add(if later.matched == 0 { self.since_match } else { 0 });
    }

    /// Describes the latest misses, if chance does not explain them.
    fn gap(self) -> Option<String> {
        let Some(distance) = self.total.saturating_sub(self.since_match).checked_div(self.matched) else {
            return (self.total > 0).then(|| format!("all {}", self.total));
        };
        (self.since_match / STOPPED_FACTOR >= distance).then(|| format!("the last {}", self.since_match))
    }
}

/// How often a path was found. An explicit null counts as found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldCounts {
    /// The column that needs it, or `(filter)` or `(explode)`.
    pub column: String,
    /// The path, or the name of a feature that has none.
    pub path: String,
    /// Whether never finding it is normal, for example because the feature may have another writer.
    pub is_optional: bool,
    /// The rows in which it was looked up, and found.
    pub rate: MatchRate,
}
crate::wire_struct!(FieldCounts { column, path, is_optional, rate });

/// The counters of a source, or an increment of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceCounts {
    /// The usable records, and those that the filter did not reject entirely.
    pub passed: MatchRate,
    /// Of those, the records that gave a row. Others are ignored deletes, empty arrays and the like.
    pub used: MatchRate,
    /// Elements of exploded arrays that the filter rejected.
    pub filtered_elements: u64,
    /// Rows and deletes that were sent to the store.
    pub rows: u64,
    /// Rows that it skipped because their offsets had been counted.
    pub already_counted: u64,
    /// Rows that it skipped because of their event IDs.
    pub duplicates: u64,
    /// Rows that it skipped because they were older than the stored row, or too late.
    pub outdated: u64,
    /// When `already_counted` or `outdated` last grew. The cluster sets it.
    pub skipped_us: i64,
    /// The paths of the current definition.
    pub fields: Vec<FieldCounts>,
}
crate::wire_struct!(SourceCounts {
    passed,
    used,
    filtered_elements,
    rows,
    already_counted,
    duplicates,
    outdated,
    skipped_us,
    fields: list,
});

impl SourceCounts {
    /// Whether adding it changes nothing.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds an increment. If that lists paths, the others are forgotten: the definition has changed.
    pub fn add(&mut self, later: &Self) {
        self.passed.add(later.passed);
        self.used.add(later.used);
        for (sum, more) in [
            (&mut self.filtered_elements, later.filtered_elements),
            (&mut self.rows, later.rows),
            (&mut self.already_counted, later.already_counted),
            (&mut self.duplicates, later.duplicates),
            (&mut self.outdated, later.outdated),
        ] {
            *sum = sum.saturating_add(more);
        }
        if !later.fields.is_empty() {
            let known: BTreeMap<_, _> = self.fields.iter().map(|of| ((&of.column, &of.path), of.rate)).collect();
            let sum = |field: &FieldCounts| {
                let mut rate = known.get(&(&field.column, &field.path)).copied().unwrap_or_default();
                rate.add(field.rate);
                FieldCounts { rate, ..field.clone() }
            };
            self.fields = later.fields.iter().take(COUNTED_FIELDS_MAX).map(sum).collect();
        }
    }

    /// Signs that the definition does not fit the records.
    pub fn mismatches(&self) -> Vec<String> {
        let fields = self.fields.iter().filter(|field| !field.is_optional || field.rate.matched > 0);
        let fields = fields.filter_map(|FieldCounts { column, path, rate, .. }| {
            let verb = if rate.matched == 0 { "has never matched" } else { "has stopped matching" };
            Some(format!("the path `{path}` of {column} {verb}: it is missing from {} rows", rate.gap()?))
        });
        let filtered = self.passed.gap().map(|which| format!("the filter rejected {which} records"));
        let unused = self.used.gap().map(|which| format!("{which} records were skipped without giving a row"));
        fields.chain(filtered).chain(unused).collect()
    }

    /// The [mismatches](Self::mismatches), and rows that the store has skipped recently or often.
    pub fn warnings(&self, now_us: i64) -> Vec<String> {
        let is_recent = now_us.saturating_sub(self.skipped_us) < SKIP_WARNING_US;
        let mut warnings = self.mismatches();
        for (count, why) in [
            (self.already_counted, "their offsets were already counted; a few are normal after a worker restarts"),
            (
                self.outdated,
                "they are older than the stored rows, which is normal after a rewind; otherwise check their event times",
            ),
        ] {
            if count > 0 && (is_recent || count >= self.rows / 10) {
                warnings.push(format!("{count} of {} rows were skipped because {why}", self.rows));
            }
        }
        warnings
    }
}

/// An increment that a worker reports.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CountsReport {
    /// The [epoch](SourceStatus::epoch) of the source.
    pub epoch: u64,
    /// The report is ignored if the worker's previous one for the epoch had the same ID.
    pub id: u64,
    /// The increment.
    pub counts: SourceCounts,
}
crate::wire_struct!(CountsReport { epoch, id, counts });

impl CountsReport {
    /// A report with these fields.
    pub fn new(epoch: u64, id: u64, counts: SourceCounts) -> Self {
        Self { epoch, id, counts }
    }
}

/// The increments in one request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CountsReports {
    /// One for each source.
    pub all: Vec<CountsReport>,
}
crate::wire_struct!(CountsReports { all: list });

/// The options and counters of sources, by `project/name`.
pub type DetailMap = BTreeMap<String, (Extensions, SourceCounts)>;

impl Wire for DetailMap {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(&Vec::from_iter(self.clone()), out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(get_list(input, "source details")?.into_iter().collect())
    }
}

/// The status of sources, with their options and counters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceDetails {
    /// The status.
    pub answer: SourcesAnswer,
    /// Empty if the cluster runs an older release.
    pub details: DetailMap,
}

impl SourceDetails {
    /// Combines the status with its details.
    pub fn new(answer: SourcesAnswer, details: DetailMap) -> Self {
        Self { answer, details }
    }

    /// The options of a source.
    pub fn extensions(&self, source: &SourceStatus) -> Extensions {
        self.details.get(&source.definition.full_name()).map(|of| of.0.clone()).unwrap_or_default()
    }

    /// The counters of a source.
    pub fn counts(&self, source: &SourceStatus) -> SourceCounts {
        self.details.get(&source.definition.full_name()).map(|of| of.1.clone()).unwrap_or_default()
    }
}

/// Without details it has the encoding of a [`SourcesAnswer`].
impl Wire for SourceDetails {
    fn put(&self, out: &mut Vec<u8>) {
        let mut fields = TaggedFields::default();
        fields.set(DETAILS, Some(&self.details).filter(|details| !details.is_empty()));
        self.answer.put(out);
        fields.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let Tagged { message, fields } = Wire::get(input)?;
        Ok(Self::new(message, fields.value(DETAILS)?.unwrap_or_default()))
    }
}
