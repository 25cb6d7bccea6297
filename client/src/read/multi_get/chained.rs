//! Support for chained reads, in which the keys of a later round come from the responses of an earlier one. They need
//! access to responses before the read ends, and add sub-requests after it has started.

use stoa_protocol::PartitionId;
use stoa_protocol::row_block::SubResponseRows;

use super::{MultiGet, State, SubRequest};
use crate::read::split::SubRequestWeight;

impl MultiGet {
    /// Declares that later rounds depend on the responses. A sub-request then keeps its response, because keys may
    /// already have been derived from it.
    pub(crate) fn expect_rounds(&mut self) {
        self.is_chained = true;
    }

    /// Adds sub-requests, which [`MultiGet::start_from`] then sends.
    pub(crate) fn extend(&mut self, sub_requests: impl ExactSizeIterator<Item = (PartitionId, SubRequestWeight)>) {
        self.open += sub_requests.len();
        self.sub_requests.extend(sub_requests.map(SubRequest::new));
    }

    /// The response to a sub-request, if it has arrived.
    #[inline]
    pub(crate) fn answer(&self, sub_request: usize) -> Option<&SubResponseRows> {
        if let State::Answered(rows) = &self.sub_requests.get(sub_request)?.state { Some(rows) } else { None }
    }

    /// The sub-requests that still wait for a response.
    pub(crate) fn open_sub_requests(&self) -> impl Iterator<Item = usize> {
        (0..self.sub_requests.len()).filter(|at| matches!(self.sub_requests[*at].state, State::Open))
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.rejection.is_some()
    }
}
