//! A node's catalog never regresses while its process runs.
//!
//! - Feature groups keep their IDs, names and features. With a higher schema version, features can be appended,
//!   widened, given aliases or dropped.
//! - Views do not change.
//! - A schema version of a feature group has the same features on every node.
//! - Only a switch of generations replaces a feature group and its views.

use std::collections::BTreeMap;

use stoa_protocol::catalog::{Feature, FeatureView};
use stoa_protocol::generation::Switch;
use stoa_protocol::{FeatureGroup, FeatureGroupId, FeatureType};
use stoa_raft::metadata::ClusterMetadata;

/// The catalogs seen so far.
#[derive(Debug, Default)]
pub struct Catalogs {
    features: BTreeMap<(FeatureGroupId, u32), Vec<Feature>>,
    /// The last catalog seen on each node.
    last: BTreeMap<u64, Last>,
}

#[derive(Debug)]
struct Last {
    start_count: u64,
    version: u64,
    groups: Vec<FeatureGroup>,
    views: Vec<FeatureView>,
    switches: Vec<Switch>,
}

impl Catalogs {
    /// Checks the metadata of `node`, whose process has started `start_count` times.
    pub fn check(&mut self, node: u64, start_count: u64, state: &ClusterMetadata) -> Option<String> {
        let version = state.map.version.0;
        let before = self.last.get_mut(&node).filter(|last| last.start_count == start_count);
        if before.as_ref().is_some_and(|last| last.version == version) {
            return None;
        }
        let groups: Vec<FeatureGroup> = state.catalog.groups().map(|known| known.group.clone()).collect();
        let views: Vec<FeatureView> = state.catalog.views().map(|known| known.view.clone()).collect();
        let switches =
            Vec::from_iter(state.catalog.all_generations().flat_map(|generations| &generations.switches).copied());
        let mut violation = before.and_then(|last| {
            for switch in switches.iter().filter(|switch| !last.switches.contains(switch)) {
                last.groups.retain(|group| group.id != switch.from);
                last.views.retain(|view| view.features.iter().all(|feature| feature.group != switch.from));
            }
            last.regression(version, &groups, &views)
        });
        for group in &groups {
            let known = self.features.entry((group.id, group.schema_version)).or_insert_with(|| group.features.clone());
            if *known != group.features {
                let (name, schema) = (group.full_name(), group.schema_version);
                violation.get_or_insert(format!("schema {schema} of {name} has other features than elsewhere"));
            }
        }
        self.last.insert(node, Last { start_count, version, groups, views, switches });
        violation.map(|message| format!("node {node}, version {version}: {message}"))
    }
}

impl Last {
    fn regression(&self, version: u64, groups: &[FeatureGroup], views: &[FeatureView]) -> Option<String> {
        if version < self.version {
            return Some(format!("it had version {} already", self.version));
        }
        let grew = |old: &&FeatureGroup| {
            groups.iter().any(|new| {
                let same = (new.id, new.full_name()) == (old.id, old.full_name());
                let kept = new.features.len() >= old.features.len()
                    && old.features.iter().zip(&new.features).all(|(old, new)| is_kept(old, new));
                let raised = new.schema_version > old.schema_version
                    || (new.schema_version == old.schema_version && new.features == old.features);
                same && kept && raised
            })
        };
        let group = self.groups.iter().find(|old| !grew(old)).map(|old| format!("it had {old:?}"));
        let view = self.views.iter().find(|old| !views.contains(old)).map(|old| format!("it had {old:?}"));
        group.or(view)
    }
}

/// Whether `new` is a compatible successor of `old`. A widened feature must record its earlier type.
fn is_kept(old: &Feature, new: &Feature) -> bool {
    use FeatureType as T;
    let widths = [T::Int8, T::Int16, T::Int32, T::Int64];
    let width = |ty| widths.iter().position(|known| *known == ty);
    let is_wider = width(old.ty).zip(width(new.ty)).is_some_and(|(old, new)| old < new)
        || (old.ty, new.ty) == (T::Float32, T::Float64);
    let remembers = new.earlier.iter().any(|earlier| earlier.ty == old.ty);
    old.name == new.name
        && old.aliases.iter().all(|alias| new.aliases.contains(alias))
        && (old.ty == new.ty || (is_wider && remembers))
        && old.storage == new.storage
        && old.default.is_some() == new.default.is_some()
        && (new.dropped || !old.dropped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_catalog::{Catalog, Change, Item, KnownGroup};
    use stoa_protocol::catalog::{EarlierType, GroupDefinition};
    use stoa_protocol::{ClusterId, KeyType, Storage};

    fn put(state: &mut ClusterMetadata, known: KnownGroup) {
        state.catalog.apply_difference(Change::Put(Item::Group(known.into())));
    }

    fn state(features: &[&str], schema_version: u32) -> ClusterMetadata {
        let features: Vec<_> = features.iter().map(|name| (*name, FeatureType::Int64)).collect();
        let mut group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
        group.schema_version = schema_version;
        let definition = GroupDefinition {
            project: group.project.clone(),
            name: group.name.clone(),
            version: group.version,
            entity: group.entity.name.clone(),
            event_time: None,
            event_time_unit: None,
            ttl: None,
            late_horizon_us: 0,
            features: group.features.clone(),
            description: String::new(),
        };
        let mut state = ClusterMetadata::new(ClusterId(1));
        (0..schema_version).for_each(|_| state.raise_version());
        put(&mut state, KnownGroup { definition, group });
        state
    }

    #[test]
    fn removed_or_swapped_features_are_reported_and_appended_ones_are_not() {
        let mut catalogs = Catalogs::default();
        assert_eq!(catalogs.check(1, 1, &state(&["a"], 1)), None);
        assert_eq!(catalogs.check(1, 1, &state(&["a", "b"], 2)), None);
        assert!(catalogs.check(1, 1, &state(&["b", "a", "c"], 3)).is_some(), "exchanged");
        assert!(catalogs.check(1, 1, &state(&["a", "b"], 2)).is_some(), "back to an earlier version");
        assert!(catalogs.check(2, 1, &state(&["a", "c"], 2)).is_some(), "another schema of the same version");
        assert_eq!(catalogs.check(3, 1, &state(&["a", "b"], 2)), None);
        assert_eq!(catalogs.check(3, 2, &state(&["a"], 1)), None, "another life, which has to catch up");
        let changed = |schema_version, change: &dyn Fn(&mut Feature)| {
            let mut state = state(&["a", "b"], schema_version);
            let mut known = state.catalog.group(FeatureGroupId(1)).unwrap().clone();
            known.group.features[1].ty = FeatureType::Int32;
            change(&mut known.group.features[1]);
            put(&mut state, known);
            state
        };
        assert_eq!(catalogs.check(4, 1, &changed(4, &|b| b.aliases.push("bb".into()))), None);
        let wide = |b: &mut Feature| {
            b.aliases.push("bb".into());
            b.ty = FeatureType::Int64;
            b.earlier.push(EarlierType { until: 5, ty: FeatureType::Int32 });
        };
        assert_eq!(catalogs.check(4, 1, &changed(5, &wide)), None);
        assert!(catalogs.check(4, 1, &changed(6, &|_| {})).is_some(), "narrow again, and one name less");
        assert_eq!(catalogs.check(4, 2, &changed(7, &|b| b.dropped = true)), None);
        assert!(catalogs.check(4, 2, &changed(8, &|_| {})).is_some(), "back from the dropped");
        let vector =
            |storage| move |b: &mut Feature| (b.ty, b.storage) = (FeatureType::FixedArray { items: 2 }, storage);
        assert_eq!(catalogs.check(5, 1, &changed(9, &vector(Some(Storage::Float16)))), None);
        assert!(catalogs.check(5, 1, &changed(10, &vector(Some(Storage::Int8Scaled)))).is_some(), "kept otherwise");
        let mut gone = state(&[], 5);
        gone.catalog = Catalog::default();
        assert!(catalogs.check(3, 2, &gone).is_some());
    }
}
