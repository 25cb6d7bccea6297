//! Matches the columns of a log with those of its view's answers and of entries.

use std::collections::BTreeSet;

use stoa_protocol::logging::{Logging, MODEL, NOW, STATUSES};
use stoa_protocol::widen::widens;
use stoa_protocol::{FeatureGroup, KeyValue, Value};

use super::entry::LogEntry;
use super::request::Request;
use crate::read::answer::ViewAnswer;
use crate::read::rows::Rows;

/// The names of a view's columns.
pub(super) struct ViewColumns {
    pub keys: Vec<String>,
    pub inputs: Vec<String>,
    pub values: Vec<String>,
}

/// Where a column of the log gets its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Key,
    Input,
    /// The column of the answer at this index.
    Value(usize),
    Prediction,
    EntityKey,
    Model,
    Statuses,
    Now,
    /// The column is from an earlier setting.
    Nothing,
}

/// The columns of a log, matched with those of its view.
pub(super) struct Layout {
    group: FeatureGroup,
    origins: Vec<Origin>,
}

/// Why an entry gives no rows.
pub(super) enum Refusal {
    /// The caller's mistake.
    Invalid(String),
    /// There is no room, or the entry does not fit this layout, which follows the catalog.
    Dropped(String),
}

impl Layout {
    pub fn new(group: FeatureGroup, logging: &Logging, view: &ViewColumns) -> Self {
        let keys = group.logged_keys().filter(|(key, _)| logging.entities.iter().any(|name| name == key.entity));
        let entity_keys = BTreeSet::from_iter(keys.map(|(_, at)| at));
        let values: std::collections::BTreeMap<_, _> = view.values.iter().zip(0..).collect();
        let origin = |at: u16, name: &String| match name.as_str() {
            _ if let Some(column) = values.get(name) => Origin::Value(*column),
            _ if view.keys.contains(name) => Origin::Key,
            _ if view.inputs.contains(name) => Origin::Input,
            _ if logging.predictions.iter().any(|of| of.name == *name) => Origin::Prediction,
            _ if entity_keys.contains(&at) => Origin::EntityKey,
            MODEL => Origin::Model,
            STATUSES => Origin::Statuses,
            NOW => Origin::Now,
            _ => Origin::Nothing,
        };
        let origins = (0..).zip(&group.features).map(|(at, feature)| origin(at, &feature.name)).collect();
        Self { group, origins }
    }

    pub fn group(&self) -> &FeatureGroup {
        &self.group
    }

    /// Encodes the values that are not in the answer. The entry must have passed [`LogEntry::check`].
    pub fn request<'a>(
        &self,
        keys: &Rows,
        answer: &'a ViewAnswer,
        entry: &LogEntry<'_>,
    ) -> Result<Request<'a>, Refusal> {
        self.check_setting(entry).map_err(Refusal::Dropped)?;
        let (mut request, mut statuses) = (Request::new(answer, entry, self.origins.len()), None);
        let served = answer.columns().len();
        for (at, (feature, origin)) in self.group.features.iter().zip(&self.origins).enumerate() {
            let (name, ty) = (feature.name.as_str(), feature.ty);
            let foreign =
                || Refusal::Invalid(format!("the answer or its keys have no {name}; are they of another view?"));
            let invalid = |why| Refusal::Invalid(format!("{name}: {why}"));
            match *origin {
                Origin::Value(at) => {
                    let column = (at < served).then(|| answer.column_at(at));
                    let column = column.filter(|column| column.name() == name).ok_or_else(foreign)?;
                    if column.ty() != ty && !widens(column.ty(), ty) {
                        return Err(Refusal::Dropped(format!("{name} is {}, but the log has it as {ty}", column.ty())));
                    }
                    request.push_served(column, ty);
                }
                Origin::Key => {
                    let column = keys.columns().iter().position(|given| given == name).ok_or_else(foreign)?;
                    request
                        .push_each(ty, |row| keys.get(row, column).map_or(Value::Null, value_of))
                        .map_err(invalid)?;
                }
                Origin::Input => request.push_list(ty, keys.input(name).ok_or_else(foreign)?).map_err(invalid)?,
                Origin::Prediction => match entry.predictions.iter().find(|(given, _)| *given == name) {
                    Some((_, values)) => request.push_list(ty, values).map_err(invalid)?,
                    None => request.push_null(ty),
                },
                Origin::EntityKey => {
                    let key = entry.keys.iter().find(|(given, _)| *given == name).and_then(|(_, key)| key.as_ref());
                    request.push_list(ty, &[key.map_or(Value::Null, value_of)]).map_err(invalid)?;
                }
                Origin::Model => {
                    let model = entry.model.map_or(Value::Null, |model| Value::String(model.into()));
                    request.push_list(ty, &[model]).map_err(invalid)?;
                }
                Origin::Now => {
                    request.push_list(ty, &[answer.now_us().map_or(Value::Null, Value::Timestamp)]).map_err(invalid)?;
                }
                Origin::Statuses => {
                    statuses = Some(at);
                    request.push_null(ty);
                }
                Origin::Nothing => request.push_null(ty),
            }
        }
        if let Some(column) = statuses {
            request.set_statuses(column);
        }
        Ok(request)
    }

    fn names(&self, origin: Origin) -> impl Iterator<Item = &str> {
        let columns = self.group.features.iter().zip(&self.origins);
        columns.filter(move |(_, of)| **of == origin).map(|(feature, _)| feature.name.as_str())
    }

    /// Keys that the setting lacks are ignored, so that callers can pass them before it is changed.
    fn check_setting(&self, entry: &LogEntry<'_>) -> Result<(), String> {
        let is_known = |name: &str| self.names(Origin::Prediction).any(|known| known == name);
        if let Some((name, _)) = entry.predictions.iter().find(|(name, _)| !is_known(name)) {
            let known = Vec::from_iter(self.names(Origin::Prediction)).join(", ");
            return Err(format!("the view's `logging` has no prediction {name:.64}; it has [{known}]"));
        }
        match self.names(Origin::EntityKey).find(|name| !entry.keys.iter().any(|(given, _)| given == name)) {
            Some(name) => Err(format!("the key {name} is missing; pass a null if the request has none")),
            None => Ok(()),
        }
    }
}

fn value_of(key: &KeyValue) -> Value {
    match key {
        KeyValue::Bool(value) => Value::Bool(*value),
        KeyValue::Int(number) => Value::Int(*number),
        KeyValue::Date(days) => Value::Date(*days),
        KeyValue::Timestamp(us) => Value::Timestamp(*us),
        KeyValue::String(text) => Value::String(text.clone()),
        KeyValue::Binary(bytes) => Value::Binary(bytes.clone()),
    }
}
