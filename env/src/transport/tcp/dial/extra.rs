//! Additional connections for reads. One thread of a node serves each connection, so a busy client needs several.
//!
//! A read takes the first connection that is not busy. That keeps requests batched, and leaves the connections that are
//! no longer needed idle, so that they close. No read waits for an additional connection to open.

use std::sync::Arc;
use std::time::Duration;

use super::{Dialer, Entry, OutboundConnection, State};
use crate::transport::limits::SMALL_REQUEST_BYTES;
use crate::{BootTime, Peer};

/// With this many calls in flight, a connection is busy.
const BUSY_CALLS: usize = 4;
/// A connection is added when this many reads in one [`WINDOW`] find all others busy. They cost more than a handshake.
const BUSY_READS: u32 = 128;
const WINDOW: Duration = Duration::from_secs(1);
/// Additional connections to one node. Sixteen threads fill most network links.
const PER_NODE_MAX: usize = 15;
/// Additional connections to all nodes: an eighth of the usual limit on open files.
const TOTAL_MAX: usize = 128;
/// The pause after a node has refused an additional connection.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The additional connections to one node.
#[derive(Default)]
pub(super) struct ExtraConnections {
    /// Each connection, with the index of the node's thread that serves it.
    connections: Vec<(u16, Entry)>,
    window_start: BootTime,
    busy_reads: u32,
}

impl ExtraConnections {
    /// Counts a read that found all connections busy, and returns whether another connection is due.
    fn record_busy(&mut self, now: BootTime) -> bool {
        if self.busy_reads == BUSY_READS || now.since(self.window_start) > WINDOW {
            (self.window_start, self.busy_reads) = (now, 0);
        }
        self.busy_reads += 1;
        self.busy_reads == BUSY_READS
    }
}

impl Dialer {
    /// As [`connection`](Self::connection), for a request that may overtake others.
    pub fn any_connection(&self, to: Peer, bytes: usize) -> Option<Arc<OutboundConnection>> {
        if bytes > SMALL_REQUEST_BYTES || to.node.is_none() {
            return self.connection(to, bytes);
        }
        let mut state = self.lock();
        let entry = state.entries.get_mut(&(to, false))?;
        let first = entry.attempt.connection()?;
        if first.greeting.is_none_or(|node| node.threads < 2) || first.calls() < BUSY_CALLS {
            return Some(first);
        }
        let mut best = first.clone();
        for connection in entry.extra.connections.iter().filter_map(|(_, entry)| entry.attempt.connection()) {
            if connection.calls() < BUSY_CALLS && connection.claim() {
                return Some(connection);
            }
            best = std::cmp::min_by_key(best, connection, |connection| connection.calls());
        }
        let now = self.options.clock.boot();
        if entry.extra.record_busy(now) {
            self.add_connection(&mut state, to, &first, now);
        }
        Some(if best.claim() { best } else { first })
    }

    fn add_connection(&self, state: &mut State, to: Peer, first: &OutboundConnection, now: BootTime) -> Option<()> {
        let mut total = 0;
        for Entry { extra, .. } in state.entries.values_mut() {
            extra.connections.retain(|(_, entry)| !entry.attempt.is_stale(RETRY_PAUSE, now));
            total += extra.connections.len();
        }
        let (node, connections) = (first.greeting?, &mut state.entries.get_mut(&(to, false))?.extra.connections);
        let is_pending_or_refused = connections.iter().any(|(_, entry)| entry.attempt.connection().is_none());
        if is_pending_or_refused || total >= TOTAL_MAX || connections.len() >= PER_NODE_MAX {
            return None;
        }
        let is_unused = |thread: &u16| *thread != node.thread && connections.iter().all(|(used, _)| used != thread);
        // Choose at random, so that several busy clients do not choose the same threads.
        let unused = Vec::from_iter((0..node.threads).filter(is_unused));
        let thread = unused[(self.options.entropy.next_u64() as usize).checked_rem(unused.len())?];
        connections.push((thread, self.start(to, state.config.clone()?, Some(thread), || {})));
        Some(())
    }
}
