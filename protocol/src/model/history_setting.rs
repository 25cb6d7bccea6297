//! The definition of a feature group's history.

use crate::model::about::FullName;
use crate::wire::codec::DecodeError;

/// The shortest retention period, in microseconds: one second.
pub const RETENTION_US_MIN: i64 = 1_000_000;

/// The longest retention period, in microseconds: 36,500 days.
pub const RETENTION_US_MAX: i64 = 36_500 * 86_400 * 1_000_000;

/// Whether a feature group's changes are archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistorySetting {
    /// Changes are not archived. The catalog does not store this setting.
    Off,
    /// Changes are kept indefinitely.
    On,
    /// Changes are kept for this many microseconds.
    Retain(i64),
}
crate::wire_enum!(HistorySetting { 0 => Off, 1 => On, 2 => Retain(x) });

impl HistorySetting {
    /// The retention period in microseconds, if there is one.
    pub fn retention_us(self) -> Option<i64> {
        if let Self::Retain(us) = self { Some(us) } else { None }
    }

    /// Checks the bounds of the retention period.
    pub fn check(self) -> Result<(), DecodeError> {
        match self.retention_us().filter(|us| !(RETENTION_US_MIN..=RETENTION_US_MAX).contains(us)) {
            Some(us) => Err(DecodeError::invalid("the history retention", format!("{us} us"), "1s to 36500d")),
            None => Ok(()),
        }
    }
}

/// The `history` field of a feature group. It is a definition of its own, so that clients from before cluster
/// version 12 can still decode the feature group, and cannot change the field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryDefinition {
    /// The feature group.
    pub group: FullName,
    /// The value of the field.
    pub setting: HistorySetting,
}
crate::wire_struct!(HistoryDefinition { group, setting });
