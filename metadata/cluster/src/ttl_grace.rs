//! For an hour after a TTL is shortened, sweeps keep using the previous one, so that the change can be undone.
//!
//! Commands that change definitions carry no time. A grace period therefore starts without a deadline, and the leader
//! adds one with its next [`MetadataCommand::AdvanceGraces`](crate::MetadataCommand::AdvanceGraces).

use stoa_catalog::{Catalog, Change, Item};
use stoa_protocol::tagged::Tag;
use stoa_protocol::versions::{GENERATIONS_VERSION, MEMBER_ROLLBACK_VERSION};
use stoa_protocol::{FeatureGroup, FeatureGroupId};

use crate::ClusterMetadata;

pub(crate) const TTL_GRACES: Tag<TtlGraces> = Tag::new(40);

const GRACE_US: i64 = 3_600_000_000;

/// The running grace periods, at most one per feature group.
#[derive(Debug, Default)]
pub struct TtlGraces {
    graces: Vec<Grace>,
}
stoa_protocol::wire_struct!(TtlGraces { graces: list });

#[derive(Debug)]
struct Grace {
    group: FeatureGroupId,
    /// The longest previous TTL.
    ttl_us: i64,
    until_us: Option<i64>,
}
stoa_protocol::wire_struct!(Grace { group, ttl_us, until_us });

impl TtlGraces {
    /// How much longer than its TTL a feature group must keep its rows.
    pub fn extension_us(&self, group: &FeatureGroup) -> i64 {
        let grace = self.graces.iter().find(|grace| grace.group == group.id);
        grace.map_or(0, |grace| grace.ttl_us.saturating_sub(ttl_us(group)).max(0))
    }

    /// Whether a grace period needs a deadline or has reached it.
    pub fn is_due(&self, now_us: i64) -> bool {
        self.graces.iter().any(|grace| grace.until_us <= Some(now_us))
    }
}

impl ClusterMetadata {
    /// The grace periods of shortened TTLs. Each call decodes them.
    pub fn ttl_graces(&self) -> TtlGraces {
        self.fields.value(TTL_GRACES).ok().flatten().unwrap_or_default()
    }

    /// Starts a grace period for each TTL that is shorter than in `before`.
    pub(crate) fn start_graces(&mut self, before: &Catalog) {
        if self.cluster_version < GENERATIONS_VERSION {
            return;
        }
        let TtlGraces { mut graces } = self.ttl_graces();
        for change in self.catalog.diff_since(before) {
            let Change::Put(Item::Group(new)) = change else { continue };
            let (group, new_us) = (new.group.id, ttl_us(&new.group));
            // A rollback in a member can shorten the TTL of the generation that it activates.
            let hidden = before.stored_group(group).filter(|_| self.cluster_version >= MEMBER_ROLLBACK_VERSION);
            let old_us = before.group(group).or(hidden).map(|old| ttl_us(&old.group));
            let Some(old_us) = old_us.filter(|old_us| *old_us > new_us) else { continue };
            match graces.iter_mut().find(|grace| grace.group == group) {
                Some(grace) => (grace.ttl_us, grace.until_us) = (grace.ttl_us.max(old_us), None),
                None => graces.push(Grace { group, ttl_us: old_us, until_us: None }),
            }
        }
        self.set_graces(graces);
    }

    /// A mirror's new generation continues the grace period of the one it replaces, because its source may still
    /// have the expired rows.
    pub(crate) fn inherit_grace(&mut self, before: &Catalog, to: FeatureGroupId) {
        if self.cluster_version < MEMBER_ROLLBACK_VERSION {
            return;
        }
        let (TtlGraces { mut graces }, from) = (self.ttl_graces(), before.current_generation(to));
        graces.iter_mut().filter(|grace| grace.group == from).for_each(|grace| grace.group = to);
        self.set_graces(graces);
    }

    pub(crate) fn advance_graces(&mut self, now_us: i64) {
        let TtlGraces { mut graces } = self.ttl_graces();
        graces.retain_mut(|grace| *grace.until_us.get_or_insert(now_us.saturating_add(GRACE_US)) > now_us);
        self.set_graces(graces);
    }

    fn set_graces(&mut self, graces: Vec<Grace>) {
        self.fields.set(TTL_GRACES, (!graces.is_empty()).then_some(&TtlGraces { graces }));
    }
}

fn ttl_us(group: &FeatureGroup) -> i64 {
    group.ttl.map_or(i64::MAX, |ttl| ttl.after_us)
}

#[cfg(test)]
mod tests {
    use stoa_protocol::catalog::{Definition, GroupDefinition};
    use stoa_protocol::source::StartPosition;
    use stoa_protocol::{OnExpired, Ttl, Wire};

    use super::*;
    use crate::MetadataCommand;
    use crate::command::Definitions;
    use crate::sources::tests::with_source;

    const DAY: i64 = 24 * GRACE_US;

    /// Returns the extension, as read back from a snapshot.
    fn apply(state: &mut ClusterMetadata, command: &MetadataCommand) -> i64 {
        state.apply(command).unwrap();
        let graces = ClusterMetadata::from_bytes(&state.to_bytes()).unwrap().ttl_graces();
        graces.extension_us(&state.catalog.groups().next().unwrap().group)
    }

    fn set_ttl(state: &mut ClusterMetadata, days: i64) -> i64 {
        let ttl = Some(Ttl { after_us: days * DAY, on_expired: OnExpired::Expire });
        let group = GroupDefinition { ttl, ..state.catalog.groups().next().unwrap().definition.clone() };
        apply(state, &MetadataCommand::Define(Definitions { definitions: vec![Definition::Group(group)] }))
    }

    #[test]
    fn the_longest_ttl_is_kept_for_an_hour_after_the_last_reduction() {
        let state = &mut with_source(StartPosition::Earliest);
        assert_eq!(set_ttl(state, 30), 0, "older nodes would not record it");
        state.cluster_version = GENERATIONS_VERSION;
        assert_eq!(set_ttl(state, 10), 20 * DAY);
        assert_eq!(apply(state, &MetadataCommand::AdvanceGraces(0)), 20 * DAY);
        assert_eq!([GRACE_US - 1, GRACE_US].map(|now_us| state.ttl_graces().is_due(now_us)), [false, true]);
        assert_eq!(set_ttl(state, 1), 29 * DAY);
        let extensions = [5, GRACE_US + 4, GRACE_US + 5].map(|us| apply(state, &MetadataCommand::AdvanceGraces(us)));
        assert_eq!(extensions, [29 * DAY, 29 * DAY, 0]);
        assert_eq!((set_ttl(state, 2), state.ttl_graces().is_due(i64::MAX)), (0, false));
    }
}
