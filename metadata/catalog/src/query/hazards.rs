//! Derives the [hazards](stoa_protocol::hazard) of a change from the definitions that it replaces or deletes.

use std::collections::BTreeSet;

use stoa_protocol::OnExpired;
use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::{Definition, GroupDefinition};
use stoa_protocol::extension::options::{OfflineOnly, StreamName};
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::hazard::Hazard;
use stoa_protocol::history::HistoryDefinition;
use stoa_protocol::source::SourceDefinition;

use crate::state::{Catalog, name_of, subject_of_view};

impl Catalog {
    /// The hazards of a change that applies `definitions` with `extensions`, and deletes `deleted`.
    pub fn hazards(
        &self,
        definitions: &[Definition],
        extensions: &ExtensionMap,
        deleted: &[DefinitionId],
    ) -> BTreeSet<Hazard> {
        let distinct = BTreeSet::from_iter(deleted);
        let existing = distinct.iter().filter(|id| self.definition(id).is_some());
        let mut hazards = BTreeSet::from_iter(existing.flat_map(|id| Hazard::of_deletion(id)));
        for definition in definitions {
            let options = definition.subject().and_then(|subject| extensions.get(&subject));
            match definition {
                Definition::Group(group) => hazards.extend(self.group_hazards(group, options)),
                Definition::Source(source) => hazards.extend(self.source_hazard(source, options)),
                Definition::History(history) => hazards.extend(self.history_hazard(history)),
                _ => {}
            }
        }
        let changed = BTreeSet::from_iter(definitions.iter().map(Definition::id).chain(deleted.iter().cloned()));
        for view in self.blocking_views(definitions, deleted) {
            if !distinct.contains(&DefinitionId::Of(subject_of_view(view))) {
                let groups = self.revoked_features(view).map(|(group, _)| name_of(group));
                let groups = groups.filter(|group| changed.contains(&DefinitionId::Of(Subject::Group(group.clone()))));
                hazards.extend(groups.map(|group| Hazard::UngrantedViews((group, view.project.clone()))));
            }
        }
        hazards
    }

    /// Without `options`, the feature group keeps its own.
    fn group_hazards(&self, new: &GroupDefinition, options: Option<&Extensions>) -> Vec<Hazard> {
        let Some(known) = self.group_named(&new.project, &new.name, new.version) else { return Vec::new() };
        let (old, name) = (&known.definition, name_of(&known.group));
        let mut hazards = Vec::new();
        let was_offline = self.extensions(&Subject::Group(name.clone())).is_some_and(Extensions::has::<OfflineOnly>);
        if !was_offline && options.is_some_and(Extensions::has::<OfflineOnly>) {
            hazards.extend([Hazard::OnlineRows(name.clone()), Hazard::ViewReaders(name.clone())]);
        }
        if let Some(ttl) = new.ttl
            && old.ttl.is_none_or(|old| {
                ttl.after_us < old.after_us
                    || (old.on_expired == OnExpired::ServeLast && ttl.on_expired != old.on_expired)
            })
        {
            hazards.push(Hazard::OldRows((name.clone(), ttl.after_us)));
        }
        let dropped = old.features.iter().zip(&new.features).filter(|(old, new)| new.dropped && !old.dropped);
        hazards.extend(dropped.map(|(old, _)| Hazard::Values((name.clone(), old.name.clone()))));
        hazards
    }

    fn source_hazard(&self, new: &SourceDefinition, options: Option<&Extensions>) -> Option<Hazard> {
        let old = &self.source(&new.full_name())?.definition;
        let old_options = self.source_options(old).cloned().unwrap_or_default();
        let changes_stream = options
            .filter(|options| options.has::<StreamName>())
            .is_some_and(|options| StreamName::of(options) != StreamName::of(&old_options));
        (changes_stream || old.topic != new.topic || old.group != new.group)
            .then(|| Hazard::Checkpoints(new.full_name()))
    }

    fn history_hazard(&self, new: &HistoryDefinition) -> Option<Hazard> {
        let old = self.history_named(&new.group)?.definition.setting;
        let is_shorter = new.setting.retention_us()? < old.retention_us().unwrap_or(i64::MAX);
        is_shorter.then(|| Hazard::OldHistory(new.group.clone()))
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::Ttl;
    use stoa_protocol::about::FullName;
    use stoa_protocol::history::HistorySetting;

    use super::*;
    use crate::test_support::{define, group, state};

    fn name() -> FullName {
        FullName::parse("", "crm/profile@1").unwrap()
    }

    fn hazards(old: &[Definition], new: Definition) -> Vec<Hazard> {
        let mut state = state();
        define(&mut state, old).unwrap();
        Vec::from_iter(state.catalog.hazards(&[new], &ExtensionMap::new(), &[]))
    }

    #[test]
    fn a_ttl_is_a_hazard_if_it_can_stop_serving_a_row() {
        let with = |ttl: Option<(i64, OnExpired)>| {
            let ttl = ttl.map(|(days, on_expired)| Ttl { after_us: days * 86_400_000_000, on_expired });
            Definition::Group(GroupDefinition { ttl, ..group(&["age"]) })
        };
        let (expire, serve) = (|days| Some((days, OnExpired::Expire)), |days| Some((days, OnExpired::ServeLast)));
        for (old, new) in [(None, expire(30)), (expire(30), expire(29)), (serve(30), expire(60))] {
            assert!(matches!(hazards(&[with(old)], with(new))[..], [Hazard::OldRows(_)]), "{old:?} to {new:?}");
            assert_eq!(hazards(&[], with(new)), []);
        }
        for (old, new) in
            [(expire(30), None), (expire(30), expire(30)), (expire(30), expire(31)), (expire(30), serve(30))]
        {
            assert_eq!(hazards(&[with(old)], with(new)), [], "{old:?} to {new:?}");
        }
    }

    #[test]
    fn a_feature_is_a_hazard_only_in_the_change_that_drops_it() {
        let (whole, mut narrow) = (Definition::Group(group(&["age", "income"])), group(&["age", "income", "size"]));
        narrow.features[1].dropped = true;
        let narrow = Definition::Group(narrow);
        assert_eq!(hazards(std::slice::from_ref(&whole), narrow.clone()), [Hazard::Values((name(), "income".into()))]);
        assert_eq!(hazards(&[whole, narrow.clone()], narrow), []);
    }

    #[test]
    fn a_shorter_retention_is_a_hazard() {
        let with = |setting| Definition::History(HistoryDefinition { group: name(), setting });
        let (long, short) = (HistorySetting::Retain(9_000_000), HistorySetting::Retain(2_000_000));
        let change = |old, new| hazards(&[Definition::Group(group(&["age"])), with(old)], with(new));
        assert_eq!(
            [change(HistorySetting::On, long), change(long, short)].concat(),
            vec![Hazard::OldHistory(name()); 2]
        );
        assert_eq!([change(short, long), change(short, HistorySetting::On), change(long, long)].concat(), []);
    }
}
