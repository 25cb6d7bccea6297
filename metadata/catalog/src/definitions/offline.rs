//! The rules for feature groups with `online: false`.

use stoa_protocol::about::Subject;
use stoa_protocol::extension::Extensions;
use stoa_protocol::extension::options::OfflineOnly;
use stoa_protocol::federation::FeatureSet;
use stoa_protocol::source::{RecordFormat, SourceDefinition};
use stoa_protocol::versions::LOGGING_VERSION;
use stoa_protocol::{ErrorBody, FeatureGroup};

use crate::error::bad_request;
use crate::state::{Catalog, subject_of};

impl Catalog {
    /// Whether the feature group of this generation is offline-only.
    pub fn is_offline(&self, group: &FeatureGroup) -> bool {
        self.has_extensions() && self.extensions(&subject_of(group)).is_some_and(Extensions::has::<OfflineOnly>)
    }

    /// The offline-only feature groups.
    pub fn offline_groups(&self) -> impl Iterator<Item = &FeatureGroup> {
        self.extensions.values().filter(|entry| entry.1.has::<OfflineOnly>()).filter_map(|entry| match &entry.0 {
            Subject::Group(of) => Some(&self.group_named(&of.project, &of.name, of.version)?.group),
            _ => None,
        })
    }

    /// Checks that a feature group accepts writes to its online rows.
    ///
    /// # Errors
    /// If it is offline-only.
    pub fn check_online(&self, group: &FeatureGroup) -> Result<(), ErrorBody> {
        if !self.is_offline(group) {
            return Ok(());
        }
        bad_request(format!(
            "feature group {} is offline-only and accepts no online writes; use `stoa load` or the Python client of a \
             current release, which write to its history",
            group.full_name()
        ))
    }

    /// Checks a user's change from `before`. A violation that a restore has caused does not block other changes.
    ///
    /// # Errors
    /// If it leaves an offline-only feature group without history, or with a source that it cannot have.
    pub fn check_offline_groups(&self, before: &Self, cluster_version: u32) -> Result<(), ErrorBody> {
        let is_new =
            |group: &&FeatureGroup| !before.is_offline(group) || before.check_offline(group, cluster_version).is_ok();
        self.offline_groups().filter(is_new).try_for_each(|group| self.check_offline(group, cluster_version))
    }

    /// The fingerprint that a mirror and its source must agree on. A mirror that treated an offline-only feature group
    /// as online would report its keys as missing.
    pub fn mirror_fingerprint(&self, features: &FeatureSet, group: &FeatureGroup) -> String {
        features.fingerprint_for(group) + if self.is_offline(group) { "-offline" } else { "" }
    }

    fn check_offline(&self, group: &FeatureGroup, cluster_version: u32) -> Result<(), ErrorBody> {
        // A worker orders change events by comparing them with the stored rows.
        let is_unsupported = |source: &SourceDefinition| {
            cluster_version < LOGGING_VERSION || (source.format == RecordFormat::Debezium && !group.has_aggregates())
        };
        let problem = match self.sources_of(group.id).find(|source| is_unsupported(&source.definition)) {
            Some(source) if cluster_version >= LOGGING_VERSION => format!(
                "cannot have the source {}: `format: debezium` needs online rows to order its changes",
                source.definition.full_name()
            ),
            Some(source) => {
                format!("needs cluster version {LOGGING_VERSION} for the source {}", source.definition.full_name())
            }
            None if self.history(group.id).is_none() => "needs `history: true`".to_owned(),
            None => return Ok(()),
        };
        bad_request(format!("feature group {} has `online: false`, so it {problem}", group.full_name()))
    }
}
