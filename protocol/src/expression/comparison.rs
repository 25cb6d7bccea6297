//! Exact comparisons of a decimal feature with another one, an integer or a constant.
//!
//! Both sides are first compared as their nearest floats. Rounding never reverses an order, so only equal floats need
//! their digits.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::lexer::number_length;
use super::parser::{Node, NodeKind};
use super::{Decimal, Vector};
use crate::values::value::Value;

#[derive(Debug)]
pub(super) struct Comparison {
    /// Whether an order of the two sides satisfies the operator.
    pub accepts: fn(Ordering) -> bool,
    /// The steps that have the sides as floats.
    pub floats: [usize; 2],
    pub sides: [Side; 2],
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Side {
    Constant(Decimal),
    /// The step that computes it.
    Integer(usize),
    /// The step that loads it.
    Decimal(usize),
}

impl Comparison {
    /// The steps that it reads.
    pub fn arguments(&self) -> impl Iterator<Item = usize> {
        let step = |side: Side| if let Side::Integer(step) | Side::Decimal(step) = side { Some(step) } else { None };
        self.sides.into_iter().filter_map(step).chain(self.floats)
    }

    /// `decimals` has the loaded decimals by step. Those that were loaded as floats are compared as floats.
    pub fn evaluate<'a>(&self, vectors: &[Vector<'_>], decimals: &BTreeMap<usize, Vector<'_>>) -> Vector<'a> {
        let [Vector::Float(left), Vector::Float(right)] = self.floats.map(|step| &vectors[step]) else {
            unreachable!("the expression was type-checked")
        };
        let exact = |side: Side, row: usize| {
            let vector = match side {
                Side::Constant(number) => return Some(number),
                Side::Integer(step) => &vectors[step],
                Side::Decimal(step) => decimals.get(&step)?,
            };
            match vector {
                Vector::Int(values) => values[row].map(Decimal::from),
                Vector::Decimal(scale, values) => Decimal::new(values[row]?, (*scale).into()),
                _ => None,
            }
        };
        let compare = |row: usize| {
            let by_digits = || Some(exact(self.sides[0], row)?.compare(exact(self.sides[1], row)?));
            let order = left[row].partial_cmp(&right[row])?;
            Some((self.accepts)(order.then_with(|| by_digits().unwrap_or(Ordering::Equal))))
        };
        Vector::Bool((0..left.len()).map(compare).collect())
    }
}

/// The orders that satisfy an operator, if it is a comparison.
pub(super) fn accepted_by(operator: &str) -> Option<fn(Ordering) -> bool> {
    Some(match operator {
        "=" => Ordering::is_eq,
        "<>" | "!=" => Ordering::is_ne,
        "<" => Ordering::is_lt,
        "<=" => Ordering::is_le,
        ">" => Ordering::is_gt,
        ">=" => Ordering::is_ge,
        _ => return None,
    })
}

/// The number that a node of `text` spells, if it has up to 38 digits and decimal places.
pub(super) fn constant(text: &str, nodes: &[Node], at: usize) -> Option<Decimal> {
    match &nodes[at].kind {
        NodeKind::Literal(Value::Int(integer)) => Some((*integer).into()),
        NodeKind::Literal(Value::Float64(_)) => {
            let rest = &text[nodes[at].offset..];
            Decimal::parse(&rest[..number_length(rest.as_bytes())])
        }
        NodeKind::Call(name, arguments) if name == "-" && arguments.len() == 1 => {
            constant(text, nodes, arguments[0])?.unary("-")
        }
        _ => None,
    }
}
