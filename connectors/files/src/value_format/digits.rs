//! Numbers that are compact calendar dates rather than counts: 20240302, or with a time of day 2024030210, 202403021015
//! and 20240302101530.

use stoa_protocol::Unit;

/// The sentinel date that means "never".
const NEVER: i64 = 99_991_231;

/// Converts a number in `unit` to microseconds since the Unix epoch. Returns `None` on overflow or for an invalid date.
pub(crate) fn us_of(unit: Unit, number: i64) -> Option<i64> {
    match unit {
        Unit::Date => digits_us(number),
        _ => unit.to_us(number),
    }
}

/// Converts a compact date in UTC to microseconds since the Unix epoch: `20240302`, or with a time of day `2024030210`,
/// `202403021015` or `20240302101530`. With a time, the date must be in the years 1900 to 2099, or be 9999-12-31. Other
/// such numbers are more likely counts.
pub fn digits_us(number: i64) -> Option<i64> {
    let (date, clock) = match number {
        1_000_000_000..10_000_000_000 => (number / 100, number % 100 * 10_000),
        100_000_000_000..1_000_000_000_000 => (number / 10_000, number % 10_000 * 100),
        10_000_000_000_000..100_000_000_000_000 => (number / 1_000_000, number % 1_000_000),
        _ => return Unit::Date.to_us(number),
    };
    let (hour, minute, second) = (clock / 10_000, clock / 100 % 100, clock % 100);
    let is_likely = (1_900..2_100).contains(&(date / 10_000)) || date == NEVER;
    if !is_likely || hour > 23 || minute > 59 || second > 59 {
        return None;
    }
    Some(Unit::Date.to_us(date)? + (hour * 3_600 + minute * 60 + second) * 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_is_read_with_its_time_of_day_down_to_hours_minutes_or_seconds() {
        let hour = 1_709_373_600_000_000;
        for (number, wanted) in [
            (20_240_302, Some(1_709_337_600_000_000)),
            (2_024_030_210, Some(hour)),
            (202_403_021_015, Some(hour + 900_000_000)),
            (20_240_302_101_530, Some(hour + 930_000_000)),
            (99_991_231_235_959, Some(253_402_300_799_000_000)),
            // Current Unix times in seconds, milliseconds and microseconds, and invalid times of day.
            (1_709_373_600, None),
            (1_709_373_600_000, None),
            (1_709_373_600_000_000, None),
            (2_024_030_224, None),
            (202_403_021_060, None),
            (20_240_230_101_530, None),
            (0, None),
            (i64::MIN, None),
        ] {
            assert_eq!(digits_us(number), wanted, "{number}");
        }
        assert_eq!(us_of(Unit::Date, 2_024_030_210), Some(hour));
        assert_eq!(us_of(Unit::Seconds, 2_024_030_210), Some(2_024_030_210_000_000));
    }
}
