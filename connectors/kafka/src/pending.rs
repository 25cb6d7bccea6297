//! The rounds whose rows are still being written. Checkpoints stay before the oldest of them.

use std::collections::{BTreeMap, VecDeque};

use stoa_client::BufferStatus;
use stoa_protocol::FeatureGroup;
use stoa_protocol::source_counts::SourceCounts;
use stoa_protocol::source_status::Checkpoint;

use crate::progress::Progress;

/// Further rounds are merged into the last one.
const ROUNDS_MAX: usize = 64;

pub struct Submitted {
    /// Its number in the sink.
    pub number: u64,
    /// Those that it has moved.
    pub checkpoints: BTreeMap<i32, Checkpoint>,
    pub counts: SourceCounts,
}

#[derive(Default)]
pub struct Pending {
    rounds: VecDeque<Submitted>,
    /// The skipped rows that have been counted.
    skipped: u64,
    /// The last round that was unwritten while a request was failing.
    retried: Option<u64>,
}

impl Pending {
    pub fn push(&mut self, round: Submitted) {
        match self.rounds.get_mut(ROUNDS_MAX - 1) {
            Some(last) => {
                last.number = round.number;
                last.checkpoints.extend(round.checkpoints);
                last.counts.add(&round.counts);
            }
            None => self.rounds.push_back(round),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    pub fn clear(&mut self) {
        self.rounds.clear();
    }

    /// Moves the rounds that are written into the progress.
    pub fn settle(&mut self, status: &BufferStatus, group: &FeatureGroup, progress: &mut Progress) {
        while let Some(round) = self.rounds.pop_front_if(|round| round.number <= status.acknowledged) {
            progress.counts.add(&round.counts);
            for (partition, checkpoint) in round.checkpoints {
                progress.partitions.entry(partition).and_modify(|known| known.checkpoint = checkpoint);
            }
        }
        // The store also skips the rows that a timed-out request has written, which says nothing about the records.
        let was_retried = self.retried.is_some();
        self.retried.take_if(|last| *last <= status.acknowledged);
        if status.error.is_some() {
            self.retried = self.rounds.back().map(|round| round.number).or(self.retried);
        }
        match status.skipped - std::mem::replace(&mut self.skipped, status.skipped) {
            _ if was_retried => {}
            rows if group.has_event_id() => progress.counts.duplicates += rows,
            rows if group.has_aggregates() => progress.counts.already_counted += rows,
            rows => progress.counts.outdated += rows,
        }
        progress.unwritten =
            status.error.as_ref().map(|error| format!("cannot write to {}: {error}", group.full_name()));
    }
}
