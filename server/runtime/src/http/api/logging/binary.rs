//! The binary body of a log request. It has only the logged rows of each answer, and their exact bytes.
//! docs/internals/protocol.md has the format.

use std::collections::BTreeMap;

use serde::Deserialize;
use stoa_client::plan::ColumnPlan;
use stoa_protocol::{FeatureType, Value, Width};

use super::ENTRIES_MAX;
use super::cells::{Index, Served, ServedColumn};
use super::entry::missing;
use crate::http::admission::Work;
use crate::http::api::json::Status;
use crate::http::body::{check_count, check_items, parse_part, tree_work};
use crate::http::context::RequestContext;
use crate::http::problem::Problem;

const MAGIC: &[u8] = b"STOALOG";
const VERSION: u8 = 1;
/// By their codes in an Arrow response.
const STATUSES: [Status; 5] = [Status::Present, Status::NotFound, Status::Expired, Status::Stale, Status::Unavailable];

pub struct BinaryBody<'a> {
    columns: Vec<Column>,
    entries: &'a [u8],
}

/// The answer and the float predictions of one entry.
pub struct BinaryAnswer<'a> {
    columns: &'a [Column],
    rows: usize,
    bytes: &'a [u8],
}

#[derive(Deserialize)]
struct Column<T = FeatureType> {
    name: String,
    r#type: T,
    group: usize,
}

impl<'a> BinaryBody<'a> {
    /// Parses the header. Returns `None` if the body is not binary.
    pub async fn parse(context: &RequestContext, body: &'a [u8]) -> Result<Option<Self>, Problem> {
        let Some(mut input) = body.strip_prefix(MAGIC).map(Reader) else { return Ok(None) };
        let [version] = input.array::<1>()?;
        if version != VERSION {
            return Err(Problem::malformed(format!("this node does not support version {version} of the binary body")));
        }
        let header = input.text()?;
        check_items(header)?;
        context.admit(tree_work(header)).await?;
        let mut columns = Vec::new();
        for Column { name, r#type, group } in parse_part::<Vec<Column<String>>>(header)? {
            columns.push(Column { name, r#type: FeatureType::parse(&r#type)?, group });
        }
        Ok(Some(Self { columns, entries: input.0 }))
    }

    /// The JSON and the answer of each entry.
    pub fn entries(&self) -> Result<Vec<(&str, Option<BinaryAnswer<'_>>)>, Problem> {
        let (mut input, mut all) = (Reader(self.entries), Vec::new());
        while !input.0.is_empty() {
            let (rows, json, bytes) = (input.count()?, input.text()?, input.sized()?);
            all.push((json, Some(BinaryAnswer { columns: &self.columns, rows, bytes })));
            check_count("entries", all.len(), ENTRIES_MAX)?;
        }
        Ok(all)
    }
}

impl BinaryAnswer<'_> {
    /// The number of logged rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The work of [`Self::parse`], and of checking its values.
    pub fn work(&self) -> Work {
        let has_arrays = self.columns.iter().any(|column| matches!(column.r#type, FeatureType::Array(_)));
        let per_byte = if has_arrays { size_of::<Value>() } else { 2 };
        let memory = per_byte * self.bytes.len() + 3 * size_of::<Value>() * (self.rows + 1) * self.columns.len();
        Work { memory, cpu_ns: memory / 2 }
    }

    /// Parses the answer of a view with these columns.
    pub fn parse(&self, wanted: &[&ColumnPlan]) -> Result<Served, Problem> {
        let (mut input, rows) = (Reader(self.bytes), self.rows);
        let (time_us, groups) = (i64::from_le_bytes(input.array()?), input.count()?);
        let codes = input.take(groups.saturating_mul(rows))?;
        let mut by_name = BTreeMap::new();
        for Column { name, r#type: ty, group } in self.columns {
            let own =
                codes.get(group.saturating_mul(rows)..).and_then(|rest| rest.get(..rows)).ok_or_else(malformed)?;
            let status = |code: &u8| STATUSES.get(usize::from(*code)).copied().unwrap_or(Status::Unavailable);
            let statuses = own.iter().map(status).collect();
            by_name.insert(name, ServedColumn { ty: *ty, values: input.values(*ty, rows)?, statuses });
        }
        let (count, mut predictions) = (input.count()?, Vec::new());
        check_count("predictions", count, stoa_protocol::logging::PREDICTIONS_MAX)?;
        for _ in 0..count {
            let name = input.text()?.to_owned();
            let values = (0..rows).map(|_| input.array().map(f64::from_le_bytes));
            predictions.push((name, values.collect::<Result<Vec<f64>, Problem>>()?));
        }
        if !input.0.is_empty() {
            return Err(malformed());
        }
        let columns = wanted.iter().map(|column| by_name.remove(&column.name).ok_or_else(|| missing(&column.name)));
        Ok(Served { time_us, index: Index::LoggedRow, columns: columns.collect::<Result<_, _>>()?, predictions })
    }
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], Problem> {
        let (taken, rest) = self.0.split_at_checked(bytes).ok_or_else(malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        self.take(N)?.try_into().map_err(|_| malformed())
    }

    fn count(&mut self) -> Result<usize, Problem> {
        Ok(u32::from_le_bytes(self.array()?) as usize)
    }

    fn sized(&mut self) -> Result<&'a [u8], Problem> {
        let bytes = self.count()?;
        self.take(bytes)
    }

    fn text(&mut self) -> Result<&'a str, Problem> {
        std::str::from_utf8(self.sized()?).map_err(|_| malformed())
    }

    fn values(&mut self, ty: FeatureType, rows: usize) -> Result<Vec<Value>, Problem> {
        let validity = if self.array::<1>()? == [0] { None } else { Some(self.take(rows.div_ceil(8))?) };
        let mut values = Vec::with_capacity(rows);
        for row in 0..rows {
            let bytes = match ty.width() {
                Width::Fixed(width) => self.take(width)?,
                Width::Variable => self.sized()?,
            };
            values.push(match validity.is_none_or(|bits| (bits[row / 8] >> (row % 8)) & 1 == 1) {
                true => Value::decode(ty, bytes).map_err(Problem::malformed)?,
                false => Value::Null,
            });
        }
        Ok(values)
    }
}

fn malformed() -> Problem {
    Problem::malformed("the binary body is malformed")
}
