//! The state that a purge command leaves in a partition. A purge removes the values of erased keys from logs and
//! snapshot files.

use stoa_protocol::{LogIndex, MapVersion};

/// The last purge in a partition's log. Snapshots include it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PurgeMark {
    /// Identifies the purge.
    pub round: MapVersion,
    /// Earlier entries and snapshots may hold erased values. It is 0 if no purge has affected the partition.
    pub index: LogIndex,
}
stoa_protocol::wire_struct!(PurgeMark { round, index });
