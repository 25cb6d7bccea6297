//! Validates a feature group together with its aggregates.

use super::Layout;
use crate::model::aggregate::{Options, SECOND_US, aggregates_of};
use crate::model::catalog::{FeatureGroup, OnExpired};
use crate::model::feature::Feature;
use crate::wire::codec::DecodeError;

impl FeatureGroup {
    /// Checks names, counts, widths and aggregates.
    pub fn check(&self) -> Result<(), DecodeError> {
        self.check_with(Self::check_aggregates)
    }

    /// Returns the features other than the state.
    fn check_aggregates(&self) -> Result<&[Feature], DecodeError> {
        if Layout::new(&self.features)?.is_none() {
            return Ok(&self.features);
        }
        let suits = |us| self.ttl.is_some_and(|ttl| ttl.after_us >= us && ttl.on_expired == OnExpired::Expire);
        let expected = match Options::of(&self.features).ttl_us_min(&aggregates_of(&self.features)) {
            None => self.ttl.map(|_| "none, because expiry would reset the lifetime aggregates".into()),
            Some(us) => (!suits(us)).then(|| {
                let horizon = if self.has_event_id() { " and the horizon of event IDs" } else { "" };
                format!("at least the longest window plus its hop{horizon} ({}s), without serve_last", us / SECOND_US)
            }),
        };
        if let Some(expected) = expected.filter(|_| !self.has_ended()) {
            return Err(DecodeError::invalid("the ttl", "unsuitable for the aggregates", expected));
        }
        let visible = &self.features[..self.features.len() - 1];
        let is_plain =
            |of: &Feature| of.default.is_none() && of.storage.is_none() && !of.dropped && of.earlier.is_empty();
        match visible.iter().find(|feature| !is_plain(feature)) {
            None => Ok(visible),
            Some(feature) => {
                let expected =
                    "no `default`, `storage`, `dropped` or change of type in a feature group with aggregates";
                Err(DecodeError::invalid("a feature", &feature.name, expected))
            }
        }
    }
}
