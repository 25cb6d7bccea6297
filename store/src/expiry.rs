//! What reads do with rows and values that have had their time.
//!
//! A row expires with its newest event. While it lives, its values may be of older ones, and each of them lives as long after its
//! own: from then on it reads as if it had never been written, as a null or as its default. That is decided as the row is
//! read, so it does not depend on when its events came.

use stoa_protocol::OnExpired;
use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{STATUS_AT, VALIDITY_AT, bytes_in_row};

use crate::lane_plan::{FeaturePlace, LanePlan};
use crate::projector::{Patch, Projector, put_default};
use crate::times::visit_times;

/// How the rows of a group expire.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    /// What has an event time before this has expired.
    pub before: i64,
    pub on_expired: OnExpired,
    /// The partition time, at which windows end.
    pub time_us: i64,
}

/// What became of a row of the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Aged {
    /// It lives.
    Lives,
    /// It has expired, and shows its last values.
    Expired,
    /// It has expired, and shows nothing.
    Emptied,
}

impl Expiry {
    #[inline]
    pub fn at(group: &stoa_protocol::FeatureGroup, time_us: i64) -> Self {
        let on_expired = group.ttl.map_or(OnExpired::Expire, |ttl| ttl.on_expired);
        Self { before: group.expired_before(time_us), on_expired, time_us }
    }

    /// Marks a row of the answer if it has expired, and takes its values back where the group does not hand them over.
    #[inline]
    pub fn mark(self, row: &mut [u8]) -> Aged {
        let event_time = i64::from_le_bytes(*row.first_chunk().expect("a row begins with it"));
        if event_time >= self.before {
            return Aged::Lives;
        }
        row[STATUS_AT] = RowStatus::Expired as u8;
        match self.on_expired {
            OnExpired::Expire => {
                row[VALIDITY_AT..].fill(0);
                Aged::Emptied
            }
            OnExpired::ServeLast => Aged::Expired,
        }
    }

    /// Takes the values of a row that lives back which have expired, by what the row says of their times.
    pub fn hide_values(self, times: &[u8], projector: &Projector, row: &mut [u8]) {
        let hide = |value: &Ageing| {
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
                let first = projector.ageing.partition_point(|value| value.feature < *run.start());
                expired.extend(projector.ageing[first..].iter().take_while(|value| value.feature <= *run.end()));
            }
        };
        // What cannot be read was found out when the row was taken in, or is said by its checksum.
        let _ = visit_times(times, usize::from(u16::MAX), visit);
        expired.into_iter().for_each(hide);
    }
}

/// Where a value stands in a row of the answer that may expire before its row does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ageing {
    pub feature: u16,
    /// Its first byte, and how many it has.
    pub to: usize,
    pub bytes: usize,
    /// The byte with its validity bit, and the bit.
    pub validity: (usize, u8),
}

impl Ageing {
    /// Of a feature at a place of the lanes, whose value begins at `to`.
    pub fn new(feature: u16, place: &FeaturePlace, to: usize, validity_at: usize) -> Self {
        Self { feature, to, bytes: bytes_in_row(place.ty), validity: (validity_at, place.validity_mask) }
    }

    /// Whether rows of a plan may have values that are older than they are.
    pub fn is_in(plan: &LanePlan) -> bool {
        plan.times.is_some()
    }
}
