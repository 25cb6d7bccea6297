//! Enforces the request quotas of projects on this node. A request is admitted if its project is within the quota. A
//! large request may exceed the quota, and the following ones then wait until the excess is paid off.

use crate::context::lock;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::about::Subject;
use stoa_protocol::lookup::ROUNDS_MAX;
use stoa_protocol::quota::{Quota, QuotaUse};
use stoa_protocol::{ErrorBody, ErrorCode, FixedMap, NodeId};
use stoa_raft::metadata::ClusterMetadata;

/// After an idle period, a project may use this much time's worth of its quota at once.
const BURST: Duration = Duration::from_secs(1);
/// The same for the later rounds of chained lookups, so that those of a whole burst of first rounds fit. No first round
/// is admitted until the excess is paid off, so the rate holds even if a caller marks every read as a later round.
const LATER_ROUND_BURST: Duration = BURST.saturating_mul(ROUNDS_MAX as u32);
/// The period over which usage is reported.
const WINDOW: Duration = Duration::from_secs(5);
/// The assumed duration of a request. With `n` concurrent requests, a slot becomes free `n` times as often.
const REQUEST_DURATION: Duration = Duration::from_millis(5);
/// Rejecting a request also costs CPU time, so the retries of rejected callers are spread over up to this long.
const RETRY_STAGGER_MAX: Duration = Duration::from_millis(250);

const UNITS: [(Unit, &str); 3] = [(Unit::Requests, "requests"), (Unit::Rows, "rows"), (Unit::Bytes, "bytes")];

/// A resource with a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    Requests,
    Rows,
    Bytes,
}

fn per_second(quota: &Quota, unit: Unit) -> u64 {
    match unit {
        Unit::Requests => quota.requests_per_s.into(),
        Unit::Rows => quota.rows_per_s.into(),
        Unit::Bytes => u64::from(quota.mib_per_s) << 20,
    }
}

/// The time that a quota takes to allow `amount`, or `None` if the unit is unlimited.
fn time_of(quota: &Quota, unit: Unit, amount: u64) -> Option<Duration> {
    let nanos = (u128::from(amount) * 1_000_000_000).checked_div(per_second(quota, unit).into())?;
    Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)))
}

/// The usage of the projects that have a quota.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    projects: RwLock<FixedMap<String, Arc<Mutex<Usage>>>>,
}

impl Quotas {
    fn of(&self, project: &str) -> Arc<Mutex<Usage>> {
        let known = self.projects.read().unwrap_or_else(PoisonError::into_inner).get(project).cloned();
        known.unwrap_or_else(|| {
            let mut projects = self.projects.write().unwrap_or_else(PoisonError::into_inner);
            projects.entry(project.to_owned()).or_default().clone()
        })
    }

    pub(super) fn account(&self, (project, quota): (&str, &Quota)) -> Account {
        Account { project: project.to_owned(), quota: *quota, used: self.of(project), burst: BURST }
    }

    /// A separate account for the project's change streams. One of their responses can use seconds of quota, which must
    /// not delay reads.
    pub(super) fn of_streams(&self, account: &Account) -> Account {
        self.account((&streams_of(&account.project), &account.quota))
    }

    /// A separate account for the rows that the project logs, which must not make its reads fail.
    pub(super) fn of_logs(&self, (project, quota): (&str, &Quota)) -> Account {
        self.account((&logs_of(project), quota))
    }

    /// The usage of each project that has a quota and is visible to the caller.
    pub(crate) fn usage(&self, who: &Principal, state: &ClusterMetadata, now: BootTime) -> Vec<QuotaUse> {
        let seen = |(project, _): &(&str, &Quota)| state.catalog.may_see(who, &Subject::Project((*project).to_owned()));
        let usage = state.catalog.quotas().filter(seen).map(|(project, quota)| {
            let used = self.of(project);
            let mut used = lock(&used);
            used.rotate_window(now);
            let [requests, rows, bytes] = used.last.map(|sum| sum / WINDOW.as_secs());
            let small = |count: u64| u32::try_from(count).unwrap_or(u32::MAX);
            QuotaUse {
                project: project.to_owned(),
                quota: *quota,
                requests_per_s: small(requests),
                rows_per_s: small(rows),
                kib_per_s: small(bytes >> 10),
                at_once: used.at_once,
                refused: used.refused
                    + [streams_of, logs_of].map(|name| lock(&self.of(&name(project))).refused).iter().sum::<u64>(),
            }
        });
        usage.collect()
    }
}

/// The account name of a project's change streams. It is not a valid project name, so it cannot collide with one.
fn streams_of(project: &str) -> String {
    format!("{project} (change streams)")
}

fn logs_of(project: &str) -> String {
    format!("{project} (logs)")
}

#[derive(Debug, Default)]
struct Usage {
    at_once: u32,
    refused: u64,
    /// For each unit, the time at which the usage so far is paid off.
    paid_until: [BootTime; 3],
    /// The totals of the current window, and of the previous one.
    sums: [u64; 3],
    last: [u64; 3],
    window_start: BootTime,
    /// When the most recently rejected caller is due to retry.
    last_retry_at: BootTime,
    /// The quota that `paid_until` was computed with. A change of the quota resets `paid_until`.
    quota: Quota,
}

impl Usage {
    /// Admits a request, or returns the exhausted limit and the time until it allows another.
    fn try_admit(
        &mut self,
        quota: &Quota,
        cost: [u64; 3],
        burst: Duration,
        now: BootTime,
    ) -> Result<(), (String, Duration)> {
        if self.quota != *quota {
            (self.quota, self.paid_until) = (*quota, [now; 3]);
        }
        if quota.at_once > 0 && self.at_once >= quota.at_once {
            self.refused += 1;
            return Err((format!("{} concurrent requests", quota.at_once), REQUEST_DURATION / quota.at_once));
        }
        for (unit, name) in UNITS {
            let ahead = self.paid_until[unit as usize].since(now);
            let rate = per_second(quota, unit);
            if rate > 0 && ahead >= burst {
                self.refused += 1;
                return Err((format!("{rate} {name} per second"), ahead - burst));
            }
        }
        self.at_once += 1;
        for ((unit, _), amount) in UNITS.into_iter().zip(cost) {
            self.record(quota, unit, amount, now);
        }
        Ok(())
    }

    /// Extends `pause` so that this caller retries after those that were rejected before it.
    fn stagger_retry(&mut self, pause: Duration, now: BootTime) -> Duration {
        let pause = (self.last_retry_at.since(now) + pause).min(RETRY_STAGGER_MAX).max(pause);
        self.last_retry_at = now.plus(pause.min(RETRY_STAGGER_MAX));
        pause
    }

    fn record(&mut self, quota: &Quota, unit: Unit, amount: u64, now: BootTime) {
        self.rotate_window(now);
        self.sums[unit as usize] += amount;
        if let Some(time) = time_of(quota, unit, amount) {
            let paid_until = &mut self.paid_until[unit as usize];
            *paid_until = (*paid_until).max(now).plus(time);
        }
    }

    /// Starts a new window if the current one has ended.
    fn rotate_window(&mut self, now: BootTime) {
        let since = now.since(self.window_start);
        if since >= WINDOW {
            self.last = if since < 2 * WINDOW { self.sums } else { [0; 3] };
            (self.sums, self.window_start) = ([0; 3], now);
        }
    }
}

/// A request that counts toward its project's concurrency limit until it is dropped.
#[derive(Debug)]
pub(crate) struct Charged {
    used: Arc<Mutex<Usage>>,
    quota: Quota,
}

impl Charged {
    /// Reverses the charge for a request of this size.
    pub fn refund(self, rows: usize, bytes: usize) {
        self.refund_amounts([1, rows as u64, bytes as u64]);
    }

    /// Reverses the charge for these numbers of requests, rows and bytes.
    pub(super) fn refund_amounts(&self, amounts: [u64; 3]) {
        let used = &mut *lock(&self.used);
        for ((unit, _), amount) in UNITS.into_iter().zip(amounts) {
            let (sum, paid_until) = (&mut used.sums[unit as usize], &mut used.paid_until[unit as usize]);
            let nanos = time_of(&self.quota, unit, amount).unwrap_or_default().as_nanos() as u64;
            (*sum, *paid_until) = (sum.saturating_sub(amount), BootTime(paid_until.0.saturating_sub(nanos)));
        }
    }

    /// Charges the size of the response.
    pub(super) fn answered(&self, bytes: usize, now: BootTime) {
        lock(&self.used).record(&self.quota, Unit::Bytes, bytes as u64, now);
    }
}

impl Drop for Charged {
    fn drop(&mut self) {
        lock(&self.used).at_once -= 1;
    }
}

/// Where the requests of a project with a quota are counted.
#[derive(Debug)]
pub(crate) struct Account {
    project: String,
    quota: Quota,
    used: Arc<Mutex<Usage>>,
    burst: Duration,
}

impl Account {
    pub(super) fn for_later_rounds(self) -> Self {
        Self { burst: LATER_ROUND_BURST, ..self }
    }

    /// Charges a read or write of rows. Other requests have rates of their own, in `access/admission`.
    pub(super) fn charge(&self, rows: usize, bytes: usize, node: NodeId, now: BootTime) -> Result<Charged, ErrorBody> {
        let Self { project, quota, used, burst } = self;
        let taken = lock(used).try_admit(quota, [1, rows as u64, bytes as u64], *burst, now);
        match taken {
            Ok(()) => Ok(Charged { used: used.clone(), quota: *quota }),
            Err((what, pause)) => {
                // A later round does not wait behind the first rounds that were rejected.
                let pause = if *burst == BURST { lock(used).stagger_retry(pause, now) } else { pause };
                let message = format!("project {project} has exceeded its quota of {what} on node {node}");
                let retry_after_ms = u32::try_from(pause.as_millis()).unwrap_or(u32::MAX).max(1);
                Err(ErrorBody { retry_after_ms, ..ErrorBody::new(ErrorCode::QuotaExceeded, message) })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime(0).plus(Duration::from_secs(100) + Duration::from_millis(ms))
    }

    #[test]
    fn the_retries_of_rejected_callers_are_staggered() {
        let mut used = Usage::default();
        let mut pause = |ms, now| used.stagger_retry(Duration::from_millis(ms), at(now)).as_millis();
        assert_eq!([100, 100, 100, 900].map(|ms| pause(ms, 0)), [100, 200, 250, 900]);
        assert_eq!(pause(5, 250), 5, "the line has ended");
    }

    #[test]
    fn a_project_gets_its_rate_over_time_and_a_large_request_delays_later_ones() {
        let quota = Quota { requests_per_s: 10, rows_per_s: 100, ..Quota::default() };
        let mut used = Usage::default();
        let taken = (0..30_000).step_by(10).filter(|ms| {
            let taken = used.try_admit(&quota, [1, 1, 1], BURST, at(*ms)).is_ok();
            used.at_once = 0;
            taken
        });
        assert_eq!(taken.count(), 10 + 300, "in 30 s, after a pause");

        let mut used = Usage::default();
        used.try_admit(&quota, [1, 1_000, 1], BURST, at(0)).unwrap();
        let (what, pause) = used.try_admit(&quota, [1, 1, 1], BURST, at(1_000)).unwrap_err();
        assert_eq!((what.as_str(), pause), ("100 rows per second", Duration::from_secs(8)));
        assert!(used.try_admit(&quota, [1, 2_000, 1], BURST, at(9_001)).is_ok());
        assert!(used.try_admit(&quota, [1, 1, 1], BURST, at(9_001)).is_err());
        let wider = Quota { rows_per_s: 1_000, ..quota };
        assert!(used.try_admit(&wider, [1, 1, 1], BURST, at(9_001)).is_ok(), "another quota begins anew");
        assert_eq!(used.refused, 2);
    }

    #[test]
    fn concurrent_requests_are_limited_and_usage_is_reported_for_the_last_window() {
        let quota = Quota { at_once: 2, ..Quota::default() };
        let used: Arc<Mutex<Usage>> = Arc::default();
        let take = || {
            lock(&used).try_admit(&quota, [1, 25, 100], BURST, at(0))?;
            Ok::<Charged, (String, Duration)>(Charged { used: used.clone(), quota })
        };
        let (one, _two) = (take().unwrap(), take().unwrap());
        assert_eq!(take().unwrap_err(), ("2 concurrent requests".to_owned(), REQUEST_DURATION / 2));
        drop(one);
        take().unwrap().answered(50, at(10));
        lock(&used).rotate_window(at(5_000));
        assert_eq!(lock(&used).last, [3, 75, 350]);
        lock(&used).rotate_window(at(50_000));
        assert_eq!(lock(&used).last, [0; 3], "long ago");
    }
}
