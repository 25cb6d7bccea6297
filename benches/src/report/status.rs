//! Whether a target is met, as shown in a report.

use super::model::{Part, Row};
use super::table::Cell;

/// The status of a target or of one of its parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status<'a> {
    Yes,
    No,
    /// The measurement is invalid for this reason, whatever its value.
    Void(&'a str),
    /// Nothing was measured, for this reason.
    NotMeasurable(&'a str),
    /// The JSON file has no status.
    Unknown,
}

impl<'a> Status<'a> {
    /// A void or unmeasurable row has that status regardless of its value.
    pub fn of_row(row: &'a Row) -> Self {
        Self::of(row.void.as_deref(), row.not_measurable.as_deref(), row.holds)
    }

    pub fn of_part(part: &'a Part) -> Self {
        Self::of(part.void.as_deref(), None, part.holds)
    }

    fn of(void: Option<&'a str>, not_measurable: Option<&'a str>, holds: Option<bool>) -> Self {
        match (void, not_measurable, holds) {
            (Some(why), _, _) => Self::Void(why),
            (None, Some(why), _) => Self::NotMeasurable(why),
            (None, None, Some(true)) => Self::Yes,
            (None, None, Some(false)) => Self::No,
            (None, None, None) => Self::Unknown,
        }
    }

    /// The cell for the `met` column.
    pub fn cell(&self) -> Cell {
        match self {
            Self::Yes => Cell::Text("yes".to_owned()),
            Self::No => Cell::Strong("no".to_owned()),
            Self::Void(why) => Cell::Text(format!("void: {why}")),
            Self::NotMeasurable(why) => Cell::Text(format!("not measurable: {why}")),
            Self::Unknown => Cell::Text("not judged".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn void_and_unmeasurable_take_precedence_over_the_value() {
        let void = Row { holds: Some(true), void: Some("wrong values".into()), ..Row::default() };
        assert_eq!(Status::of_row(&void).cell().html(), "void: wrong values");
        let missing = Row { not_measurable: Some("one zone".into()), ..Row::default() };
        assert_eq!(Status::of_row(&missing).cell().html(), "not measurable: one zone");
    }

    #[test]
    fn a_missed_target_is_emphasized() {
        let failing = Row { holds: Some(false), ..Row::default() };
        assert_eq!(Status::of_row(&failing).cell().html(), "<strong>no</strong>");
        let holding = Part { holds: Some(true), ..Part::default() };
        assert_eq!(Status::of_part(&holding).cell().html(), "yes");
        assert_eq!(Status::of_row(&Row::default()), Status::Unknown);
    }
}
