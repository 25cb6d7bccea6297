//! Encodes a read response as JSON, directly from the response buffers.

use serde::{Deserialize, Serialize, Serializer};
use stoa_client::{Column, ValueStatus, ViewAnswer};
use stoa_protocol::{FeatureType, Value, text};
use utoipa::ToSchema;

/// The layout of a JSON response: `rows` (default) or `columns`.
#[derive(Deserialize, ToSchema, Default, Clone, Copy, PartialEq)]
#[serde(rename_all = "snake_case")]
pub enum Layout {
    #[default]
    Rows,
    Columns,
}

/// The rows, in request order. Decimals, dates, timestamps, JSON, binary values (hexadecimal), `NaN` and `inf` are
/// encoded as strings.
#[derive(Serialize, ToSchema)]
pub struct ReadAnswer<'a> {
    /// True if no value is `unavailable`.
    complete: bool,
    /// If the view has `logging`: when the read began, in microseconds since 1970. It is also the value of `now()`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    time_us: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    rows: Option<Vec<AnswerRow<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    columns: Option<Vec<AnswerColumn<'a>>>,
    /// The feature groups that were read, followed by groups named `on_demand` for on-demand features.
    groups: Vec<AnswerGroup<'a>>,
}

#[derive(Serialize, ToSchema)]
struct AnswerRow<'a> {
    /// Values by feature name.
    #[schema(value_type = BTreeMap<String, Value>)]
    values: Slice<'a, Cell>,
    #[schema(value_type = BTreeMap<String, Status>)]
    status: Slice<'a, Status>,
}

#[derive(Serialize, ToSchema)]
struct AnswerColumn<'a> {
    name: &'a str,
    r#type: String,
    /// Index into `groups`.
    group: usize,
    #[schema(value_type = Vec<Value>)]
    values: Slice<'a, Cell>,
    #[schema(value_type = Vec<Status>)]
    status: Slice<'a, Status>,
}

#[derive(Serialize, ToSchema)]
struct AnswerGroup<'a> {
    name: &'a str,
    /// Each row's event time in microseconds since 1970-01-01T00:00:00Z, or null if it has none.
    event_time_us: Vec<Option<i64>>,
    /// Each row's staleness bound, or null if unknown.
    age_us: Vec<Option<i64>>,
}

/// The status of a value. An `expired` or `stale` value may still be included.
#[derive(Serialize, Deserialize, ToSchema, Clone, Copy)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Present,
    Null,
    NotFound,
    Expired,
    Stale,
    Unavailable,
}

impl<'a> ReadAnswer<'a> {
    pub fn new(answer: &'a ViewAnswer, layout: Layout, time_us: Option<i64>) -> Self {
        let count = answer.rows();
        let row = |row| AnswerRow { values: Slice::Row(answer, row, cell), status: Slice::Row(answer, row, status) };
        let column = |of: Column<'a>| AnswerColumn {
            name: of.name(),
            r#type: of.ty().to_string(),
            group: of.group(),
            values: Slice::Column(of, count, cell),
            status: Slice::Column(of, count, status),
        };
        let group = |(at, name)| AnswerGroup {
            name,
            event_time_us: (0..count).map(|row| answer.event_time(row, at)).collect(),
            age_us: (0..count).map(|row| answer.age(row, at).map(|age| age.as_micros() as i64)).collect(),
        };
        Self {
            complete: answer.is_complete(),
            time_us,
            rows: (layout == Layout::Rows).then(|| (0..count).map(row).collect()),
            columns: (layout == Layout::Columns).then(|| answer.columns().map(column).collect()),
            groups: answer.groups().enumerate().map(group).collect(),
        }
    }
}

/// Serializes the result of a function for each value of one row, or of one column with the given number of rows.
enum Slice<'a, V> {
    Row(&'a ViewAnswer, usize, fn(Column<'_>, usize) -> V),
    Column(Column<'a>, usize, fn(Column<'_>, usize) -> V),
}

impl<V: Serialize> Serialize for Slice<'_, V> {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match *self {
            Self::Row(answer, row, of) => {
                out.collect_map(answer.columns().map(|column| (column.name(), of(column, row))))
            }
            Self::Column(column, rows, of) => out.collect_seq((0..rows).map(|row| of(column, row))),
        }
    }
}

fn status(column: Column<'_>, row: usize) -> Status {
    match column.status(row) {
        ValueStatus::Present => Status::Present,
        ValueStatus::Null => Status::Null,
        ValueStatus::NotFound => Status::NotFound,
        ValueStatus::Expired => Status::Expired,
        ValueStatus::Stale => Status::Stale,
        ValueStatus::Unavailable => Status::Unavailable,
    }
}

fn cell(column: Column<'_>, row: usize) -> Cell {
    Cell(column.ty(), column.f32(row).map_or_else(|| column.to_value(row), Value::Float32))
}

struct Cell(FeatureType, Value);

impl Serialize for Cell {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match (self.0, &self.1) {
            (_, Value::Null) => out.serialize_none(),
            (_, Value::Bool(value)) => out.serialize_bool(*value),
            (_, Value::Int(value)) => out.serialize_i64(*value),
            (_, Value::Float32(value)) if value.is_finite() => out.serialize_f32(*value),
            (_, Value::Float64(value)) if value.is_finite() => out.serialize_f64(*value),
            (_, Value::String(value)) => out.serialize_str(value),
            (_, Value::FixedArray(items)) => {
                out.collect_seq(items.iter().map(|item| Self(FeatureType::Float32, Value::Float32(*item))))
            }
            (FeatureType::Array(of), Value::Array(items)) => {
                out.collect_seq(items.iter().map(|item| Self(of.as_feature_type(), item.clone())))
            }
            (ty, value) => out.serialize_str(&text::value(ty, value)),
        }
    }
}
