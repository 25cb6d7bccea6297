//! Calendar parts and time zones. Zone rules are compiled in, so that results do not depend on the machine.

use jiff::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use super::functions::Implementation::Columns;
use super::functions::{Arguments, Bytes, Element, Function, INT, Int, SECOND_US, STRING, TIME, unary};
use super::parser::{Node, NodeKind};
use super::{ExpressionError, Vector};
use crate::values::calendar::{DAY_US, date_of, day_of};
use crate::values::value::Value;

/// Dates and weekdays repeat after 400 years.
const CYCLE_SECONDS: i64 = 146_097 * 86_400;

pub(super) const FUNCTIONS: &[Function] = &[
    ("timezone", &[STRING, TIME], TIME, Columns(local_times)),
    ("year", &[TIME], INT, Columns(|v| of_day(v, |day| date_of(day).0.into()))),
    ("quarter", &[TIME], INT, Columns(|v| of_day(v, |day| date_of(day).1.div_ceil(3).into()))),
    ("month", &[TIME], INT, Columns(|v| of_day(v, |day| date_of(day).1.into()))),
    ("week", &[TIME], INT, Columns(|v| of_day(v, iso_week))),
    ("day", &[TIME], INT, Columns(|v| of_day(v, |day| date_of(day).2.into()))),
    ("dayofyear", &[TIME], INT, Columns(|v| of_day(v, day_of_year))),
    ("dayofweek", &[TIME], INT, Columns(|v| of_day(v, |day| (day + 4).rem_euclid(7).into()))),
    ("minute", &[TIME], INT, Columns(|v| unary(v, |a: Int| Some(a?.div_euclid(60 * SECOND_US).rem_euclid(60))))),
    ("second", &[TIME], INT, Columns(|v| unary(v, |a: Int| Some(a?.div_euclid(SECOND_US).rem_euclid(60))))),
];

/// Requires a known zone in every call of `timezone`, and a calendar part around it. Anywhere else, the local time
/// would be mistaken for UTC.
pub(super) fn check_zones(text: &str, nodes: &[Node]) -> Result<(), ExpressionError> {
    for (at, node) in nodes.iter().enumerate() {
        let Some(("timezone", &[zone, _])) = node.as_call() else { continue };
        if !matches!(&nodes[zone].kind, NodeKind::Literal(Value::String(name)) if find_zone(name).is_some()) {
            let message = "unknown time zone; use a quoted IANA name such as 'Europe/Berlin'";
            return Err(ExpressionError::at(text, nodes[zone].offset, message));
        }
        let is_part = |name| super::functions::overloads(name).any(|function| function.1 == [TIME]);
        if !nodes.get(at + 1).and_then(Node::as_call).is_some_and(|(name, of)| of == [at] && is_part(name)) {
            let message =
                "a local time can only be used in a calendar part, as in hour(t AT TIME ZONE 'Europe/Berlin')";
            return Err(ExpressionError::at(text, node.offset, message));
        }
    }
    Ok(())
}

fn find_zone(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown())
}

/// The zone is a literal, so it is looked up once.
fn local_times<'a>(v: Arguments<'_, 'a>) -> Vector<'a> {
    let zone = Bytes::of(v[0]).first().and_then(|name| find_zone(str::from_utf8((*name)?).ok()?));
    unary([v[1]; 3], |us: Int| {
        // The library covers the years -9999 to 9999. Rules are constant or yearly outside the years 1570 to 2370.
        let second = us?.div_euclid(SECOND_US).max(-CYCLE_SECONDS);
        let second = second.min(CYCLE_SECONDS + second % CYCLE_SECONDS);
        let offset = zone.as_ref()?.to_offset(Timestamp::from_second(second).ok()?);
        us?.checked_add(i64::from(offset.seconds()) * SECOND_US)
    })
}

fn of_day<'a>(v: Arguments<'_, 'a>, part: fn(i32) -> i64) -> Vector<'a> {
    unary(v, |us: Int| Some(part(us?.div_euclid(DAY_US) as i32)))
}

fn day_of_year(day: i32) -> i64 {
    let day = day.rem_euclid((CYCLE_SECONDS / 86_400) as i32);
    (day - day_of(date_of(day).0, 1, 1).expect("the year is between 1970 and 2370") + 1).into()
}

/// A week belongs to the year of its Thursday.
fn iso_week(day: i32) -> i64 {
    (day_of_year(day - (day + 3).rem_euclid(7) + 3) + 6) / 7
}
