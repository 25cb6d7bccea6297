//! Parses the times of options.

use stoa_protocol::source::StartPosition;
use stoa_protocol::{KeyType, KeyValue};
use stoa_runtime::cli::keys::parse_key;

/// Parses the value of `--at`, in microseconds since 1970. A number in another unit is refused.
pub(crate) fn parse_event_time(text: &str) -> Result<i64, &'static str> {
    const EXPECTED: &str = "expected a time such as 2027-03-01 or 2027-03-01T02:00:00Z, or microseconds since 1970";
    if text.trim().parse::<f64>().is_ok() {
        return match stoa_definitions::parse_start(text) {
            Ok(StartPosition::Time(us)) => Ok(us),
            _ => Err("this number is not in microseconds since 1970; use a time such as 2027-03-01T02:00:00Z"),
        };
    }
    // Only this form can be before 1970.
    match parse_key(KeyType::Timestamp, text) {
        Ok(KeyValue::Timestamp(us)) => Ok(us),
        _ => parse_time(text.trim()).ok_or(EXPECTED),
    }
}

/// RFC 3339, where the time of day, the seconds, the offset and its minutes are optional.
pub(crate) fn parse_time(text: &str) -> Option<i64> {
    let (date, rest) = text.strip_suffix("UTC").unwrap_or(text).split_at_checked(10)?;
    let rest = rest.trim_start_matches(['T', ' ']);
    let (clock, offset) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let clock = clock.trim();
    let zeros = match clock.len() {
        0 => "00:00:00",
        5 => ":00",
        _ => "",
    };
    let offset = match offset.split_at_checked(3) {
        Some((hours, minutes)) => format!("{hours}:{:0>2}", minutes.trim_start_matches(':')),
        None => offset.to_owned(),
    };
    match stoa_definitions::parse_start(&format!("{date}T{clock}{zeros}{offset}")) {
        Ok(StartPosition::Time(us)) => Some(us),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_time_is_a_time_or_microseconds_but_no_other_number() {
        for text in ["2027-01-15T08:00:00Z", "2027-01-15 09:00+01", "2027-01-15T08:00:00+00:00", "1800000000000000"] {
            assert_eq!(parse_event_time(text), Ok(1_800_000_000_000_000), "{text}");
        }
        for (text, us) in [("1970-01-02", 86_400_000_000), ("0", 0), ("1969-12-31T23:59:59+00:00", -1_000_000)] {
            assert_eq!(parse_event_time(text), Ok(us), "{text}");
        }
        for text in
            ["7", "-1", "20270115", "1800000000", "1800000000000", "1800000000000000000", "1800000000.5", "latest"]
        {
            assert!(parse_event_time(text).is_err(), "{text}");
        }
    }
}
