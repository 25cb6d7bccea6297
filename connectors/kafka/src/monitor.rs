//! The second thread of a source: measures its lag, and copies its checkpoints to Kafka.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use rdkafka::consumer::{CommitMode, Consumer as _};
use stoa_protocol::source::StartPosition;

use crate::cluster::Cluster;
use crate::kafka::Kafka;
use crate::offsets::{Offsets, Topic};
use crate::run::Run;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the sender of `ended` is dropped. `topic` has the reader's consumer.
pub fn monitor(run: &Run, cluster: &Cluster, kafka: &Kafka, topic: Topic<'_>, ended: &Receiver<()>) {
    while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        measure_lag(run, cluster, Topic { consumer: &kafka.observer, ..topic });
        commit(run, topic);
    }
    commit(run, topic);
}

/// Also notices when Kafka is unreachable.
fn measure_lag(run: &Run, cluster: &Cluster, topic: Topic<'_>) {
    let owned = Vec::from_iter(run.progress().partitions.keys().copied());
    let asked_us = cluster.now_us();
    let ends = topic.partitions_after_events().and_then(|_| topic.offsets(&owned, StartPosition::Latest));
    let mut progress = run.progress();
    progress.unreachable = ends.as_ref().err().map(|error| format!("{error:#}"));
    for (partition, end) in ends.unwrap_or_default() {
        progress.partitions.entry(partition).and_modify(|known| known.observe_end(end, asked_us));
    }
}

/// The copy is only for lag tools. librdkafka starts no fetch while a commit is pending, so commits must not overlap.
fn commit(run: &Run, topic: Topic<'_>) {
    let offsets: Offsets = run.progress().checkpoints().map(|known| (known.partition, known.next_offset)).collect();
    let mut seen = topic.consumer.context().seen();
    if offsets.is_empty() || seen.is_committing || seen.committed == offsets {
        return;
    }
    let commit = |list| Ok(topic.consumer.commit(&list, CommitMode::Async)?);
    seen.is_committing = topic.offset_list(&offsets).and_then(commit).is_ok();
}
