//! The second thread of a source: measures its lag, and copies its checkpoints to Kafka.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use stoa_protocol::source::StartPosition;

use crate::cluster::Cluster;
use crate::kafka::Kafka;
use crate::offsets::{Offsets, Topic};
use crate::run::Run;
use crate::schema_history::{commit_metadata, committed_id};

const INTERVAL: Duration = Duration::from_secs(1);
/// The result of a commit is not reported, so unchanged offsets are committed again this often.
const RECOMMIT_TICKS: u64 = 10;

/// Runs until the sender of `ended` is dropped. `topic` has the reader's consumer.
pub fn monitor(run: &Run, cluster: &Cluster, kafka: &Kafka, topic: Topic<'_>, ended: &Receiver<()>) {
    let (mut committed, mut ticks) = (Offsets::new(), 0_u64);
    while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        measure_lag(run, cluster, Topic { consumer: &kafka.observer, ..topic });
        ticks += 1;
        if ticks.is_multiple_of(RECOMMIT_TICKS) {
            committed.clear();
        }
        commit(run, kafka, topic, &mut committed);
    }
    commit(run, kafka, topic, &mut committed);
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

/// The offsets are only for lag tools. Their metadata holds the schema ID.
/// librdkafka starts no fetch while a commit is pending, so idle readers commit rarely.
fn commit(run: &Run, kafka: &Kafka, topic: Topic<'_>, committed: &mut Offsets) {
    let offsets: Offsets = run.progress().checkpoints().map(|known| (known.partition, known.next_offset)).collect();
    if offsets.is_empty() || offsets == *committed || run.progress().unreachable.is_some() {
        return;
    }
    let may_have_id = kafka.registry.is_none() && run.source.status.definition.schema.is_some();
    // A commit replaces the metadata, so the ID that the previous owner of a partition left has to be read first.
    if may_have_id && run.progress().schema_id.is_none() && !offsets.keys().eq(committed.keys()) {
        let Ok(id) = committed_id(topic, &run.source.status, &Vec::from_iter(offsets.keys().copied())) else { return };
        let mut progress = run.progress();
        progress.schema_id = progress.schema_id.or(id);
    }
    let metadata = run.progress().schema_id.map(|id| commit_metadata(&run.source.status, id));
    if topic.commit(&offsets, metadata.as_deref()).is_ok() {
        *committed = offsets;
    }
}
