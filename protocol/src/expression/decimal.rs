//! Exact arithmetic for the expressions of sources. An operation returns `None` if its result does not fit.

use std::cmp::Ordering;
use std::fmt;

/// The largest power of ten in an `i128`.
const SCALE_MAX: u32 = 38;
/// An endless quotient is truncated if it keeps this many significant digits and decimal places. As a float, that of a
/// 64-bit integer could be rounded to the next integer.
const QUOTIENT_DIGITS_MIN: u32 = 18;

/// An integer or decimal of up to 38 digits, without trailing zeros in its fraction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decimal {
    unscaled: i128,
    scale: u32,
}

impl Decimal {
    /// Parses digits with an optional sign, fraction and exponent.
    pub fn parse(text: &str) -> Option<Self> {
        let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = digits.strip_prefix(['-', '+']).map_or(split_point(digits), split_point);
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let (fraction, sign) = (fraction.trim_end_matches('0'), if digits.starts_with('-') { -1 } else { 1 });
        let append = |sum: i128, digit: char| sum.checked_mul(10)?.checked_add(digit.to_digit(10)?.into());
        let unscaled = whole.chars().chain(fraction.chars()).try_fold(0, append)?;
        Self::new(sign * unscaled, fraction.len() as i64 - i64::from(exponent.parse::<i16>().ok()?))
    }

    /// Its digits as an integer, and how many of them follow the decimal point.
    pub fn parts(self) -> (i128, u32) {
        (self.unscaled, self.scale)
    }

    /// Its value, if that is an `i64`.
    pub fn to_i64(self) -> Option<i64> {
        self.unscaled.try_into().ok().filter(|_| self.scale == 0)
    }

    pub(super) fn to_f64(self) -> f64 {
        super::vector::decimal_to_float(self.scale as u8)(self.unscaled)
    }

    pub(super) fn compare(self, other: Self) -> Ordering {
        let split = |of: Self| (of.unscaled / of.one(), of.unscaled % of.one() * 10_i128.pow(SCALE_MAX - of.scale));
        split(self).cmp(&split(other))
    }

    pub(super) fn unary(self, function: &str) -> Option<Self> {
        match function {
            "-" => Some(Self { unscaled: self.unscaled.checked_neg()?, ..self }),
            "abs" => Some(Self { unscaled: self.unscaled.checked_abs()?, ..self }),
            "floor" => Self::new(self.unscaled.div_euclid(self.one()), 0),
            "ceil" => self.unary("-")?.unary("floor")?.unary("-"),
            "round" => self.round(0),
            "CAST AS Int64" => Self::new(self.unscaled / self.one(), 0),
            _ => None,
        }
    }

    pub(super) fn binary(self, operator: &str, other: Self) -> Option<Self> {
        let aligned = |apply: fn(i128, i128) -> Option<i128>| {
            let scale = self.scale.max(other.scale);
            let [a, b] = [self, other].map(|of| of.unscaled.checked_mul(10_i128.pow(scale - of.scale)));
            Self::new(apply(a?, b?)?, scale.into())
        };
        match operator {
            "+" => aligned(i128::checked_add),
            "-" => aligned(i128::checked_sub),
            "%" => aligned(i128::checked_rem),
            "*" => Self::new(self.unscaled.checked_mul(other.unscaled)?, (self.scale + other.scale).into()),
            "/" => {
                let (mut dividend, mut scale) = (self.unscaled, i64::from(self.scale) - i64::from(other.scale));
                while dividend.checked_rem(other.unscaled)? != 0 {
                    match dividend.checked_mul(10).filter(|_| scale < SCALE_MAX.into()) {
                        Some(longer) => (dividend, scale) = (longer, scale + 1),
                        None if scale >= QUOTIENT_DIGITS_MIN.into()
                            && (dividend / other.unscaled).unsigned_abs().checked_ilog10()? >= QUOTIENT_DIGITS_MIN =>
                        {
                            break;
                        }
                        None => return None,
                    }
                }
                Self::new(dividend / other.unscaled, scale)
            }
            _ => None,
        }
    }

    /// Rounds half away from zero.
    pub(super) fn round(self, digits: u8) -> Option<Self> {
        let Some(dropped @ 1..) = self.scale.checked_sub(digits.into()) else { return Some(self) };
        let unit = 10_i128.pow(dropped);
        Self::new(self.unscaled / unit + self.unscaled % unit / (unit / 2), digits.into())
    }

    pub(super) fn new(mut unscaled: i128, mut scale: i64) -> Option<Self> {
        while scale > 0 && unscaled % 10 == 0 {
            (unscaled, scale) = (unscaled / 10, scale - 1);
        }
        let unscaled = unscaled.checked_mul(10_i128.checked_pow((-scale).max(0) as u32)?)?;
        (scale <= SCALE_MAX.into()).then_some(Self { unscaled, scale: scale.max(0) as u32 })
    }

    fn one(self) -> i128 {
        10_i128.pow(self.scale)
    }
}

fn split_point(digits: &str) -> (&str, &str) {
    digits.split_once('.').unwrap_or((digits, ""))
}

impl From<i64> for Decimal {
    fn from(integer: i64) -> Self {
        Self { unscaled: integer.into(), scale: 0 }
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::values::text::decimal(self.unscaled, self.scale as u8))
    }
}
