//! No acknowledged row is lost. Each key must hold its winning acknowledged write, or a newer write with an unknown
//! outcome. This is audited after healing, before any new write, and again at the end of the run.

use crate::model::history::{Demand, Event, History, Known, Seen, Write};

/// Checks a read if it belongs to an audit.
pub fn judge(history: &History, seen: &Seen) -> Option<String> {
    if seen.demand != Demand::All {
        return None;
    }
    let winner = history.winner(seen.key, seen.sent, |_| true)?;
    missing(history, seen, winner)
}

/// Reports a read that returned neither `winner` nor a newer write.
pub(super) fn missing(history: &History, seen: &Seen, winner: &Write) -> Option<String> {
    let may_stand = |event: Event| event == winner.event || history.beats(event, winner.event);
    let stands = match &seen.row {
        Some(row) => history.top(seen.key, row).is_some_and(|write| may_stand(write.event)),
        // A missing row needs a delete that wins and did not fail.
        None => history.of(seen.key).any(|w| w.deletes() && w.known != Known::Failed && may_stand(w.event)),
    };
    (!stands).then(|| format!("key {}: read {:?}, and acknowledged was {winner:?}", seen.key, seen.row))
}
