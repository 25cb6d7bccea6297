//! Makes clients wait after a full restart or a recovery, until the cluster has been compared with its external record.
//!
//! The node's rows and permissions may be from a volume snapshot until then. Each node limits the wait by itself, so
//! that neither unreachable storage nor a missing metadata leader keeps it from serving.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stoa_catalog::Principal;
use stoa_env::{BootTime, PeerIdentity};
use stoa_protocol::added_operations::AnyKind;
use stoa_protocol::health::{Cause, Fault};
use stoa_protocol::message::{Caller, Kind};
use stoa_protocol::operations::Permission;
use stoa_protocol::versions::RECOVERY_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion, Reader, Wire};
use stoa_raft::metadata::ClusterMetadata;

use super::ExternalRecord;
use crate::context::lock;
use crate::metadata::Metadata;
use crate::replicas::HostedReplica;

/// How long a node waits for a report of the leader, which gives up on the storage sooner.
const REPORT_WAIT_MAX: Duration = ExternalRecord::STORAGE_WAIT_MAX.saturating_mul(2);
/// How long a node then waits for its replicas to apply the deletes of the comparison.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long one request waits before it is refused.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(10);
const RETRY_AFTER_MS: u32 = 100;

const REASON: &str = "it waits for the comparison with the external record of revocations and erasures";

#[derive(Default)]
pub(super) struct ComparisonWait {
    /// One more than the last map version at which there was nothing to wait for. Requests check only this.
    admits_below: AtomicU64,
    restart: Mutex<Option<Restart>>,
}

/// The last restart that this node knows of.
struct Restart {
    version: MapVersion,
    /// Whether it began after this process did.
    is_new: bool,
    /// The destinations at that time. One that is added later makes no client wait.
    locations: Vec<String>,
    seen_at: BootTime,
    /// When this node could first have served rows.
    ready_at: Option<BootTime>,
    /// When this node saw that the comparison was over.
    compared_at: Option<BootTime>,
    /// Whether this node has served clients since.
    has_admitted: bool,
}

/// A read that was admitted while the timeline was unconfirmed. The node's copy of the metadata may have been too old to
/// name the record's destination.
pub(crate) struct EarlyRead {
    restart: MapVersion,
}

impl Metadata {
    /// Whether clients must wait.
    #[inline]
    pub(crate) fn awaits_comparison(&self) -> bool {
        self.record.wait.admits_below.load(Ordering::Acquire) <= self.ctx.map_version().0 && self.check_comparison()
    }

    pub(crate) fn comparison_fault(&self) -> Option<Fault> {
        self.awaits_comparison().then(|| Fault::new(Cause::MetadataStale, REASON))
    }

    /// The error for a client that must wait.
    pub(crate) fn comparison_pending(&self) -> ErrorBody {
        let message = format!("node {} does not serve clients yet: {REASON}", self.ctx.info.id);
        ErrorBody { retry_after_ms: RETRY_AFTER_MS, ..ErrorBody::new(ErrorCode::NotReady, message) }
    }

    /// Waits briefly for the comparison, unless the request is one of a node itself, or only observes or recovers the
    /// cluster. The administrator waits too, because its certificate may have been revoked.
    pub(crate) async fn await_comparison(
        &self,
        from: &PeerIdentity,
        kind: AnyKind,
        body: &[u8],
        timeout: Duration,
    ) -> Result<(), ErrorBody> {
        let observes = matches!(kind.right(), Permission::Nothing | Permission::Look) && kind != Kind::Sync;
        if observes || kind.right() == Permission::BeNode || kind == Kind::Recover {
            return Ok(());
        }
        let caller = Caller::get(&mut Reader::new(body))?;
        match self.access.gate.who(from, &caller, &self.ctx.state().catalog) {
            Ok(Principal::Node) => return Ok(()),
            Ok(who) if who.is_administrator() && self.lacks_quorum() => return Ok(()),
            _ => {}
        }
        let _permit = self.ctx.requests.reserve_catalog_wait().map_err(|_| self.comparison_pending())?;
        let deadline = self.ctx.now().plus(REQUEST_WAIT_MAX.min(timeout / 2));
        while self.awaits_comparison() {
            if self.ctx.now() >= deadline {
                return Err(self.comparison_pending());
            }
            stoa_env::sleep(POLL).await;
        }
        Ok(())
    }

    /// Returns what [`Self::check_early_read`] needs, if this request is an early read of a client.
    #[inline]
    pub(crate) fn early_read(&self, from: &PeerIdentity, kind: AnyKind, body: &[u8]) -> Option<EarlyRead> {
        if kind.right() != Permission::Read || !self.is_unconfirmed() {
            return None;
        }
        let (caller, state) = (Caller::get(&mut Reader::new(body)).ok()?, self.ctx.state());
        let is_node = matches!(self.access.gate.who(from, &caller, &state.catalog), Ok(Principal::Node));
        (!is_node).then(|| EarlyRead { restart: state.last_restart() })
    }

    /// Withholds the response if the node has learned meanwhile that the read should have waited.
    pub(crate) fn check_early_read(&self, read: &EarlyRead) -> Result<(), ErrorBody> {
        let state = self.ctx.state();
        let has_missed_comparison = state.last_restart() != read.restart && !self.record.locations(&state).is_empty();
        if has_missed_comparison || self.awaits_comparison() { Err(self.comparison_pending()) } else { Ok(()) }
    }

    /// Begins to use the record.
    pub(super) fn begin_comparison_wait(&self, configured: Option<String>) {
        {
            let _no_check = lock(&self.record.wait.restart);
            self.record.configured.get_or_init(|| configured);
            self.record.wait.admits_below.store(0, Ordering::Release);
        }
        self.check_comparison();
    }

    /// Whether too few nodes have started. No row can be read then, and the administrator may need the definitions.
    fn lacks_quorum(&self) -> bool {
        let is_stuck = |of: &Restart| of.ready_at.is_none() && self.ctx.now().since(of.seen_at) > REPORT_WAIT_MAX;
        lock(&self.record.wait.restart).as_ref().is_some_and(is_stuck)
    }

    #[cold]
    fn check_comparison(&self) -> bool {
        let mut last = lock(&self.record.wait.restart);
        if self.record.configured.get().is_none() {
            self.record.wait.admits_below.store(u64::MAX, Ordering::Release);
            return false;
        }
        // In this order, because a timeline can be confirmed by replacing the one in the metadata.
        let (is_unconfirmed, state, now) = (self.is_unconfirmed(), self.ctx.state(), self.ctx.now());
        let (version, is_new) = (state.last_restart(), last.is_some());
        last.take_if(|restart| restart.version != version);
        let restart = last.get_or_insert_with(|| {
            let locations = self.expected_locations(&state);
            Restart { version, is_new, locations, seen_at: now, ready_at: None, compared_at: None, has_admitted: false }
        });
        if is_unconfirmed {
            // The copy on disk may have been older than the log.
            restart.locations = self.expected_locations(&state);
        }
        let wait_max = |location: &String| match state.record_destination(location) {
            _ if state.cluster_version < RECOVERY_VERSION => None,
            // The cluster kept running. Its first comparison can follow an upgrade or a new setting.
            _ if restart.has_admitted && !restart.is_new => None,
            _ if is_unconfirmed => Some(REPORT_WAIT_MAX),
            // In a rolling restart, the setting may be new.
            None => restart.is_new.then_some(REPORT_WAIT_MAX),
            Some(known) if known.restart != version => Some(REPORT_WAIT_MAX),
            Some(known) => known.is_reapplying.then_some(ExternalRecord::REAPPLY_WAIT_MAX),
        };
        if !is_unconfirmed || !self.table.hosted_where(|hosted| hosted.replica.is_caught_up()).is_empty() {
            restart.ready_at.get_or_insert(now);
        }
        let waited = restart.ready_at.map_or(Duration::ZERO, |at| now.since(at));
        if restart.locations.iter().filter_map(wait_max).any(|wait_max| waited < wait_max) {
            return true;
        }
        if restart.is_new && !restart.has_admitted && !restart.locations.is_empty() {
            let compared_at = *restart.compared_at.get_or_insert(now);
            if now.since(compared_at) < REPLICA_WAIT_MAX && self.has_replica_behind(compared_at) {
                return true;
            }
        }
        restart.has_admitted |= !is_unconfirmed;
        self.record.wait.admits_below.store(state.map.version.0 + 1, Ordering::Release);
        false
    }

    /// Whether a replica may lack writes from before `time`. Those that do ask their leaders for the commit index.
    fn has_replica_behind(&self, time: BootTime) -> bool {
        let is_behind = |hosted: &HostedReplica| hosted.freshness.reached(hosted.view.reader().applied()) < Some(time);
        let behind = self.table.hosted_where(is_behind);
        behind.iter().for_each(|hosted| hosted.freshness.record_read(self.ctx.now()));
        !behind.is_empty()
    }

    /// The destinations that may have a record: all but those of backups that the nodes have never reached.
    fn expected_locations(&self, state: &ClusterMetadata) -> Vec<String> {
        let configured = self.record.configured();
        let mut locations = state.record_locations(configured);
        locations.retain(|location| {
            Some(location.as_str()) == configured || state.record_destination(location).is_none_or(|of| of.was_written)
        });
        locations
    }
}
