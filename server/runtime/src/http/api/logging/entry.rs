//! The JSON of one logged request.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;
use stoa_client::plan::ColumnPlan;
use stoa_protocol::FeatureType;
use utoipa::ToSchema;

use super::cells::{Index, Served, ServedColumn};
use crate::http::api::json::Status;
use crate::http::api::parse::{self, Inputs, Keys};
use crate::http::api::read::ReadRequest;
use crate::http::problem::Problem;

/// A read, and what the caller made of its answer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogEntry {
    /// The caller's ID of the request, of 1 to 1,024 bytes. It decides whether the request is in the sample, and
    /// outcomes are joined to the log by it.
    pub request_id: String,
    pub read: ReadRequest,
    #[schema(value_type = LogAnswer, required = true)]
    pub answer: Option<LogAnswer>,
    /// For each prediction, a list with one value per row of the answer, or a single value for all rows. One that is
    /// left out is null.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub predictions: Inputs,
    /// The name of the model that made the predictions.
    pub model: Option<String>,
    /// A value for each key column of the `entities` in the view's `logging`. It is null if the request has none.
    /// Other columns are ignored.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, Value>)]
    pub keys: Keys,
    /// The indexes of the answer's rows to log, in the order of their positions. Default: all.
    #[schema(value_type = Option<Vec<u32>>)]
    pub shown: Option<Vec<RowIndex>>,
    /// The position of the first row, for a request that takes several reads. Default: 0.
    #[serde(default, deserialize_with = "parse::integer")]
    pub first_position: u32,
}

#[derive(Deserialize)]
pub struct RowIndex(#[serde(deserialize_with = "parse::integer")] pub u32);

/// The JSON response of the read, in either layout. Its other fields are ignored.
#[derive(Deserialize, ToSchema)]
pub struct LogAnswer {
    #[serde(default, deserialize_with = "parse::integer")]
    time_us: Option<i64>,
    rows: Option<Vec<LogAnswerRow>>,
    columns: Option<Vec<LogAnswerColumn>>,
}

#[derive(Deserialize, ToSchema)]
struct LogAnswerRow {
    #[schema(value_type = BTreeMap<String, Value>)]
    values: BTreeMap<String, Box<RawValue>>,
    status: BTreeMap<String, Status>,
}

#[derive(Deserialize, ToSchema)]
struct LogAnswerColumn {
    name: String,
    r#type: String,
    #[schema(value_type = Vec<Value>)]
    values: Vec<Box<RawValue>>,
    status: Vec<Status>,
}

impl LogEntry {
    /// The number of rows that it logs, if it is valid.
    pub fn rows(&self) -> usize {
        let answered = |answer: &LogAnswer| match (&answer.rows, &answer.columns) {
            (Some(rows), _) => rows.len(),
            (None, columns) => columns.iter().flatten().next().map_or(0, |column| column.values.len()),
        };
        self.shown.as_ref().map_or_else(|| self.answer.as_ref().map_or(0, answered), Vec::len)
    }
}

impl LogAnswer {
    /// Parses the answer to a read of `count` rows of a view with these columns.
    pub fn parse(&self, wanted: &[&ColumnPlan], count: usize) -> Result<Served, Problem> {
        let time_us = self.time_us.ok_or_else(|| {
            Problem::invalid("the answer has no time_us, which reads return once their view has `logging`")
        })?;
        let columns = match (&self.rows, &self.columns) {
            (Some(rows), None) => parse_rows(rows, wanted, count)?,
            (None, Some(columns)) => parse_columns(columns, wanted, count)?,
            _ => return Err(Problem::invalid("the answer must have either `rows` or `columns`")),
        };
        Ok(Served { time_us, index: Index::AnswerRow, columns, predictions: Vec::new() })
    }
}

fn parse_rows(rows: &[LogAnswerRow], wanted: &[&ColumnPlan], count: usize) -> Result<Vec<ServedColumn>, Problem> {
    check_length(rows.len(), count)?;
    let column = |ColumnPlan { name, ty, .. }: &ColumnPlan| {
        let mut column = ServedColumn { ty: *ty, values: Vec::new(), statuses: Vec::new() };
        for (at, row) in rows.iter().enumerate() {
            let (json, status) = row.values.get(name).zip(row.status.get(name)).ok_or_else(|| missing(name))?;
            column.values.push(parse::value(at, name, (*ty, None), json)?);
            column.statuses.push(*status);
        }
        Ok(column)
    };
    wanted.iter().copied().map(column).collect()
}

fn parse_columns(
    given: &[LogAnswerColumn],
    wanted: &[&ColumnPlan],
    count: usize,
) -> Result<Vec<ServedColumn>, Problem> {
    let by_name = BTreeMap::from_iter(given.iter().map(|column| (&column.name, column)));
    let column = |ColumnPlan { name, .. }: &ColumnPlan| {
        let given = by_name.get(name).ok_or_else(|| missing(name))?;
        check_length(given.values.len(), count)?;
        check_length(given.status.len(), count)?;
        let ty = FeatureType::parse(&given.r#type)?;
        let values = given.values.iter().enumerate().map(|(at, json)| parse::value(at, name, (ty, None), json));
        Ok(ServedColumn { ty, values: values.collect::<Result<_, _>>()?, statuses: given.status.clone() })
    };
    wanted.iter().copied().map(column).collect()
}

fn check_length(rows: usize, count: usize) -> Result<(), Problem> {
    match rows == count {
        true => Ok(()),
        false => Err(Problem::invalid(format!("the read has {count} rows, but its answer has {rows}"))),
    }
}

pub fn missing(column: &str) -> Problem {
    Problem::invalid(format!("the answer has no {column}; is it of another view?"))
}
