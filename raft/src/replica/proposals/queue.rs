//! The proposals of one Raft group that Raft does not have yet, in order and grouped into entries.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use stoa_protocol::{ErrorBody, MapVersion};
use stoa_store::{Command, Pack};
use tokio::sync::{Notify, oneshot};

use super::Proposed;

/// The channel for a proposal's result. It is dropped without a result if Raft has stopped.
pub(super) type Caller = oneshot::Sender<Result<Proposed, ErrorBody>>;

pub(super) enum Content<W> {
    /// An encoded command, and possibly another one to log before it.
    Encoded { first: Option<Bytes>, command: Bytes },
    /// Writes, and the version of the cluster metadata that they were validated against.
    Writes(W, MapVersion),
}

/// A future log entry.
pub(super) struct Draft {
    pub content: Content<Pack>,
    /// The ticket number and caller of each write, in ascending order of the numbers.
    pub callers: Vec<(u64, Caller)>,
}

/// The queue is bounded by the [budget](super::budget) that its callers hold.
#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    pub(super) has_new_draft: Notify,
}

#[derive(Default)]
struct State {
    drafts: VecDeque<Draft>,
    tickets: u64,
    is_closed: bool,
}

/// Withdraws its proposal when dropped.
pub(super) struct Ticket<'a> {
    queue: &'a Queue,
    number: u64,
}

impl Queue {
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().drafts.is_empty()
    }

    pub(super) fn push(&self, proposal: Content<Box<Command>>, caller: Caller) -> Ticket<'_> {
        let mut state = self.lock();
        state.tickets += 1;
        let ticket = Ticket { queue: self, number: state.tickets };
        if state.is_closed {
            return ticket;
        }
        let content = match proposal {
            Content::Encoded { first, command } => Content::Encoded { first, command },
            Content::Writes(write, metadata) => {
                // All writes of a pack (one log entry) get the latest of their timestamps. That must not move a write
                // past an erasure or a switch of its feature group's generation, so only writes with the same metadata
                // version share a pack.
                if let Some(Draft { content: Content::Writes(pack, version), callers }) = state.drafts.back_mut()
                    && *version == metadata
                    && pack.accepts(&write)
                {
                    pack.push(*write);
                    callers.push((ticket.number, caller));
                    return ticket;
                }
                let mut pack = Pack::default();
                pack.push(*write);
                Content::Writes(pack, metadata)
            }
        };
        state.drafts.push_back(Draft { content, callers: vec![(ticket.number, caller)] });
        drop(state);
        self.has_new_draft.notify_one();
        ticket
    }

    /// The first draft, unless more writes could still join it.
    pub(super) fn pop_complete(&self) -> Option<Draft> {
        let drafts = &mut self.lock().drafts;
        let has_successor = drafts.len() > 1;
        drafts.pop_front_if(|draft| has_successor || matches!(draft.content, Content::Encoded { .. }))
    }

    pub(super) fn pop(&self) -> Option<Draft> {
        self.lock().drafts.pop_front()
    }

    /// Drops all present and future proposals.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state.drafts.clear();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ticket<'_> {
    /// Returns whether the proposal was still waiting. If not, it reaches Raft before any later one.
    pub fn withdraw(&self) -> bool {
        let drafts = &mut self.queue.lock().drafts;
        let Some(at) = drafts.partition_point(|draft| draft.callers[0].0 <= self.number).checked_sub(1) else {
            return false;
        };
        let Draft { content, callers } = &mut drafts[at];
        let Some(position) = callers.iter().position(|(number, _)| *number == self.number) else { return false };
        callers.remove(position);
        match content {
            Content::Writes(pack, _) if !callers.is_empty() => pack.remove(position),
            _ => drop(drafts.remove(at)),
        }
        true
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}
