//! The feature groups that have history. Their status is in [`crate::Records`].

use std::sync::Arc;

use stoa_protocol::about::FullName;
use stoa_protocol::history::{HistoryDefinition, HistorySetting};
use stoa_protocol::{ErrorBody, FeatureGroupId};

use crate::access::permissions::Principal;
use crate::error::bad_request;
use crate::state::{Catalog, KnownHistory};

impl Catalog {
    /// All histories, in the order in which their feature groups were created.
    pub fn histories(&self) -> impl Iterator<Item = &KnownHistory> {
        self.histories.values().map(Arc::as_ref)
    }

    /// The history of a feature group, if it has one.
    pub fn history(&self, group: FeatureGroupId) -> Option<&KnownHistory> {
        self.histories.get(&group).map(Arc::as_ref)
    }

    /// Checks the permission to report a feature group's history and to acknowledge its changes.
    ///
    /// # Errors
    /// `Forbidden`, unless the caller may both write the feature group and consume its change stream.
    pub fn may_archive(&self, principal: &Principal, id: FeatureGroupId) -> Result<(), ErrorBody> {
        self.may_write(principal, id)?;
        self.group(id).map_or(Ok(()), |known| self.may_consume(principal, &known.group))
    }

    pub(crate) fn history_named(&self, name: &FullName) -> Option<&KnownHistory> {
        self.history(self.group_named(&name.project, &name.name, name.version)?.group.id)
    }

    /// Returns whether anything changed. Feature groups with an ID of at least `first_new_id` were created by this
    /// command.
    pub(crate) fn define_history(&mut self, wanted: &HistoryDefinition, first_new_id: u64) -> Result<bool, ErrorBody> {
        wanted.setting.check().or_else(bad_request)?;
        let group = self.find_group(&wanted.group.project, &wanted.group.name, wanted.group.version)?.id;
        if wanted.setting == HistorySetting::Off {
            return Ok(self.histories.remove(&group).is_some());
        }
        let known = self.history(group);
        if known.is_some_and(|known| known.definition == *wanted) {
            return Ok(false);
        }
        let from_creation = known.map_or(group.0 >= first_new_id, |known| known.from_creation);
        self.put_history(KnownHistory { definition: wanted.clone(), group, from_creation });
        Ok(true)
    }

    pub(crate) fn put_history(&mut self, known: impl Into<Arc<KnownHistory>>) {
        let known: Arc<KnownHistory> = known.into();
        self.histories.insert(known.group, known);
    }
}
