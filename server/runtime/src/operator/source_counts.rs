//! The status of Kafka sources with their counters and warnings. The comments appear in the OpenAPI document.

use serde::Serialize;
use stoa_protocol::source_counts::{FieldCounts, SourceDetails};
use stoa_protocol::source_status::{SourceState, SourceStatus};
use stoa_protocol::versions::STREAMS_VERSION;
use utoipa::ToSchema;

use super::federation::MissingCluster;
use super::sources::SourceSummary;

/// The sources that the caller may see.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = SourceList)]
#[non_exhaustive]
pub struct CountedSources {
    /// Sorted by name.
    pub sources: Vec<CountedSource>,
    /// The members of the federation that did not respond, if any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_clusters: Vec<MissingCluster>,
}

impl CountedSources {
    /// All sources in `details`.
    pub fn new(details: &SourceDetails, unreachable_clusters: Vec<MissingCluster>) -> Self {
        let sources = details.answer.sources.iter().map(|source| CountedSource::new(details, source)).collect();
        Self { sources, unreachable_clusters }
    }
}

/// The state and progress of a source, and what became of its records since it was created, rewound or restored.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = SourceSummary)]
#[non_exhaustive]
pub struct CountedSource {
    /// Its state and progress.
    #[serde(flatten)]
    #[schema(inline)]
    pub summary: SourceSummary,
    /// Records that the filter rejected entirely.
    pub filtered: u64,
    /// Elements of exploded arrays that the filter rejected.
    pub filtered_elements: u64,
    /// Other valid records without a row, such as ignored deletes and empty arrays.
    pub skipped: u64,
    /// Rows and deletes that were sent to the feature group.
    pub rows: u64,
    /// Rows that were skipped because their offsets had been counted.
    pub already_counted: u64,
    /// Rows that were skipped because of their event IDs.
    pub duplicates: u64,
    /// Rows that were older than the stored row, or too late.
    pub outdated: u64,
    /// How often each path matched.
    pub fields: Vec<SourceField>,
    /// Signs of a mistake.
    pub warnings: Vec<String>,
}

impl CountedSource {
    /// One of the sources in `details`.
    pub fn new(details: &SourceDetails, source: &SourceStatus) -> Self {
        let (counts, now_us) = (details.counts(source), details.answer.now_us);
        let (mut warnings, version) = (counts.warnings(now_us), details.extensions(source).version());
        if source.state() == SourceState::NoWorker && version >= STREAMS_VERSION {
            warnings.push(format!("its options need a worker that supports cluster version {version}"));
        }
        Self {
            summary: SourceSummary::new(source, now_us),
            filtered: counts.passed.missed(),
            filtered_elements: counts.filtered_elements,
            skipped: counts.used.missed(),
            rows: counts.rows,
            already_counted: counts.already_counted,
            duplicates: counts.duplicates,
            outdated: counts.outdated,
            fields: counts.fields.into_iter().map(SourceField::new).collect(),
            warnings,
        }
    }
}

/// How often a source found a path in its records.
#[derive(Debug, Serialize, ToSchema)]
#[non_exhaustive]
pub struct SourceField {
    /// The column that needs it, or `(filter)` or `(explode)`.
    pub column: String,
    /// The path, or the name of a feature that has none.
    pub path: String,
    /// The rows in which it was looked up.
    pub rows: u64,
    /// How many of those had it. An explicit null counts.
    pub matched: u64,
    /// `matched` divided by `rows`; null without rows.
    pub match_rate: Option<f64>,
    /// The rows since the last one that had it.
    pub rows_since_match: u64,
}

impl SourceField {
    fn new(FieldCounts { column, path, rate, .. }: FieldCounts) -> Self {
        let match_rate = (rate.total > 0).then(|| rate.matched as f64 / rate.total as f64);
        Self { column, path, rows: rate.total, matched: rate.matched, match_rate, rows_since_match: rate.since_match }
    }
}
