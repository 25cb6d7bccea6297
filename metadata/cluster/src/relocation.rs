//! The paths outside the nodes' directories at which the cluster keeps data, and their [`Relocation`].

use std::collections::BTreeSet;

use stoa_catalog::Relocation;
use stoa_protocol::backup::DirectoryChanges;
use stoa_protocol::tagged::Tag;

use crate::ClusterMetadata;

const DIRECTORY_CHANGES: Tag<DirectoryChanges> = Tag::new(230);
/// The former paths that are kept, newest first. They are part of every metadata update.
const FORMER_PATHS_MAX: usize = 64;

impl ClusterMetadata {
    /// The current and former destinations of history and named training sets, and those of backups.
    pub fn destinations(&self) -> BTreeSet<String> {
        let histories = self.records.destinations().chain(self.erasure_log.destinations.keys().map(String::as_str));
        histories.map(str::to_owned).chain(self.backup_destinations().locations).collect()
    }

    /// How its directory was moved and copied. It is empty unless this is a development cluster.
    pub fn directory_changes(&self) -> DirectoryChanges {
        self.fields.value(DIRECTORY_CHANGES).ok().flatten().unwrap_or_default()
    }

    pub(crate) fn mark_copy(&mut self, copy: u64) {
        let mut changes = self.directory_changes();
        changes.copy = copy;
        self.fields.set(DIRECTORY_CHANGES, Some(&changes));
    }

    pub(crate) fn relocate(&mut self, relocation: &Relocation) {
        let (mut changes, destinations) = (self.directory_changes(), self.destinations());
        let latest = relocation.paths.iter().filter(|(old, _)| destinations.contains(old)).cloned();
        let follow = |new: Option<String>| Some(relocation.path(&new?)?.to_owned());
        let earlier = changes.paths.into_iter().map(|(old, new)| (old, follow(new)));
        changes.paths = latest.chain(earlier).take(FORMER_PATHS_MAX).collect();
        self.fields.set(DIRECTORY_CHANGES, Some(&changes));

        self.records.relocate(relocation);
        self.drop_records.relocate(relocation);
        self.erasure_log.relocate(relocation);
        self.relocate_backup_destinations(relocation);
        self.relocate_record_destinations(relocation);
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{ClusterId, Wire};

    use super::*;
    use crate::MetadataCommand;

    fn relocation(paths: &[(&str, Option<&str>)]) -> Relocation {
        Relocation { paths: paths.iter().map(|(old, new)| ((*old).to_owned(), new.map(str::to_owned))).collect() }
    }

    #[test]
    fn the_commands_and_the_field_keep_their_bytes() {
        let paths = b"\x02\0\0\0\x02\0\0\0/a\x01\x02\0\0\0/b\x02\0\0\0/c\0";
        let (relocation, copy) = (relocation(&[("/a", Some("/b")), ("/c", None)]), 7_u64.to_le_bytes());
        let relocate = MetadataCommand::from_bytes(&[&[230][..], paths].concat());
        assert!(matches!(relocate, Ok(MetadataCommand::Relocate(found)) if found == relocation));
        let mark = MetadataCommand::from_bytes(&[&[231][..], &copy].concat());
        assert!(matches!(mark, Ok(MetadataCommand::MarkCopy(7))));
        let changes = DirectoryChanges::from_bytes(&[&copy[..], paths].concat()).unwrap();
        assert_eq!((changes.copy, changes.paths), (7, relocation.paths));
    }

    #[test]
    fn every_former_destination_leads_to_the_current_one() {
        let mut state = ClusterMetadata::new(ClusterId(1));
        for location in ["/a", "/shared"] {
            state.add_backup_destination(location).unwrap();
        }
        state.relocate(&relocation(&[("/a", Some("/b")), ("/shared", None), ("/export", Some("/other"))]));
        state.relocate(&relocation(&[("/b", Some("/c"))]));
        let expected = relocation(&[("/b", Some("/c")), ("/a", Some("/c")), ("/shared", None)]);
        assert_eq!(state.directory_changes().paths, expected.paths);
    }
}
