//! What one aggregate computes.

use super::{HOPS_MAX, LIFETIME, SECOND_US, VALUES_MAX, WINDOW_US_MAX, WINDOW_US_MIN};
use crate::model::feature::Feature;
use crate::values::types::FeatureType as T;
use crate::wire::codec::DecodeError;

/// The default hop is the first of these, in seconds, that divides the window into at most [`DEFAULT_HOPS_MAX`].
const DEFAULT_HOPS_S: [i64; 11] = [5, 10, 30, 60, 300, 1_800, 3_600, 21_600, 86_400, 259_200, 432_000];
const DEFAULT_HOPS_MAX: i64 = 32;

/// An aggregate function. Nulls, NaN and infinities are skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Function {
    /// The number of events, or of values.
    Count,
    /// The sum. It is 0 without values, and null if it overflows.
    Sum,
    /// The arithmetic mean.
    Mean,
    /// The smallest value.
    Min,
    /// The largest value.
    Max,
    /// Up to this many values, by descending event time and then by descending value.
    Last(u16),
    /// The number of distinct values, up to this many.
    Distinct(u16),
}
crate::wire_enum!(Function { 1 => Count, 2 => Sum, 3 => Mean, 4 => Min, 5 => Max, 6 => Last(n), 7 => Distinct(n) });

impl Function {
    /// Its name in definitions.
    pub fn name(self) -> &'static str {
        match self {
            Self::Count => "count",
            Self::Sum => "sum",
            Self::Mean => "mean",
            Self::Min => "min",
            Self::Max => "max",
            Self::Last(_) => "last",
            Self::Distinct(_) => "distinct",
        }
    }

    /// The number of values that it keeps, if it keeps values instead of tiles.
    pub fn n(self) -> Option<u16> {
        if let Self::Last(n) | Self::Distinct(n) = self { Some(n) } else { None }
    }
}

/// A function of a key's events from `floor((now - window) / hop) * hop` on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Aggregate {
    /// The aggregate function.
    pub function: Function,
    /// The position of the feature that it aggregates. Only `count` can do without.
    pub of: Option<u16>,
    /// The length of the window, a multiple of the hop. Both can be [`LIFETIME`].
    pub window_us: i64,
    /// The step by which the start of the window advances, in whole seconds.
    pub hop_us: i64,
    /// A [`Filter`](crate::expression::Filter) that events must pass.
    pub filter: Option<String>,
}
crate::wire_struct!(Aggregate { function, of, window_us, hop_us, filter });

impl Aggregate {
    /// An aggregate with the default hop and no filter.
    pub fn new(function: Function, of: Option<u16>, window_us: i64) -> Self {
        if window_us == LIFETIME {
            return Self { function, of, window_us, hop_us: LIFETIME, filter: None };
        }
        let mut hops = DEFAULT_HOPS_S.iter().map(|seconds| seconds * SECOND_US).filter(|hop| window_us % hop == 0);
        let hop_us = hops.clone().find(|hop| window_us / hop <= DEFAULT_HOPS_MAX).or(hops.next_back());
        Self { function, of, window_us, hop_us: hop_us.unwrap_or(SECOND_US), filter: None }
    }

    /// Whether it can still count an event of this age.
    pub fn covers(&self, age_us: i64) -> bool {
        self.is_lifetime() || age_us < self.window_us + self.hop_us
    }

    /// Whether it covers all events of a key.
    pub fn is_lifetime(&self) -> bool {
        (self.window_us, self.hop_us) == (LIFETIME, LIFETIME)
    }

    /// The greatest age at which an event can still count.
    pub fn span_us(&self) -> i64 {
        if self.is_lifetime() { i64::MAX } else { self.window_us.saturating_add(self.hop_us) }
    }

    /// Checks everything except the filter against the fields of the events, and returns the type of the result.
    pub fn result_type(&self, fields: &[Feature]) -> Result<T, DecodeError> {
        self.result_type_as(None, fields)
    }

    /// Like [`Self::result_type`], with errors that name the variant.
    pub fn result_type_as(&self, variant: Option<&super::Variant>, fields: &[Feature]) -> Result<T, DecodeError> {
        self.check_limits()?;
        let Some(field) = self.of.and_then(|at| fields.get(usize::from(at))) else {
            return match (self.function, self.of) {
                (Function::Count, None) => Ok(T::Int64),
                _ => Err(DecodeError::invalid("`of`", "missing", "the name of one of the `features`")),
            };
        };
        let sum = match field.ty {
            T::Int8 | T::Int16 | T::Int32 | T::Int64 => Some(T::Int64),
            T::Float32 | T::Float64 => Some(T::Float64),
            T::Decimal128 { .. } => Some(field.ty),
            _ => None,
        };
        let is_ordered = sum.is_some() || matches!(field.ty, T::Date | T::Timestamp);
        let is_scalar = is_ordered || matches!(field.ty, T::Bool | T::String | T::Binary);
        let (result, expected) = match self.function {
            Function::Count | Function::Distinct(_) => {
                (is_scalar.then_some(T::Int64), "a type other than Json or an array")
            }
            Function::Sum => (sum, "a number"),
            Function::Mean => (sum.map(|_| T::Float64), "a number"),
            Function::Min | Function::Max => (is_ordered.then_some(field.ty), "a number, Date or Timestamp"),
            Function::Last(_) => (T::parse(&format!("Array<{}>", field.ty)).ok(), "a type that an Array can hold"),
        };
        result.ok_or_else(|| {
            let expected = format!("{expected} for {}", self.function.written_as(variant).0);
            DecodeError::invalid("the aggregated feature", format!("{} ({})", field.name, field.ty), expected)
        })
    }

    fn check_limits(&self) -> Result<(), DecodeError> {
        let Self { window_us, hop_us, .. } = *self;
        if !self.is_lifetime() && !(WINDOW_US_MIN..=WINDOW_US_MAX).contains(&window_us) {
            return Err(DecodeError::invalid("the window", format!("{}s", window_us / SECOND_US), "1m to 366d"));
        }
        let divides =
            hop_us > 0 && hop_us % SECOND_US == 0 && window_us % hop_us == 0 && window_us / hop_us <= HOPS_MAX;
        if !divides && !self.is_lifetime() {
            let expected = format!("a `hop` that divides the window into 1 to {HOPS_MAX} equal parts");
            return Err(DecodeError::invalid("the hop", format!("{}s", hop_us / SECOND_US), expected));
        }
        match self.function.n() {
            Some(n) if !(1..=VALUES_MAX).contains(&n) => {
                Err(DecodeError::invalid("`limit`", n, format!("1 to {VALUES_MAX}")))
            }
            _ => Ok(()),
        }
    }
}
