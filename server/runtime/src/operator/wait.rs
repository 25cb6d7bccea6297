//! The time limit and progress output of a polling loop.

use std::time::Duration;

use stoa_client::AdminError;
use stoa_env::{BootTime, Clock, RealClock};
use stoa_protocol::ErrorClass;

const POLL_EVERY: Duration = Duration::from_millis(300);
/// The shortest time between two progress lines.
const REPORT_EVERY: Duration = Duration::from_secs(2);

/// How long an operation may keep polling. With a limit of zero, it makes one attempt.
#[derive(Debug)]
pub struct Wait {
    started: BootTime,
    limit: Duration,
    report: fn(&str),
    reported: Option<(String, BootTime)>,
}

impl Wait {
    /// Starts a wait that passes changes in progress to `report`.
    pub fn new(limit: Duration, report: fn(&str)) -> Self {
        Self { started: RealClock.boot(), limit, report, reported: None }
    }

    /// Starts a wait without progress output.
    pub fn silent(limit: Duration) -> Self {
        Self::new(limit, |_| {})
    }

    /// Whether the limit has passed.
    pub fn is_over(&self) -> bool {
        RealClock.boot().since(self.started) >= self.limit
    }

    /// Reports progress and sleeps until the next attempt. Returns false at once if the limit has passed.
    pub async fn again(&mut self, progress: String) -> bool {
        if self.is_over() {
            return false;
        }
        let now = RealClock.boot();
        if self.reported.as_ref().is_none_or(|(last, at)| *last != progress && now.since(*at) >= REPORT_EVERY) {
            (self.report)(&progress);
            self.reported = Some((progress, now));
        }
        tokio::time::sleep(POLL_EVERY).await;
        true
    }

    /// Sleeps until the next attempt. Returns the error if it is permanent or the limit has passed.
    pub async fn retry(&mut self, error: AdminError) -> Result<(), AdminError> {
        let retries = error.class() != ErrorClass::Reject && self.again(format!("retrying: {error}")).await;
        if retries { Ok(()) } else { Err(error) }
    }
}
