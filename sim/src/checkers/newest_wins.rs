//! The newest event time wins, regardless of arrival order.
//!
//! A response may call a row older only if newer writes that cover all its features had been sent. It may call the row
//! applied only if no such writes were acknowledged before it was sent. The final state is no older than any write that
//! was reported as applied.

use crate::model::history::{Demand, History, Known, Seen, Took, Write};

/// Checks whether a response was right to report a row as older or as applied.
pub fn judge_answer(history: &History, number: u64, said_older: bool) -> Option<String> {
    let write = history.write(number)?;
    let may_be = |other: &Write| other.known != Known::Failed;
    let was = |other: &Write| matches!(other.known, Known::Acknowledged(at) if at < write.sent);
    let is_newer = |other: &&Write| history.beats(other.event, write.event);
    match said_older {
        true if !history.is_covered(write, may_be) && !history.may_be_dropped(write, may_be) => {
            Some(format!("{write:?} was called older, and nothing newer that says all of it had been sent"))
        }
        true if !history.of(write.key).filter(is_newer).any(may_be) => {
            Some(format!("{write:?} was called older, and nothing newer had been sent"))
        }
        // A delete also covers features that no client writes, but not features that are added after it.
        false if write.deletes() => {
            let other = history.of(write.key).filter(is_newer).find(|other| other.deletes() && was(other))?;
            (!history.has_grown_for(write)).then(|| format!("{write:?} was applied over {other:?}"))
        }
        false if history.is_covered(write, was) => {
            Some(format!("{write:?} was applied, and nothing of it was the newest"))
        }
        _ => None,
    }
}

/// Checks that a read shows nothing of a write that was called older. In an audit, also checks that no acknowledged
/// write supersedes the row.
pub fn judge_read(history: &History, seen: &Seen) -> Option<String> {
    let row = seen.row.as_ref()?;
    if let Some(older) = history.shown_in(seen.key, row).into_iter().find(|write| write.took == Took::Older) {
        return Some(format!("key {}: {older:?} was called older, and {row:?} shows it", seen.key));
    }
    if seen.demand != Demand::All {
        return None;
    }
    let standing = history.top(seen.key, row)?;
    let winner = history.winner(seen.key, seen.sent, |_| true)?;
    history
        .beats(winner.event, standing.event)
        .then(|| format!("key {}: {standing:?} stands, and {winner:?} wins", seen.key))
}
