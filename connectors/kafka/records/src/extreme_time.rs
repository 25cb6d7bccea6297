//! Recognizes infinite dates and timestamps, which are stored as the ends of the years 1 to 9999 so that every client
//! can read them.
//!
//! Debezium has no encoding for them. It converts the placeholders of PostgreSQL's JDBC driver like ordinary values,
//! which often overflows and loses the sign. `tests/test_debezium.py` checks the results against the connector.

use stoa_protocol::calendar::DAY_US;

const FIRST_DAY: i64 = -719_162;
const LAST_DAY: i64 = 2_932_896;
/// The start of the year 1.
pub const FIRST_US: i64 = FIRST_DAY * DAY_US;
/// The end of the year 9999.
pub const LAST_US: i64 = (LAST_DAY + 1) * DAY_US - 1;

/// The driver's placeholders, which Debezium takes for microseconds, and what they are stored as.
const PLACEHOLDERS: [(i64, i64); 2] = [(9_223_372_036_825_200_000, LAST_US), (-9_223_372_036_832_400_000, FIRST_US)];

/// The day to store, if `days` is an infinite date. The values in snapshots depend on the connector's time zone.
pub fn of_days(days: i64) -> Option<i64> {
    match days {
        -2_147_472_692 | -622_191_235..=-622_191_233 => Some(LAST_DAY),
        -2_147_472_691 | -625_821_273..=-625_821_271 => Some(FIRST_DAY),
        _ => None,
    }
}

/// The microseconds to store, if `number` is an infinite timestamp in any unit, or has overflowed as nanoseconds.
pub fn of_number(number: i64) -> Option<i64> {
    let found = PLACEHOLDERS.iter().find(|(us, _)| [*us, us / 1_000, us.wrapping_mul(1_000)].contains(&number));
    found.map(|(_, stored)| *stored).or_else(|| overflowed(number)).or_else(|| {
        // Snapshots read the first day in the Julian calendar, which is two days earlier.
        let julian_us = FIRST_US - 2 * DAY_US;
        [julian_us, julian_us / 1_000].contains(&number).then_some(FIRST_US)
    })
}

/// The first and last days overflow into the years 1754 and 1816. Unlike real times of those years, the results are
/// not multiples of 100 ns.
fn overflowed(nanos: i64) -> Option<i64> {
    [FIRST_US, LAST_US].into_iter().find_map(|end| {
        let distance = nanos.wrapping_sub(end.wrapping_mul(1_000));
        let us = distance.div_euclid(1_000);
        (us.abs() <= 3 * DAY_US && distance % 100 == 0).then(|| (end + us).clamp(FIRST_US, LAST_US))
    })
}

/// The microseconds to store, if `text` is infinite or an ISO 8601 time outside the years 1 to 9999.
pub fn of_text(text: &str) -> Option<i64> {
    match text {
        "infinity" | "-5877611-06-21Z" => return Some(LAST_US),
        "-infinity" => return Some(FIRST_US),
        _ if !text.ends_with('Z') => return None,
        _ => {}
    }
    let year = &text[..=text.get(1..)?.find('-')?];
    match year.parse::<i32>().ok().filter(|_| year.starts_with(['+', '-']) || year == "0000")? {
        // The second is -infinity without its era.
        ..=0 | 292_269_055 => Some(FIRST_US),
        10_000.. => Some(LAST_US),
        _ => None,
    }
}
