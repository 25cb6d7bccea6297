//! The status of Kafka sources, as `--json` and the HTTP API show it. The comments appear in the OpenAPI document.

use serde::Serialize;
use stoa_protocol::source_status::{PartitionStatus, SourceStatus, SourcesAnswer};
use utoipa::ToSchema;

use super::federation::MissingCluster;

/// The sources that the caller may see.
#[derive(Debug, Serialize, ToSchema)]
pub struct SourceList {
    /// Sorted by name.
    pub sources: Vec<SourceSummary>,
    /// The members of the federation that did not respond, if any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable_clusters: Vec<MissingCluster>,
}

impl From<&SourcesAnswer> for SourceList {
    fn from(answer: &SourcesAnswer) -> Self {
        Self {
            sources: answer.sources.iter().map(|source| SourceSummary::new(source, answer.now_us)).collect(),
            unreachable_clusters: Vec::new(),
        }
    }
}

/// The state and progress of a source.
#[derive(Debug, Serialize, ToSchema)]
pub struct SourceSummary {
    /// `project/name`.
    pub name: String,
    /// The Kafka topic.
    pub topic: String,
    /// The feature group that it writes.
    pub group: String,
    /// `running`, `paused`, `stopped`, `stalled` or `no_worker`.
    pub state: &'static str,
    /// Why it is stopped or stalled.
    pub problem: Option<String>,
    /// The records that remain to be read, as last reported.
    pub lag: u64,
    /// The largest delay of a partition.
    pub delay_seconds: f64,
    /// The records read since it was created or rewound.
    pub records: u64,
    /// How many of those went to the dead-letter topic.
    pub dead_letters: u64,
    /// The topic for unusable records.
    pub dead_letter_topic: String,
    /// The workers that reported recently.
    pub workers: Vec<SourceWorker>,
    /// Empty until a worker has started the source.
    pub partitions: Vec<SourcePartition>,
}

impl SourceSummary {
    /// The summary at this time of the cluster's clock.
    pub fn new(source: &SourceStatus, now_us: i64) -> Self {
        let workers = source.workers.iter().cloned();
        Self {
            name: source.definition.full_name(),
            topic: source.definition.topic.clone(),
            group: source.definition.group.to_string(),
            state: source.state().name(),
            problem: source.problem().map(str::to_owned),
            lag: source.lag(),
            delay_seconds: seconds(source.delay_us(now_us)),
            records: source.records(),
            dead_letters: source.dead_letters(),
            dead_letter_topic: source.definition.dead_letter_topic(),
            workers: workers.map(|worker| SourceWorker { name: worker.name, problem: worker.problem }).collect(),
            partitions: source.partitions.iter().map(|partition| SourcePartition::new(partition, now_us)).collect(),
        }
    }
}

/// A `stoa ingest` process that runs a source.
#[derive(Debug, Serialize, ToSchema)]
pub struct SourceWorker {
    /// Its name.
    pub name: String,
    /// Why it cannot make progress.
    pub problem: Option<String>,
}

/// The progress of a source in one Kafka partition.
#[derive(Debug, Serialize, ToSchema)]
pub struct SourcePartition {
    /// The Kafka partition.
    pub partition: i32,
    /// The checkpoint: the offset at which reading continues.
    pub offset: i64,
    /// The end of the partition, as last reported.
    pub end_offset: i64,
    /// The difference between those two.
    pub lag: u64,
    /// How far the feature group is behind the partition. It grows while no worker reports.
    pub delay_seconds: f64,
    /// The worker that reported last; empty for a restored checkpoint.
    pub worker: String,
}

impl SourcePartition {
    fn new(status: &PartitionStatus, now_us: i64) -> Self {
        Self {
            partition: status.progress.checkpoint.partition,
            offset: status.progress.checkpoint.next_offset,
            end_offset: status.progress.end_offset,
            lag: status.lag(),
            delay_seconds: seconds(status.delay_us(now_us)),
            worker: status.worker.clone(),
        }
    }
}

pub(super) fn seconds(us: i64) -> f64 {
    (us / 1_000) as f64 / 1e3
}
