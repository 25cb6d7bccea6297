//! The parts of a definition that [`Aggregate`] cannot hold. They follow the aggregates in the state feature.

use super::schema::encoded;
use super::{Aggregate, EVENT_ID_COLUMNS_MAX, EVENT_IDS_MAX, Function, LIFETIME, SECOND_US, WINDOW_US_MIN};
use crate::model::feature::Feature;
use crate::values::types::FeatureType as T;
use crate::wire::codec::{DecodeError, Reader, Wire, get_list};
use crate::wire::limits::TTL_US_MAX;

/// The options of a feature group with aggregates, from cluster version 17.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Options {
    /// The fields that identify an event within its key.
    pub event_id: Option<EventId>,
    /// The variants of aggregates, sorted by aggregate number.
    pub variants: Vec<(u16, Variant)>,
}
crate::wire_struct!(Options { event_id, variants: list });

/// Changes what a [`Function`] computes, but not its input or result type.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Variant {
    /// Of `Mean`: the sample standard deviation.
    Stddev,
    /// Of `Last`: up to this many distinct values of the list, by descending frequency and then in the list's order.
    MostFrequent(u16),
    /// Of `Last`: all lists with this label hold the same events in the same order.
    Aligned(String),
}
crate::wire_enum!(Variant { 1 => Stddev, 2 => MostFrequent(limit), 3 => Aligned(label) });

/// The fields that identify an event, and how many IDs a key remembers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventId {
    /// The positions of the fields among the features.
    pub columns: Vec<u16>,
    /// The age of an event at which its ID may be forgotten, or [`LIFETIME`].
    pub horizon_us: i64,
    /// A key remembers the IDs of at most this many of its newest events.
    pub limit: u16,
}
crate::wire_struct!(EventId { columns: list, horizon_us, limit });

impl Options {
    /// The options among a group's features. Empty if they are malformed.
    pub fn of(features: &[Feature]) -> Self {
        trailer(features).and_then(|bytes| Self::from_bytes(bytes).ok()).unwrap_or_default()
    }

    /// Like [`state_feature`](super::state_feature), with these options.
    pub fn state_feature(&self, aggregates: &[Aggregate]) -> Feature {
        let mut encoded = Vec::new();
        crate::wire::codec::put_list(aggregates, &mut encoded);
        if *self != Self::default() || aggregates.iter().any(Aggregate::is_lifetime) {
            self.put(&mut encoded);
        }
        Feature { default: Some(encoded), ..Feature::new(super::STATE_FEATURE, T::Binary) }
    }

    /// The variant of an aggregate. Aggregates are numbered from 0.
    pub fn variant(&self, aggregate: usize) -> Option<&Variant> {
        self.variants.iter().find(|(number, _)| usize::from(*number) == aggregate).map(|(_, variant)| variant)
    }

    /// The aggregates that are aligned with one, including itself. Empty if it is not aligned.
    pub fn aligned_with(&self, aggregate: usize) -> Vec<usize> {
        let own = self.variant(aggregate).filter(|variant| matches!(variant, Variant::Aligned(_)));
        self.variants.iter().filter(|(_, other)| Some(other) == own).map(|(number, _)| (*number).into()).collect()
    }

    /// The shortest TTL that keeps all windows and IDs. `None` if rows must not expire.
    pub fn ttl_us_min(&self, aggregates: &[Aggregate]) -> Option<i64> {
        let horizon_us = self.event_id.iter().map(|id| id.horizon_us);
        aggregates.iter().map(Aggregate::span_us).chain(horizon_us).max().filter(|us| *us < i64::MAX)
    }

    pub(crate) fn check(&self, aggregates: &[Aggregate], fields: &[Feature]) -> Result<(), DecodeError> {
        let malformed = || DecodeError::invalid("a variant", "malformed", "at most one that fits each aggregate");
        if !self.variants.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(malformed());
        }
        for (number, variant) in &self.variants {
            let own = aggregates.get(usize::from(*number)).ok_or_else(malformed)?;
            match (variant, own.function) {
                (Variant::Stddev, Function::Mean) => {}
                (Variant::MostFrequent(limit), Function::Last(among)) => {
                    if !(1..=among).contains(limit) {
                        return Err(DecodeError::invalid("`limit`", limit, format!("1 to `among` ({among})")));
                    }
                }
                (Variant::Aligned(label), Function::Last(_)) => {
                    crate::wire::codec::check_name("`align`", label)?;
                    let all = self.aligned_with((*number).into());
                    if all.len() < 2 || *own != (Aggregate { of: own.of, ..aggregates[all[0]].clone() }) {
                        let expected = "a label of two or more lists with the same window, hop, limit and filter";
                        return Err(DecodeError::invalid("`align`", label, expected));
                    }
                }
                _ => return Err(malformed()),
            }
        }
        self.event_id.iter().try_for_each(|id| id.check(aggregates, fields))
    }
}

impl Function {
    /// The `function`, `limit` and `among` that define it with a variant.
    pub fn written_as(self, variant: Option<&Variant>) -> (&'static str, Option<u16>, Option<u16>) {
        match variant {
            Some(Variant::Stddev) => ("stddev", None, None),
            Some(Variant::MostFrequent(limit)) => ("most_frequent", Some(*limit), self.n()),
            Some(Variant::Aligned(_)) | None => (self.name(), self.n(), None),
        }
    }
}

impl EventId {
    /// Why an event without an ID is invalid.
    pub const MISSING: &str = "an event ID cannot be null or missing";

    /// With the default limit, and a horizon that covers all windows.
    pub fn new(columns: Vec<u16>, aggregates: &[Aggregate]) -> Self {
        Self { columns, horizon_us: Options::default().ttl_us_min(aggregates).unwrap_or(LIFETIME), limit: 1_000 }
    }

    /// Checks it against the aggregates and the fields of the events.
    pub fn check(&self, aggregates: &[Aggregate], fields: &[Feature]) -> Result<(), DecodeError> {
        let Self { columns, horizon_us, limit } = self;
        let found = Vec::from_iter(columns.iter().filter_map(|at| fields.get(usize::from(*at))));
        if !(1..=EVENT_ID_COLUMNS_MAX).contains(&columns.len()) || found.len() < columns.len() {
            let expected = format!("1 to {EVENT_ID_COLUMNS_MAX} of the `features`");
            return Err(DecodeError::invalid("the event ID", "malformed", expected));
        }
        let is_inexact = |ty| matches!(ty, T::Float32 | T::Float64 | T::Json | T::Array(_) | T::FixedArray { .. });
        if let Some(Feature { name, ty, .. }) = found.into_iter().find(|field| is_inexact(field.ty)) {
            let expected = "a type other than a float, Json or an array";
            return Err(DecodeError::invalid("the event ID", format!("{name} ({ty})"), expected));
        }
        if !(1..=EVENT_IDS_MAX).contains(limit) {
            return Err(DecodeError::invalid("the limit of event IDs", limit, format!("1 to {EVENT_IDS_MAX}")));
        }
        let found = match *horizon_us {
            WINDOW_US_MIN..=TTL_US_MAX => return Ok(()),
            LIFETIME if aggregates.iter().any(Aggregate::is_lifetime) => return Ok(()),
            LIFETIME => "lifetime".into(),
            us => format!("{}s", us / SECOND_US),
        };
        Err(DecodeError::invalid("the horizon", found, "1m to 3650d, or lifetime if an aggregate has that window"))
    }
}

/// Whether these features need cluster version 17.
pub fn has_options(features: &[Feature]) -> bool {
    trailer(features).is_some()
}

fn trailer(features: &[Feature]) -> Option<&[u8]> {
    let bytes = encoded(features)?;
    let mut input = Reader::new(bytes);
    let _: Vec<Aggregate> = get_list(&mut input, "aggregates").ok()?;
    (input.left() > 0).then(|| &bytes[bytes.len() - input.left()..])
}
