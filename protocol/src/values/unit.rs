//! The units of timestamps that are written as integers.

use std::fmt;

use crate::values::calendar::{DAY_US, day_of};
use crate::wire::codec::DecodeError;

/// The unit of an integer timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Unit {
    /// Seconds since 1970-01-01T00:00:00Z.
    Seconds,
    /// Milliseconds since 1970-01-01T00:00:00Z.
    Millis,
    /// Microseconds since 1970-01-01T00:00:00Z, which Stoa uses internally.
    Micros,
    /// Nanoseconds since 1970-01-01T00:00:00Z.
    Nanos,
    /// A date as YYYYMMDD, such as 20240302. It stands for midnight UTC at the start of that day.
    Date,
}
crate::wire_enum!(Unit { 1 => Seconds, 2 => Millis, 3 => Micros, 4 => Nanos, 5 => Date });

impl Unit {
    /// Every unit.
    pub const ALL: [Self; 5] = [Self::Seconds, Self::Millis, Self::Micros, Self::Nanos, Self::Date];

    /// Parses the name of a unit: `s`, `ms`, `us`, `ns` or `date`.
    pub fn parse(text: &str) -> Result<Self, DecodeError> {
        let bad = || DecodeError::invalid("the time unit", format!("{text:?}"), "s, ms, us, ns or date");
        Self::ALL.into_iter().find(|unit| unit.name() == text).ok_or_else(bad)
    }

    /// Its name in definitions.
    pub fn name(self) -> &'static str {
        match self {
            Self::Seconds => "s",
            Self::Millis => "ms",
            Self::Micros => "us",
            Self::Nanos => "ns",
            Self::Date => "date",
        }
    }

    /// Converts to microseconds since 1970-01-01T00:00:00Z, rounding nanoseconds down. Returns `None` on overflow or
    /// for an invalid date.
    pub fn to_us(self, number: i64) -> Option<i64> {
        match self {
            Self::Seconds => number.checked_mul(1_000_000),
            Self::Millis => number.checked_mul(1_000),
            Self::Micros => Some(number),
            Self::Nanos => Some(number.div_euclid(1_000)),
            Self::Date => {
                let number = u32::try_from(number).ok()?;
                let day = day_of((number / 10_000) as i32, number / 100 % 100, number % 100)?;
                Some(i64::from(day) * DAY_US)
            }
        }
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec::Wire;

    #[test]
    fn one_instant_is_the_same_in_every_unit() {
        let us = 1_709_337_600_000_000;
        for (unit, number) in [
            (Unit::Seconds, 1_709_337_600),
            (Unit::Millis, 1_709_337_600_000),
            (Unit::Micros, us),
            (Unit::Nanos, 1_709_337_600_000_000_000),
            (Unit::Date, 20_240_302),
        ] {
            assert_eq!(unit.to_us(number), Some(us), "{unit}");
            assert_eq!(Unit::parse(unit.name()), Ok(unit));
            assert_eq!(Unit::from_bytes(&unit.to_bytes()), Ok(unit));
        }
        assert!(Unit::parse("minutes").unwrap_err().to_string().contains("s, ms, us, ns or date"));
    }

    #[test]
    fn overflows_and_invalid_dates_are_rejected() {
        assert_eq!(Unit::Seconds.to_us(i64::MAX / 1_000_000 + 1), None);
        assert_eq!(Unit::Millis.to_us(i64::MIN), None);
        assert_eq!(Unit::Nanos.to_us(-1), Some(-1));
        for number in [0, -20_240_302, 20_230_229, 20_241_301, 120_240_302, i64::MAX] {
            assert_eq!(Unit::Date.to_us(number), None, "{number}");
        }
    }
}
