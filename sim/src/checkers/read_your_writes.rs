//! Read your writes: a read at the position of a client's writes returns them or newer ones.

use super::lost_row::missing;
use crate::model::history::{Demand, History, Seen};

/// Checks a read if it carried the client's position.
pub fn judge(history: &History, seen: &Seen) -> Option<String> {
    if seen.demand != Demand::OwnWrites {
        return None;
    }
    let winner = history.winner(seen.key, seen.sent, |write| write.client == seen.client)?;
    missing(history, seen, winner)
}
