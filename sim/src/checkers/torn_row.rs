//! No torn rows: if any value of a write is visible in a row, all its values or newer ones are.

use crate::model::history::{History, Seen};
use crate::model::rows::FEATURES;

/// Checks that every value is possible, assuming only that the writes visible in the row were applied.
pub fn judge(history: &History, seen: &Seen) -> Option<String> {
    let row = seen.row.as_ref()?;
    let top = history.top(seen.key, row)?;
    let shown = history.shown_in(seen.key, row);
    let sure = |write: &crate::model::history::Write| shown.iter().any(|shown| shown.event == write.event);
    let torn = (0..FEATURES.len())
        .find(|feature| !history.may_stand(seen.key, *feature, top.event, sure).contains(&row.values[*feature]))?;
    Some(format!("key {}: {} of {row:?} does not go with {shown:?}", seen.key, FEATURES[torn]))
}
