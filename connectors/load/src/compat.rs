//! The former names of renamed public items. They are hidden from the documentation, and new code must not use them.

use std::fmt;

use stoa_client::Group;
use stoa_env::Transport;

pub use crate::input_stats::InputStats as Survey;
pub use crate::report::RowOutcomes as Fates;
pub use crate::sender::{BatchFailure as LaneFailure, BatchSender as Lanes};
use crate::{LoadFailure, Rebuild};

#[doc(hidden)]
impl<T: Transport> Rebuild<T> {
    pub async fn check_room(current: &Group<T>, keys: u64) -> Result<Option<String>, LoadFailure> {
        Self::check_memory(current, keys).await
    }
}

/// Prints the former name, which is part of the simulator's traces.
impl fmt::Debug for LaneFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LaneFailure")
            .field("partition", &self.partition)
            .field("sequence", &self.sequence)
            .field("error", &self.error)
            .finish()
    }
}
