//! Read your writes: a read at the position of a client's writes returns them or newer ones.

use super::lost_row::missing;
use crate::model::history::{History, RequiredWrites, SeenRead};

/// Checks a read if it carried the client's position.
pub fn check(history: &History, seen: &SeenRead) -> Option<String> {
    if seen.required != RequiredWrites::OwnWrites {
        return None;
    }
    let winner = history.winner(seen.key, seen.sent, |write| write.client == seen.client)?;
    missing(history, seen, winner)
}
