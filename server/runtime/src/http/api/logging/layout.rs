//! Turns an entry into rows of the log. They equal those of the Rust client's logger.

use std::collections::{BTreeMap, BTreeSet};

use stoa_client::plan::ColumnPlan;
use stoa_client::{Rows, View, WriteRow};
use stoa_env::{Clock, RealClock};
use stoa_files::ROW_BYTES_MAX;
use stoa_protocol::limits::{EVENT_FUTURE_US_MAX, KEY_COLUMN_BYTES_MAX, READ_ROWS_MAX};
use stoa_protocol::logging::{Logging, MODEL, NOW, STATUSES};
use stoa_protocol::{ErrorCode, Feature, FeatureGroup, FeatureType, KeyColumn, KeyType, KeyValue, Value};

use super::binary::BinaryAnswer;
use super::cells::{Cells, Index, Served};
use super::entry::LogEntry;
use crate::http::admission::Work;
use crate::http::api::json::Status;
use crate::http::api::parse;
use crate::http::api::write_plan::WritePlan;
use crate::http::body::check_count;
use crate::http::context::RequestContext;
use crate::http::node_handle::ProxyTransport;
use crate::http::problem::Problem;

/// Where a column of the log gets its values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The view's key, input or returned column with this index.
    Key(usize),
    Input(usize),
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
pub struct LogLayout<'a> {
    view: &'a View<ProxyTransport>,
    log: &'a FeatureGroup,
    logging: &'a Logging,
    returned: Vec<&'a ColumnPlan>,
    origins: Vec<Origin>,
}

/// The logged rows, each as in [`Index::of`].
type Selection = Vec<(usize, usize)>;

impl<'a> LogLayout<'a> {
    pub fn new(view: &'a View<ProxyTransport>, log: &'a FeatureGroup, logging: &'a Logging) -> Self {
        let keys = log.logged_keys().filter(|(key, _)| logging.entities.iter().any(|name| name == key.entity));
        let (entity_keys, returned) = (BTreeSet::from_iter(keys.map(|(_, at)| at)), Vec::from_iter(view.columns()));
        // Later ones replace earlier ones of the same name.
        let mut by_name = BTreeMap::from([(MODEL, Origin::Model), (STATUSES, Origin::Statuses), (NOW, Origin::Now)]);
        by_name.extend(entity_keys.iter().map(|at| (log.features[usize::from(*at)].name.as_str(), Origin::EntityKey)));
        by_name.extend(logging.predictions.iter().map(|of| (of.name.as_str(), Origin::Prediction)));
        by_name.extend(view.inputs().iter().enumerate().map(|(at, of)| (of.name.as_str(), Origin::Input(at))));
        by_name.extend(view.plan().keys.iter().enumerate().map(|(at, of)| (of.name.as_str(), Origin::Key(at))));
        by_name.extend(view.columns().enumerate().map(|(at, of)| (of.name.as_str(), Origin::Value(at))));
        let origin = |feature: &Feature| by_name.get(feature.name.as_str()).copied().unwrap_or(Origin::Nothing);
        Self { view, log, logging, returned, origins: log.features.iter().map(origin).collect() }
    }

    /// The columns of the log with this origin.
    pub fn columns(&self, origin: Origin) -> Vec<&'a Feature> {
        let all = self.log.features.iter().zip(&self.origins);
        all.filter(|(_, of)| **of == origin).map(|(feature, _)| feature).collect()
    }

    /// The rows of an entry and the memory that writing them needs, which has been admitted. Returns `None` if the
    /// request is outside the sample.
    pub async fn rows(
        &self,
        context: &RequestContext,
        entry: &LogEntry,
        binary: Option<&BinaryAnswer<'_>>,
    ) -> Result<Option<(Vec<WriteRow>, usize)>, Problem> {
        self.check(entry)?;
        if !self.logging.samples(&entry.request_id) {
            return Ok(None);
        }
        let (plan, by_columns, by_rows) = (self.view.plan(), entry.read.keys.as_ref(), entry.read.rows.as_deref());
        let Work { memory, cpu_ns } = parse::keys_work(&plan.keys, by_columns, by_rows, READ_ROWS_MAX);
        context.admit(Work { memory: 3 * memory, cpu_ns: 3 * cpu_ns }).await?;
        let keys = parse::nullable_rows(&plan.name, &plan.keys, by_columns, by_rows)?;
        let selection = select(entry, keys.len())?;
        let cell_count = self.origins.len() * (selection.len() + 1);
        context.admit(Work { memory: 2 * cell_count, cpu_ns: 100 * cell_count }).await?;
        let served = match (binary, &entry.answer) {
            (Some(answer), None) if answer.rows() == selection.len() => {
                context.admit(answer.work()).await?;
                answer.parse(&self.returned)?
            }
            (None, Some(answer)) => answer.parse(&self.returned, keys.len())?,
            _ => return Err(Problem::malformed("it needs one `answer`, with the rows of its read")),
        };
        let event_time = served.time_us;
        if event_time <= 0 {
            return Err(Problem::invalid("the answer's time_us must be the one that the read returned"));
        }
        if event_time > RealClock.wall().0 + EVENT_FUTURE_US_MAX {
            return Err(Problem::new(ErrorCode::EventInFuture, "the answer's time_us is in the future"));
        }
        let columns = self.cells(entry, &keys, served, &selection)?;
        let memory = self.memory(entry, &columns, &selection)?;
        context.admit(Work { memory, cpu_ns: memory / 8 }).await?;
        let row = |row: &(usize, usize)| WriteRow {
            key: vec![
                KeyValue::String(entry.request_id.clone()),
                KeyValue::Int(i64::from(entry.first_position) + row.0 as i64),
            ],
            event_time,
            sequence: 0,
            values: Some(columns.iter().map(|cells| cells.get(*row).0.clone()).collect()),
        };
        Ok(Some((selection.iter().map(row).collect(), memory)))
    }

    /// The checks that cost nothing per row. They also apply outside the sample, so that a mistake shows at once.
    fn check(&self, entry: &LogEntry) -> Result<(), Problem> {
        let bytes = entry.request_id.len();
        if !(1..=KEY_COLUMN_BYTES_MAX).contains(&bytes) {
            let message = format!("the request ID has {bytes} bytes; it must have 1 to {KEY_COLUMN_BYTES_MAX}");
            return Err(Problem::invalid(message));
        }
        self.check_predictions(entry.predictions.keys())?;
        match self.columns(Origin::EntityKey).iter().find(|key| !entry.keys.contains_key(&key.name)) {
            Some(Feature { name, .. }) => Err(Problem::invalid(format!(
                "the key {name} is missing from `keys`; send null if the request has none"
            ))),
            None => Ok(()),
        }
    }

    fn check_predictions<'n>(&self, mut given: impl Iterator<Item = &'n String>) -> Result<(), Problem> {
        let known = Vec::from_iter(self.columns(Origin::Prediction).into_iter().map(|column| column.name.as_str()));
        let Some(name) = given.find(|name| !known.contains(&name.as_str())) else { return Ok(()) };
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        Err(Problem::invalid(format!("the view's `logging` has no prediction {name:.64}; it has {known}")))
    }

    fn cells(
        &self,
        entry: &LogEntry,
        keys: &Rows,
        mut served: Served,
        selection: &Selection,
    ) -> Result<Vec<Cells>, Problem> {
        self.check_predictions(served.predictions.iter().map(|(name, _)| name))?;
        let mut all = Vec::with_capacity(self.origins.len());
        for (column, origin) in self.log.features.iter().zip(&self.origins) {
            let (name, ty) = (&column.name, column.ty);
            let one = |value| (ty, vec![value], Index::AnswerRow);
            let (ty, values, index) = match *origin {
                Origin::Value(at) => {
                    (served.columns[at].ty, std::mem::take(&mut served.columns[at].values), served.index)
                }
                Origin::Key(at) => {
                    let values = (0..keys.len()).map(|row| keys.get(row, at).cloned().map_or(Value::Null, value_of));
                    (ty, values.collect(), Index::AnswerRow)
                }
                Origin::Input(at) => {
                    let json = entry.read.inputs.as_ref().and_then(|inputs| inputs.get(name));
                    let json = json.ok_or_else(|| Problem::invalid(format!("the read has no input {name}")))?;
                    let ty = self.view.inputs()[at].ty;
                    (ty, per_row(("input", name), ty, json, keys.len())?, Index::AnswerRow)
                }
                Origin::Prediction => match served.predictions.iter().find(|(given, _)| given == name) {
                    Some((_, floats)) if ty == FeatureType::Float32 => {
                        (ty, floats.iter().map(|value| Value::Float32(*value as f32)).collect(), served.index)
                    }
                    Some((_, floats)) => (ty, floats.iter().copied().map(Value::Float64).collect(), served.index),
                    None => match entry.predictions.get(name) {
                        Some(json) => (ty, per_row(("prediction", name), ty, json, keys.len())?, Index::AnswerRow),
                        None => one(Value::Null),
                    },
                },
                Origin::EntityKey => one(match entry.keys.get(name).filter(|json| !parse::is_null_key(json)) {
                    Some(json) => {
                        let key = KeyColumn { name: name.clone(), ty: KeyType::parse(&ty.to_string())? };
                        value_of(parse::key(0, &key, json)?)
                    }
                    None => Value::Null,
                }),
                Origin::Model => one(entry.model.clone().map_or(Value::Null, Value::String)),
                Origin::Statuses => {
                    (ty, selection.iter().map(|row| self.statuses(&served, *row)).collect(), Index::LoggedRow)
                }
                // A read of a view with `logging` sets `now()` to its own time.
                Origin::Now => one(Value::Timestamp(served.time_us)),
                Origin::Nothing => one(Value::Null),
            };
            all.push(Cells::new(column, ty, values, index)?);
        }
        Ok(all)
    }

    fn statuses(&self, served: &Served, row: (usize, usize)) -> Value {
        let letter = |origin: &Origin| {
            let Origin::Value(at) = origin else { return '-' };
            match served.columns[*at].statuses[served.index.of(row)] {
                Status::Present | Status::Null => '-',
                Status::NotFound => 'n',
                Status::Expired => 'e',
                Status::Stale => 's',
                Status::Unavailable => 'u',
            }
        };
        match String::from_iter(self.origins.iter().map(letter)).trim_end_matches('-') {
            "" => Value::Null,
            letters => Value::String(letters.into()),
        }
    }

    /// The memory of the rows until they are written. Fails if one is too large.
    fn memory(&self, entry: &LogEntry, columns: &[Cells], selection: &Selection) -> Result<usize, Problem> {
        let mut memory = 0;
        for row in selection {
            let (mut bytes, mut values) = (entry.request_id.len() + 2 * size_of::<u32>(), columns.len());
            for (value, size) in columns.iter().map(|cells| cells.get(*row)) {
                bytes += size;
                values += if let Value::Array(items) = value { items.len() } else { 0 };
            }
            check_count("bytes in one row", bytes, ROW_BYTES_MAX)?;
            memory += WritePlan::parsed_row_memory(values, bytes + size_of::<u32>() * columns.len());
        }
        Ok(memory)
    }
}

fn select(entry: &LogEntry, count: usize) -> Result<Selection, Problem> {
    let selection: Selection = match &entry.shown {
        Some(shown) => shown.iter().map(|row| row.0 as usize).enumerate().collect(),
        None => (0..count).enumerate().collect(),
    };
    check_count("shown rows", selection.len(), READ_ROWS_MAX)?;
    if let Some((_, row)) = selection.iter().find(|(_, row)| *row >= count) {
        return Err(Problem::invalid(format!("row {row} was shown, but the answer has {count} rows")));
    }
    match i32::try_from(entry.first_position as usize + selection.len()) {
        Ok(_) => Ok(selection),
        Err(_) => Err(Problem::invalid(format!("position {} is too large", entry.first_position))),
    }
}

/// Parses one value for each of `count` rows, or one for all.
fn per_row(
    (what, name): (&str, &str),
    ty: FeatureType,
    json: &serde_json::value::RawValue,
    count: usize,
) -> Result<Vec<Value>, Problem> {
    let values = parse::values((what, name), ty, json, count)?;
    match [1, count].contains(&values.len()) {
        true => Ok(values),
        false => Err(Problem::invalid(format!("{what} {name} has {} values for {count} rows", values.len()))),
    }
}

fn value_of(key: KeyValue) -> Value {
    match key {
        KeyValue::Bool(value) => Value::Bool(value),
        KeyValue::Int(number) => Value::Int(number),
        KeyValue::Date(days) => Value::Date(days),
        KeyValue::Timestamp(us) => Value::Timestamp(us),
        KeyValue::String(text) => Value::String(text),
        KeyValue::Binary(bytes) => Value::Binary(bytes),
    }
}
