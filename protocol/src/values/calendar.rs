//! Converts between dates of the proleptic Gregorian calendar and days since 1970-01-01. Input years range from 1 to
//! 9999.

/// Microseconds per day.
pub const DAY_US: i64 = 24 * 3_600 * 1_000_000;

/// The days since 1970-01-01 of a date, or `None` if the date is invalid.
pub fn day_of(year: i32, month: u32, day: u32) -> Option<i32> {
    if !(1..=9_999).contains(&year) || day == 0 || day > days_of_month(year, month)? {
        return None;
    }
    // This is days_from_civil from Howard Hinnant's "chrono-Compatible Low-Level Date Algorithms". Years start in
    // March, which makes the leap day the last day, and a 400-year era has 146,097 days. The year is never negative
    // here.
    let (year, month, day) = (year - i32::from(month <= 2), month as i32, day as i32);
    let (era, year_of_era) = (year / 400, year % 400);
    let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
    let day_of_era = year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year;
    Some(era * 146_097 + day_of_era - 719_468)
}

/// The year, month and day for a number of days since 1970-01-01. The year can be outside the range 1 to 9999.
pub fn date_of(day: i32) -> (i32, u32, u32) {
    // This is civil_from_days from the same paper.
    let day = i64::from(day) + 719_468;
    let (era, day_of_era) = (day.div_euclid(146_097), day.rem_euclid(146_097));
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    ((year_of_era + era * 400) as i32 + i32::from(month <= 2), month as u32, day as u32)
}

fn days_of_month(year: i32, month: u32) -> Option<u32> {
    Some(match month {
        1 | 3 | 5 | 7 | 8 | 10 | 12 => 31,
        4 | 6 | 9 | 11 => 30,
        2 if year % 4 == 0 && (year % 100 != 0 || year % 400 == 0) => 29,
        2 => 28,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_days_and_the_range_limits_convert_exactly() {
        for (day, date) in
            [(-719_162, (1, 1, 1)), (0, (1970, 1, 1)), (11_016, (2000, 2, 29)), (2_932_896, (9_999, 12, 31))]
        {
            assert_eq!((day_of(date.0, date.1, date.2), date_of(day)), (Some(day), date));
        }
        // The calendar repeats itself after 400 years.
        let mut expected = (1_800, 1, 1);
        for day in day_of(1_800, 1, 1).unwrap()..day_of(2_201, 1, 1).unwrap() {
            assert_eq!(date_of(day), expected);
            let (year, month, of_month) = expected;
            assert_eq!(day_of(year, month, of_month), Some(day));
            expected = match day_of(year, month, of_month + 1) {
                Some(_) => (year, month, of_month + 1),
                None if month < 12 => (year, month + 1, 1),
                None => (year + 1, 1, 1),
            };
        }
        assert_eq!(expected, (2_201, 1, 1));
    }

    #[test]
    fn invalid_dates_are_rejected() {
        for (year, month, day) in
            [(0, 1, 1), (10_000, 1, 1), (2023, 2, 29), (1900, 2, 29), (2024, 13, 1), (2024, 4, 31)]
        {
            assert_eq!(day_of(year, month, day), None, "{year}-{month}-{day}");
        }
        assert_eq!(day_of(2024, 0, 1), None);
        assert_eq!(day_of(2024, 1, 0), None);
    }
}
