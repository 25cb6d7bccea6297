//! The paths outside the nodes' directories at which the cluster keeps data, and their [`Relocation`].

use std::collections::BTreeSet;

use stoa_catalog::Relocation;

use crate::ClusterMetadata;

impl ClusterMetadata {
    /// The current and former destinations of history and named training sets, and those of backups.
    pub fn destinations(&self) -> BTreeSet<String> {
        let histories = self.records.destinations().chain(self.erasure_log.destinations.keys().map(String::as_str));
        histories.map(str::to_owned).chain(self.backup_destinations().locations).collect()
    }

    pub(crate) fn relocate(&mut self, relocation: &Relocation) {
        self.records.relocate(relocation);
        self.erasure_log.relocate(relocation);
        self.relocate_backup_destinations(relocation);
        self.relocate_record_destinations(relocation);
    }
}
