//! Decides by a sub-request's error whether to retry it at once, after a pause, or not at all.

use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::read_hints::is_cold_replica;
use stoa_protocol::{ErrorBody, ErrorClass, ErrorCode, MapVersion, NodeId};

use super::{MultiGet, ROUND_PAUSE, ReadContext, Reason, State};
use crate::cluster::retry::jittered;

impl MultiGet {
    /// Handles the error of one sub-request. `has_hedge_token` is shared by the sub-requests of one response.
    pub(super) fn failed(
        &mut self,
        at: usize,
        node: NodeId,
        error: ErrorBody,
        has_hedge_token: &mut Option<bool>,
        now: BootTime,
        context: &mut ReadContext<'_>,
    ) {
        let sub_request = &mut self.sub_requests[at];
        if !matches!(sub_request.state, State::Open) {
            return;
        }
        if is_cold_replica(&error) {
            return self.on_cold(at, node, now, context);
        }
        sub_request.failed.push(node);
        let (code, map_version) = (error.code, error.map_version);
        let retry_after = Duration::from_millis(u64::from(error.retry_after_ms));
        let has_fallback = sub_request.search.is_some();
        // `NotFound` overrides a fallback, because the lagging replica that sent it may not know of a drop.
        if code.class() == ErrorClass::Reject && (!has_fallback || code == ErrorCode::NotFound) {
            self.rejection = Some(error);
            return;
        }
        sub_request.last_error = Some(Box::new(error));
        match code {
            ErrorCode::NotReady
            | ErrorCode::SchemaNotReady
            | ErrorCode::Halted
            | ErrorCode::ReplicaOut
            | ErrorCode::LogFailed => {
                context.peers.on_unready(node, sub_request.partition, now);
            }
            ErrorCode::NotHere => {
                let seen = context.routes.map().version;
                self.want_map(MapVersion(seen.0.max(map_version.0.saturating_sub(1))));
            }
            // Another node would soon run out of quota too.
            ErrorCode::QuotaExceeded if !has_fallback => {
                self.slot = self.slot.max(Some((now.plus(retry_after), node)));
                let pause = jittered(ROUND_PAUSE * 4, context.random).max(retry_after);
                self.sub_requests[at].retry_at = Some(now.plus(pause));
                return;
            }
            // Retries add to the overload, so retrying one response's sub-requests elsewhere costs one hedge token.
            ErrorCode::Overloaded if !*has_hedge_token.get_or_insert_with(|| context.budget.spend()) => {
                if has_fallback {
                    return self.fall_back(at, now, context);
                }
                if self.ask_cold(at, now, context) {
                    return;
                }
                let sub_request = &mut self.sub_requests[at];
                if sub_request.pending_requests.is_empty() && now.plus(retry_after) >= self.deadline {
                    // Waiting cannot help, so the caller is told now.
                    (sub_request.state, sub_request.retry_at, self.open) = (State::GivenUp, None, self.open - 1);
                    return;
                }
                let pause = jittered(ROUND_PAUSE * 4, context.random).max(retry_after);
                self.sub_requests[at].retry_at = Some(now.plus(pause));
                return;
            }
            _ => {}
        }
        if self.sub_requests[at].pending_requests.iter().all(|&r| self.requests[r as usize].is_abandoned) {
            self.ask(at, Reason::Retry, now, context);
        }
    }
}
