//! The statistics of a Hopsworks training dataset, which hold the constants of its transformations.
//!
//! Numbers are parsed from their text. `serde_json` can be off in the last bit, which would move a value that equals the
//! edge of a bin into the next one.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use serde_json::value::RawValue;
use stoa_protocol::Value;

use crate::import::{list, text};

type Object<'a> = BTreeMap<String, &'a RawValue>;

/// The statistics of one feature. Each accessor fails with the name of what is missing.
pub(super) struct Statistics<'a> {
    feature: &'a str,
    members: Object<'a>,
}

impl<'a> Statistics<'a> {
    /// Finds a feature in the result of `Statistics.json()`. It has no members if it is not there.
    pub fn of(feature: &'a str, json: &'a str) -> Self {
        let all = serde_json::from_str::<Object<'_>>(json).ok().and_then(|whole| {
            serde_json::from_str::<Vec<Object<'_>>>(whole.get("featureDescriptiveStatistics")?.get()).ok()
        });
        let is_wanted = |members: &Object<'_>| string(members, "featureName").is_some_and(|name| name == feature);
        Self { feature, members: all.into_iter().flatten().find(is_wanted).unwrap_or_default() }
    }

    pub fn number(&self, name: &str) -> Result<f64, String> {
        self.members.get(name).and_then(|raw| finite(raw)).ok_or_else(|| self.lacks(name))
    }

    /// At least 99 ascending numbers, starting with the first percentile.
    pub fn percentiles(&self) -> Result<Vec<f64>, String> {
        let all = self.members.get("percentiles").and_then(|raw| serde_json::from_str::<Vec<_>>(raw.get()).ok());
        let all: Option<Vec<f64>> = all.and_then(|all| all.into_iter().map(finite).collect());
        all.filter(|all| all.len() >= 99 && all.is_sorted()).ok_or_else(|| self.lacks("percentiles"))
    }

    /// The distinct strings or integers, sorted.
    pub fn unique_values(&self) -> Result<Vec<Value>, String> {
        let extended = self.extended();
        let mut all = Vec::from_iter(list(&extended["unique_values"]).iter().filter(|value| !value.is_null()));
        all.sort_by_key(|value| (value.as_i64(), value.as_str()));
        self.categories(all, "unique values")
    }

    /// The values of the histogram, most frequent first.
    pub fn frequent_values(&self) -> Result<Vec<Value>, String> {
        let extended = self.extended();
        let mut bins = Vec::from_iter(list(&extended["histogram"]));
        bins.sort_by_key(|bin| std::cmp::Reverse(bin["count"].as_u64()));
        self.categories(bins.iter().map(|bin| &bin["value"]).collect(), "histogram")
    }

    fn categories(&self, all: Vec<&Json>, what: &str) -> Result<Vec<Value>, String> {
        let category = |value: &Json| match value.as_i64() {
            Some(number) => Ok(Value::Int(number)),
            None if value.is_string() => Ok(Value::String(text(value).to_owned())),
            None => Err(format!("the categories of {} are neither strings nor integers", self.feature)),
        };
        if all.is_empty() { Err(self.lacks(what)) } else { all.into_iter().map(category).collect() }
    }

    fn extended(&self) -> Json {
        string(&self.members, "extendedStatistics")
            .and_then(|json| serde_json::from_str(&json).ok())
            .unwrap_or_default()
    }

    fn lacks(&self, what: &str) -> String {
        format!(
            "the export lacks the {what} of {}; add `transformationStatistics` to it as docs/guides/import.md shows, \
             or fit encoders on a training set",
            self.feature
        )
    }
}

fn string(members: &Object<'_>, name: &str) -> Option<String> {
    serde_json::from_str(members.get(name)?.get()).ok()
}

fn finite(raw: &RawValue) -> Option<f64> {
    raw.get().parse().ok().filter(|number: &f64| number.is_finite())
}
