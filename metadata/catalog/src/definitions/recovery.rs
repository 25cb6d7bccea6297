//! Recovers schema changes that were lost with the metadata group but have survived in a partition.

use stoa_protocol::catalog::{Feature, FeatureGroup, GroupDefinition};

use crate::sources::check_fields;
use crate::state::{Catalog, KnownGroup};

impl Catalog {
    /// Adopts a later schema of a known feature group. Otherwise the next change would reuse its schema version and
    /// feature positions with a different meaning.
    pub fn adopt_schema(&mut self, group: &FeatureGroup) {
        let is_next = |known: &&KnownGroup| group.check().is_ok() && group.follows(&known.group).is_ok();
        let Some(known) = self.group(group.id).filter(is_next) else { return };
        let definition = GroupDefinition {
            features: group.features.iter().map(|of| Feature { earlier: Vec::new(), ..of.clone() }).collect(),
            ttl: group.ttl,
            event_time_unit: group.event_time_unit,
            description: group.description.clone(),
            ..known.definition.clone()
        };
        // A feature can only be dropped after its views, so their removal was lost too.
        let views = self.readers(group.id).map(|known| &known.view).filter(|view| {
            view.features.iter().any(|of| of.group == group.id && group.features[usize::from(of.feature)].dropped)
        });
        for view in views.map(|view| view.id).collect::<Vec<_>>() {
            self.remove_view(view);
        }
        // The same holds for a source that maps the feature. Whether it was changed or dropped is unknown.
        let incompatible = self.sources_of(group.id).filter(|source| check_fields(&source.definition, group).is_err());
        for epoch in incompatible.map(|source| source.epoch).collect::<Vec<_>>() {
            self.stop_source(
                epoch,
                "a recovery lost a change to this source; apply its definition again and resume it",
            );
        }
        self.put_group(KnownGroup { definition, group: group.clone() });
    }
}

#[cfg(test)]
mod tests {
    use crate::test_support::{define_group, group, state};

    #[test]
    fn an_adopted_schema_equals_the_lost_one_and_is_never_older() {
        let mut state = state();
        define_group(&mut state, &group(&["a"])).unwrap();
        let before = state.catalog.clone();
        define_group(&mut state, &group(&["a", "b"])).unwrap();
        define_group(&mut state, &group(&["a", "b", "c"])).unwrap();
        let mut recovered = before.clone();
        state.catalog.groups().chain(before.groups()).for_each(|known| recovered.adopt_schema(&known.group));
        assert_eq!(recovered, state.catalog);
    }
}
