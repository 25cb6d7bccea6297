//! Polling for conditions.

use std::time::Duration;

use stoa_env::{Clock, RealClock};

/// The time limit for anything that must happen eventually. A busy machine needs about a tenth of it.
pub const LIMIT: Duration = Duration::from_secs(60);

/// The maximum number of polls within a time limit. For [`LIMIT`], that is one every 50 ms.
const POLLS: u32 = 1_200;

/// Repeats `check` until it succeeds. After [`LIMIT`], returns its last error.
pub async fn until<T>(what: &str, check: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    until_within(what, LIMIT, check).await
}

/// [`until`] with another time limit.
pub async fn until_within<T>(
    what: &str,
    limit: Duration,
    mut check: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let start = RealClock.boot();
    loop {
        match check().await {
            Ok(found) => return Ok(found),
            Err(error) if RealClock.boot().since(start) > limit => {
                return Err(error.context(format!("{what}: not within {limit:?}")));
            }
            Err(_) => tokio::time::sleep(limit / POLLS).await,
        }
    }
}
