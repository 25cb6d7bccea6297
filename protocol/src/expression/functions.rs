//! The signatures of operators and functions, and the basic implementations over whole columns.

use std::fmt;

use super::cost::Growth;
use super::parser::CAST_FLOAT32;
use super::vector::{Vector, finite};
use super::{lists, math, strings, time};
use crate::values::calendar::DAY_US;
use crate::values::types::FeatureType;

pub(super) const SECOND_US: i64 = 1_000_000;
const HOUR_US: i64 = 3_600 * SECOND_US;

/// The arguments of a call. Those beyond the function's parameters repeat an earlier one.
pub(super) type Arguments<'v, 'a> = [&'v Vector<'a>; 3];
pub(super) type Kernel = for<'v, 'a> fn(Arguments<'v, 'a>) -> Vector<'a>;

/// Name, parameters, result and implementation.
pub(super) type Function = (&'static str, &'static [Parameter], Parameter, Implementation);

#[derive(Clone, Copy)]
pub(super) enum Implementation {
    Columns(Kernel),
    /// Like `Columns`, but its cost grows with the length of strings.
    Scan(Kernel),
    /// Creates strings. Only this can fail, if they are too large.
    Build(strings::Builder, Growth),
}

/// A type in a signature. All generic parameters of a call have the same type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Parameter {
    Exact(FeatureType),
    AnyScalar,
    AnyArray,
    StringOrInt,
}

impl fmt::Display for Parameter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(ty) => ty.fmt(f),
            Self::AnyScalar => f.write_str("T"),
            Self::AnyArray => f.write_str("FixedArray<Float32, N>"),
            Self::StringOrInt => f.write_str("String or Int64"),
        }
    }
}

pub(super) const BOOL: Parameter = Parameter::Exact(FeatureType::Bool);
pub(super) const INT: Parameter = Parameter::Exact(FeatureType::Int64);
pub(super) const FLOAT: Parameter = Parameter::Exact(FeatureType::Float64);
pub(super) const TIME: Parameter = Parameter::Exact(FeatureType::Timestamp);
pub(super) const STRING: Parameter = Parameter::Exact(FeatureType::String);
const T: Parameter = Parameter::AnyScalar;
const ARRAY: Parameter = Parameter::AnyArray;

pub(super) type Bool = Option<bool>;
pub(super) type Int = Option<i64>;
pub(super) type Bytes<'a> = Option<&'a [u8]>;

/// Evaluates `$body` with `$values` bound to the elements of a vector of any type.
macro_rules! generic {
    ($vector:expr, $values:ident => $body:expr) => {
        match $vector {
            Vector::Bool($values) => $body,
            Vector::Int($values) => $body,
            Vector::Float($values) => $body,
            Vector::Bytes($values) => $body,
            Vector::Decimal(..) => unreachable!("decimals are rounded when they are loaded"),
        }
    };
}

macro_rules! comparison {
    ($operator:tt) => {
        |v| generic!(v[0], left => zip(left, v[1], |a, b| (!a.is_null() & !b.is_null()).then_some(a $operator b)))
    };
}

/// Takes the first argument where the condition holds, and the second elsewhere.
macro_rules! first_if {
    (|$a:ident, $b:ident| $condition:expr) => {
        |v| generic!(v[0], left => zip(left, v[1], |$a, $b| if $condition { $a } else { $b }))
    };
}

/// These take two or more arguments, and are applied pairwise.
pub(super) const VARIADIC: [&str; 4] = ["coalesce", "least", "greatest", "concat"];

pub(super) const INT_TO_FLOAT: Kernel = |v| unary(v, |a: Int| a.map_or(f64::NAN, |a| a as f64));

/// The operators and functions of [`EXPRESSIONS_VERSION`](crate::versions::EXPRESSIONS_VERSION). Do not add to them.
pub(super) const FUNCTIONS: &[(&str, &[Parameter], Parameter, Kernel)] = &[
    ("+", &[INT, INT], INT, |v| binary(v, |a: Int, b| a?.checked_add(b?))),
    ("+", &[FLOAT, FLOAT], FLOAT, |v| binary(v, |a: f64, b| finite(a + b))),
    ("-", &[INT, INT], INT, |v| binary(v, |a: Int, b| a?.checked_sub(b?))),
    ("-", &[FLOAT, FLOAT], FLOAT, |v| binary(v, |a: f64, b| finite(a - b))),
    ("-", &[INT], INT, |v| unary(v, |a: Int| a?.checked_neg())),
    ("-", &[FLOAT], FLOAT, |v| unary(v, |a: f64| -a)),
    ("*", &[INT, INT], INT, |v| binary(v, |a: Int, b| a?.checked_mul(b?))),
    ("*", &[FLOAT, FLOAT], FLOAT, |v| binary(v, |a: f64, b| finite(a * b))),
    ("/", &[FLOAT, FLOAT], FLOAT, |v| binary(v, |a: f64, b| finite(a / b))),
    ("%", &[INT, INT], INT, |v| binary(v, |a: Int, b| Some(a?.wrapping_rem(b.filter(|b| *b != 0)?)))),
    ("%", &[FLOAT, FLOAT], FLOAT, |v| binary(v, |a: f64, b| a % b)),
    ("=", &[T, T], BOOL, comparison!(==)),
    ("<>", &[T, T], BOOL, comparison!(!=)),
    ("!=", &[T, T], BOOL, comparison!(!=)),
    ("<", &[T, T], BOOL, comparison!(<)),
    ("<=", &[T, T], BOOL, comparison!(<=)),
    (">", &[T, T], BOOL, comparison!(>)),
    (">=", &[T, T], BOOL, comparison!(>=)),
    ("AND", &[BOOL, BOOL], BOOL, |v| binary(v, |a: Bool, b| if a == Some(false) || b == Some(true) { a } else { b })),
    ("OR", &[BOOL, BOOL], BOOL, |v| binary(v, |a: Bool, b| if a == Some(true) || b == Some(false) { a } else { b })),
    ("NOT", &[BOOL], BOOL, |v| unary(v, |a: Bool| Some(!a?))),
    ("IS NULL", &[T], BOOL, is_null),
    ("IS NULL", &[ARRAY], BOOL, is_null),
    ("CASE", &[BOOL, T, T], T, |v| generic!(v[1], then => select(Bool::of(v[0]), then, v[2]))),
    ("CAST AS Bool", &[BOOL], BOOL, |v| v[0].clone()),
    ("CAST AS Bool", &[FLOAT], BOOL, |v| unary(v, |a: f64| (!a.is_null()).then_some(a != 0.0))),
    ("CAST AS Int64", &[BOOL], INT, |v| unary(v, |a: Bool| a.map(i64::from))),
    ("CAST AS Int64", &[INT], INT, |v| v[0].clone()),
    ("CAST AS Int64", &[FLOAT], INT, |v| unary(v, truncate)),
    (CAST_FLOAT32, &[BOOL], FLOAT, |v| unary(v, |a: Bool| a.map_or(f64::NAN, f64::from))),
    (CAST_FLOAT32, &[FLOAT], FLOAT, |v| unary(v, |a: f64| finite((a as f32).into()))),
    ("CAST AS Float64", &[BOOL], FLOAT, |v| unary(v, |a: Bool| a.map_or(f64::NAN, f64::from))),
    ("CAST AS Float64", &[FLOAT], FLOAT, |v| v[0].clone()),
    ("coalesce", &[T, T], T, first_if!(|a, b| !a.is_null())),
    ("least", &[T, T], T, first_if!(|a, b| b.is_null() | (!a.is_null() & (a <= b)))),
    ("greatest", &[T, T], T, first_if!(|a, b| b.is_null() | (a >= b))),
    ("nullif", &[T, T], T, |v| generic!(v[0], left => zip(left, v[1], |a, b| if a == b { Element::NULL } else { a }))),
    ("abs", &[INT], INT, |v| unary(v, |a: Int| a?.checked_abs())),
    ("abs", &[FLOAT], FLOAT, |v| unary(v, f64::abs)),
    ("floor", &[FLOAT], FLOAT, |v| unary(v, f64::floor)),
    ("ceil", &[FLOAT], FLOAT, |v| unary(v, f64::ceil)),
    ("round", &[FLOAT], FLOAT, |v| unary(v, f64::round)),
    ("sqrt", &[FLOAT], FLOAT, |v| unary(v, f64::sqrt)),
    ("exp", &[FLOAT], FLOAT, |v| unary(v, |a: f64| finite(a.exp()))),
    ("ln", &[FLOAT], FLOAT, |v| unary(v, |a: f64| finite(a.ln()))),
    ("log10", &[FLOAT], FLOAT, |v| unary(v, |a: f64| finite(a.log10()))),
    ("log1p", &[FLOAT], FLOAT, |v| unary(v, |a: f64| finite(a.ln_1p()))),
    ("power", &[FLOAT, FLOAT], FLOAT, |v| binary(v, power)),
    ("dot", &[ARRAY, ARRAY], FLOAT, |v| binary(v, dot)),
    ("seconds_between", &[TIME, TIME], FLOAT, |v| binary(v, elapsed::<SECOND_US>)),
    ("days_between", &[TIME, TIME], FLOAT, |v| binary(v, elapsed::<DAY_US>)),
    ("hour", &[TIME], INT, |v| unary(v, |a: Int| Some(a?.rem_euclid(DAY_US) / HOUR_US))),
    // 1970-01-01 was a Thursday.
    ("isodow", &[TIME], INT, |v| unary(v, |a: Int| Some((a?.div_euclid(DAY_US) + 3).rem_euclid(7) + 1))),
];

/// The signatures of a scalar function. A call uses the first that its arguments can be converted to.
pub(super) fn overloads(name: &str) -> impl Iterator<Item = Function> {
    scalar_functions().filter(move |function| function.0 == name)
}

/// The names of all operators and functions, without aliases.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    scalar_functions().map(|of| of.0).chain(lists::FUNCTIONS.iter().map(|of| of.0)).chain(["now", "pi"])
}

/// Resolves an alias.
pub(super) fn canonical(name: &str) -> &str {
    match name {
        "len" | "array_length" => "length",
        "array_contains" | "array_has" | "list_has" => "list_contains",
        "array_position" | "array_indexof" | "list_indexof" => "list_position",
        "array_extract" => "list_extract",
        "array_cosine_similarity" => "list_cosine_similarity",
        "array_dot_product" | "array_inner_product" | "list_inner_product" => "list_dot_product",
        "array_distance" => "list_distance",
        "substring" => "substr",
        "instr" => "strpos",
        "pow" => "power",
        _ => name,
    }
}

fn scalar_functions() -> impl Iterator<Item = Function> {
    let basic = FUNCTIONS.iter().map(|of| (of.0, of.1, of.2, Implementation::Columns(of.3)));
    basic.chain([math::FUNCTIONS, time::FUNCTIONS, strings::FUNCTIONS].into_iter().flatten().copied())
}

pub(super) fn is_null<'a>(v: Arguments<'_, 'a>) -> Vector<'a> {
    generic!(v[0], values => Vector::Bool(values.iter().map(|value| Some(value.is_null())).collect()))
}

fn truncate(number: f64) -> Int {
    (i64::MIN as f64..-(i64::MIN as f64)).contains(&number).then_some(number as i64)
}

/// `powf` alone returns 1 for some NaN arguments.
fn power(base: f64, exponent: f64) -> f64 {
    if base.is_null() || exponent.is_null() { f64::NAN } else { finite(base.powf(exponent)) }
}

fn elapsed<const UNIT_US: i64>(start: Int, end: Int) -> f64 {
    start.zip(end).and_then(|(start, end)| end.checked_sub(start)).map_or(f64::NAN, |us| us as f64 / UNIT_US as f64)
}

/// Four partial sums allow vector instructions while the order of additions stays the same on every machine.
#[inline(always)]
pub(super) fn dot(left: Bytes<'_>, right: Bytes<'_>) -> f64 {
    let Some((left, right)) = left.zip(right) else { return f64::NAN };
    let [(left, left_rest), (right, right_rest)] = [left, right].map(|bytes| bytes.as_chunks().0.as_chunks::<4>());
    let mut sums = [0.0; 4];
    let mut add = |left: &[[u8; 4]], right: &[[u8; 4]]| {
        for ((sum, a), b) in sums.iter_mut().zip(left).zip(right) {
            *sum += f64::from(f32::from_le_bytes(*a)) * f64::from(f32::from_le_bytes(*b));
        }
    };
    left.iter().zip(right).for_each(|(left, right)| add(left, right));
    add(left_rest, right_rest);
    finite(sums.iter().sum())
}

/// The element type of a [`Vector`].
pub(super) trait Element<'a>: Copy {
    const NULL: Self;
    fn is_null(self) -> bool;
    fn of<'v>(vector: &'v Vector<'a>) -> &'v [Self];
    fn vector(values: Vec<Self>) -> Vector<'a>;
}

macro_rules! element {
    ($ty:ty, $variant:ident, $null:expr, $is_null:ident) => {
        impl<'a> Element<'a> for $ty {
            const NULL: Self = $null;

            fn is_null(self) -> bool {
                self.$is_null()
            }

            fn of<'v>(vector: &'v Vector<'a>) -> &'v [Self] {
                let Vector::$variant(values) = vector else { unreachable!("the expression was type-checked") };
                values
            }

            fn vector(values: Vec<Self>) -> Vector<'a> {
                Vector::$variant(values)
            }
        }
    };
}
element!(Bool, Bool, None, is_none);
element!(Int, Int, None, is_none);
element!(f64, Float, f64::NAN, is_nan);
element!(Bytes<'a>, Bytes, None, is_none);

pub(super) fn unary<'a, A: Element<'a>, R: Element<'a>>(v: Arguments<'_, 'a>, apply: impl Fn(A) -> R) -> Vector<'a> {
    R::vector(A::of(v[0]).iter().map(|a| apply(*a)).collect())
}

pub(super) fn binary<'a, A: Element<'a>, R: Element<'a>>(
    v: Arguments<'_, 'a>,
    apply: impl Fn(A, A) -> R,
) -> Vector<'a> {
    zip(A::of(v[0]), v[1], apply)
}

/// As [`binary`], for arguments of different types.
pub(super) fn zip_with<'a, A: Element<'a>, B: Element<'a>, R: Element<'a>>(
    v: Arguments<'_, 'a>,
    apply: impl Fn(A, B) -> R,
) -> Vector<'a> {
    R::vector(A::of(v[0]).iter().zip(B::of(v[1])).map(|(a, b)| apply(*a, *b)).collect())
}

fn zip<'a, A: Element<'a>, R: Element<'a>>(left: &[A], right: &Vector<'a>, apply: impl Fn(A, A) -> R) -> Vector<'a> {
    R::vector(left.iter().zip(A::of(right)).map(|(a, b)| apply(*a, *b)).collect())
}

fn select<'a, A: Element<'a>>(conditions: &[Bool], then: &[A], otherwise: &Vector<'a>) -> Vector<'a> {
    let rows = conditions.iter().zip(then).zip(A::of(otherwise));
    A::vector(rows.map(|((&condition, &a), &b)| if condition == Some(true) { a } else { b }).collect())
}
