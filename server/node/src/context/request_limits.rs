//! Limits on the client requests that are in progress.

use std::time::Duration;

use stoa_env::{Bounds, Gauge, Taken};
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::{ErrorBody, ErrorCode};
use stoa_raft::NODE_BYTES_MAX;

use super::NodeContext;

/// Requests of clients that this node answers at once, over all connections. A read that waits for nothing takes some
/// hundred microseconds, so that so many are there only if they wait: for other nodes, for a commit, for a device. Each
/// holds some KiB beside its bytes. More are refused with `Overloaded`.
const REQUESTS_MAX: u64 = 16_384;

/// Their bytes. A connection may bring 256 requests of 8 MiB, and there may be thousands of connections; twice what
/// proposals may hold is enough for every write that has a place among them and for as many bytes of reads.
const REQUEST_BYTES_MAX: u64 = 2 * NODE_BYTES_MAX as u64;

/// How long a caller that was refused should pause: some answers of those that wait.
const OVERLOADED_PAUSE_MS: u32 = 5;

/// Requests of clients that wait until this node's copy of the catalog is as new as what they have heard of. A client may
/// claim to have heard of anything; those that wait for what never comes must not take the places of reads and writes.
const BEHIND_MAX: u64 = 1_024;

/// How long they wait. Copies of the catalog are milliseconds old; a version that has not come by then may not exist.
pub(crate) const BEHIND_LIMIT: Duration = Duration::from_secs(2);

const _: () = assert!(FRAME_BYTES_MAX as u64 <= REQUEST_BYTES_MAX, "the largest request must fit");

/// Counts the requests of clients that are being answered, and refuses those beyond the bounds.
#[derive(Debug)]
pub(crate) struct ClientRequests {
    answered: (Gauge, Gauge),
    behind: Gauge,
}

impl ClientRequests {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        let gauge = |name, bound| bounds.node_gauge(name, bound);
        Self {
            answered: (
                gauge("requests of clients", REQUESTS_MAX),
                gauge("bytes of requests of clients", REQUEST_BYTES_MAX),
            ),
            behind: gauge("requests of clients that wait for the catalog", BEHIND_MAX),
        }
    }

    /// A place for a request of so many bytes until what is returned is dropped.
    pub(crate) fn take(&self, bytes: usize) -> Result<(Taken<'_>, Taken<'_>), ErrorBody> {
        let (count, sum) = &self.answered;
        let what = "client requests in progress";
        Ok((
            count.take(1).ok_or_else(|| overloaded(&format!("{REQUESTS_MAX} {what}")))?,
            sum.take(bytes as u64).ok_or_else(|| overloaded(&format!("{REQUEST_BYTES_MAX} bytes of {what}")))?,
        ))
    }

    /// Whether none is being answered.
    pub(crate) fn are_none(&self) -> bool {
        self.answered.0.now() == 0
    }

    /// A place for one that waits for the catalog.
    pub(crate) fn take_behind(&self) -> Result<Taken<'_>, ErrorBody> {
        let full = || overloaded(&format!("{BEHIND_MAX} client requests waiting for a catalog update"));
        self.behind.take(1).ok_or_else(full)
    }
}

fn overloaded(what: &str) -> ErrorBody {
    let message = format!("this node has reached its limit of {what}; retry later");
    ErrorBody { retry_after_ms: OVERLOADED_PAUSE_MS, ..ErrorBody::new(ErrorCode::Overloaded, message) }
}

impl NodeContext {
    /// Waits until no request of a client is open, `limit` at the most.
    pub(crate) async fn finish_requests(&self, limit: Duration) {
        let until = self.now().plus(limit);
        while !self.requests.are_none() && self.now() < until {
            stoa_env::sleep(Duration::from_millis(OVERLOADED_PAUSE_MS.into())).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_clients_are_bounded_by_number_and_bytes() {
        let bounds = Bounds::default();
        let requests = ClientRequests::new(&bounds);
        let large = requests.take(REQUEST_BYTES_MAX as usize).unwrap();
        let refused = requests.take(1).unwrap_err();
        assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::Overloaded, OVERLOADED_PAUSE_MS));
        assert!(refused.message.contains("bytes"), "{refused}");
        drop(large);
        let all: Vec<_> = (0..REQUESTS_MAX).map(|_| requests.take(1).unwrap()).collect();
        let refused = requests.take(0).unwrap_err();
        assert!(refused.message.contains("16384 client requests"), "{refused}");
        let behind: Vec<_> = (0..BEHIND_MAX).map(|_| requests.take_behind().unwrap()).collect();
        let refused = requests.take_behind().unwrap_err();
        assert!(refused.message.contains("1024 client requests waiting"), "{refused}");
        drop((all, behind));
        requests.take(1).unwrap();
        assert!(bounds.table().iter().all(|bounded| bounded.high == bounded.bound), "{:?}", bounds.table());
    }
}
