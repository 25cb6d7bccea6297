//! Additional connections for reads. One thread of a node serves each connection, so a busy client needs several.
//!
//! A read takes the first connection that is not busy. That keeps requests batched, and leaves the connections that are
//! no longer needed idle, so that they close. No read waits for an additional connection to open.

use std::sync::Arc;
use std::time::Duration;

use super::{Dialer, Entry, Link, State};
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
pub(super) struct Spread {
    /// Each connection, with the index of the node's thread that serves it.
    connections: Vec<(u16, Entry)>,
    window_start: BootTime,
    busy_reads: u32,
}

impl Spread {
    /// Counts a read that found all connections busy, and returns whether another connection is due.
    fn note_busy(&mut self, now: BootTime) -> bool {
        if self.busy_reads == BUSY_READS || now.since(self.window_start) > WINDOW {
            (self.window_start, self.busy_reads) = (now, 0);
        }
        self.busy_reads += 1;
        self.busy_reads == BUSY_READS
    }
}

impl Dialer {
    /// As [`connection`](Self::connection), for a request that may overtake others.
    pub fn any_link(&self, to: Peer, bytes: usize) -> Option<Arc<Link>> {
        if bytes > SMALL_REQUEST_BYTES || to.node.is_none() {
            return self.link(to, bytes);
        }
        let mut state = self.lock();
        let entry = state.entries.get_mut(&(to, false))?;
        let first = entry.attempt.link()?;
        if first.greeting.is_none_or(|node| node.threads < 2) || first.calls() < BUSY_CALLS {
            return Some(first);
        }
        let mut best = first.clone();
        for link in entry.spread.connections.iter().filter_map(|(_, entry)| entry.attempt.link()) {
            if link.calls() < BUSY_CALLS && link.claim() {
                return Some(link);
            }
            best = std::cmp::min_by_key(best, link, |link| link.calls());
        }
        let now = self.options.clock.boot();
        if entry.spread.note_busy(now) {
            self.add_connection(&mut state, to, &first, now);
        }
        Some(if best.claim() { best } else { first })
    }

    fn add_connection(&self, state: &mut State, to: Peer, first: &Link, now: BootTime) -> Option<()> {
        let mut total = 0;
        for Entry { spread, .. } in state.entries.values_mut() {
            spread.connections.retain(|(_, entry)| !entry.attempt.is_over(RETRY_PAUSE, now));
            total += spread.connections.len();
        }
        let (node, connections) = (first.greeting?, &mut state.entries.get_mut(&(to, false))?.spread.connections);
        let is_pending_or_refused = connections.iter().any(|(_, entry)| entry.attempt.link().is_none());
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
