//! Type-checks a condition, and converts its constants to the types of their features.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use super::block::scale;
use super::{Predicate, Test, shortlex};
use crate::expression::ExpressionError;
use crate::expression::lexer::number_length;
use crate::expression::parser::{NodeKind, parse};
use crate::model::aggregate::writable_count;
use crate::model::feature::Feature;
use crate::values::calendar::{DAY_US, day_of};
use crate::values::types::FeatureType as T;
use crate::values::value::Value;

const SUPPORTED: &str =
    "a check can only compare features, their length() and constants, and use AND, OR, NOT, IN, BETWEEN and IS NULL";

enum Term {
    Feature(u16, T),
    Length(u16),
    /// Whether it is negative, and its digits without an exponent.
    Number(bool, String),
    Text(String),
    Bool(bool),
    /// `None` once it is part of a larger one.
    Condition(Option<Test>),
}

impl Predicate {
    pub fn compile(text: &str, features: &[Feature]) -> Result<Self, ExpressionError> {
        let (mut terms, mut read) = (Vec::new(), Vec::new());
        for node in parse(text)? {
            let term = match node.kind {
                NodeKind::Literal(value) => literal(value, &text[node.offset..]),
                NodeKind::Name(name) => feature(&name, features),
                NodeKind::Call(name, arguments) => call(&name, &arguments, &mut terms),
            };
            if let Ok(Term::Feature(at, _)) = term
                && !read.contains(&at)
            {
                read.push(at);
            }
            terms.push(term.map_err(|message| ExpressionError::at(text, node.offset, message))?);
        }
        let test = condition(terms.last_mut().expect("an expression has a root"));
        Ok(Self { test: test.map_err(|message| ExpressionError::at(text, 0, message))?, features: read })
    }
}

/// `text` starts with the literal.
fn literal(value: Value, text: &str) -> Result<Term, String> {
    Ok(match value {
        Value::Bool(value) => Term::Bool(value),
        Value::String(text) => Term::Text(text),
        Value::Int(value) => Term::Number(false, value.to_string()),
        Value::Float64(value) => {
            let digits = &text[..number_length(text.as_bytes())];
            Term::Number(false, if digits.contains(['e', 'E']) { value.to_string() } else { digits.to_owned() })
        }
        _ => return Err("a comparison with NULL never fails; use IS NULL or IS NOT NULL".into()),
    })
}

fn feature(name: &str, features: &[Feature]) -> Result<Term, String> {
    match (0..).zip(&features[..writable_count(features)]).find(|(_, of)| of.names().any(|known| known == name)) {
        Some((_, feature)) if feature.dropped => Err(format!("`{name:.64}` is dropped; remove the check too")),
        Some((at, feature)) => Ok(Term::Feature(at, feature.ty)),
        None => Err(format!("`{name:.64}` is not one of the `features`")),
    }
}

fn condition(term: &mut Term) -> Result<Test, String> {
    match term {
        Term::Condition(test) => test.take().ok_or_else(|| SUPPORTED.into()),
        Term::Feature(at, T::Bool) => Ok(Test::Integers(*at, [1, 1])),
        _ => Err("expected a condition on a feature".into()),
    }
}

fn call(name: &str, arguments: &[usize], terms: &mut [Term]) -> Result<Term, String> {
    let not = |test| Test::Not(Box::new(test));
    Ok(Term::Condition(Some(match (name, arguments) {
        ("NOT", &[a]) => not(condition(&mut terms[a])?),
        (_, &[a]) => match (name, &terms[a]) {
            ("IS NULL", Term::Feature(at, _)) => Test::IsNull(*at),
            ("-", Term::Number(is_negative, digits)) => return Ok(Term::Number(!is_negative, digits.clone())),
            ("length", Term::Feature(at, T::String | T::Binary | T::Array(_))) => return Ok(Term::Length(*at)),
            ("length", _) => return Err("`length` takes a String, Binary or Array feature".into()),
            _ => return Err(SUPPORTED.into()),
        },
        ("AND", &[a, b]) => both(condition(&mut terms[a])?, condition(&mut terms[b])?),
        ("OR", &[a, b]) => either(condition(&mut terms[a])?, condition(&mut terms[b])?),
        ("=", &[a, b]) => compare(&terms[a], Equal, &terms[b])?,
        ("<", &[a, b]) => compare(&terms[a], Less, &terms[b])?,
        (">", &[a, b]) => compare(&terms[a], Greater, &terms[b])?,
        ("<>" | "!=", &[a, b]) => not(compare(&terms[a], Equal, &terms[b])?),
        (">=", &[a, b]) => not(compare(&terms[a], Less, &terms[b])?),
        ("<=", &[a, b]) => not(compare(&terms[a], Greater, &terms[b])?),
        _ => return Err(SUPPORTED.into()),
    })))
}

/// Chains are flattened, so the parser's limit on nesting also bounds the recursion of an evaluation.
fn both(left: Test, right: Test) -> Test {
    let mut tests = if let Test::All(tests) = left { tests } else { vec![left] };
    tests.push(right);
    Test::All(tests)
}

/// Also turns the comparisons of `IN` into one lookup.
fn either(left: Test, right: Test) -> Test {
    let mut tests = if let Test::Any(tests) = left { tests } else { vec![left] };
    match (tests.last_mut(), right) {
        (Some(Test::IntegerSet(a, set)), Test::IntegerSet(b, more)) if *a == b => {
            set.extend(more);
            set.sort();
        }
        (Some(Test::StringSet(a, set)), Test::StringSet(b, more)) if *a == b => {
            set.extend(more);
            set.sort_by(|a, b| shortlex(a, b));
        }
        (_, right) => tests.push(right),
    }
    Test::Any(tests)
}

fn compare(left: &Term, order: Ordering, right: &Term) -> Result<Test, String> {
    comparison(left, order, right).or_else(|| comparison(right, order.reverse(), left)).ok_or_else(|| {
        let hint = match (left, right) {
            (Term::Feature(_, T::Date | T::Timestamp), Term::Text(_)) => "; write a date as '2026-12-24'",
            _ => "",
        };
        format!("cannot compare {} with {}{hint}", describe(left), describe(right))
    })
}

fn comparison(left: &Term, order: Ordering, right: &Term) -> Option<Test> {
    let is_exact = |ty| matches!(ty, T::Int8 | T::Int16 | T::Int32 | T::Int64 | T::Decimal128 { .. });
    let is_number = |ty| is_exact(ty) || matches!(ty, T::Float32 | T::Float64);
    let integers = |at, bounds: [i128; 2]| match order == Equal && bounds[0] == bounds[1] {
        true => Test::IntegerSet(at, vec![bounds[0]]),
        false => Test::Integers(at, range(order, bounds)),
    };
    Some(match (left, right) {
        (&Term::Length(at), Term::Number(minus, digits)) => Test::Length(at, range(order, scaled(*minus, digits, 0))),
        (&Term::Feature(at, ty), Term::Number(minus, digits)) if is_exact(ty) => {
            integers(at, scaled(*minus, digits, scale(ty)))
        }
        (&Term::Feature(at, ty), Term::Number(minus, digits)) if is_number(ty) => {
            let wide = digits.parse::<f64>().ok()? * if *minus { -1.0 } else { 1.0 };
            let narrow = wide as f32;
            match order {
                Less => Test::Floats(at, [f32::MIN, narrow.next_down()], [f64::MIN, wide.next_down()]),
                Equal => Test::Floats(at, [narrow; 2], [wide; 2]),
                Greater => Test::Floats(at, [narrow.next_up(), f32::MAX], [wide.next_up(), f64::MAX]),
            }
        }
        (&Term::Feature(at, T::Bool), Term::Bool(value)) => integers(at, [(*value).into(); 2]),
        (&Term::Feature(at, T::Date), Term::Text(text)) => integers(at, [day(text)?; 2]),
        (&Term::Feature(at, T::Timestamp), Term::Text(text)) => integers(at, [day(text)? * i128::from(DAY_US); 2]),
        (&Term::Feature(at, T::String), Term::Text(text)) if order == Equal => {
            Test::StringSet(at, vec![text.clone().into()])
        }
        (&Term::Feature(at, T::String), Term::Text(text)) => Test::String(at, order, text.clone().into()),
        (&Term::Feature(a, ty), &Term::Feature(b, other)) => {
            let is_alike = ty == other && matches!(ty, T::Bool | T::String | T::Date | T::Timestamp);
            (is_alike || (is_number(ty) && is_number(other))).then_some(Test::Pair(a, order, b))?
        }
        _ => return None,
    })
}

/// The integers that compare like this with a number, given its floor and ceiling.
fn range(order: Ordering, [floor, ceiling]: [i128; 2]) -> [i128; 2] {
    match order {
        Less => [i128::MIN, ceiling.saturating_sub(1)],
        Equal => [ceiling, floor],
        Greater => [floor.saturating_add(1), i128::MAX],
    }
}

/// The floor and ceiling of a number times 10^`scale`.
fn scaled(is_negative: bool, digits: &str, scale: u8) -> [i128; 2] {
    let ((whole, fraction), scale) = (digits.split_once('.').unwrap_or((digits, "")), usize::from(scale));
    let (kept, rest) = fraction.split_at(scale.min(fraction.len()));
    let floor = format!("0{whole}{kept:0<scale$}").parse().unwrap_or(i128::MAX);
    let ceiling = floor.saturating_add(rest.bytes().any(|digit| digit != b'0').into());
    if is_negative { [-ceiling, -floor] } else { [floor, ceiling] }
}

fn day(text: &str) -> Option<i128> {
    let (year, rest) = text.split_once('-').filter(|(year, _)| year.len() == 4)?;
    let (month, day) = rest.split_once('-')?;
    day_of(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?).map(i128::from)
}

fn describe(term: &Term) -> String {
    match term {
        Term::Feature(_, ty) => format!("a feature of type {ty}"),
        Term::Length(_) => "a length".into(),
        Term::Number(..) => "a number".into(),
        Term::Text(_) => "a string".into(),
        Term::Bool(_) => "a Bool".into(),
        Term::Condition(_) => "a condition".into(),
    }
}
