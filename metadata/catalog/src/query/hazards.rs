//! Derives the [hazards](stoa_protocol::hazard) of a change from the definitions that it replaces or deletes.

use std::collections::BTreeSet;

use stoa_protocol::about::{DefinitionId, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::extension::{ExtensionMap, Extensions};
use stoa_protocol::hazard::Hazard;
use stoa_protocol::history::HistoryDefinition;
use stoa_protocol::logging::{Logging, log_name};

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
        let none = Extensions::default();
        for definition in definitions {
            let subject = definition.subject();
            let had = subject.as_ref().and_then(|subject| self.extensions(subject)).unwrap_or(&none);
            let has = subject.as_ref().and_then(|subject| extensions.get(subject)).unwrap_or(had);
            for new in log_history(definition, has).iter().chain([definition]) {
                hazards.extend(
                    self.definition(&new.id()).iter().flat_map(|old| Hazard::of_change((old, had), (new, has))),
                );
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
}

/// The history setting that a view's `logging` gives to its log.
fn log_history(view: &Definition, options: &Extensions) -> Option<Definition> {
    let DefinitionId::Of(Subject::View(name)) = view.id() else { return None };
    let setting = options.value::<Logging>().ok()??.history();
    Some(Definition::History(HistoryDefinition { group: log_name(&name), setting }))
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::FullName;
    use stoa_protocol::catalog::GroupDefinition;
    use stoa_protocol::history::HistorySetting;
    use stoa_protocol::{OnExpired, Ttl};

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
