//! The filters of window aggregates.
//!
//! Every replica evaluates them, and so do DuckDB and Spark. They are therefore limited to comparisons and logic, which
//! give the same result on every machine and engine.

use super::comparison::{accepted_by, constant};
use super::compiler::expression_type;
use super::parser::{Node, NodeKind, parse};
use super::{CompileError, Cost, Decimal, ExpressionError, Program, Source, Vector};
use crate::model::feature::Feature;
use crate::model::on_demand::{OnDemand, OnDemandFeature};
use crate::values::types::FeatureType as T;
use crate::values::value::Value;

/// Maximum length of a filter. It bounds the depth of its SQL.
pub const FILTER_BYTES_MAX: usize = 512;
/// The digits before and after the decimal point in the [sortable text](Filter::exact_sql) of a number.
const WHOLE_DIGITS: usize = 39;
const FRACTION_DIGITS: usize = 38;

/// A condition on the fields of an event.
#[derive(Debug)]
pub struct Filter {
    program: Program,
    /// The position and type of each feature that it reads.
    fields: Vec<(u16, T)>,
    sql: String,
    exact_sql: String,
}

impl Filter {
    /// Compiles a condition over these features.
    pub fn compile(text: &str, features: &[Feature]) -> Result<Self, ExpressionError> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(ExpressionError::at(
                text,
                0,
                format!("it has {} bytes; the limit is {FILTER_BYTES_MAX}", text.len()),
            ));
        }
        let (nodes, mut sql, mut fields) = (parse(text)?, Vec::new(), Vec::new());
        let mut exact_sql = Vec::new();
        for node in &nodes {
            let rendered = match &node.kind {
                NodeKind::Literal(value) => Ok(literal(value)),
                NodeKind::Name(name) => field(name, features).map(|field| {
                    fields.extend((!fields.contains(&field)).then_some(field));
                    format!("_field_{}", field.0)
                }),
                NodeKind::Call(name, arguments) => call(name, arguments, &nodes, &sql),
            };
            let rendered = rendered.map_err(|message| ExpressionError::at(text, node.offset, message))?;
            let exact = node.as_call().and_then(|(name, arguments)| {
                exact_comparison((text, &nodes), name, arguments, features)
                    .or_else(|| call(name, arguments, &nodes, &exact_sql).ok())
            });
            exact_sql.push(exact.unwrap_or_else(|| rendered.clone()));
            sql.push(rendered);
        }
        // The result needs a name that no field has.
        let name =
            (0..).map(|n| format!("filter_{n}")).find(|name| !text.to_lowercase().contains(name)).unwrap_or_default();
        let result = OnDemandFeature { name, expression: text.to_owned(), description: String::new() };
        let definition = OnDemand { inputs: Vec::new(), features: vec![result] };
        match Program::compile(&definition, fields.iter().map(|(at, ty)| (&*features[usize::from(*at)].name, *ty))) {
            Ok(program) if program.outputs()[0].ty == T::Bool => {
                let [sql, exact_sql] = [sql, exact_sql].map(|mut nodes| nodes.pop().unwrap_or_default());
                Ok(Self { program, fields, sql, exact_sql })
            }
            Err(CompileError::Expression(_, error)) => Err(error),
            _ => Err(ExpressionError::at(text, 0, "the result must be a Bool")),
        }
    }

    /// The positions of the features that it reads.
    pub fn features(&self) -> impl Iterator<Item = u16> {
        self.fields.iter().map(|(at, _)| *at)
    }

    /// Portable SQL that contains none of the user's text. It expects feature N as the column `_field_N`: a string in
    /// uppercase hexadecimal, and a float or decimal as a finite DOUBLE or null.
    pub fn sql(&self) -> &str {
        &self.sql
    }

    /// The SQL to use instead if it compares decimals. It also expects an integer or decimal as `_exact_N`, a text that
    /// sorts like the number: its digits, padded with zeros to 39 before and 38 after the decimal point. A negative
    /// number has a minus sign, and the difference from 9 in place of each digit.
    pub fn exact_sql(&self) -> Option<&str> {
        (self.exact_sql != self.sql).then_some(&self.exact_sql)
    }

    /// Whether the condition is true, for each row. `column` returns the values of a feature by its position and type.
    pub(crate) fn evaluate<'a>(&'a self, rows: usize, column: impl Fn(u16, T) -> Vector<'a>) -> Vec<bool> {
        let results = self.program.evaluate(rows, self.load(column)).expect("only String results can be too large");
        (0..rows).map(|row| results[0].value(row) == Some(&[1])).collect()
    }

    /// An upper estimate for [`Self::evaluate`].
    pub(crate) fn cost<'a>(&self, rows: usize, column: impl Fn(u16, T) -> Vector<'a>) -> Cost {
        self.program.cost(rows, self.load(column))
    }

    fn load<'a>(&self, column: impl Fn(u16, T) -> Vector<'a>) -> impl Fn(Source) -> Vector<'a> {
        move |source| {
            let Source::Stored(at) = source else { unreachable!("a filter reads only fields") };
            column(self.fields[at].0, self.fields[at].1)
        }
    }
}

fn field(name: &str, features: &[Feature]) -> Result<(u16, T), String> {
    let found = (0..).zip(features).find(|(_, feature)| feature.name == name);
    let (at, feature) = found.ok_or_else(|| format!("`{name:.64}` is not one of the `features`"))?;
    match expression_type(feature.ty) {
        Some(T::Bool | T::Int64 | T::Float64 | T::String) => Ok((at, feature.ty)),
        _ => Err(format!("`{name}` has type {}, which filters cannot use", feature.ty)),
    }
}

fn literal(value: &Value) -> String {
    match value {
        Value::Bool(value) => value.to_string(),
        Value::Int(value) => value.to_string(),
        Value::Float64(value) => format!("CAST('{value:e}' AS DOUBLE)"),
        Value::String(text) => format!("'{}'", String::from_iter(text.bytes().map(|byte| format!("{byte:02X}")))),
        _ => "NULL".into(),
    }
}

/// The SQL of a call, if it is a [`Comparison`](super::comparison::Comparison).
fn exact_comparison(
    (text, nodes): (&str, &[Node]),
    operator: &str,
    arguments: &[usize],
    features: &[Feature],
) -> Option<String> {
    // Its SQL, and whether it is a decimal feature.
    let side = |at: usize| match &nodes[at].kind {
        NodeKind::Name(name) => match field(name, features).ok()? {
            (at, T::Decimal128 { .. }) => Some((format!("_exact_{at}"), true)),
            (at, ty) => (expression_type(ty) == Some(T::Int64)).then(|| (format!("_exact_{at}"), false)),
        },
        _ => Some((sortable(constant(text, nodes, at)?), false)),
    };
    let (&[left, right], Some(_)) = (arguments, accepted_by(operator)) else { return None };
    let ((left, is_left_decimal), (right, is_right_decimal)) = (side(left)?, side(right)?);
    (is_left_decimal || is_right_decimal).then(|| format!("{left} {operator} {right}"))
}

fn sortable(number: Decimal) -> String {
    let (unscaled, scale) = number.parts();
    let leading = format!("{:0>width$}", unscaled.unsigned_abs(), width = WHOLE_DIGITS + scale as usize);
    let digits = format!("{leading:0<width$}", width = WHOLE_DIGITS + FRACTION_DIGITS);
    match unscaled < 0 {
        true => format!("'-{}'", String::from_iter(digits.bytes().map(|digit| char::from(b'9' - digit + b'0')))),
        false => format!("'{digits}'"),
    }
}

fn call(name: &str, arguments: &[usize], nodes: &[Node], sql: &[String]) -> Result<String, String> {
    let is_simple = |at: usize| !matches!(&nodes[at].kind, NodeKind::Call(name, _) if name != "-");
    match (name, arguments) {
        ("-", &[a]) if matches!(nodes[a].kind, NodeKind::Literal(_)) => Ok(format!("(-{})", sql[a])),
        ("NOT", &[a]) => Ok(format!("(NOT ({}))", sql[a])),
        ("IS NULL", &[a]) => Ok(format!("(({}) IS NULL)", sql[a])),
        ("AND", &[a, b]) => Ok(format!("({}) AND ({})", sql[a], sql[b])),
        ("OR", &[a, b]) => Ok(format!("{} OR {}", sql[a], sql[b])),
        (_, &[a, b]) if accepted_by(name).is_some() && is_simple(a) && is_simple(b) => {
            Ok(format!("{} {name} {}", sql[a], sql[b]))
        }
        _ => {
            Err("a filter can only compare features and constants, and use AND, OR, NOT, IN, BETWEEN and IS NULL"
                .into())
        }
    }
}
