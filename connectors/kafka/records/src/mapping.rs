//! Builds rows from the parts of a record, and checks that the store will accept them.

use stoa_files::ROW_BYTES_MAX;
use stoa_protocol::field_path::{PathRoot, PathStep};
use stoa_protocol::key::encode_key;
use stoa_protocol::limits::{EVENT_FUTURE_US_MAX, VALUE_BYTES_MAX};
use stoa_protocol::source::{RecordFormat, SourceDefinition};
use stoa_protocol::source_shape::Shape;
use stoa_protocol::text::timestamp;
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, KeyValue, Value};

use crate::columns::{Column, Columns, Matcher, Origin};
use crate::convert::Dialect;
use crate::debezium::is_placeholder;
use crate::parts::Parts;
use crate::render::{contents, list};
use crate::tally::Tally;
use crate::tape::{Datum, NodeId, Tape};
use crate::{Action, Failure, Row};

/// How far an event may be ahead of the cluster's time. The margin covers a partition leader whose clock is behind.
const FUTURE_US_MAX: i64 = EVENT_FUTURE_US_MAX - 10_000_000;
/// The start of the year 1. Earlier times are sentinels, such as PostgreSQL's `-infinity`.
const EVENT_TIME_US_MIN: i64 = -62_135_596_800_000_000;

/// Builds the rows of one source.
#[derive(Debug)]
pub struct Mapping {
    columns: Columns,
    matcher: Matcher,
    key_types: Vec<KeyType>,
    pub absent_is_null: bool,
    has_aggregates: bool,
    pub copies_table: bool,
    /// Whether the last upsert left out a feature because of a Debezium placeholder.
    pub had_placeholder: bool,
    /// Buffers that are reused from record to record.
    key_values: Vec<KeyValue>,
    encoded: Vec<u8>,
}

impl Mapping {
    pub fn new(
        source: &SourceDefinition,
        shape: &Shape,
        group: &FeatureGroup,
        tally: &mut Tally,
    ) -> Result<Self, String> {
        let (columns, matcher) = Columns::new(source, shape, group, tally)?;
        let key_types = group.entity.key_types();
        let key_values = vec![KeyValue::Int(0); key_types.len()];
        Ok(Self {
            columns,
            matcher,
            key_types,
            absent_is_null: shape.absent_is_null,
            has_aggregates: group.has_aggregates(),
            copies_table: source.format == RecordFormat::Debezium && !group.has_aggregates(),
            had_placeholder: false,
            key_values,
            encoded: Vec::new(),
        })
    }

    /// Whether any column comes from this part of the record.
    pub fn reads(&self, root: PathRoot) -> bool {
        let Columns { keys, features, event_time } = &self.columns;
        let mut columns = keys.iter().chain(features.iter().map(|(_, column)| column)).chain(event_time);
        columns.any(|column| matches!(&column.origin, Origin::Path { path, .. } if path.root == root))
    }

    pub fn has_time_column(&self) -> bool {
        self.columns.event_time.is_some()
    }

    /// Whether each field of the record's key is a key column, so that no other record key has the same entity.
    pub fn covers(&self, parts: &Parts<'_>, key: NodeId) -> bool {
        // Debezium adds such a field when it routes the partitions of a table to one topic.
        parts
            .tape
            .fields(key)
            .filter(|field| !parts.tape.name(*field).starts_with("__dbz__"))
            .all(|field| self.columns.keys.iter().any(|of| parts.key_field(key, of) == Ok(field)))
    }

    /// The fields of the row that fill an array feature, or from which a path takes an item.
    pub fn array_columns(&mut self, parts: &Parts<'_>) -> Vec<NodeId> {
        self.matcher.scan(parts);
        let array_column = |(_, column): &(u16, Column)| {
            let is_array = matches!(column.target.ty, FeatureType::Array(_) | FeatureType::FixedArray { .. });
            match &column.origin {
                Origin::Name(slot) if is_array => self.matcher.found(parts.tape, *slot).ok()?,
                Origin::Path { path, .. } if is_array || matches!(path.steps.get(1), Some(PathStep::Index(_))) => {
                    parts.column_of(path)
                }
                _ => None,
            }
        };
        self.columns.features.iter().filter_map(array_column).collect()
    }

    /// `time_us` is the event time if the source has no column for it, before the record's timestamp.
    pub fn upsert(
        &mut self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<Action, Failure> {
        self.matcher.scan(parts);
        for at in 0..self.key_types.len() {
            let column = &self.columns.keys[at];
            let node = self.locate_key(parts, column)?.ok_or_else(|| missing_key(parts, column))?;
            set_key(parts.tape, node, column, &mut self.key_values[at])?;
        }
        self.encode_key(row)?;
        let time_us = match &self.columns.event_time {
            Some(column) => self.row_time(parts, column, time_us, now_us)?,
            None => time_us.or(parts.timestamp_us()).ok_or(NO_TIMESTAMP)?,
        };
        row.event_time = check_time(time_us, now_us)?;
        self.features(parts, row)
    }

    /// A delete happens at `time_us` or the record's timestamp, but never before the event time of the deleted row.
    pub fn delete(
        &mut self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<Action, Failure> {
        self.deleted_row(parts, row)?;
        let row_time_us = match self.columns.event_time.as_ref().map(|column| self.event_time(parts, column)) {
            Some(Err(unavailable @ Failure::Unavailable(_))) => return Err(unavailable),
            Some(Ok(us)) => check_time(us, now_us).ok(),
            _ => None,
        };
        let time_us = time_us.or(parts.timestamp_us()).max(row_time_us).ok_or(NO_TIMESTAMP)?;
        row.event_time = check_time(time_us, now_us)?;
        Ok(Action::Delete)
    }

    /// A record with a delete marker is an event like the others, and has its own event time unless it leaves it out.
    pub fn delete_marked(
        &mut self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<Action, Failure> {
        self.deleted_row(parts, row)?;
        self.delete_at_event_time(parts, time_us, now_us, row)
    }

    /// Deletes the key that a row had before an update, at the event time of the update.
    pub fn delete_previous(
        &mut self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<Action, Failure> {
        let after = parts.row;
        parts.row = parts.before.or(after);
        self.deleted_row(parts, row)?;
        parts.row = after;
        self.matcher.scan(parts);
        self.delete_at_event_time(parts, time_us, now_us, row)
    }

    /// The event time of a previous row, unless it is unusable or the zero of a column that was not logged.
    pub fn logged_time(&mut self, parts: &mut Parts<'_>, now_us: i64) -> Result<Option<i64>, Failure> {
        self.matcher.scan(parts);
        match self.columns.event_time.as_ref().map(|column| self.event_time(parts, column)) {
            Some(Err(unavailable @ Failure::Unavailable(_))) => Err(unavailable),
            Some(Ok(us)) if us != 0 && us > EVENT_TIME_US_MIN => Ok(check_time(us, now_us).ok()),
            _ => Ok(None),
        }
    }

    fn delete_at_event_time(
        &self,
        parts: &mut Parts<'_>,
        time_us: Option<i64>,
        now_us: i64,
        row: &mut Row,
    ) -> Result<Action, Failure> {
        let time_us = match &self.columns.event_time {
            Some(column) if self.locate(parts, column)?.is_some_and(|node| parts.tape.datum(node) != Datum::Null) => {
                self.row_time(parts, column, time_us, now_us)?
            }
            _ => time_us.or(parts.timestamp_us()).ok_or(NO_TIMESTAMP)?,
        };
        row.event_time = check_time(time_us, now_us)?;
        Ok(Action::Delete)
    }

    /// Fills in all of a delete but its time.
    fn deleted_row(&mut self, parts: &mut Parts<'_>, row: &mut Row) -> Result<(), Failure> {
        self.matcher.scan(parts);
        for at in 0..self.key_types.len() {
            let column = &self.columns.keys[at];
            let node = self.locate_deleted_key(parts, column)?;
            set_key(parts.tape, node, column, &mut self.key_values[at])?;
        }
        row.features.clear();
        row.values.clear();
        Ok(self.encode_key(row)?)
    }

    #[inline]
    fn locate(&self, parts: &mut Parts<'_>, column: &Column) -> Result<Option<NodeId>, Failure> {
        let node = match &column.origin {
            Origin::Name(slot) => self.matcher.found(parts.tape, *slot)?,
            Origin::Path { path, .. } => parts.follow(path, column.target.ty)?,
            Origin::Computed(formula) => formula
                .compute(parts, column.target.ty)
                .map_err(|why| why.at(&format!("computed column {}", column.name)))?,
        };
        // A change event has the whole row, so there a Protobuf field that is not set is a null.
        let is_absent =
            |node| matches!(parts.tape.datum(node), Datum::Absent) && column.target.dialect != Dialect::Debezium;
        Ok(node.filter(|node| !is_absent(*node)))
    }

    fn locate_key(&self, parts: &mut Parts<'_>, column: &Column) -> Result<Option<NodeId>, Failure> {
        match self.locate(parts, column)? {
            Some(key) if Some(key) == parts.key_object => Ok(Some(parts.key_field(key, column)?)),
            node => Ok(node),
        }
    }

    /// Falls back to the record's key for a column that the value lacks.
    fn locate_deleted_key(&self, parts: &mut Parts<'_>, column: &Column) -> Result<NodeId, Failure> {
        let node = self
            .locate_key(parts, column)?
            .filter(|node| !matches!(parts.tape.datum(*node), Datum::Null | Datum::Absent));
        if matches!(&column.origin, Origin::Path { path, .. } if path.root != PathRoot::Value)
            || matches!(column.origin, Origin::Computed(_))
        {
            return Ok(node.ok_or_else(|| missing_key(parts, column))?);
        }
        let is_debezium = column.target.dialect == Dialect::Debezium;
        // PostgreSQL fills columns outside the primary key with zero values, which would delete the wrong row.
        if let Some(node) = node.filter(|node| !(is_debezium && is_zero(parts.tape, *node))) {
            return Ok(node);
        }
        let in_key = parts.key_column(column, self.key_types.len()).map_err(|failure| match failure {
            Failure::Unusable(why) if is_debezium => Failure::Unusable(format!(
                "{why}. If the column is not in the table's primary key, set the table's REPLICA IDENTITY to FULL"
            )),
            failure => failure,
        })?;
        Ok(in_key
            .or(node)
            .ok_or_else(|| format!("the record is a delete, but has no key for column {}", column.name))?)
    }

    fn encode_key(&self, row: &mut Row) -> Result<(), String> {
        row.key.clear();
        encode_key(&self.key_types, &self.key_values, &mut row.key).map_err(|error| {
            format!("{error} (the key columns are {})", list(self.columns.keys.iter().map(|key| key.name.as_str())))
        })
    }

    /// A change to a table is not rejected for a null, infinite or future time. It gets its commit time instead.
    fn row_time(
        &self,
        parts: &mut Parts<'_>,
        column: &Column,
        commit_us: Option<i64>,
        now_us: i64,
    ) -> Result<i64, Failure> {
        let Some(commit_us) = commit_us.filter(|_| self.copies_table) else { return self.event_time(parts, column) };
        if self.locate(parts, column)?.is_some_and(|node| matches!(parts.tape.datum(node), Datum::Null | Datum::Absent))
        {
            return Ok(commit_us);
        }
        // Checking against the record's own timestamp makes the result independent of when it is read.
        let produced_us = parts.timestamp_us().unwrap_or(commit_us).max(commit_us).min(now_us);
        let us = self.event_time(parts, column)?;
        Ok(if us > EVENT_TIME_US_MIN && check_time(us, produced_us).is_ok() { us } else { commit_us })
    }

    fn event_time(&self, parts: &mut Parts<'_>, column: &Column) -> Result<i64, Failure> {
        let (mut value, field) = (Value::Null, column.field());
        let node = self.locate(parts, column)?;
        if let Some(node) = node {
            column.target.convert(parts.tape, node, &mut value).map_err(|why| format!("event time {field}: {why}"))?;
        }
        let Value::Timestamp(us) = value else {
            let problem = if node.is_some() { "is null".to_owned() } else { format!("is missing{}", found(parts)) };
            let hint = "To use the record's timestamp, set `event_time: $timestamp`";
            return Err(format!("the event time {field} {problem}. {hint}").into());
        };
        Ok(us)
    }

    fn features(&mut self, parts: &mut Parts<'_>, row: &mut Row) -> Result<Action, Failure> {
        row.features.clear();
        let (mut bytes, mut has_placeholder) = (row.key.len(), false);
        // A value that is not an object is garbage, not a row whose fields are all absent.
        let is_row = parts.element.is_some() || parts.row.is_some_and(|row| parts.tape.datum(row) == Datum::Object);
        let absent = (self.absent_is_null && is_row).then(|| parts.tape.push_root(Datum::Null)).transpose()?;
        for (position, column) in &self.columns.features {
            let node = self.locate(parts, column)?;
            if let Some(counter) = column.counter {
                parts.tally.note(counter, node.is_some());
            }
            let Some(node) = node.or(absent) else { continue };
            // Checked in every format, since flattened change events are also read as plain records.
            if is_placeholder(parts.tape, node) {
                has_placeholder = true;
                continue;
            }
            let at = row.features.len();
            if at == row.values.len() {
                row.values.push(Value::Null);
            }
            let value = &mut row.values[at];
            let stored = column
                .target
                .convert(parts.tape, node, value)
                .and_then(|()| check_value(column, value, &mut self.encoded));
            bytes += stored.map_err(|why| format!("feature {}: {why}", column.name))?;
            row.features.push(*position);
        }
        row.values.truncate(row.features.len());
        if bytes > ROW_BYTES_MAX {
            return Err(format!("the row's key and values have {bytes} bytes; the limit is {ROW_BYTES_MAX}").into());
        }
        self.had_placeholder = has_placeholder;
        match (row.features.is_empty(), has_placeholder) {
            (false, _) => Ok(Action::Upsert),
            (true, false) if self.has_aggregates && is_row => Ok(Action::Upsert),
            (true, true) => Ok(Action::Skip("no feature changed")),
            (true, false) => {
                let expected = list(self.columns.features.iter().map(|(_, column)| column.field()));
                Err(format!("the record sets no feature; expected any of {expected}{}", found(parts)).into())
            }
        }
    }
}

const NO_TIMESTAMP: &str = "the record has no timestamp to use as its event time";

/// Converts a key column into `out`, reusing its string.
fn set_key(tape: &Tape, node: NodeId, column: &Column, out: &mut KeyValue) -> Result<(), String> {
    let invalid = |why: &str| format!("key column {}: {why}", column.name);
    let is_float = match tape.datum(node) {
        Datum::Number(text) => tape.text(text).contains(['.', 'e', 'E']),
        datum => matches!(datum, Datum::Float32(_) | Datum::Float64(_)),
    };
    if is_float && column.target.ty == FeatureType::String {
        return Err(invalid("a float cannot be a String key, because 1.0 and 1 would be different keys"));
    }
    if is_placeholder(tape, node) {
        return Err(invalid("Debezium sent a placeholder instead of the value"));
    }
    let mut value = if let KeyValue::String(text) = out { Value::String(std::mem::take(text)) } else { Value::Null };
    column.target.convert(tape, node, &mut value).map_err(|why| invalid(&why))?;
    *out = match value {
        Value::Bool(value) => KeyValue::Bool(value),
        Value::Int(value) => KeyValue::Int(value),
        Value::Date(value) => KeyValue::Date(value),
        Value::Timestamp(value) => KeyValue::Timestamp(value),
        Value::String(value) if !value.trim().is_empty() => KeyValue::String(value),
        Value::Binary(value) => KeyValue::Binary(value),
        _ => return Err(invalid("the key is null or empty")),
    };
    Ok(())
}

pub fn is_zero(tape: &Tape, node: NodeId) -> bool {
    match tape.datum(node) {
        Datum::Text(text) => {
            matches!(tape.text(text), "" | "0" | "1970-01-01T00:00:00Z" | "1970-01-01T00:00:00.000000Z")
        }
        Datum::Bytes(bytes) | Datum::Decimal { bytes, .. } => tape.bytes(bytes).iter().all(|byte| *byte == 0),
        datum => matches!(datum, Datum::Int(0) | Datum::Bool(false) | Datum::Date(0) | Datum::Timestamp(0)),
    }
}

/// Checks a value's length and storage, and returns the bytes that count towards the row's limit.
#[inline]
fn check_value(column: &Column, value: &Value, encoded: &mut Vec<u8>) -> Result<usize, String> {
    let bytes = match (value, column.storage) {
        (Value::String(text), _) => text.len(),
        (Value::Binary(bytes), _) => bytes.len(),
        (Value::Null, _) => 0,
        (Value::Array(_), _) | (_, Some(_)) => {
            encoded.clear();
            value.encode(column.target.ty, encoded).map_err(|error| error.to_string())?;
            column.storage.map_or(Ok(()), |storage| storage.check(encoded)).map_err(|error| error.to_string())?;
            encoded.len()
        }
        _ => 0,
    };
    if bytes > VALUE_BYTES_MAX {
        return Err(format!("a value of {bytes} bytes is over the limit of {VALUE_BYTES_MAX}"));
    }
    Ok(bytes)
}

pub fn check_time(us: i64, now_us: i64) -> Result<i64, String> {
    if us > now_us.saturating_add(FUTURE_US_MAX) {
        return Err(format!(
            "the event time {} is about 5 minutes or more in the future; the cluster's time is {}. Times without an \
             offset are read as UTC",
            timestamp(us),
            timestamp(now_us)
        ));
    }
    if us < EVENT_TIME_US_MIN {
        return Err(format!("the event time {} is before the year 1", timestamp(us)));
    }
    Ok(us)
}

#[cold]
fn missing_key(parts: &Parts<'_>, column: &Column) -> String {
    let name = &column.name;
    match &column.origin {
        Origin::Path { text, path } if path.root != PathRoot::Value => {
            format!("key column {name}: the record has no {text}")
        }
        Origin::Path { text, .. } => format!("key column {name}: {text} is missing{}", found(parts)),
        Origin::Computed(_) => format!("key column {name}: its expression is null{}", found(parts)),
        Origin::Name(_) => format!(
            "key column {name} is missing{}. To use the record's key, set `fields: {{{name}: $key}}`",
            found(parts)
        ),
    }
}

/// The end of a message about a missing field.
fn found(parts: &Parts<'_>) -> String {
    let Some(row) = parts.row else { return String::new() };
    let is_change_event = ["op", "before", "after"].iter().all(|name| parts.tape.field(row, name).is_some());
    let hint = if is_change_event { " (for change events, set `format: debezium`)" } else { "" };
    let element = parts
        .element
        .and_then(|of| of.at)
        .map(|(_, node)| format!(", and in the element {}", contents(parts.tape, node)));
    format!("; found {}{}{hint}", contents(parts.tape, row), element.unwrap_or_default())
}
