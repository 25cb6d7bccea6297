//! Removes objects from the catalog. Requests identify them by ID, so that a retry cannot remove a newer object with
//! the same name.

use crate::model::catalog::{FeatureGroup, OnExpired, Ttl};
use crate::wire::ids::{FeatureGroupId, MapVersion, ViewId};
use crate::wire::limits::TTL_US_MIN;

impl FeatureGroup {
    /// The TTL and late horizon that mark a dropped feature group. The TTL is the minimum plus one microsecond, which
    /// no user can define because definitions use whole seconds.
    const ENDS: (Option<Ttl>, i64) = (Some(Ttl { after_us: TTL_US_MIN + 1, on_expired: OnExpired::Expire }), 0);

    /// The definition that partitions receive when the feature group is dropped. It expires the rows, so that the
    /// normal sweep removes them.
    pub fn ended(&self) -> Self {
        let (ttl, late_horizon_us) = Self::ENDS;
        Self { ttl, late_horizon_us, schema_version: self.schema_version + 1, ..self.clone() }
    }

    /// Whether this definition came from [`Self::ended`].
    pub fn has_ended(&self) -> bool {
        (self.ttl, self.late_horizon_us) == Self::ENDS
    }
}

/// Removes an object from the catalog. The request is rejected while the object is in use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DropRequest {
    /// A version of a view.
    View(ViewId),
    /// A version of a feature group.
    Group(FeatureGroupId),
    /// A project's permission to read features of a feature group.
    Grant(GrantDrop),
}
crate::wire_enum!(DropRequest { 1 => View(x), 2 => Group(x), 3 => Grant(x) });

/// Selects all grants of one feature group to one project.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantDrop {
    /// The feature group.
    pub group: FeatureGroupId,
    /// The project that loses access.
    pub to: String,
}
crate::wire_struct!(GrantDrop { group, to });

/// Confirms that the object is no longer in the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DropAnswer {
    /// The metadata version after the change.
    pub version: MapVersion,
    /// The number of definitions that this request removed. It is 0 if an earlier attempt removed them, or if nothing
    /// was granted.
    pub dropped: u32,
}
crate::wire_struct!(DropAnswer { version, dropped });
