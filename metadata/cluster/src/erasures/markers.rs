//! Which erasures a member of a federation has deleted the rows of.
//!
//! A recovery or a restore drops the member's records, so its home sends every pending erasure again. The partitions'
//! logs are gone too, and a scan would take new rows for erased ones that were dated ahead. A *marker* in the erasure
//! list prevents that. It has the form of an [exclusion](stoa_protocol::erasure::Salt::exclusion) whose name no entity
//! can have, so it is copied with the cutoffs that it declares final.

use stoa_catalog::ErasureRecord;
use stoa_protocol::erasure::{Erasure, ErasureChange};
use stoa_protocol::erasure_status::{ErasureId, ErasureStep};
use stoa_protocol::limits::EVENT_FUTURE_US_MAX;
use stoa_protocol::versions::RECOVERY_VERSION;

use super::LOG_PROBLEM;
use crate::ClusterMetadata;

/// How long after its home a caller may begin an erasure in a member.
const CALLER_US_MAX: i64 = 24 * 3_600 * 1_000_000;

impl ClusterMetadata {
    /// The marker to add before a step, if that step declares a requested erasure's rows deleted in a member.
    pub fn new_erasure_marker(&self, id: ErasureId, step: &ErasureStep) -> Option<ErasureChange> {
        let record = self.erasure_log.get(id).filter(|_| self.cluster_version >= RECOVERY_VERSION)?;
        let ErasureRecord { list, request, progress } = record.as_ref();
        let is_done = *step == ErasureStep::RowsDeleted || *step == ErasureStep::Scanned(progress.ticket);
        let may_lack_keys = request.problems.iter().any(|problem| !problem.starts_with(LOG_PROBLEM));
        if !is_done || request.entity.is_empty() || may_lack_keys || self.has_erasure_marker(record) {
            return None;
        }
        // The period must include the home's time, which is by another clock.
        let times_us =
            request.erased_us.saturating_sub(CALLER_US_MAX)..=request.erased_us.saturating_add(EVENT_FUTURE_US_MAX);
        let marker = list.salt.exclusion(&self.marker_name(id)?, times_us.clone());
        // Only 32 bits tell names apart, and the marker must not exempt an entity.
        let collides = self.catalog.entities().any(|of| list.salt.exclusion(&of.name, times_us.clone()) == marker);
        (!collides).then(|| ErasureChange { list: list.clone(), erased: vec![marker], lifted: Vec::new() })
    }

    /// Whether this cluster has deleted the rows of an erasure before. The list of that time may have another salt.
    pub fn has_erasure_marker(&self, ErasureRecord { list, request, .. }: &ErasureRecord) -> bool {
        let Some(name) = self.marker_name(request.id) else { return false };
        let erasure = Erasure { erased_us: request.erased_us, until_us: request.erased_us, lifted: false };
        self.erasures.lists().any(|of| of.id().scope == list.scope && of.is_excluded(&name, erasure))
    }

    /// It names the member, because lists are also copied between clusters.
    fn marker_name(&self, id: ErasureId) -> Option<String> {
        let member = self.catalog.federation().filter(|federation| !federation.is_home())?;
        Some(format!("{} {id}", member.name))
    }
}
