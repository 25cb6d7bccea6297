//! Finishes erasures in a partition, some time after their keys were listed.
//!
//! A cutoff identifies most erased values. It misses an event that was stored before the erasure but dated after it,
//! and aggregates know times only to their hop. A row does not say when it arrived, so the partition's log decides
//! whether such a value is older than the erasure. Where the log no longer reaches, the value counts as erased.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::BootTime;
use stoa_protocol::aggregate::{Layout, State};
use stoa_protocol::erasure::{ALL_ERASURES, Erasure, KeyHash, Salt};
use stoa_protocol::erasure_work::{RowScan, ScannedRows, UNAPPLIED_MAX};
use stoa_protocol::limits::EVENT_FUTURE_US_MAX;
use stoa_protocol::stored_rows::{Cell, StoredRow};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, LogIndex, MapVersion, PartitionId};
use stoa_raft::ChangeScan;

use super::Eraser;
use super::logged_writes::{KeyWrites, LoggedWrites};
use super::rows::{Examiner, Found, Scanned};
use crate::access::known_group;
use crate::context::lock;
use crate::replicas::HostedReplica;

/// How long the summary of a log waits for the next page of its scan.
const SUMMARY_UNUSED_MAX: Duration = Duration::from_secs(30);

/// The summaries of recent scans, each with the time of its last use.
pub(super) type LogSummaries = BTreeMap<SummaryId, (BootTime, LoggedWrites)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SummaryId {
    partition: PartitionId,
    group: FeatureGroupId,
    salt: Salt,
    /// A recovery can replace the log.
    restart: MapVersion,
}

/// A row of an erased key that has events after the cutoff.
struct Suspect {
    hash: KeyHash,
    erasure: Erasure,
    /// The event times that a write from before the erasure can have had, and that no later write explains.
    ahead_us: BTreeSet<i64>,
    /// The newest event that the log shows to have arrived before the erasure.
    early_us: Option<i64>,
    /// Whether its aggregates have events in the hop of the cutoff.
    shares_hop: bool,
    /// Whether the log shows that its aggregates have no event up to the cutoff.
    is_clear: bool,
}

type Suspects = BTreeMap<Vec<u8>, Suspect>;

impl Eraser {
    pub(crate) async fn scan_erased_rows(
        &self,
        request: (Principal, RowScan),
        timeout: Duration,
    ) -> Result<ScannedRows, ErrorBody> {
        self.scan_page(request, timeout, timeout / 4).await
    }

    /// If reading the log takes longer than `log_time_max`, the response asks for the same page again.
    pub(crate) async fn scan_page(
        &self,
        (who, scan): (Principal, RowScan),
        timeout: Duration,
        log_time_max: Duration,
    ) -> Result<ScannedRows, ErrorBody> {
        let (deadline, log_deadline) = (self.ctx.now().plus(timeout), self.ctx.now().plus(log_time_max));
        self.ctx.wait_version(scan.version, timeout / 2).await?;
        let state = self.ctx.state();
        if let Some(dropped) = state.catalog.kept_group(scan.group) {
            return Box::pin(self.scan_kept_group((&who, &scan), (&state, dropped), deadline)).await;
        }
        let group = known_group(&state, scan.group)?;
        state.catalog.may_define(&who, &group.project)?;
        if scan.unapplied_us.len() > UNAPPLIED_MAX {
            return Err(ErrorBody::new(ErrorCode::TooLarge, format!("a scan can name up to {UNAPPLIED_MAX} erasures")));
        }
        let (hosted, is_primary) =
            (self.table.hosted_leader(scan.partition)?, state.catalog.is_primary(&group.project));
        let examiner = Arc::new(Examiner::new(state.erasures.list(scan.salt)?, group, ALL_ERASURES)?);
        // A mirror of aggregates logs whole rows, which explain nothing. Its source decides.
        let is_checked = group.event_time.is_some() && (is_primary || !group.has_aggregates());
        // Nor does the log of a mirror explain the rows that it began with.
        let has_source = !is_primary && !state.catalog.is_fenced(group.id);
        let unapplied = Arc::new(BTreeSet::from_iter(scan.unapplied_us.into_iter().filter(|_| is_checked)));
        self.clock.check_time(&hosted)?;
        self.access.audit_bulk(&who, "erase rows", &group.project).await?;
        self.writes.settle_writes(&hosted, deadline).await?;

        let mut response = ScannedRows::default();
        // All generations of a feature group order their keys alike, so the others are scanned as far as the named one.
        for id in Vec::from_iter([group].into_iter().chain(state.catalog.other_generations(group.id)).map(|of| of.id)) {
            let mut from = Some(scan.from);
            while let Some(first) = from {
                let new_summary = |begin| LoggedWrites::new(examiner.clone(), unapplied.clone(), begin);
                let (examiner, unapplied) = (examiner.clone(), unapplied.clone());
                let examine = move |row: Scanned<'_>| {
                    let (hash, erasure) = examiner.erasure_of(row.key)?;
                    let suspect = unapplied.contains(&erasure.erased_us).then(|| Suspect::of(&row, hash, erasure));
                    let found = (examiner.examine_row(&row), suspect.flatten().map(|of| (row.key.to_vec(), of)));
                    (found.0.is_some() || found.1.is_some()).then_some(found)
                };
                let (rows, rest) = self.find(&hosted, id, first, examine).await?;
                let (found, suspects): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
                let mut found = Vec::from_iter(found.into_iter().flatten());
                let mut suspects = Suspects::from_iter(suspects.into_iter().flatten());
                let summary =
                    SummaryId { partition: scan.partition, group: id, salt: scan.salt, restart: state.last_restart() };
                if !self.read_log(&hosted, summary, new_summary, &mut suspects, log_deadline).await {
                    response.next = Some(scan.from);
                    return Ok(response);
                }
                suspects.values_mut().filter(|_| has_source).for_each(|suspect| suspect.ahead_us.clear());
                response.later.extend(suspects.values().filter_map(Suspect::later_cutoff));
                found.iter().for_each(|row| _ = suspects.remove(&row.key));
                suspects.retain(|_, of| of.shares_hop && !of.is_clear);
                if !suspects.is_empty() && !scan.is_dry_run {
                    tracing::warn!(
                        partition = %scan.partition,
                        group = group.full_name(),
                        keys = suspects.len(),
                        erased_us = suspects.values().map(|of| of.erasure.erased_us).min(),
                        "clearing aggregates that may have events from both before and after the erasure of their keys"
                    );
                }
                for (key, of) in suspects {
                    let until_us = of.erasure.until_us;
                    found.push(Found { key, hash: of.hash, until_us, event_us: until_us, is_row: true });
                }
                if !scan.is_dry_run && !found.is_empty() {
                    let (partition, rows) = (scan.partition, found.len());
                    tracing::info!(%partition, group = group.full_name(), rows, "finishing an erasure");
                    self.delete_found(&hosted, id, &found, deadline).await?;
                }
                response.rows += found.len() as u64;
                if id == group.id {
                    response.next = rest;
                }
                from = rest.filter(|rest| response.next.is_none_or(|next| *rest < next));
            }
        }
        if !scan.is_dry_run {
            self.confirm_deletes(&hosted, &state, group, scan.salt).await?;
        }
        Ok(response)
    }

    /// Tells the suspects what the log says about them. Returns false if it could not be read by `until`, in which case
    /// the next call continues.
    async fn read_log(
        &self,
        hosted: &HostedReplica,
        id: SummaryId,
        new: impl FnOnce(LogIndex) -> LoggedWrites,
        suspects: &mut Suspects,
        until: BootTime,
    ) -> bool {
        let Some(group) = hosted.view.definition(id.group).filter(|_| !suspects.is_empty()) else { return true };
        let (replica, end) = (&hosted.replica, hosted.view.reader().applied());
        let known = lock(&self.log_summaries).remove(&id).map(|(_, log)| log);
        let known = known.filter(|log| suspects.iter().all(|(key, suspect)| log.covers(key, suspect.erasure)));
        let (mut log, mut is_late) = (known.unwrap_or_else(|| new(replica.changes_begin())), false);
        while log.through < end && !is_late {
            let after = log.through;
            let read = || log.add(replica.changes(&group, after, &mut ChangeScan::default()), replica.changes_begin());
            let ((), cost) = self.ctx.background().measure(read);
            if log.through == after {
                break;
            }
            self.ctx.background().pay_cpu(cost).await;
            is_late = log.through < end && self.ctx.now() >= until;
        }
        for (key, suspect) in suspects.iter_mut() {
            let KeyWrites { early_us, later_us, is_clear } = log.of(key);
            suspect.ahead_us.retain(|us| !later_us.contains(us));
            (suspect.early_us, suspect.is_clear) = (early_us, is_clear);
        }
        lock(&self.log_summaries).insert(id, (self.ctx.now(), log));
        !is_late
    }

    /// Summaries hold erased keys, so they must not stay for long after their scan.
    pub(super) fn drop_unused_log_summaries(&self) {
        lock(&self.log_summaries).retain(|_, (used_at, _)| self.ctx.now().since(*used_at) < SUMMARY_UNUSED_MAX);
    }
}

impl Suspect {
    fn of(row: &Scanned<'_>, hash: KeyHash, erasure: Erasure) -> Option<Self> {
        if row.event_us <= erasure.until_us {
            return None;
        }
        let stored = row.stored.and_then(|(bytes, layout)| StoredRow::decode(bytes, layout).ok());
        let values = stored.iter().flat_map(|row| &row.values).filter(|value| value.cell != Cell::Unset);
        let times = values.filter_map(|value| Some(value.event?.0)).chain([row.event_us]);
        let latest_us = erasure.erased_us.saturating_add(EVENT_FUTURE_US_MAX);
        Some(Self {
            hash,
            erasure,
            ahead_us: times.filter(|us| erasure.until_us < *us && *us <= latest_us).collect(),
            early_us: None,
            shares_hop: stored.as_ref().is_some_and(|stored| shares_hop(row.group, stored, erasure.until_us)),
            is_clear: false,
        })
    }

    fn later_cutoff(&self) -> Option<(KeyHash, Erasure)> {
        let until_us = self.ahead_us.last().copied().max(self.early_us)?;
        Some((self.hash, Erasure { until_us, ..self.erasure }))
    }
}

fn shares_hop(group: &FeatureGroup, row: &StoredRow<'_>, cutoff_us: i64) -> bool {
    let (Ok(Some(layout)), Some(Cell::Value(bytes))) =
        (Layout::new(&group.features), row.values.last().map(|value| &value.cell))
    else {
        return false;
    };
    let mut state = State::new(&layout);
    state.load(bytes.len(), |to| to.copy_from_slice(bytes)) && !state.starts_after(cutoff_us)
}
