//! No invented values: every value read was written to that key and feature with that event time, by a write that was
//! not reported as failed.

use crate::model::history::{History, SeenRead, WriteStatus};
use crate::model::rows::{number_of, value_of};

/// Checks that the row's event time and all its values come from writes of its key.
pub fn check(history: &History, seen: &SeenRead) -> Option<String> {
    let row = seen.row.as_ref()?;
    let key = seen.key;
    let Some(newest) = history.newest_write(key, row) else {
        return Some(format!("key {key}: nobody wrote an event of that time: {row:?}"));
    };
    let mut writes = vec![newest];
    for (feature, value) in row.values.iter().enumerate() {
        let Some(number) = number_of(value) else { continue };
        match history.write(number).filter(|write| write.key == key && write.sets(feature)) {
            Some(write) if value_of(number, feature) == *value => writes.push(write),
            Some(write) => return Some(format!("key {key}: {value:?} in {row:?} is not what was written: {write:?}")),
            None => return Some(format!("key {key}: nobody wrote {value:?} in {row:?}")),
        }
    }
    let failed = writes.into_iter().find(|write| write.status == WriteStatus::Failed)?;
    Some(format!("key {key}: {row:?} was written by a call that said it had failed: {failed:?}"))
}
