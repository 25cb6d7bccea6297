//! Validates the `--unit` options of a load.

use std::collections::BTreeSet;
use std::path::Path;

use stoa_protocol::{FeatureGroup, Unit};

use super::names::{join, suggestion};
use super::{Columns, plain};
use crate::column_formats::{ReadColumn, Role, read_columns};
use crate::error::LoadError;

/// Rejects a unit for a column that is not a date or timestamp, because it would silently have no effect. Also rejects
/// conflicting units for one column.
pub(super) fn check(
    path: &Path,
    columns: &Columns,
    group: &FeatureGroup,
    units: &[(String, Unit)],
) -> Result<(), LoadError> {
    let times: Vec<ReadColumn<'_>> = read_columns(columns).filter(|column| column.wanted.is_time()).collect();
    let is_called = |name: &str, column: &ReadColumn<'_>| {
        let of_group = match column.role {
            Role::Key(at) => &group.entity.keys[at].name,
            Role::EventTime => group.event_time.as_ref().expect("it has a column"),
            Role::Feature(at) => &group.features[usize::from(at)].name,
        };
        [column.name, of_group].map(plain).contains(&plain(name))
    };
    for (nth, (column, unit)) in units.iter().enumerate() {
        let wrong =
            |why: String| LoadError::UnitOption { path: path.to_owned(), column: column.clone(), unit: *unit, why };
        let Some(named) = times.iter().find(|time| is_called(column, time)) else {
            // The event time may be a feature as well.
            let names: BTreeSet<&str> = times.iter().map(|time| time.name).collect();
            let (suggestion, names) = (suggestion(column, names.iter().copied()), join(names.into_iter()));
            return Err(wrong(match times.is_empty() {
                true => "the file has no date or timestamp columns".to_owned(),
                false => format!("not a date or timestamp column{suggestion}; expected one of: {names}"),
            }));
        };
        let same = units[..nth].iter().find(|(other, of_other)| of_other != unit && is_called(other, named));
        if let Some((_, other)) = same {
            return Err(wrong(format!("conflicts with unit {other}, also specified for this column")));
        }
    }
    Ok(())
}
