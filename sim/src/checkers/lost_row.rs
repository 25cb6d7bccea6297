//! No acknowledged row is lost. Each key must hold its winning acknowledged write, or a newer write with an unknown
//! outcome. This is audited after healing, before any new write, and again at the end of the run.

use crate::model::history::{Event, History, RequiredWrites, SeenRead, Write, WriteStatus};

/// Checks a read if it belongs to an audit.
pub fn check(history: &History, seen: &SeenRead) -> Option<String> {
    if seen.required != RequiredWrites::All {
        return None;
    }
    let winner = history.winner(seen.key, seen.sent, |_| true)?;
    missing(history, seen, winner)
}

/// Reports a read that returned neither `winner` nor a newer write.
pub(super) fn missing(history: &History, seen: &SeenRead, winner: &Write) -> Option<String> {
    let may_win = |event: Event| event == winner.event || history.beats(event, winner.event);
    let is_present = match &seen.row {
        Some(row) => history.newest_write(seen.key, row).is_some_and(|write| may_win(write.event)),
        // A missing row needs a delete that wins and did not fail.
        None => history.writes_of(seen.key).any(|w| w.deletes() && w.status != WriteStatus::Failed && may_win(w.event)),
    };
    (!is_present).then(|| format!("key {}: read {:?}, and acknowledged was {winner:?}", seen.key, seen.row))
}
