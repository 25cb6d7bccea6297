//! Polling.

use std::time::Duration;

use stoa_env::{Clock, RealClock};

/// How long anything may take that has to happen at some time. A busy machine needs a tenth of it.
pub const LIMIT: Duration = Duration::from_secs(60);

/// Polls within a time limit, at most: one every 50 ms for [`LIMIT`].
const POLLS: u32 = 1_200;

/// Looks again until it succeeds; the last failure, if it has not within [`LIMIT`].
pub async fn until<T>(what: &str, look: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    until_within(what, LIMIT, look).await
}

/// [`until`] with another time limit.
pub async fn until_within<T>(
    what: &str,
    limit: Duration,
    mut look: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let start = RealClock.boot();
    loop {
        match look().await {
            Ok(found) => return Ok(found),
            Err(error) if RealClock.boot().since(start) > limit => {
                return Err(error.context(format!("{what}: not within {limit:?}")));
            }
            Err(_) => tokio::time::sleep(limit / POLLS).await,
        }
    }
}
