//! How aggregates are represented in a feature group's list of features.

use super::{Aggregate, EventId, Function, Options};
use crate::model::catalog::{Definition, FeatureGroup};
use crate::model::feature::Feature;
use crate::values::types::FeatureType;
use crate::wire::codec::{Reader, get_list};

/// The name of the hidden last feature of a group with aggregates. No user can give a feature this name.
///
/// In the definition, its default holds the encoded aggregates. In a row, it holds the key's
/// [`State`](crate::aggregate::State). In a batch, it holds each event's [`Origin`](crate::aggregate::Origin).
pub const STATE_FEATURE: &str = "_aggregates";

/// The last feature of a group. The features before it must end with one for each aggregate, of its result type.
pub fn state_feature(aggregates: &[Aggregate]) -> Feature {
    Options::default().state_feature(aggregates)
}

pub(super) fn encoded(features: &[Feature]) -> Option<&[u8]> {
    features.last().filter(|last| last.is_aggregate_state())?.default.as_deref()
}

/// The aggregates among a group's features, from position [`writable_count`] on. Empty if they are malformed.
pub fn aggregates_of(features: &[Feature]) -> Vec<Aggregate> {
    encoded(features).and_then(|bytes| get_list(&mut Reader::new(bytes), "aggregates").ok()).unwrap_or_default()
}

/// The number of leading features that writers supply. Without aggregates, that is all of them.
pub fn writable_count(features: &[Feature]) -> usize {
    match encoded(features).and_then(<[u8]>::first_chunk) {
        Some(count) => (features.len() - 1).saturating_sub(u32::from_le_bytes(*count) as usize),
        None => features.len(),
    }
}

impl Feature {
    /// Whether it is the hidden [`STATE_FEATURE`].
    pub fn is_aggregate_state(&self) -> bool {
        self.default.is_some() && self.name == STATE_FEATURE
    }
}

impl Definition {
    /// Whether it is a feature group with aggregates.
    pub fn has_aggregates(&self) -> bool {
        matches!(self, Self::Group(group) if group.features.iter().any(Feature::is_aggregate_state))
    }
}

impl FeatureGroup {
    /// Whether its rows are events that are aggregated.
    pub fn has_aggregates(&self) -> bool {
        encoded(&self.features).is_some()
    }

    /// The fields that identify its events, if it ignores duplicates.
    pub fn event_id(&self) -> Option<EventId> {
        Options::of(&self.features).event_id
    }

    /// Whether it ignores duplicate events.
    pub fn has_event_id(&self) -> bool {
        self.event_id().is_some()
    }

    /// Whether an aggregate covers all events of a key. Its rows then never expire.
    pub fn has_lifetime_aggregates(&self) -> bool {
        aggregates_of(&self.features).iter().any(Aggregate::is_lifetime)
    }

    /// Whether reads need the partition time, for a TTL or for windows.
    pub fn depends_on_time(&self) -> bool {
        self.ttl.is_some() || self.has_aggregates()
    }

    /// Its aggregates, with their positions among the features.
    pub fn aggregates(&self) -> impl Iterator<Item = (u16, Aggregate)> + use<> {
        (writable_count(&self.features) as u16..).zip(aggregates_of(&self.features))
    }

    /// The [live features](Self::live_features) that are not aggregates.
    pub fn writable_features(&self) -> impl Iterator<Item = (u16, &Feature)> {
        let count = writable_count(&self.features);
        self.live_features().take_while(move |(at, _)| usize::from(*at) < count)
    }

    /// The positions of the features that [`LAST_STRING_BYTES_MAX`](super::LAST_STRING_BYTES_MAX) applies to.
    pub fn limited_strings(&self) -> Vec<u16> {
        let kept =
            self.aggregates().filter_map(|(_, one)| one.of.filter(|_| matches!(one.function, Function::Last(_))));
        kept.filter(|at| self.features.get(usize::from(*at)).is_some_and(|of| of.ty == FeatureType::String)).collect()
    }
}
