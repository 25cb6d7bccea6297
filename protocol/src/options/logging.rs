//! The `logging` option of a view, and the columns of the *log* that the catalog derives from it.
//!
//! A log is an offline-only feature group of the entity [`LOG_ENTITY`]. Its features are the view's keys, inputs and
//! values, the predictions, and the columns that are named here.

use crate::model::about::FullName;
use crate::model::catalog::{Definition, Entity, FeatureGroup, KeyColumn};
use crate::model::history_setting::HistorySetting;
use crate::model::item_kind::ItemKind;
use crate::model::on_demand::RequestInput;
use crate::options::extension::Extension;
use crate::values::key::KeyType;
use crate::values::types::FeatureType;
use crate::wire::codec::{DecodeError, check_name};
use crate::wire::limits::NAME_BYTES_MAX;
use crate::wire::tagged::Tag;
use crate::wire::versions::LOGGING_VERSION;

/// The field of a `View` response that has the option, if it is set.
pub const LOGGING: Tag<Logging> = Tag::new(195);

/// The entity of all logs. Its keys are [`REQUEST_ID`] and [`POSITION`].
pub const LOG_ENTITY: &str = "stoa_log_row";
/// The key column with the caller's ID of the request.
pub const REQUEST_ID: &str = "request_id";
/// The key column with a row's position among the logged rows of its request, from 0.
pub const POSITION: &str = "log_position";
/// The event time column: when the read began.
pub const TIME: &str = "log_time";
/// The column with the value of `now()`. Only the logs of views that call it have it.
pub const NOW: &str = "log_now";
/// The column with the caller's name of its model.
pub const MODEL: &str = "log_model";
/// The column with one letter for each feature of the log, by position: `n` not found, `e` expired, `s` stale,
/// `u` unavailable, and otherwise `-`. Trailing dashes are left out, and it is null if nothing remains.
pub const STATUSES: &str = "log_statuses";

/// Starts an alias of [`STATUSES`], such as `hidden:customer.customer_id`. It says that the log has personal values of
/// that entity but lacks that key column, so an erasure cannot find them.
pub const HIDDEN_KEY: &str = "hidden:";

/// Maximum number of prediction columns. The same limit applies to the additional entities.
pub const PREDICTIONS_MAX: usize = 32;

const SUFFIX: &str = "_log";
const MILLION: u32 = 1_000_000;

/// `logging`: callers may log the answers of a view.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Logging {
    /// How many of a million requests are logged.
    pub sample_ppm: u32,
    /// How long rows are kept, in microseconds. `None` keeps them indefinitely.
    pub retention_us: Option<i64>,
    /// The columns for the model's outputs.
    pub predictions: Vec<RequestInput>,
    /// The entities whose keys callers log besides those of the view, such as the customer who was shown products.
    pub entities: Vec<String>,
}
crate::wire_struct!(Logging { sample_ppm, retention_us, predictions: list, entities: list });

impl Default for Logging {
    fn default() -> Self {
        let predictions = vec![RequestInput { name: "prediction".into(), ty: FeatureType::Float64 }];
        Self { sample_ppm: MILLION, retention_us: None, predictions, entities: Vec::new() }
    }
}

impl Logging {
    /// Whether a request is in the sample. Every client decides alike, so all views with the same rate log the same
    /// requests, and a lower rate logs a subset.
    pub fn samples(&self, request_id: &str) -> bool {
        // The CRCs of similar IDs differ linearly, so the finalizer of MurmurHash3 mixes their bits.
        let mut hash = crc32fast::hash(request_id.as_bytes());
        hash = (hash ^ hash >> 16).wrapping_mul(0x85eb_ca6b);
        hash = (hash ^ hash >> 13).wrapping_mul(0xc2b2_ae35);
        (hash ^ hash >> 16) % MILLION < self.sample_ppm
    }

    /// The share of requests that are logged.
    pub fn sample(&self) -> f64 {
        f64::from(self.sample_ppm) / f64::from(MILLION)
    }

    /// The history setting of the log.
    pub fn history(&self) -> HistorySetting {
        self.retention_us.map_or(HistorySetting::On, HistorySetting::Retain)
    }
}

impl Extension for Logging {
    const TAG: u16 = 48;
    const NAME: &str = "logging";
    const VERSION: u32 = LOGGING_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::View];

    fn check(&self, definition: &Definition) -> Result<(), DecodeError> {
        let name_bytes_max = NAME_BYTES_MAX - SUFFIX.len();
        if let Some(view) = definition.view().filter(|view| view.name.len() > name_bytes_max) {
            let allowed = format!("up to {name_bytes_max} characters, because the log adds {SUFFIX}");
            return Err(DecodeError::invalid("the name of a logged view", &view.name, allowed));
        }
        if self.sample_ppm > MILLION {
            return Err(DecodeError::invalid("the sample", self.sample(), "a share from 0 to 1"));
        }
        let count = self.predictions.len().max(self.entities.len());
        if count > PREDICTIONS_MAX {
            let allowed = format!("up to {PREDICTIONS_MAX}");
            return Err(DecodeError::invalid("the number of predictions or entities", count, allowed));
        }
        self.predictions.iter().try_for_each(|column| check_name("the name of a prediction", &column.name))?;
        self.entities.iter().try_for_each(|entity| check_name("the name of an entity", entity))?;
        self.history().check()
    }

    fn to_json(&self) -> String {
        // Rust and JSON quote names alike.
        let (default, mut fields) = (Self::default(), Vec::new());
        if self.sample_ppm != default.sample_ppm {
            fields.push(format!("\"sample\": {}", self.sample()));
        }
        if let Some(seconds) = self.retention_us.map(|us| us / 1_000_000) {
            let mut units = [(86_400, 'd'), (3_600, 'h'), (60, 'm')].into_iter();
            let (size, unit) = units.find(|(size, _)| seconds % size == 0).unwrap_or((1, 's'));
            fields.push(format!("\"retention\": \"{}{unit}\"", seconds / size));
        }
        if self.predictions != default.predictions {
            let column = |RequestInput { name, ty }: &RequestInput| match ty {
                FeatureType::Float64 => format!("{name:?}"),
                _ => format!("{{\"name\": {name:?}, \"type\": \"{ty}\"}}"),
            };
            fields
                .push(format!("\"predictions\": [{}]", Vec::from_iter(self.predictions.iter().map(column)).join(", ")));
        }
        if !self.entities.is_empty() {
            fields.push(format!("\"entities\": {:?}", self.entities));
        }
        if fields.is_empty() { true.to_string() } else { format!("{{{}}}", fields.join(", ")) }
    }
}

/// The entity of all logs. The rows of one request are in one partition.
pub fn log_entity() -> Entity {
    let key = |name: &str, ty| KeyColumn { name: name.into(), ty };
    Entity {
        name: LOG_ENTITY.into(),
        keys: vec![key(REQUEST_ID, KeyType::String), key(POSITION, KeyType::Int32)],
        partition_by: 1,
        description: "A logged row of a request.".into(),
    }
}

/// The name of a view's log.
pub fn log_name(view: &FullName) -> FullName {
    FullName { name: format!("{}{SUFFIX}", view.name), ..view.clone() }
}

/// The view that a log of this name belongs to.
pub fn logged_view(log: &FullName) -> Option<FullName> {
    Some(FullName { name: log.name.strip_suffix(SUFFIX)?.to_owned(), ..log.clone() })
}

/// Says that a column of a log holds a key column of an entity. It is stored as an alias of that column, so that it
/// reaches everything that has the log's definition, and outlasts the view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct LoggedKey<'a> {
    /// The entity's role in the view, or else its name. The columns with one role form one key.
    pub role: &'a str,
    /// The entity.
    pub entity: &'a str,
    /// The name of the key column in the entity.
    pub key: &'a str,
}

impl<'a> LoggedKey<'a> {
    /// A key column of an entity in a role.
    pub fn new(role: &'a str, entity: &'a str, key: &'a str) -> Self {
        Self { role, entity, key }
    }

    /// The alias, such as `buyer/customer.customer_id`.
    pub fn to_alias(self) -> String {
        format!("{}/{}.{}", self.role, self.entity, self.key)
    }

    pub(crate) fn parse(alias: &'a str) -> Option<Self> {
        let (role, rest) = alias.split_once('/')?;
        let (entity, key) = rest.split_once('.')?;
        Some(Self { role, entity, key })
    }
}

impl FeatureGroup {
    /// Whether it is the log of a view.
    pub fn is_log(&self) -> bool {
        self.entity.name == LOG_ENTITY
    }

    /// The view that it is the log of. That view may have been dropped.
    pub fn logged_view(&self) -> Option<FullName> {
        let name = || FullName { project: self.project.clone(), name: self.name.clone(), version: self.version };
        self.is_log().then(name).as_ref().and_then(logged_view)
    }

    /// The keys of entities that a log holds, each with the position of its column.
    pub fn logged_keys(&self) -> impl Iterator<Item = (LoggedKey<'_>, u16)> {
        let columns = self.live_features().filter(|_| self.is_log());
        columns.flat_map(|(at, of)| of.aliases.iter().filter_map(move |alias| Some((LoggedKey::parse(alias)?, at))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_ids_are_sampled_at_the_rate_and_a_lower_rate_takes_a_subset() {
        let sampled = |sample_ppm| {
            let logging = Logging { sample_ppm, ..Logging::default() };
            Vec::from_iter((0..100_000).filter(|id| logging.samples(&format!("request-{id}"))))
        };
        let (few, more) = (sampled(10_000), sampled(100_000));
        assert!((900..1_100).contains(&few.len()) && (9_700..10_300).contains(&more.len()));
        assert!(few.iter().all(|id| more.binary_search(id).is_ok()));
        assert_eq!([0, MILLION].map(|rate| sampled(rate).len()), [0, 100_000]);
    }
}
