//! Packs the sections that were assigned to nodes into requests.

use stoa_env::BootTime;
use stoa_protocol::NodeId;
use stoa_protocol::limits::{FRAME_BYTES_MAX, READ_SECTIONS_MAX};

use super::{Action, MultiGet, Numbers, Reason, Request, State, WAITING_HEDGE_DELAY, World};

/// The most bytes in one request, and in its estimated response. It is half a frame, because the estimate can be off by
/// a factor of two.
const REQUEST_BYTES_MAX: usize = FRAME_BYTES_MAX / 2;

impl MultiGet {
    /// Turns the assignments into requests: one per node and reason, or several if one would be too large.
    pub(super) fn flush(&mut self, now: BootTime, world: &mut World<'_>) {
        while let Some(((node, reason), mut sections)) = self.assigned.pop() {
            if reason != Reason::First {
                // A section may have fallen back to a stale answer since it was assigned.
                sections.retain(|at| matches!(self.sections[*at as usize].state, State::Open));
            }
            let mut rest = &sections[..];
            while !rest.is_empty() {
                let (head, tail) = rest.split_at(self.fitting(rest));
                self.send(node, reason, Numbers::from_slice(head), now, world);
                rest = tail;
            }
        }
    }

    /// How many of the sections one request can carry; at least one.
    fn fitting(&self, sections: &[u32]) -> usize {
        let (mut request, mut answer) = (0, 0);
        let fits = |at: &&u32| {
            let weight = self.sections[**at as usize].weight;
            request += weight.request_bytes;
            answer += weight.answer_bytes;
            request <= REQUEST_BYTES_MAX && answer <= REQUEST_BYTES_MAX
        };
        sections.iter().take(READ_SECTIONS_MAX).take_while(fits).count().max(1)
    }

    fn send(&mut self, node: NodeId, reason: Reason, sections: Numbers, now: BootTime, world: &mut World<'_>) {
        let request = self.requests.len();
        for &at in &sections {
            self.sections[at as usize].asked.push(request as u32);
        }
        self.stats.requests += 1;
        match reason {
            Reason::First => world.budget.earn(),
            Reason::Retry => self.stats.retries += 1,
            Reason::Hedge => self.stats.hedges += 1,
            Reason::Ejected => self.stats.ejected += 1,
        }
        let (hedge_at, patient_until) = match self.may_wait {
            true => (now.plus(WAITING_HEDGE_DELAY), now.plus(self.deadline.since(now) / 2)),
            false => (now.plus(world.peers.hedge_delay(node, now)), now),
        };
        world.peers.on_asked(node);
        let is_owed = !self.may_wait && reason != Reason::Hedge;
        if is_owed {
            world.peers.on_sent(node, now);
        }
        self.requests.push(Request {
            node,
            sent: now,
            open: sections.len(),
            sections,
            ended: false,
            lost: false,
            hedge_at: Some(hedge_at),
            is_owed,
            patient_until,
        });
        self.actions.insert(0, Action::Send { request, node, reason });
    }
}
