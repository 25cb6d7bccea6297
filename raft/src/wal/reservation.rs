//! Reserved space for entries that have not reached the log yet.

use std::sync::Arc;

use super::WalError;
use super::queue::Queue;

/// Bytes that the log has admitted. It accompanies the entries until they are durable, and dropping it releases the
/// bytes.
pub struct Reservation {
    queue: Arc<Queue>,
    bytes: u64,
}

impl Reservation {
    pub(super) fn take(queue: &Arc<Queue>, bytes: u64) -> Result<Self, WalError> {
        queue.admit(bytes)?;
        Ok(Self { queue: queue.clone(), bytes })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.queue.release_admitted(self.bytes);
    }
}

impl std::fmt::Debug for Reservation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Reservation").field(&self.bytes).finish()
    }
}
