//! No torn rows: if any value of a write is visible in a row, all its values or newer ones are.

use crate::model::history::{History, SeenRead};
use crate::model::rows::FEATURES;

/// Checks that every value is possible, assuming only that the writes visible in the row were applied.
pub fn check(history: &History, seen: &SeenRead) -> Option<String> {
    let row = seen.row.as_ref()?;
    let newest = history.newest_write(seen.key, row)?;
    let shown = history.visible_writes(seen.key, row);
    let sure = |write: &crate::model::history::Write| shown.iter().any(|shown| shown.event == write.event);
    let torn = (0..FEATURES.len()).find(|feature| {
        !history.possible_values(seen.key, *feature, newest.event, sure).contains(&row.values[*feature])
    })?;
    Some(format!("key {}: {} of {row:?} does not go with {shown:?}", seen.key, FEATURES[torn]))
}
