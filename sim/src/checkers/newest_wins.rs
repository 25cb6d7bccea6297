//! The newest event time wins, regardless of arrival order.
//!
//! A response may call a row older only if newer writes that cover all its features had been sent. It may call the row
//! applied only if no such writes were acknowledged before it was sent. The final state is no older than any write that
//! was reported as applied.

use crate::model::history::{History, RequiredWrites, SeenRead, Write, WriteEffect, WriteStatus};

/// Checks whether a response was right to report a row as older or as applied.
pub fn check_response(history: &History, number: u64, reported_older: bool) -> Option<String> {
    let write = history.write(number)?;
    let may_be = |other: &Write| other.status != WriteStatus::Failed;
    let was = |other: &Write| matches!(other.status, WriteStatus::Acknowledged(at) if at < write.sent);
    let is_newer = |other: &&Write| history.beats(other.event, write.event);
    match reported_older {
        true if !history.is_covered(write, may_be) && !history.may_be_dropped(write, may_be) => {
            Some(format!("{write:?} was called older, and nothing newer that says all of it had been sent"))
        }
        true if !history.writes_of(write.key).filter(is_newer).any(may_be) => {
            Some(format!("{write:?} was called older, and nothing newer had been sent"))
        }
        // A delete also covers features that no client writes, but not features that are added after it.
        false if write.deletes() => {
            let other = history.writes_of(write.key).filter(is_newer).find(|other| other.deletes() && was(other))?;
            (!history.had_added_features(write)).then(|| format!("{write:?} was applied over {other:?}"))
        }
        false if history.is_covered(write, was) => {
            Some(format!("{write:?} was applied, and nothing of it was the newest"))
        }
        _ => None,
    }
}

/// Checks that a read shows nothing of a write that was called older. In an audit, also checks that no acknowledged
/// write supersedes the row.
pub fn check_read(history: &History, seen: &SeenRead) -> Option<String> {
    let row = seen.row.as_ref()?;
    if let Some(older) =
        history.visible_writes(seen.key, row).into_iter().find(|write| write.effect == WriteEffect::Older)
    {
        return Some(format!("key {}: {older:?} was called older, and {row:?} shows it", seen.key));
    }
    if seen.required != RequiredWrites::All {
        return None;
    }
    let visible = history.newest_write(seen.key, row)?;
    let winner = history.winner(seen.key, seen.sent, |_| true)?;
    history
        .beats(winner.event, visible.event)
        .then(|| format!("key {}: {visible:?} stands, and {winner:?} wins", seen.key))
}
