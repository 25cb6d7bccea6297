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
const OVERLOADED_RETRY_MS: u32 = 5;

/// Requests of clients that wait until this node's copy of the catalog is as new as what they have heard of. A client may
/// claim to have heard of anything; those that wait for what never comes must not take the places of reads and writes.
const CATALOG_WAITERS_MAX: u64 = 1_024;

/// How long they wait. Copies of the catalog are milliseconds old; a version that has not come by then may not exist.
pub(crate) const CATALOG_WAIT_MAX: Duration = Duration::from_secs(2);

const _: () = assert!(FRAME_BYTES_MAX as u64 <= REQUEST_BYTES_MAX, "the largest request must fit");

/// Counts the requests of clients that are being answered, and refuses those beyond the bounds.
#[derive(Debug)]
pub(crate) struct ClientRequests {
    in_progress: (Gauge, Gauge),
    behind: Gauge,
}

impl ClientRequests {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        let gauge = |name, bound| bounds.node_gauge(name, bound);
        Self {
            in_progress: (
                gauge("requests of clients", REQUESTS_MAX),
                gauge("bytes of requests of clients", REQUEST_BYTES_MAX),
            ),
            behind: gauge("requests of clients that wait for the catalog", CATALOG_WAITERS_MAX),
        }
    }

    /// A place for a request of so many bytes until what is returned is dropped.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<(Taken<'_>, Taken<'_>), ErrorBody> {
        let (count, sum) = &self.in_progress;
        let what = "client requests in progress";
        Ok((
            count.take(1).ok_or_else(|| overloaded(&format!("{REQUESTS_MAX} {what}")))?,
            sum.take(bytes as u64).ok_or_else(|| overloaded(&format!("{REQUEST_BYTES_MAX} bytes of {what}")))?,
        ))
    }

    /// Whether none is being answered.
    pub(crate) fn is_empty(&self) -> bool {
        self.in_progress.0.now() == 0
    }

    /// A place for one that waits for the catalog.
    pub(crate) fn reserve_catalog_wait(&self) -> Result<Taken<'_>, ErrorBody> {
        let full = || overloaded(&format!("{CATALOG_WAITERS_MAX} client requests waiting for a catalog update"));
        self.behind.take(1).ok_or_else(full)
    }
}

fn overloaded(what: &str) -> ErrorBody {
    let message = format!("this node has reached its limit of {what}; retry later");
    ErrorBody { retry_after_ms: OVERLOADED_RETRY_MS, ..ErrorBody::new(ErrorCode::Overloaded, message) }
}

impl NodeContext {
    /// Waits until no request of a client is open, `limit` at the most.
    pub(crate) async fn finish_requests(&self, limit: Duration) {
        let until = self.now().plus(limit);
        while !self.requests.is_empty() && self.now() < until {
            stoa_env::sleep(Duration::from_millis(OVERLOADED_RETRY_MS.into())).await;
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
        let large = requests.reserve(REQUEST_BYTES_MAX as usize).unwrap();
        let refused = requests.reserve(1).unwrap_err();
        assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::Overloaded, OVERLOADED_RETRY_MS));
        assert!(refused.message.contains("bytes"), "{refused}");
        drop(large);
        let all: Vec<_> = (0..REQUESTS_MAX).map(|_| requests.reserve(1).unwrap()).collect();
        let refused = requests.reserve(0).unwrap_err();
        assert!(refused.message.contains("16384 client requests"), "{refused}");
        let behind: Vec<_> = (0..CATALOG_WAITERS_MAX).map(|_| requests.reserve_catalog_wait().unwrap()).collect();
        let refused = requests.reserve_catalog_wait().unwrap_err();
        assert!(refused.message.contains("1024 client requests waiting"), "{refused}");
        drop((all, behind));
        requests.reserve(1).unwrap();
        assert!(bounds.table().iter().all(|bounded| bounded.high == bounded.bound), "{:?}", bounds.table());
    }
}
