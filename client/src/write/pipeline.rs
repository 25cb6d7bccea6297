//! Sends many batches to their partitions, for row writers and bulk loads. It drives the state machine in
//! `send_queues.rs`.

use std::future::{Ready, ready};

use futures_util::StreamExt;
use futures_util::future::{Join, join};
use futures_util::stream::FuturesUnordered;
use stoa_env::{Bounds, Gauge};
use stoa_protocol::PartitionId;
use stoa_protocol::limits::BATCH_BYTES_MAX;
use stoa_protocol::message::WriteAnswer;

use crate::error::WriteError;
pub use crate::write::send_queues::{BATCHES_IN_FLIGHT_MAX, BYTES_IN_FLIGHT_MAX};
use crate::write::send_queues::{SendQueues, Ticket};

/// The most numbered batches in flight per partition: one each on the wire, in the leader's log, in the followers' logs
/// and in apply.
const DEPTH_MAX: usize = 4;

/// A pipeline [is full](Pipeline::is_full) with this many incomplete batches or bytes. That is enough to keep every
/// partition busy.
const QUEUED_BATCHES_MAX: usize = 4 * BATCHES_IN_FLIGHT_MAX;
const QUEUED_BYTES_MAX: usize = 2 * BYTES_IN_FLIGHT_MAX;

/// How the batches of a partition are kept in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Each is sent when the one before it is applied.
    OneByOne,
    /// By their sequence numbers in a session where a number always means the same rows, as in a load. Up to four are
    /// in flight. The partition rejects one that arrives early, and it is sent again.
    ByNumbers,
}

/// Sends batches in order within a partition, and concurrently across partitions, with up to [`BATCHES_IN_FLIGHT_MAX`]
/// batches and [`BYTES_IN_FLIGHT_MAX`] bytes in flight. A job `J` is a batch with whatever its owner needs. `send`
/// writes one job, including retries, and returns it with the result.
///
/// It makes progress only while [`next`](Self::next) is awaited. Batches that are in flight when it is dropped may or
/// may not be applied.
pub struct Pipeline<J, S, F: Future> {
    queues: SendQueues<J>,
    send: S,
    sending: FuturesUnordered<Join<Ready<Ticket>, F>>,
    gauges: [Gauge; 2],
}

impl<J, S, F> Pipeline<J, S, F>
where
    S: FnMut(PartitionId, J) -> F,
    F: Future<Output = (J, Result<WriteAnswer, WriteError>)>,
{
    /// An empty pipeline, which tracks its limits in `bounds`.
    pub fn new(order: Order, bounds: &Bounds, send: S) -> Self {
        let gauges = [
            bounds.gauge("client: batches of a pipeline under way", BATCHES_IN_FLIGHT_MAX as u64),
            bounds.gauge("client: bytes of a pipeline under way", (BYTES_IN_FLIGHT_MAX + BATCH_BYTES_MAX) as u64),
        ];
        let queues = SendQueues::new(if order == Order::ByNumbers { DEPTH_MAX } else { 1 });
        Self { queues, send, sending: FuturesUnordered::new(), gauges }
    }

    /// Queues a batch of this size behind the others of its partition.
    pub fn push(&mut self, partition: PartitionId, bytes: usize, job: J) {
        self.queues.push(partition, bytes, job);
    }

    /// Whether more batches would only wait, and take memory.
    pub fn is_full(&self) -> bool {
        let queued = self.queues.queued();
        queued.batches >= QUEUED_BATCHES_MAX || queued.bytes >= QUEUED_BYTES_MAX
    }

    /// Stops sending. Batches that are still waiting complete with [`WriteError::Skipped`].
    pub fn stop(&mut self) {
        self.queues.stop();
    }

    /// The next batch that has completed, along with all earlier ones of its partition, or `None` if the pipeline is
    /// empty. After a failure, no more batches of that partition are sent. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<(J, Result<WriteAnswer, WriteError>)> {
        loop {
            while let Some((ticket, job)) = self.queues.poll_send() {
                self.sending.push(join(ready(ticket), (self.send)(ticket.0, job)));
            }
            let in_flight = self.queues.in_flight();
            self.gauges[0].observe_len(in_flight.batches);
            self.gauges[1].observe_len(in_flight.bytes);
            if let Some(ended) = self.queues.poll_ended() {
                return Some(ended);
            }
            let (ticket, (job, outcome)) = self.sending.next().await?;
            self.queues.on_end(ticket, job, outcome);
        }
    }
}
