//! A queue of changes for each partition of the store, so that a slow partition delays only its own keys.
//!
//! A queue alternates between one lookup and the write that follows from it. Keys move to another queue only while all
//! are empty, so a lookup sees every earlier change of its keys.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use stoa_client::BufferStatus;
use stoa_protocol::scan::key_hasher;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use super::stored::{self, Stored};
use super::{Capture, Pending, order};
use crate::sink::Sink;

/// Nodes limit concurrent scans.
const SCANS_MAX: usize = 8;
const RETRY_DELAY: Duration = Duration::from_millis(500);

type Lookup = JoinHandle<(Vec<Pending>, anyhow::Result<Vec<Stored>>)>;

pub struct Queues {
    /// The first key hash of each queue that is in use.
    starts: Vec<u64>,
    queues: Vec<Queue>,
    scans: Arc<Semaphore>,
}

struct Queue {
    waiting: Vec<Pending>,
    lookup: Option<Lookup>,
    /// The memory of the changes in both.
    bytes: usize,
    /// The oldest round in `waiting`, and that of the lookup or write in progress.
    waiting_round: Option<u64>,
    active_round: u64,
    sink: Sink,
    error: Option<String>,
}

impl Queues {
    pub fn new() -> Self {
        Self { starts: vec![0], queues: Vec::new(), scans: Arc::new(Semaphore::new(SCANS_MAX)) }
    }

    /// Takes the changes of the round with this number.
    pub fn push(&mut self, capture: &mut Capture<'_>, round: u64) {
        let (changes, group) = (capture.take(), capture.source.group.definition());
        if changes.is_empty() {
            return;
        }
        if self.queues.iter().all(|queue| queue.oldest_round().is_none())
            && let Some(set) = capture.cluster.client().map().set(group.set)
        {
            self.starts.truncate(1);
            self.starts.extend(set.partitions.iter().skip(1).map(|partition| partition.first_hash));
        }
        self.queues.resize_with(self.starts.len().max(self.queues.len()), || Queue::new(capture));
        let hash_of = key_hasher(&group.entity);
        for change in changes {
            let at = self.place_of(hash_of(&change.row.key));
            let queue = &mut self.queues[at];
            queue.bytes += change.bytes();
            queue.waiting_round.get_or_insert(round);
            queue.waiting.push(change);
        }
    }

    /// Drops the changes that are not being written yet.
    pub fn clear(&mut self) {
        for queue in &mut self.queues {
            (queue.waiting, queue.lookup, queue.bytes, queue.waiting_round, queue.error) = Default::default();
        }
    }

    /// Whether any change still needs [`Self::advance`].
    pub fn is_busy(&self) -> bool {
        self.queues.iter().any(|queue| queue.bytes > 0)
    }

    /// The last error of a lookup that is being retried.
    pub fn error(&self) -> Option<String> {
        self.queues.iter().find_map(|queue| queue.error.clone())
    }

    /// Adds the queues to the status of the sink that numbers the rounds.
    pub fn add_to(&self, status: &mut BufferStatus) {
        for queue in &self.queues {
            let own = queue.sink.status();
            status.acknowledged = status.acknowledged.min(queue.oldest_round().map_or(u64::MAX, |round| round - 1));
            status.bytes += queue.bytes + own.bytes;
            status.skipped += own.skipped;
            status.error = status.error.take().or(own.error);
        }
    }

    /// Submits the changes whose lookups have ended, and starts further lookups. It waits for no partition.
    pub fn advance(&mut self, capture: &Capture<'_>) {
        let (mut ready, mut changes, mut stored) = (Vec::new(), Vec::new(), Vec::new());
        for (at, queue) in self.queues.iter_mut().enumerate() {
            let Some(lookup) = queue.lookup.take_if(|lookup| lookup.is_finished()) else { continue };
            match capture.cluster.runtime.block_on(lookup).expect("a lookup does not panic") {
                (own, Ok(found)) => {
                    ready.push((at, changes.len()));
                    changes.extend(own);
                    stored.extend(found);
                }
                (own, Err(error)) => queue.retry(own, &error),
            }
        }
        // They are placed together, because that can take requests to Kafka.
        let placed = capture.place(&changes, &stored, |index, change| {
            let (at, _) = ready[ready.partition_point(|(_, first)| *first <= index) - 1];
            change.add_to(&mut self.queues[at].sink)
        });
        for (at, first) in ready.into_iter().rev() {
            let (queue, own) = (&mut self.queues[at], changes.split_off(first));
            match &placed {
                Ok(()) => queue.submit(capture, own),
                Err(error) => queue.retry(own, error),
            }
        }
        for queue in self.queues.iter_mut().filter(|queue| !queue.is_active()) {
            queue.start_lookup(capture, &self.scans);
        }
    }

    fn place_of(&self, hash: u64) -> usize {
        self.starts.partition_point(|start| *start <= hash) - 1
    }
}

impl Queue {
    fn new(capture: &Capture<'_>) -> Self {
        let sink = Sink::new(capture.cluster, capture.source);
        Self { waiting: Vec::new(), lookup: None, bytes: 0, waiting_round: None, active_round: 0, sink, error: None }
    }

    fn is_active(&self) -> bool {
        self.lookup.is_some() || self.sink.status().bytes > 0
    }

    fn oldest_round(&self) -> Option<u64> {
        if self.is_active() { Some(self.active_round) } else { self.waiting_round }
    }

    fn start_lookup(&mut self, capture: &Capture<'_>, scans: &Arc<Semaphore>) {
        let Some(round) = self.waiting_round.take() else { return };
        let (changes, is_retry) = (order::merge(std::mem::take(&mut self.waiting)), self.error.is_some());
        let (cluster, group, scans) = (capture.cluster.clone(), capture.source.group.clone(), scans.clone());
        self.active_round = round;
        self.lookup = Some(capture.cluster.runtime.spawn(async move {
            if is_retry {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            let found = stored::versions(&cluster, group.definition(), &changes, &scans).await;
            (changes, found)
        }));
    }

    fn submit(&mut self, capture: &Capture<'_>, changes: Vec<Pending>) {
        match self.sink.submit().with_context(|| format!("cannot write to {}", capture.source.definition().group)) {
            Ok(_) => {
                self.bytes -= changes.iter().map(Pending::bytes).sum::<usize>();
                self.error = None;
            }
            Err(error) => self.retry(changes, &error),
        }
    }

    fn retry(&mut self, changes: Vec<Pending>, error: &anyhow::Error) {
        self.sink.take();
        self.waiting.splice(..0, changes);
        (self.waiting_round, self.error) = (Some(self.active_round), Some(format!("{error:#}")));
    }
}
