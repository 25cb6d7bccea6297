//! Encodes a read result as Feast's `GetOnlineFeaturesResponse` Protobuf message.
//!
//! Parsing these bytes takes Python a tenth of the time it needs to build the messages itself.
//! Field numbers follow Feast's `ServingService.proto` and `Value.proto`.

use std::collections::BTreeSet;

use pyo3::prelude::*;
use stoa_client::{Column, ValueStatus, ViewAnswer};
use stoa_protocol::Value;

const SECOND_US: i64 = 1_000_000;

// Wire types.
const VARINT: u32 = 0;
const FIXED_64: u32 = 1;
const DELIMITED: u32 = 2;
const FIXED_32: u32 = 5;

// Fields of the response and of a `FeatureVector`.
const RESULTS: u32 = 2;
const VALUES: u32 = 1;
const STATUSES: u32 = 2;
const EVENT_TIMESTAMPS: u32 = 3;

// Members of a `Value`.
const INT32: u32 = 3;
const INT64: u32 = 4;
const DOUBLE: u32 = 5;
const FLOAT: u32 = 6;
const DOUBLE_LIST: u32 = 15;

// `FieldStatus`.
const PRESENT: u8 = 1;
const NOT_FOUND: u8 = 3;
const OUTSIDE_MAX_AGE: u8 = 4;

/// The features of one feature view.
#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
pub struct Selection {
    /// For each feature: its column in the answer, and the member of `Value` that Feast expects. Without a member, the vector
    /// gets no values, and the caller adds them. All columns are of one group.
    columns: Vec<(usize, Option<u32>)>,
    /// Rows whose keys are invalid.
    absent: BTreeSet<usize>,
    /// Rows with an earlier event time are older than the view's TTL.
    old_before: Option<i64>,
    /// Whether such rows must not be served. A stale replica's answer does not say which rows have expired.
    enforce_ttl: bool,
}

/// The encoded response, the status of each row, and whether its values are served.
pub type Vectors = (Vec<u8>, Vec<u8>, Vec<bool>);

pub fn vectors(parts: &[ViewAnswer], selection: &Selection) -> Vectors {
    let columns: Vec<Vec<Column>> = parts.iter().map(|part| part.columns().collect()).collect();
    let group = selection.columns.first().map_or(0, |(place, _)| columns[0][*place].group());
    let (mut statuses, mut times, mut served) = (Vec::new(), Vec::new(), Vec::new());
    for (at, part) in parts.iter().enumerate() {
        for row in 0..part.rows() {
            let time = part.event_time(row, group).filter(|_| !selection.absent.contains(&statuses.len()));
            let (status, is_served) = selection.status(part.status(row, group), time);
            statuses.push(status);
            served.push(is_served.then_some((at, row)));
            delimited(EVENT_TIMESTAMPS, &mut times, |out| timestamp(time.unwrap_or(0), out));
        }
    }
    let mut out = Vec::new();
    for &(place, member) in &selection.columns {
        delimited(RESULTS, &mut out, |out| {
            if let Some(member) = member {
                for served in &served {
                    let value = served.map_or(Value::Null, |(at, row)| columns[at][place].to_value(row));
                    delimited(VALUES, out, |out| put_value(&value, member, out));
                }
            }
            delimited(STATUSES, out, |out| out.extend_from_slice(&statuses));
            out.extend_from_slice(&times);
        });
    }
    (out, statuses, served.iter().map(Option::is_some).collect())
}

impl Selection {
    /// Feast's status of a row, and whether its values are served.
    fn status(&self, status: ValueStatus, event_time: Option<i64>) -> (u8, bool) {
        let Some(time) = event_time else { return (NOT_FOUND, false) };
        let is_old = self.old_before.is_some_and(|before| time < before);
        match status {
            ValueStatus::Expired => (OUTSIDE_MAX_AGE, false),
            ValueStatus::Stale => (OUTSIDE_MAX_AGE, !(is_old && self.enforce_ttl)),
            _ if is_old => (OUTSIDE_MAX_AGE, true),
            _ => (PRESENT, true),
        }
    }
}

/// A number that does not fit the expected member, because its column was widened, gets the wider one.
fn put_value(value: &Value, member: u32, out: &mut Vec<u8>) {
    let (member, wire_type) = match *value {
        Value::Null => return,
        Value::Int(number) if member == INT32 && i32::try_from(number).is_err() => (INT64, VARINT),
        Value::Bool(_) | Value::Int(_) | Value::Timestamp(_) => (member, VARINT),
        Value::Float32(_) if member == FLOAT => (FLOAT, FIXED_32),
        Value::Float64(number) if member == FLOAT && f64::from(number as f32) == number => (FLOAT, FIXED_32),
        Value::Float32(_) | Value::Float64(_) => (DOUBLE, FIXED_64),
        Value::String(ref text) => return delimited(member, out, |out| out.extend_from_slice(text.as_bytes())),
        Value::Binary(ref bytes) => return delimited(member, out, |out| out.extend_from_slice(bytes)),
        Value::Array(ref items) => return list(items, member, out),
        Value::Date(_) | Value::Decimal128(_) | Value::FixedArray(_) => unreachable!("the caller decodes these types"),
    };
    tag(member, wire_type, out);
    number(value, member, out);
}

/// Every list is a message whose field 1 is repeated; numbers are packed.
fn list(items: &[Value], member: u32, out: &mut Vec<u8>) {
    delimited(member, out, |out| {
        if items.first().is_some_and(|item| !matches!(item, Value::String(_))) {
            return delimited(1, out, |out| items.iter().for_each(|item| number(item, member, out)));
        }
        for item in items {
            if let Value::String(text) = item {
                delimited(1, out, |out| out.extend_from_slice(text.as_bytes()));
            }
        }
    });
}

fn number(value: &Value, member: u32, out: &mut Vec<u8>) {
    let mut float = |number: f64| match member {
        DOUBLE | DOUBLE_LIST => out.extend_from_slice(&number.to_le_bytes()),
        _ => out.extend_from_slice(&(number as f32).to_le_bytes()),
    };
    match *value {
        Value::Float32(number) => float(number.into()),
        Value::Float64(number) => float(number),
        Value::Bool(is_true) => out.push(is_true.into()),
        Value::Int(number) => varint(number as u64, out),
        Value::Timestamp(us) => varint(us.div_euclid(SECOND_US) as u64, out),
        _ => unreachable!("callers pass only numbers"),
    }
}

fn timestamp(us: i64, out: &mut Vec<u8>) {
    for (field, number) in [(1, us.div_euclid(SECOND_US)), (2, us.rem_euclid(SECOND_US) * 1000)] {
        if number != 0 {
            tag(field, VARINT, out);
            varint(number as u64, out);
        }
    }
}

fn delimited(field: u32, out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    tag(field, DELIMITED, out);
    // Most lengths take one byte; the content is moved if this one does not.
    out.push(0);
    let start = out.len();
    fill(out);
    match out.len() - start {
        length @ ..0x80 => out[start - 1] = length as u8,
        length => {
            let mut prefix = Vec::new();
            varint(length as u64, &mut prefix);
            out.splice(start - 1..start, prefix);
        }
    }
}

fn tag(field: u32, wire_type: u32, out: &mut Vec<u8>) {
    varint(u64::from(field << 3 | wire_type), out);
}

fn varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}
