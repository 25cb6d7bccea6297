//! Turns a change into rows: explodes its array, and applies the filter and the delete marker to each row.

use stoa_protocol::field_path::{FieldPath, PathRoot};
use stoa_protocol::source::{Deletes, RecordFormat, SourceDefinition};
use stoa_protocol::source_shape::{ELEMENTS_MAX, Shape};
use stoa_protocol::{FeatureGroup, FeatureType, Value};

use crate::debezium::is_placeholder;
use crate::filter::{FILTERED, Filter};
use crate::formula::PLACEHOLDER;
use crate::mapping::Mapping;
use crate::parts::{Element, Knowledge, Parts};
use crate::tally::{Counter, Tally};
use crate::tape::{Datum, NodeId};
use crate::{Action, Failure, Row, Rows, render};

/// The memory of all rows of a record, each of which can repeat a long value of the parent.
const ROWS_BYTES_MAX: usize = 8 << 20;

/// The array of a source's `explode`.
#[derive(Debug)]
pub struct Array {
    text: String,
    path: FieldPath,
    counter: Counter,
}

impl Array {
    pub fn new(text: &str, tally: &mut Tally) -> Result<Self, String> {
        let path = FieldPath::parse(text).map_err(|error| error.to_string())?;
        Ok(Self { text: text.to_owned(), path, counter: tally.add("(explode)", text) })
    }
}

/// Builds the rows of one source.
#[derive(Debug)]
pub struct Shaper {
    pub mapping: Mapping,
    filter: Option<Filter>,
    /// The field that marks a delete, and its value in a delete.
    marker: Option<(FieldPath, String)>,
    /// Whether a row that leaves the filter is deleted.
    pub follows_table: bool,
    pub has_aggregates: bool,
}

impl Shaper {
    pub fn new(
        source: &SourceDefinition,
        shape: &Shape,
        group: &FeatureGroup,
        tally: &mut Tally,
    ) -> Result<Self, String> {
        let marker = match &source.deletes {
            Deletes::When(marker) => {
                Some((FieldPath::parse(&marker.field).map_err(|error| error.to_string())?, marker.equals.clone()))
            }
            Deletes::Tombstones | Deletes::Ignore => None,
        };
        let has_aggregates = group.has_aggregates();
        Ok(Self {
            filter: shape.filter.as_ref().map(|condition| Filter::new(condition, tally)),
            mapping: Mapping::new(source, shape, group, tally)?,
            marker,
            follows_table: source.format == RecordFormat::Debezium
                && source.deletes != Deletes::Ignore
                && !has_aggregates,
            has_aggregates,
        })
    }

    /// Whether the marker or a path in `fields` starts in this part of the record.
    pub fn reads(&self, root: PathRoot) -> bool {
        self.mapping.reads(root) || self.marker.as_ref().is_some_and(|(path, _)| path.root == root)
    }

    /// The fields of the row that the source reads as arrays.
    pub fn array_columns(&mut self, exploded: Option<&Array>, parts: &Parts<'_>) -> Vec<NodeId> {
        let mut columns = self.mapping.array_columns(parts);
        columns.extend(exploded.and_then(|array| parts.column_of(&array.path)));
        columns
    }

    /// One unusable element fails the whole record, so that replaying it later counts no element twice.
    pub fn explode<'a>(
        &mut self,
        array: &'a Array,
        parts: &mut Parts<'a>,
        time_us: Option<i64>,
        now_us: i64,
        rows: &mut Rows,
    ) -> Result<(), Failure> {
        let Array { text, path, counter } = array;
        let node = parts.follow(path, FeatureType::Json)?;
        let datum = node.map_or(Datum::Absent, |node| parts.tape.datum(node));
        let elements = node.filter(|_| datum == Datum::Array).into_iter().flat_map(|node| parts.tape.children(node));
        let elements = Vec::from_iter(elements.take(ELEMENTS_MAX + 1));
        let is_omitted = node.is_some_and(|node| is_placeholder(parts.tape, node));
        if is_omitted || !(1..=ELEMENTS_MAX).contains(&elements.len()) {
            parts.element = Some(Element { array: &path.steps, at: None });
            if self.rules_out(parts)? {
                return rows.push(None, |_| Ok(FILTERED));
            }
        }
        parts.tally.note(*counter, datum != Datum::Absent);
        match (datum, elements.len()) {
            _ if is_omitted => return Err(format!("explode: {PLACEHOLDER}").into()),
            (Datum::Invalid(why), _) => return Err(format!("explode: {why}").into()),
            (Datum::Absent | Datum::Null | Datum::Array, 0) => return rows.skip("the array is empty, null or missing"),
            (_, 0) => return Err(format!("explode: {text} is not an array").into()),
            (_, 1..=ELEMENTS_MAX) => {}
            _ => return Err(format!("explode: {text} has more than {ELEMENTS_MAX} elements").into()),
        }
        let mut bytes = 0;
        for (index, node) in (0..).zip(elements) {
            parts.element = Some(Element { array: &path.steps, at: Some((index, node)) });
            rows.push(Some(index), |row| {
                if parts.tape.datum(node) == Datum::Null {
                    return Ok(Action::Skip("the element is null"));
                }
                let action =
                    self.upsert(parts, time_us, now_us, row).map_err(|why| why.at(&format!("{text}[{index}]")))?;
                if !matches!(action, Action::Skip(_)) {
                    bytes += row.key.len() + row.values.iter().map(memory).sum::<usize>();
                }
                Ok(action)
            })?;
            if bytes > ROWS_BYTES_MAX {
                return Err(format!("explode: the rows of {text} take more than {ROWS_BYTES_MAX} bytes").into());
            }
        }
        if !self.has_aggregates {
            rows.keep_last_of_each_key();
        }
        Ok(())
    }

    pub fn upsert(
        &mut self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<Action, Failure> {
        if self.is_marked(parts)? {
            parts.knowledge = Knowledge::Part;
            return if self.rules_out(parts)? {
                Ok(FILTERED)
            } else {
                self.mapping.delete_marked(parts, time_us, now_us, row)
            };
        }
        parts.knowledge = Knowledge::Row;
        let Some(filter) = &self.filter else { return self.mapping.upsert(parts, time_us, now_us, row) };
        if filter.accepts(parts)? {
            let action = self.mapping.upsert(parts, time_us, now_us, row)?;
            return filter.check_placeholders(parts, &self.mapping).map(|()| action);
        }
        if !self.follows_table || !filter.has_left(parts, &self.mapping)? {
            return Ok(FILTERED);
        }
        // The delete has the update's event time, so that a later update can bring the row back.
        self.mapping.delete_previous(parts, time_us, now_us, row)
    }

    /// Sets the key and time of a filtered table row. Returns whether the feature group must not hold that row.
    pub fn locate_rejected(
        &mut self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<bool, Failure> {
        if !self.follows_table || self.filter.as_ref().is_none_or(|filter| filter.reads_operation) {
            return Ok(false);
        }
        parts.knowledge = Knowledge::PreviousRow;
        match self.mapping.delete_marked(parts, time_us, now_us, row) {
            Err(Failure::Unusable(_)) => Ok(false),
            located => located.map(|_| true),
        }
    }

    /// Whether the filter rejects a delete.
    pub fn rules_out_delete(&self, parts: &mut Parts<'_>) -> Result<bool, Failure> {
        self.filter.as_ref().map_or(Ok(false), |filter| filter.rules_out_delete(parts, &self.mapping))
    }

    pub fn delete(
        &mut self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<Action, Failure> {
        self.mapping.delete(parts, time_us, now_us, row)
    }

    pub fn rules_out(&self, parts: &mut Parts<'_>) -> Result<bool, Failure> {
        self.filter.as_ref().map_or(Ok(false), |filter| filter.rules_out(parts))
    }

    fn is_marked(&self, parts: &mut Parts<'_>) -> Result<bool, Failure> {
        let Some((path, equals)) = &self.marker else { return Ok(false) };
        let Some(node) = parts.follow(path, FeatureType::String)? else { return Ok(false) };
        Ok(match parts.tape.datum(node) {
            Datum::Invalid(why) => return Err(format!("the delete marker: {why}").into()),
            Datum::Null => equals == "null",
            Datum::Bool(value) => equals.eq_ignore_ascii_case(if value { "true" } else { "false" }),
            Datum::Enum { number, .. } if equals.parse() == Ok(number) => true,
            _ => render::scalar(parts.tape, node).is_ok_and(|text| text == *equals),
        })
    }
}

fn memory(value: &Value) -> usize {
    let heap = match value {
        Value::String(text) => text.len(),
        Value::Binary(bytes) => bytes.len(),
        Value::Array(items) => items.iter().map(memory).sum(),
        Value::FixedArray(items) => size_of_val(items.as_slice()),
        _ => 0,
    };
    size_of::<Value>() + heap
}
