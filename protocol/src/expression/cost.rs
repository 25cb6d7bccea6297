//! Estimates the CPU time and memory of an evaluation before it starts.
//!
//! Every step is linear in its arguments, so it is enough to follow the lengths of strings and arrays through the
//! steps. The rates are those of unfavorable values on a server core. Typical values take a fraction of the estimate.

use std::ops::Add;
use std::time::Duration;

use super::STRING_RESULT_BYTES_MAX;
use super::functions::Implementation;
use super::program::{Output, Source, Step};
use super::vector::Vector;
use crate::values::types::{FeatureType as T, ItemType};

/// Allocating a column.
const STEP_NS: u64 = 100;
// Per row.
const ARITHMETIC_NS: u64 = 6;
const LOAD_NS: u64 = 20;
/// A call of a mathematical, calendar, string or array function.
const FUNCTION_NS: u64 = 60;
/// Converting a decimal to a float through text, or comparing the digits of two.
pub(super) const DECIMAL_NS: u64 = 300;
/// The remainder of floats, and rounding through text. Both loop over the digits of the exponent's range.
const LONG_DIVISION_NS: u64 = 1_000;
/// Per byte of a string that is searched or built.
const SCAN_BYTE_NS: u64 = 10;
/// A binary search in the largest constant table.
const TABLE_SEARCH_NS: u64 = 200;
const ARRAY_ITEM_NS: u64 = 4;
/// The speed of comparing and copying.
pub(crate) const BYTES_PER_NS: u64 = 4;

/// The widest element of a [`Vector`].
const VECTOR_ROW_BYTES: u64 = 16;
/// The position of a built or returned string.
const RANGE_BYTES: u64 = 24;
const INTEGER_DIGITS_MAX: u64 = 20;
const STRINGS_BYTES_MAX: u64 = STRING_RESULT_BYTES_MAX as u64;

/// An upper estimate of what an evaluation needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cost {
    /// The time on one core.
    pub cpu: Duration,
    /// The peak memory, including the results but not the arguments.
    pub bytes: usize,
}

impl Cost {
    pub(crate) fn new(cpu_ns: u64, bytes: u64) -> Self {
        Self { cpu: Duration::from_nanos(cpu_ns), bytes: bytes.try_into().unwrap_or(usize::MAX) }
    }
}

impl Add for Cost {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { cpu: self.cpu.saturating_add(other.cpu), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

/// What a function does in each row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Work {
    /// Takes this many nanoseconds, and reads no string or array.
    Fixed(u64),
    /// Reads its first two arguments side by side.
    Compare,
    /// Returns one of its string arguments, and may compare them.
    Choose,
    /// Searches its string arguments.
    Scan,
    /// Like `Scan`, and returns a part of the first.
    Slice,
}

impl Work {
    pub const ARITHMETIC: Self = Self::Fixed(ARITHMETIC_NS);
    pub const LONG_DIVISION: Self = Self::Fixed(LONG_DIVISION_NS);

    /// `generic` is the type of the function's generic parameters, if it has any.
    pub fn of(name: &str, implementation: Implementation, generic: Option<T>, result: T) -> Self {
        match (name, implementation, generic, result) {
            (_, Implementation::Scan(_), _, T::String) => Self::Slice,
            (_, Implementation::Scan(_), ..) => Self::Scan,
            (.., T::String) => Self::Choose,
            ("IS NULL", ..) => Self::ARITHMETIC,
            (_, _, Some(T::String | T::FixedArray { .. }), _) => Self::Compare,
            ("%", .., T::Float64) => Self::LONG_DIVISION,
            _ if generic.is_some() || !name.starts_with(char::is_lowercase) => Self::ARITHMETIC,
            _ => Self::Fixed(FUNCTION_NS),
        }
    }
}

/// How the length of a built string depends on the arguments.
#[derive(Debug, Clone, Copy)]
pub(super) enum Growth {
    /// Changing the case can turn two bytes into three.
    Case,
    /// Each byte of the first argument can become the third.
    Product,
    Sum,
}

/// Bounds on the strings or arrays of a column. They are zero for other types.
#[derive(Debug, Clone, Copy, Default)]
struct Size {
    longest: u64,
    total: u64,
    /// Whether all rows are known to have [the same value](Vector::is_uniform).
    is_uniform: bool,
}

impl Size {
    fn of(vector: &Vector<'_>) -> Self {
        let Vector::Bytes(values) = vector else { return Self::default() };
        let lengths = values.iter().flatten().map(|value| value.len() as u64);
        let (longest, total) = lengths.fold((0, 0), |(longest, total), length| (length.max(longest), total + length));
        Self { longest, total, is_uniform: vector.is_uniform() }
    }

    fn in_every_row(length: u64, rows: u64) -> Self {
        Self { longest: length, total: length * rows, is_uniform: false }
    }

    fn built(growth: Growth, [a, b, c]: [Self; 3], rows: u64) -> Self {
        let or_digits = |of: Self| if of.longest == 0 { Self::in_every_row(INTEGER_DIGITS_MAX, rows) } else { of };
        let length = |bound: fn(Self) -> u64| match growth {
            Growth::Case => bound(a) * 3 / 2,
            Growth::Product => bound(a).saturating_mul(c.longest.max(1)),
            Growth::Sum => bound(or_digits(a)) + bound(or_digits(b)),
        };
        let [longest, total] =
            [length(|of| of.longest), length(|of| of.total)].map(|bytes| bytes.min(STRINGS_BYTES_MAX));
        Self { longest, total, is_uniform: false }
    }
}

/// `load` is called for each source of variable width.
pub(super) fn estimate<'a>(
    steps: &[Step],
    outputs: &[Output],
    rows: u64,
    mut load: impl FnMut(Source) -> Vector<'a>,
) -> Cost {
    let mut sizes: Vec<Size> = Vec::with_capacity(steps.len());
    let mut cpu_ns = steps.len() as u64 * (STEP_NS + rows * ARITHMETIC_NS);
    let mut bytes = steps.len() as u64 * (size_of::<Vector<'_>>() as u64 + rows * VECTOR_ROW_BYTES);
    // The limit on built strings is checked after each piece, so the last piece can exceed it.
    let (mut built, mut excess) = (0, 0);
    for step in steps {
        let size = match *step {
            Step::Load(source, ty) => {
                cpu_ns += rows * if matches!(ty, T::Decimal128 { .. }) { DECIMAL_NS } else { LOAD_NS };
                match ty {
                    T::String | T::Array(_) => Size::of(&load(source)),
                    T::Decimal128 { .. } => {
                        bytes += rows * size_of::<Option<i128>>() as u64;
                        Size::default()
                    }
                    T::FixedArray { items } => Size::in_every_row(4 * u64::from(items), rows),
                    _ => Size::default(),
                }
            }
            Step::Constant(ty, ref value) => {
                let length = value.as_ref().filter(|_| ty == T::String).map_or(0, Vec::len);
                Size { is_uniform: true, ..Size::in_every_row(length as u64, rows) }
            }
            Step::Call(_, steps, work) => {
                let call = Call::new(steps, &sizes, rows);
                let [a, b, c] = call.arguments;
                cpu_ns += match work {
                    Work::Fixed(ns) => rows * (ns - ARITHMETIC_NS),
                    Work::Compare | Work::Choose => a.total.min(b.total) / BYTES_PER_NS,
                    Work::Scan | Work::Slice => call.scan_ns(),
                };
                call.result(match work {
                    Work::Choose => {
                        let longest = a.longest.max(b.longest).max(c.longest);
                        let total = (longest * rows).min(call.distinct().map(|of| of.total).sum());
                        Size { longest, total, is_uniform: false }
                    }
                    Work::Slice => a,
                    _ => Size::default(),
                })
            }
            Step::List(_, steps, types) => {
                let call = Call::new(steps, &sizes, rows);
                // A string item has a length of 4 bytes.
                let items = |at: usize| call.bytes(call.arguments[at]) / types[at].width().unwrap_or(4) as u64;
                cpu_ns += call.rows * FUNCTION_NS + (items(0) + items(1)) * ARRAY_ITEM_NS;
                call.result(if types[0] == ItemType::String { call.arguments[0] } else { Size::default() })
            }
            Step::Build(_, steps, _, growth) => {
                let call = Call::new(steps, &sizes, rows);
                let size = call.result(Size::built(growth, call.arguments, rows));
                cpu_ns += call.scan_ns();
                bytes += rows * RANGE_BYTES;
                built += call.bytes(size);
                excess = excess.max(call.arguments.iter().map(|of| of.longest).sum());
                size
            }
            Step::Encode(ref encoder, argument) => {
                let call = Call::new([argument; 3], &sizes, rows);
                cpu_ns += call.scan_ns() + call.rows * TABLE_SEARCH_NS;
                match encoder.result_type() {
                    T::FixedArray { items } => Size::in_every_row(4 * u64::from(items), rows),
                    _ => Size::default(),
                }
            }
            Step::Compare(_) => {
                cpu_ns += rows * DECIMAL_NS;
                Size::default()
            }
            Step::Scale(..) | Step::Skip => Size::default(),
        };
        sizes.push(size);
    }
    let built = built.min(STRINGS_BYTES_MAX + excess);
    let returned = outputs.iter().filter(|of| of.ty == T::String).map(|of| sizes[of.step].total).sum::<u64>();
    let arrays = outputs.iter().filter(|of| matches!(of.ty, T::FixedArray { .. })).map(|of| sizes[of.step].total);
    let (returned, values) = (returned.min(STRINGS_BYTES_MAX) + arrays.sum::<u64>(), outputs.len() as u64 * rows);
    cpu_ns += built * SCAN_BYTE_NS + values * LOAD_NS + returned;
    // A buffer that grows by doubling has up to twice the size of its contents.
    Cost::new(cpu_ns, bytes + 2 * built + values * RANGE_BYTES + returned)
}

/// The arguments of a step.
struct Call {
    steps: [usize; 3],
    arguments: [Size; 3],
    is_uniform: bool,
    /// The rows that a string or array function is computed for.
    rows: u64,
}

impl Call {
    fn new(steps: [usize; 3], sizes: &[Size], rows: u64) -> Self {
        let arguments = steps.map(|at| sizes[at]);
        let is_uniform = arguments.iter().all(|of| of.is_uniform);
        Self { steps, arguments, is_uniform, rows: if is_uniform { 1 } else { rows } }
    }

    fn distinct(&self) -> impl Iterator<Item = Size> {
        (0..3).filter(|at| !self.steps[..*at].contains(&self.steps[*at])).map(|at| self.arguments[at])
    }

    /// The bytes of a column in the rows that are computed.
    fn bytes(&self, column: Size) -> u64 {
        if self.is_uniform { column.longest } else { column.total }
    }

    fn scan_ns(&self) -> u64 {
        self.rows * FUNCTION_NS + self.distinct().map(|of| self.bytes(of)).sum::<u64>() * SCAN_BYTE_NS
    }

    fn result(&self, size: Size) -> Size {
        Size { is_uniform: self.is_uniform, ..size }
    }
}
