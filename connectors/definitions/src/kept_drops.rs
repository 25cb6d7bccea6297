//! Kept drops in JSON.

use serde::Serialize;
use stoa_protocol::about::Subject;
use stoa_protocol::generation::PREVIOUS_KEPT_US;
use stoa_protocol::kept_drop::KeptDrop;
use stoa_protocol::text::timestamp;
use utoipa::ToSchema;

/// A dropped feature group or view that can be brought back.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(as = KeptDrop)]
pub struct KeptDropJson {
    /// Tells it from other drops of the name.
    id: String,
    /// `group` or `view`.
    kind: &'static str,
    /// Its full name, such as `shop/prices@1`.
    name: String,
    /// Both together.
    definition: String,
    /// The time of the drop.
    dropped: String,
    /// When it is deleted for good, unless a node needs its memory earlier.
    kept_until: String,
    /// The number of a view's named training sets.
    training_sets: u32,
}

impl From<&KeptDrop> for KeptDropJson {
    fn from(kept: &KeptDrop) -> Self {
        Self {
            id: kept.undo.id.number.to_string(),
            kind: if matches!(kept.subject, Subject::View(_)) { "view" } else { "group" },
            name: kept.name(),
            definition: kept.subject.to_string(),
            dropped: timestamp(kept.dropped_us),
            kept_until: timestamp(kept.dropped_us + PREVIOUS_KEPT_US),
            training_sets: kept.training_sets,
        }
    }
}
