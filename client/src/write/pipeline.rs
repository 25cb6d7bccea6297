//! The way of many batches to their partitions, for writers of rows and for loads alike: the driver of [`Lanes`].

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
use crate::write::send_queues::{Lanes, Ticket};

/// Numbered batches of one partition that may be under way: one on the wire, one in the leader's log, one in those of the others, one in apply.
const DEPTH_MAX: usize = 4;

/// With so many batches, or bytes, that have not ended it [is full](Pipeline::is_full): enough wait that no partition goes without.
const BATCHES_FULL: usize = 4 * BATCHES_IN_FLIGHT_MAX;
const BYTES_FULL: usize = 2 * BYTES_IN_FLIGHT_MAX;

/// What keeps the batches of a partition in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Each is sent when the one before it is applied.
    OneByOne,
    /// They are steps of a session in which a number always means the same rows, as those of a load. Up to four are under way; one that
    /// overtakes is refused by its partition, and sent again.
    ByNumbers,
}

/// Sends batches: those of a partition in their order, partitions side by side, with [`BATCHES_IN_FLIGHT_MAX`] and [`BYTES_IN_FLIGHT_MAX`] under
/// way. A job `J` is a batch with whatever its owner needs; `send` makes one attempt, with its retries, and brings the job back.
///
/// It works only while [`next`](Self::next) is awaited. What is under way when it is dropped arrives or does not.
pub struct Pipeline<J, S, F: Future> {
    lanes: Lanes<J>,
    send: S,
    under_way: FuturesUnordered<Join<Ready<Ticket>, F>>,
    gauges: [Gauge; 2],
}

impl<J, S, F> Pipeline<J, S, F>
where
    S: FnMut(PartitionId, J) -> F,
    F: Future<Output = (J, Result<WriteAnswer, WriteError>)>,
{
    /// An empty one, which counts what is under way in `bounds`.
    pub fn new(order: Order, bounds: &Bounds, send: S) -> Self {
        let gauges = [
            bounds.gauge("client: batches of a pipeline under way", BATCHES_IN_FLIGHT_MAX as u64),
            bounds.gauge("client: bytes of a pipeline under way", (BYTES_IN_FLIGHT_MAX + BATCH_BYTES_MAX) as u64),
        ];
        let lanes = Lanes::new(if order == Order::ByNumbers { DEPTH_MAX } else { 1 });
        Self { lanes, send, under_way: FuturesUnordered::new(), gauges }
    }

    /// Adds a batch of so many bytes behind the others of its partition.
    pub fn push(&mut self, partition: PartitionId, bytes: usize, job: J) {
        self.lanes.push(partition, bytes, job);
    }

    /// Whether more batches would only wait, and take memory.
    pub fn is_full(&self) -> bool {
        let held = self.lanes.held();
        held.batches >= BATCHES_FULL || held.bytes >= BYTES_FULL
    }

    /// Sends nothing more: what waits ends as [`WriteError::Skipped`].
    pub fn stop(&mut self) {
        self.lanes.stop();
    }

    /// The next batch that has ended, with all before it in its partition; `None` if there is none to wait for. After a failure no batch of its
    /// partition is sent any more. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<(J, Result<WriteAnswer, WriteError>)> {
        loop {
            while let Some((ticket, job)) = self.lanes.poll_send() {
                self.under_way.push(join(ready(ticket), (self.send)(ticket.0, job)));
            }
            let in_flight = self.lanes.in_flight();
            self.gauges[0].note_len(in_flight.batches);
            self.gauges[1].note_len(in_flight.bytes);
            if let Some(ended) = self.lanes.poll_ended() {
                return Some(ended);
            }
            let (ticket, (job, outcome)) = self.under_way.next().await?;
            self.lanes.on_end(ticket, job, outcome);
        }
    }
}
