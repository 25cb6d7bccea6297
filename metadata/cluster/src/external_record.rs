//! What the metadata leader has done at each destination of the [external record](stoa_protocol::external_record).

use stoa_catalog::Relocation;
use stoa_protocol::MapVersion;
use stoa_protocol::tagged::Tag;

use crate::ClusterMetadata;

pub(crate) const RECORD_DESTINATIONS: Tag<RecordDestinations> = Tag::new(150);

/// The progress at one destination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordDestination {
    /// Its absolute path or URL.
    pub location: String,
    /// The [last restart](ClusterMetadata::last_restart) when this was reported.
    pub restart: MapVersion,
    /// The last restart after which everything in the record has been reapplied.
    pub compared: Option<MapVersion>,
    /// Whether the leader has found that erasures or revocations were lost, and clients should wait for them.
    pub is_reapplying: bool,
    /// Whether the record has ever been written there.
    pub was_written: bool,
    /// When the record was found to be gone, in microseconds since 1970.
    pub missing_since_us: Option<i64>,
    /// Why the last attempt failed.
    pub problem: Option<String>,
}
stoa_protocol::wire_struct!(RecordDestination {
    location,
    restart,
    compared,
    is_reapplying,
    was_written,
    missing_since_us,
    problem
});

#[derive(Debug, Default)]
pub(crate) struct RecordDestinations {
    all: Vec<RecordDestination>,
}
stoa_protocol::wire_struct!(RecordDestinations { all: list });

impl ClusterMetadata {
    /// The first map version after the last event that may have lost changes: the start of a timeline, or a recovery.
    pub fn last_restart(&self) -> MapVersion {
        self.timelines().first_version().max(MapVersion::of_epoch(self.map.version.epoch()))
    }

    /// Where the record belongs: the configured destination, and then those of backups, newest first.
    pub fn record_locations(&self, configured: Option<&str>) -> Vec<String> {
        let backups = self.backup_destinations().locations.into_iter().filter(|of| Some(of.as_str()) != configured);
        configured.map(str::to_owned).into_iter().chain(backups).collect()
    }

    /// The progress at a destination, unless no leader has tried it yet.
    pub fn record_destination(&self, location: &str) -> Option<RecordDestination> {
        self.record_destinations().all.into_iter().find(|of| of.location == location)
    }

    /// Also removes the destinations that are no longer in use.
    pub(crate) fn set_record_destination(&mut self, configured: Option<&str>, destination: &RecordDestination) {
        let (mut known, locations) = (self.record_destinations(), self.record_locations(configured));
        known.all.retain(|of| of.location != destination.location && locations.contains(&of.location));
        known.all.push(destination.clone());
        known.all.sort_by(|a, b| a.location.cmp(&b.location));
        self.fields.set(RECORD_DESTINATIONS, Some(&known));
    }

    pub(crate) fn relocate_record_destinations(&mut self, relocation: &Relocation) {
        let relocate = |destination: RecordDestination| {
            Some(RecordDestination { location: relocation.path(&destination.location)?.to_owned(), ..destination })
        };
        let mut all = Vec::from_iter(self.record_destinations().all.into_iter().filter_map(relocate));
        all.sort_by(|a, b| a.location.cmp(&b.location));
        all.dedup_by(|a, b| a.location == b.location);
        self.fields.set(RECORD_DESTINATIONS, Some(&RecordDestinations { all }));
    }

    fn record_destinations(&self) -> RecordDestinations {
        self.fields.value(RECORD_DESTINATIONS).ok().flatten().unwrap_or_default()
    }
}
