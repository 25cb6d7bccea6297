//! Turns an answer and its entry into rows of the log.

use std::collections::BTreeSet;
use std::ops::Range;

use stoa_protocol::key::encode_key;
use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::logging::{Logging, MODEL, NOW, STATUSES};
use stoa_protocol::widen::{widen, widens};
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, KeyValue, Value};

use super::entry::LogEntry;
use crate::read::answer::{Column, ValueStatus, ViewAnswer};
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

/// The values of one column of the log, for the logged rows.
enum Cells<'a> {
    Answer(Column<'a>),
    /// Ranges of [`Request::bytes`]: one for each logged row, or one for all.
    Encoded(Vec<Option<Range<usize>>>),
    Statuses,
    Null,
}

/// A validated entry.
pub(super) struct Request<'a> {
    answer: &'a ViewAnswer,
    entry: &'a LogEntry<'a>,
    /// The rows of the answer that are logged.
    rows: Vec<usize>,
    cells: Vec<Cells<'a>>,
    /// The group in the answer of each column that has one.
    groups: Vec<Option<usize>>,
    bytes: Vec<u8>,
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
        entry: &'a LogEntry<'a>,
    ) -> Result<Request<'a>, Refusal> {
        self.check_setting(entry).map_err(Refusal::Dropped)?;
        let rows = entry.shown.clone().unwrap_or_else(|| (0..answer.rows()).collect());
        let mut request = Request { answer, entry, rows, cells: Vec::new(), groups: Vec::new(), bytes: Vec::new() };
        for (feature, origin) in self.group.features.iter().zip(&self.origins) {
            let (name, ty) = (feature.name.as_str(), feature.ty);
            let foreign =
                || Refusal::Invalid(format!("the answer or its keys have no {name}; are they of another view?"));
            let (mut group, invalid) = (None, |why| Refusal::Invalid(format!("{name}: {why}")));
            let cells = match *origin {
                Origin::Value(at) => {
                    let column = answer.columns().nth(at).filter(|column| column.name() == name).ok_or_else(foreign)?;
                    group = Some(column.group());
                    request.served(column, ty)?
                }
                Origin::Key => {
                    let column = keys.columns().iter().position(|given| given == name).ok_or_else(foreign)?;
                    request.encode(ty, |row| keys.get(row, column).map_or(Value::Null, value_of)).map_err(invalid)?
                }
                Origin::Input => request.encode_list(ty, keys.input(name).ok_or_else(foreign)?).map_err(invalid)?,
                Origin::Prediction => match entry.predictions.iter().find(|(given, _)| *given == name) {
                    Some((_, values)) => request.encode_list(ty, values).map_err(invalid)?,
                    None => Cells::Null,
                },
                Origin::EntityKey => {
                    let key = entry.keys.iter().find(|(given, _)| *given == name).and_then(|(_, key)| key.as_ref());
                    request.encode_list(ty, &[key.map_or(Value::Null, value_of)]).map_err(invalid)?
                }
                Origin::Model => {
                    let model = entry.model.map_or(Value::Null, |model| Value::String(model.into()));
                    request.encode_list(ty, &[model]).map_err(invalid)?
                }
                Origin::Now => request
                    .encode_list(ty, &[answer.now_us().map_or(Value::Null, Value::Timestamp)])
                    .map_err(invalid)?,
                Origin::Statuses => Cells::Statuses,
                Origin::Nothing => Cells::Null,
            };
            request.cells.push(cells);
            request.groups.push(group);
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

impl<'a> Request<'a> {
    /// Calls `add` with the key and the values of each row.
    pub fn for_each_row(&self, mut add: impl FnMut(&[u8], &[Option<&[u8]>])) {
        let statuses = Vec::from_iter(self.rows.iter().map(|row| self.statuses(*row)));
        let mut parts = [KeyValue::String(self.entry.request_id.into()), KeyValue::Int(0)];
        let (mut key, mut values) = (Vec::new(), Vec::with_capacity(self.cells.len()));
        for (at, (row, statuses)) in self.rows.iter().zip(&statuses).enumerate() {
            parts[1] = KeyValue::Int((self.entry.first_position + at) as i64);
            key.clear();
            encode_key(&[KeyType::String, KeyType::Int32], &parts, &mut key).expect("the entry was checked");
            values.clear();
            values.extend(self.cells.iter().map(|cells| match cells {
                Cells::Answer(column) => column.value(*row),
                Cells::Encoded(ranges) => ranges.get(at).unwrap_or(&ranges[0]).clone().map(|range| &self.bytes[range]),
                Cells::Statuses => Some(&statuses[..]).filter(|letters| !letters.is_empty()),
                Cells::Null => None,
            }));
            add(&key, &values);
        }
    }

    fn statuses(&self, row: usize) -> Vec<u8> {
        let letter = |group: usize| match self.answer.status(row, group) {
            ValueStatus::Present | ValueStatus::Null => b'-',
            ValueStatus::NotFound => b'n',
            ValueStatus::Expired => b'e',
            ValueStatus::Stale => b's',
            ValueStatus::Unavailable => b'u',
        };
        if (0..self.answer.groups().len()).all(|group| letter(group) == b'-') {
            return Vec::new();
        }
        let by_group = Vec::from_iter((0..self.answer.groups().len()).map(letter));
        let mut letters = Vec::from_iter(self.groups.iter().map(|group| group.map_or(b'-', |at| by_group[at])));
        letters.truncate(letters.iter().rposition(|letter| *letter != b'-').map_or(0, |last| last + 1));
        letters
    }

    fn served(&mut self, column: Column<'a>, ty: FeatureType) -> Result<Cells<'a>, Refusal> {
        if column.ty() == ty {
            return Ok(Cells::Answer(column));
        }
        if !widens(column.ty(), ty) {
            return Err(Refusal::Dropped(format!("{} is {}, but the log has it as {ty}", column.name(), column.ty())));
        }
        let widened = self.rows.iter().map(|row| {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(&widen(column.ty(), ty, column.value(*row)?));
            Some(start..self.bytes.len())
        });
        Ok(Cells::Encoded(widened.collect()))
    }

    fn encode(&mut self, ty: FeatureType, value: impl Fn(usize) -> Value) -> Result<Cells<'a>, String> {
        let ranges = self.rows.iter().map(|row| append(&value(*row), ty, &mut self.bytes));
        ranges.collect::<Result<_, _>>().map(Cells::Encoded)
    }

    /// `values` has one value for each row of the answer, or one for all.
    fn encode_list(&mut self, ty: FeatureType, values: &[Value]) -> Result<Cells<'a>, String> {
        match values {
            [only] => Ok(Cells::Encoded(vec![append(only, ty, &mut self.bytes)?])),
            _ if values.len() != self.answer.rows() => Err(format!("got {} values", values.len())),
            _ => {
                let ranges = self.rows.iter().map(|row| append(&values[*row], ty, &mut self.bytes));
                ranges.collect::<Result<_, _>>().map(Cells::Encoded)
            }
        }
    }
}

fn append(value: &Value, ty: FeatureType, out: &mut Vec<u8>) -> Result<Option<Range<usize>>, String> {
    if *value == Value::Null {
        return Ok(None);
    }
    let start = out.len();
    value.encode(ty, out).map_err(|error| format!("{error:.200}"))?;
    match out.len() - start {
        bytes if bytes > VALUE_BYTES_MAX => Err(format!("a value has {bytes} bytes; the limit is {VALUE_BYTES_MAX}")),
        _ => Ok(Some(start..out.len())),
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
