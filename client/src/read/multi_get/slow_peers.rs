//! Hedges a slow request, and fails over from one whose peer has been ejected.

use std::collections::BTreeMap;

use stoa_env::BootTime;
use stoa_protocol::NodeId;

use super::{Hedging, MultiGet, ReadContext, Reason, Request, SUB_REQUEST_ATTEMPTS_MAX, State};
use crate::cluster::routes::Route;

impl MultiGet {
    /// Whether to fail over from a request. If all replicas are ejected, as after a pause of the network or of this
    /// process, each gets its full silence timeout. Sending every read to all three would overload them when they
    /// return.
    pub(super) fn should_fail_over(&self, request: &Request, now: BootTime, context: &mut ReadContext<'_>) -> bool {
        if now < request.grace_until || !context.peers.eject_if_silent(request.node, Some(request.sent), now) {
            return false;
        }
        let mut routes =
            request.sub_requests.iter().flat_map(|&at| context.routes.of(self.sub_requests[at as usize].partition));
        routes.any(|route| !context.peers.is_ejected(route.node))
            || now >= context.peers.silent_at(request.node, request.sent, now)
    }

    /// Handles the ejection of a request's peer: its open sub-requests go elsewhere, outside the hedge budget.
    pub(super) fn fail_over(&mut self, request: usize, now: BootTime, context: &mut ReadContext<'_>) {
        self.requests[request].is_abandoned = true;
        let node = self.requests[request].node;
        for at in self.carried_only_by(request) {
            self.sub_requests[at].failed.push(node);
            self.ask(at, Reason::Ejected, now, context);
        }
    }

    /// Hedges a slow request: its open sub-requests also go elsewhere, for one token per node.
    pub(super) fn hedge(&mut self, request: usize, now: BootTime, context: &mut ReadContext<'_>) {
        if self.hedging == Hedging::Off {
            return;
        }
        let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for at in self.carried_only_by(request) {
            let usable = |(route, untried): &(Route, bool)| *untried && !context.peers.is_ejected(route.node);
            let attempts_left = self.sub_requests[at].attempts < SUB_REQUEST_ATTEMPTS_MAX;
            if let Some((route, _)) = self.choose(at, now, context).filter(usable).filter(|_| attempts_left) {
                by_node.entry(route.node).or_default().push(at);
            }
        }
        for (node, sub_requests) in by_node {
            if !context.budget.spend() {
                return; // wait for the slow response or an ejection
            }
            sub_requests.into_iter().for_each(|at| self.assign(at, node, Reason::Hedge));
        }
    }

    /// The open sub-requests of a request that no other awaited request carries.
    fn carried_only_by(&self, request: usize) -> Vec<usize> {
        let alone = |at: &usize| {
            let sub_request = &self.sub_requests[*at];
            let is_awaited = |&&r: &&u32| r as usize != request && !self.requests[r as usize].is_abandoned;
            matches!(sub_request.state, State::Open) && sub_request.pending_requests.iter().find(is_awaited).is_none()
        };
        self.requests[request].sub_requests.iter().map(|&at| at as usize).filter(alone).collect()
    }
}
