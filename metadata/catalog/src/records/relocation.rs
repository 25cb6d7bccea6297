//! New paths for the files that the records refer to, after a development cluster was moved or copied with its files.

use stoa_protocol::erasure_status::destination_of;
use stoa_protocol::training::TrainingSet;

/// The destinations and exports whose path changes. Paths are compared whole, and those that are not listed stay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relocation {
    /// Each old path with its new one. Without a new one, the cluster forgets the destination and what is stored there.
    pub paths: Vec<(String, Option<String>)>,
}
stoa_protocol::wire_struct!(Relocation { paths: list });

impl Relocation {
    /// Where a destination or an export is afterwards, unless it is forgotten.
    pub fn path<'a>(&'a self, old: &'a str) -> Option<&'a str> {
        self.paths.iter().find(|(listed, _)| listed == old).map_or(Some(old), |(_, new)| new.as_deref())
    }

    /// The same for a history table.
    pub(crate) fn table(&self, location: &str) -> Option<String> {
        self.under(destination_of(location).unwrap_or(location), location)
    }

    /// The same for the files of a named training set.
    pub fn training_set(&self, set: &TrainingSet) -> Option<String> {
        self.under(destination_of_set(set), &set.location)
    }

    fn under(&self, destination: &str, location: &str) -> Option<String> {
        Some(location.replacen(destination, self.path(destination)?, 1))
    }
}

/// The history destination of a named training set, which is at `DESTINATION/_training_sets/NAME`.
pub(crate) fn destination_of_set(set: &TrainingSet) -> &str {
    set.location.strip_suffix(&format!("/_training_sets/{}", set.name)).unwrap_or(&set.location)
}
