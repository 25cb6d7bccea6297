//! Evaluates an expression on the parts of a record.

use std::collections::BTreeSet;

use stoa_files::TimesOf;
use stoa_files::value_format::single_value;
use stoa_protocol::calendar::DAY_US;
use stoa_protocol::expression::{RecordExpression, RecordInput, Scalar};
use stoa_protocol::field_path::{PathRoot, PathStep};
use stoa_protocol::{FeatureType, Value};

use crate::convert::{FLOAT32_EXACT_END, FLOAT64_EXACT_END};
use crate::debezium::is_placeholder;
use crate::mapping::is_zero;
use crate::parts::{Knowledge, Parts};
use crate::tally::{Counter, Tally};
use crate::tape::{Datum, NodeId, Tape};
use crate::{Failure, extreme_time, render};

pub const PLACEHOLDER: &str =
    "Debezium sent a placeholder for a column that is needed; set the table's REPLICA IDENTITY to FULL";
/// A float has 15 reliable decimal digits.
const FLOAT_DIGITS_END: f64 = 1e15;

/// The node of an input, `None` if the record lacks it, or why its value is unknown.
type Input = Result<Option<NodeId>, String>;

/// A filter or computed column.
#[derive(Debug, Clone)]
pub struct Formula {
    expression: RecordExpression,
    /// One for each input, with the inputs that make it unnecessary.
    counters: Vec<(Counter, BTreeSet<usize>)>,
}

impl Formula {
    pub fn new(column: &str, expression: &RecordExpression, tally: &mut Tally) -> Self {
        let counter = |(at, preferred): (usize, BTreeSet<usize>)| {
            let name = &expression.inputs()[at].0;
            let path = if preferred.is_empty() { name } else { &format!("coalesce(..., {name})") };
            let add = if expression.expects_null(at) { Tally::add_optional } else { Tally::add };
            (add(tally, column, path), preferred)
        };
        let counters = expression.preferred_inputs().into_iter().enumerate().map(counter).collect();
        Self { expression: expression.clone(), counters }
    }

    /// Whether a condition is true. The inner error says why that is unknown.
    pub fn test(&self, parts: &mut Parts<'_>) -> Result<Result<bool, String>, Failure> {
        let inputs = self.inputs(parts)?;
        Ok(match self.evaluate(parts.tape, &inputs) {
            Scalar::Null => Ok(false),
            Scalar::Invalid(why) => Err(why.into_owned()),
            other => other.to_bool().ok_or_else(|| format!("the result is {other}, not true or false")),
        })
    }

    /// A required column that the row lacks, if the result depends on such columns. One argument of `coalesce` is enough.
    pub fn missing_column(
        &self,
        parts: &mut Parts<'_>,
        is_required: impl Fn(&str) -> bool,
    ) -> Result<Option<&str>, Failure> {
        let lacked = |at: usize| match self.expression.inputs()[at].1.steps_in(PathRoot::Value)? {
            [PathStep::Field(name), ..] if parts.tape.field(parts.row?, name).is_none() => Some(name.as_str()),
            _ => None,
        };
        let all = 0..self.counters.len();
        let are_alternatives = |a: usize, b: usize| self.counters[a].1.contains(&b) || self.counters[b].1.contains(&a);
        let is_replaced = |at| all.clone().any(|other| are_alternatives(at, other) && lacked(other).is_none());
        let mut missing = Vec::from_iter(all.clone().filter_map(|at| Some((at, lacked(at)?))));
        missing.retain(|(at, name)| is_required(name) && !is_replaced(*at) && !self.expression.expects_null(*at));
        let Some(&(_, first)) = missing.first() else { return Ok(None) };
        // The lookups of this row have been counted.
        let knowledge = std::mem::replace(&mut parts.knowledge, Knowledge::PreviousRow);
        let mut inputs = self.inputs(parts)?;
        parts.knowledge = knowledge;
        missing.iter().for_each(|(at, _)| inputs[*at] = Err(String::new()));
        Ok(matches!(self.evaluate(parts.tape, &inputs), Scalar::Invalid(_)).then_some(first))
    }

    /// Puts the result for a column of type `ty` on the tape. A null is absent if all inputs are.
    pub fn compute(&self, parts: &mut Parts<'_>, ty: FeatureType) -> Result<Option<NodeId>, Failure> {
        let (inputs, tape) = (self.inputs(parts)?, &mut *parts.tape);
        let all = |test: &dyn Fn(&Input) -> bool| !inputs.is_empty() && inputs.iter().all(test);
        if all(&|input| matches!(input, Ok(Some(node)) if is_placeholder(tape, *node))) {
            return Ok(inputs[0].clone()?);
        }
        let datum = match self.evaluate(tape, &inputs) {
            // The column decides what a Protobuf field that is not set means.
            Scalar::Null if all(&|input| is_missing(tape, input)) => {
                return Ok(inputs.iter().flatten().find_map(|node| *node));
            }
            Scalar::Null => Datum::Null,
            Scalar::Bool(value) => Datum::Bool(value),
            Scalar::Exact(number) if let Some(integer) = number.to_i64() => Datum::Int(integer),
            Scalar::Exact(number) => {
                let (unscaled, scale) = number.parts();
                Datum::Decimal { bytes: tape.add_bytes(&unscaled.to_be_bytes()), scale: scale as i32 }
            }
            Scalar::Float(number) => match ty {
                FeatureType::Decimal128 { scale } if number.abs() * 10_f64.powi(scale.into()) >= FLOAT_DIGITS_END => {
                    return Err(format!("the result {number:?} is not exact enough for {ty}").into());
                }
                _ => Datum::Float64(number),
            },
            Scalar::Text(text) => {
                let text = text.into_owned();
                Datum::Text(tape.add_text(&text))
            }
            Scalar::Enum(name, number) => {
                let name = name.to_owned();
                Datum::Enum { name: tape.add_text(&name), number }
            }
            Scalar::Time(us) => Datum::Timestamp(us),
            Scalar::Other(node) => return Ok(Some(node)),
            invalid => return Err(invalid.to_string().into()),
        };
        Ok(Some(tape.push_root(datum)?))
    }

    fn evaluate<'a>(&'a self, tape: &'a Tape, inputs: &'a [Input]) -> Scalar<'a> {
        let input = |at: usize| match &inputs[at] {
            Ok(node) => node.map_or(Scalar::Null, |node| scalar(tape, node)),
            Err(why) => Scalar::Invalid(why.into()),
        };
        self.expression.evaluate(input, parse_time)
    }

    fn inputs(&self, parts: &mut Parts<'_>) -> Result<Vec<Input>, Failure> {
        let input = |(name, input): &(String, RecordInput)| {
            let found = match locate(parts, input) {
                Err(Failure::Unusable(why)) => Err(why),
                node => Ok(node?),
            };
            Ok(match parts.knowledge {
                Knowledge::Part | Knowledge::Key if is_missing(parts.tape, &found) => {
                    Err(format!("the record has no {name}"))
                }
                _ => found,
            })
        };
        let inputs = self.expression.inputs().iter().map(input).collect::<Result<Vec<_>, Failure>>()?;
        for (at, (counter, preferred)) in self.counters.iter().enumerate() {
            if parts.knowledge == Knowledge::Row && inputs[at].is_ok() {
                let is_found = preferred.iter().chain([&at]).any(|at| !is_missing(parts.tape, &inputs[*at]));
                parts.tally.note(*counter, is_found);
            }
        }
        Ok(inputs)
    }
}

fn is_missing(tape: &Tape, input: &Input) -> bool {
    input.as_ref().is_ok_and(|node| node.is_none_or(|node| tape.datum(node) == Datum::Absent))
}

fn locate(parts: &mut Parts<'_>, input: &RecordInput) -> Result<Option<NodeId>, Failure> {
    let in_value = input.steps_in(PathRoot::Value);
    let datum = match input {
        RecordInput::Index => Some(Datum::Int(parts.element.and_then(|of| of.at).ok_or(NO_ELEMENT)?.0.into())),
        RecordInput::Operation => parts.operation.map(|op| Datum::Text(parts.tape.add_text(op))),
        _ if parts.element.is_some_and(|of| of.at.is_none() && in_value.is_some_and(|it| it.starts_with(of.array))) => {
            return Err(NO_ELEMENT.into());
        }
        RecordInput::Field(path) => {
            let node = parts.follow(path, FeatureType::String)?;
            return match (parts.knowledge, in_value) {
                (Knowledge::Key, Some(steps)) if node.is_none_or(|node| is_filler(parts.tape, node)) => {
                    Ok(parts.key_fields()?.and_then(|key| parts.tape.follow(key, steps)))
                }
                _ => Ok(node),
            };
        }
        RecordInput::Type(path) | RecordInput::FullType(path) => {
            let name = parts.follow(path, FeatureType::String)?.and_then(|node| parts.tape.type_names(node));
            name.map(|(short, full)| Datum::Text(if matches!(input, RecordInput::Type(_)) { short } else { full }))
        }
        _ => unreachable!("the expression was compiled by this release"),
    };
    Ok(datum.map(|datum| parts.tape.push_root(datum)).transpose()?)
}

const NO_ELEMENT: &str = "the record has no element";

/// Whether a value may be what PostgreSQL puts into the columns of a deleted row that it did not log.
pub fn is_filler(tape: &Tape, node: NodeId) -> bool {
    match scalar(tape, node) {
        Scalar::Null | Scalar::Other(_) | Scalar::Invalid(_) => true,
        value => value.to_bool() == Some(false) || is_zero(tape, node),
    }
}

/// A float stands for its shortest decimal, so that 19.99 is the same number in every format.
fn scalar(tape: &Tape, node: NodeId) -> Scalar<'_> {
    match tape.datum(node) {
        _ if is_placeholder(tape, node) => Scalar::Invalid(PLACEHOLDER.into()),
        Datum::Null | Datum::Absent => Scalar::Null,
        Datum::Bool(value) => Scalar::Bool(value),
        Datum::Int(value) => Scalar::Exact(value.into()),
        Datum::Float32(value) if value.is_finite() && f64::from(value.abs()) >= FLOAT32_EXACT_END => {
            Scalar::Float(value.into())
        }
        Datum::Float64(value) if value.is_finite() && value.abs() >= FLOAT64_EXACT_END => Scalar::Float(value),
        Datum::Date(days) => Scalar::Time(i64::from(days).saturating_mul(DAY_US)),
        Datum::Timestamp(us) => Scalar::Time(us),
        Datum::Enum { name, number } => Scalar::Enum(tape.text(name), number),
        Datum::Bytes(_) | Datum::Object | Datum::Array | Datum::Alias(_) => Scalar::Other(node),
        datum => match (render::scalar(tape, node), datum) {
            (Ok(text), Datum::Text(_) | Datum::Json(_) | Datum::Uuid(_)) => Scalar::Text(text),
            (Ok(text), _) => Scalar::number(&text).unwrap_or(Scalar::Null),
            (Err(why), _) => Scalar::Invalid(why.into()),
        },
    }
}

fn parse_time(text: &str) -> Option<i64> {
    const BYTES_MAX: usize = 64;
    let parse = |ty| match single_value(ty, TimesOf::Events, None, text).ok()? {
        Value::Timestamp(us) => Some(us),
        Value::Date(days) => i64::from(days).checked_mul(DAY_US),
        _ => None,
    };
    let mut types = [FeatureType::Timestamp, FeatureType::Date].into_iter().filter(|_| text.len() <= BYTES_MAX);
    extreme_time::of_text(text)
        .or_else(|| extreme_time::of_number(text.parse().ok()?))
        .or_else(|| types.find_map(parse))
}
