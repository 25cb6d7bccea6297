//! No read is staler than it reports, or staler than allowed without being flagged. A node measures staleness with its
//! own clock; this checker compares it with true time, allowing for the configured drift.
//!
//! Staleness counts from the replica's read, which happens after the client has sent the request. The read must
//! therefore see every write that was acknowledged that long, plus drift, before the request was sent.

use std::time::Duration;

use stoa_protocol::read::{OnStale, ReadLevel};
use stoa_raft::RaftTiming;

use super::lost_row::missing;
use crate::model::history::{History, SeenRead};

/// Checks a read if it is local.
pub fn check(history: &History, seen: &SeenRead) -> Option<String> {
    let ReadLevel::Local { max_staleness, on_stale } = seen.level else { return None };
    let allowed = max_staleness.filter(|_| !seen.stale);
    for claimed in [seen.age, allowed].into_iter().flatten() {
        // A bound that reaches back before the start of time requires nothing.
        let Some(time) = history.time_of(seen.sent).checked_sub(with_drift(claimed)) else { continue };
        let winner = history.winner(seen.key, history.moment_at(time), |_| true);
        if let Some(message) = winner.and_then(|winner| missing(history, seen, winner)) {
            return Some(format!("at most {claimed:?} behind, it says, {:?}: {message}", seen.level));
        }
    }
    let problem = match (seen.stale, max_staleness) {
        (true, _) if on_stale == OnStale::Refuse => "marked as stale, and should have been refused",
        (true, Some(max)) if seen.age.is_some_and(|age| age <= max) => "marked as stale, and young enough",
        (false, Some(_)) if seen.age.is_none() => "not marked, and of no known age",
        _ => return None,
    };
    Some(format!("key {}: {problem}: {:?}, age {:?}", seen.key, seen.level, seen.age))
}

/// The longest true time that the slowest allowed clock could measure as `claimed`, plus one microsecond for rounding.
fn with_drift(claimed: Duration) -> Duration {
    let slowest_ppm = 1_000_000 - u128::from(RaftTiming::default().clock_drift_ppm);
    let true_ns = claimed.as_nanos() * 1_000_000 / slowest_ppm;
    Duration::from_nanos(u64::try_from(true_ns).unwrap_or(u64::MAX)) + Duration::from_micros(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::history::{ConflictRule, RequiredWrites, WriteEffect};
    use crate::model::rows::{Features, Operation};

    const FULL_ROW: Operation = Operation::Update(Features::ALL);

    const MS: Duration = Duration::from_millis(1);

    fn nothing(sent: u64, level: ReadLevel, age: Option<Duration>, stale: bool) -> SeenRead {
        SeenRead { client: 1, key: 1, sent, required: RequiredWrites::Any, level, age, stale, row: None }
    }

    fn at_most(max: Duration, on_stale: OnStale) -> ReadLevel {
        ReadLevel::Local { max_staleness: Some(max), on_stale }
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn a_read_sees_writes_older_than_its_reported_or_allowed_staleness() {
        let mut history = History::new(ConflictRule::Newest);
        let number = history.send(0, 1, 10, FULL_ROW);
        history.acknowledge(number, WriteEffect::Applied);
        tokio::time::sleep(MS * 100).await;
        let sent = history.tick();
        let violates = |level, age| check(&history, &nothing(sent, level, age, false)).is_some();
        assert!(!violates(ReadLevel::default(), None), "nothing was claimed");
        assert!(!violates(ReadLevel::default(), Some(MS * 100)));
        assert!(!violates(ReadLevel::default(), Some(MS * 99)), "a clock may be slow by as much");
        assert!(violates(ReadLevel::default(), Some(MS * 98)));
        assert!(violates(at_most(MS * 50, OnStale::Serve), Some(MS * 200)), "allowed was less than that");
        assert!(!violates(at_most(MS * 200, OnStale::Serve), Some(MS * 200)));
    }

    #[tokio::test(flavor = "current_thread", start_paused = true)]
    async fn wrong_stale_flags_are_reported() {
        let mut history = History::new(ConflictRule::Newest);
        let sent = history.tick();
        let violates = |level, age, stale| check(&history, &nothing(sent, level, age, stale)).is_some();
        let serve = at_most(MS, OnStale::Serve);
        assert!(!violates(serve, Some(MS * 2), true) && !violates(serve, None, true));
        assert!(violates(serve, Some(MS), true), "young enough, and marked");
        assert!(violates(serve, None, false), "nobody knows, and it is not marked");
        assert!(violates(at_most(MS, OnStale::Refuse), Some(MS * 2), true), "marked, and not refused");
        assert!(!violates(ReadLevel::default(), Some(MS * 2), true), "its replica lags");
    }
}
