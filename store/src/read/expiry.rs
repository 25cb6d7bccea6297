//! Applies the TTL to rows and values at read time.
//!
//! A row expires with its newest event. A live row can hold values from older events, and each value expires by its own
//! event time. It then reads as if it had never been written: as null or as its default. Expiry is decided during the
//! read, so the result does not depend on when the events arrived.

use stoa_protocol::OnExpired;
use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{STATUS_AT, VALIDITY_AT, bytes_in_row};

use super::projector::{Patch, Projector, put_default};
use crate::layout::plan::{FeatureLocation, LayoutPlan};
use crate::layout::times::visit_times;

/// The expiry rule of a feature group at one point in time.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    /// Events before this time have expired.
    pub before: i64,
    pub on_expired: OnExpired,
    /// The partition time, at which the windows of aggregates end.
    pub time_us: i64,
}

/// The state of a response row after the TTL check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Liveness {
    Live,
    /// The row has expired and keeps its last values.
    Expired,
    /// The row has expired and its values were cleared.
    Emptied,
}

impl Expiry {
    #[inline]
    pub fn at(group: &stoa_protocol::FeatureGroup, time_us: i64) -> Self {
        let on_expired = group.ttl.map_or(OnExpired::Expire, |ttl| ttl.on_expired);
        Self { before: group.expired_before(time_us), on_expired, time_us }
    }

    /// Marks a response row if it has expired. Also clears its values, unless the feature group serves the last ones.
    #[inline]
    pub fn mark(self, row: &mut [u8]) -> Liveness {
        let event_time = i64::from_le_bytes(*row.first_chunk().expect("a row begins with it"));
        if event_time >= self.before {
            return Liveness::Live;
        }
        row[STATUS_AT] = RowStatus::Expired as u8;
        match self.on_expired {
            OnExpired::Expire => {
                row[VALIDITY_AT..].fill(0);
                Liveness::Emptied
            }
            OnExpired::ServeLast => Liveness::Expired,
        }
    }

    /// Replaces the expired values of a live response row by null or their default. `times` holds the row's per-value
    /// event times.
    pub fn hide_values(self, times: &[u8], projector: &Projector, row: &mut [u8]) {
        let hide = |value: &ExpiringValue| {
            row[value.to..value.to + value.bytes].fill(0);
            row[value.validity.0] &= !value.validity.1;
            let default = projector.patches.iter().find(|patch| patch.to == value.to);
            if let Some(Patch { ty, default: Some((_, default)), .. }) = default {
                put_default(*ty, default, &mut row[value.to..]);
                row[value.validity.0] |= value.validity.1;
            }
        };
        let mut expired = Vec::new();
        let visit = |event: Option<(i64, u64)>, run: std::ops::RangeInclusive<u16>| {
            if event.is_some_and(|(event_time, _)| event_time < self.before) {
                let first = projector.expiring.partition_point(|value| value.feature < *run.start());
                expired.extend(projector.expiring[first..].iter().take_while(|value| value.feature <= *run.end()));
            }
        };
        // Malformed times are detected elsewhere: when the row is loaded, or by its checksum.
        let _ = visit_times(times, usize::from(u16::MAX), visit);
        expired.into_iter().for_each(hide);
    }
}

/// The location, in a response row, of a value that can expire before its row does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExpiringValue {
    pub feature: u16,
    /// The offset and size of the value.
    pub to: usize,
    pub bytes: usize,
    /// The offset and mask of its validity bit.
    pub validity: (usize, u8),
}

impl ExpiringValue {
    /// `to` and `validity_at` are offsets in the response row.
    pub fn new(feature: u16, loc: &FeatureLocation, to: usize, validity_at: usize) -> Self {
        Self { feature, to, bytes: bytes_in_row(loc.ty), validity: (validity_at, loc.validity_mask) }
    }

    /// Whether rows of this plan can hold values that are older than the row.
    pub fn is_in(plan: &LayoutPlan) -> bool {
        plan.times.is_some()
    }
}
