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
        commit(run, topic, &mut committed);
    }
    commit(run, topic, &mut committed);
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

/// The copy is only for lag tools. librdkafka starts no fetch while a commit is pending, so idle readers commit rarely.
fn commit(run: &Run, topic: Topic<'_>, committed: &mut Offsets) {
    let offsets: Offsets = run.progress().checkpoints().map(|known| (known.partition, known.next_offset)).collect();
    if offsets.is_empty() || offsets == *committed || run.progress().unreachable.is_some() {
        return;
    }
    if topic.offset_list(&offsets).is_ok_and(|list| topic.consumer.commit(&list, CommitMode::Async).is_ok()) {
        *committed = offsets;
    }
}
