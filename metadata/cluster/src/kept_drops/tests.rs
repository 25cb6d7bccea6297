use stoa_catalog::Principal;
use stoa_protocol::about::{About, AboutFeature, DefinitionId, FullName};
use stoa_protocol::access::Access;
use stoa_protocol::catalog::{
    Definition, GrantDefinition, GroupDefinition, ProjectDefinition, ViewDefinition, ViewFeatureDefinition,
};
use stoa_protocol::change::ChangeRequest;
use stoa_protocol::drops::{DropRequest, GrantDrop};
use stoa_protocol::erasure::{Erasure, ErasureChange, ErasureScope, KeyHash, ListId, Salt};
use stoa_protocol::source::{SourceDefinition, StartPosition};
use stoa_protocol::training::{TrainingChange, TrainingSet};
use stoa_protocol::{Wire, versions};

use super::*;
use crate::diff;
use crate::records::{Record, RecordChange};
use crate::sources::tests::{status, with_source};

/// A cluster with the feature group `shop/prices@1`, and its definition.
fn cluster() -> (ClusterMetadata, GroupDefinition) {
    let mut state = ClusterMetadata { cluster_version: EXACT_VERSION, ..with_source(StartPosition::Latest) };
    let source = Definition::Source(status(&state).definition).id();
    let ads = Definition::Project(ProjectDefinition { name: "ads".into(), description: String::new() });
    let access = Some(Access { readers: vec!["reader".into()], ..Access::default() });
    let closed = Definition::About(About { access, ..About::nothing(Subject::Project("shop".into())) });
    change(&mut state, vec![ads, closed], vec![source]);
    let definition = state.catalog.group(current(&state)).unwrap().definition.clone();
    (state, definition)
}

fn name() -> FullName {
    FullName::parse("", "shop/prices@1").unwrap()
}

fn current(state: &ClusterMetadata) -> FeatureGroupId {
    state.catalog.find_group("shop", "prices", 1).unwrap().id
}

fn personal() -> Definition {
    Definition::About(About { features: vec![AboutFeature::personal("a")], ..About::nothing(Subject::Group(name())) })
}

fn grant() -> Definition {
    let (project, group, features, to) = ("shop".into(), "prices".into(), vec!["a".into()], "ads".into());
    Definition::Grant(GrantDefinition { project, group, version: 1, features, to })
}

fn view(group: &GroupDefinition) -> Definition {
    let FullName { project, name, version } = name();
    let feature = "a".into();
    let features = vec![ViewFeatureDefinition {
        project: project.clone(),
        group: name.clone(),
        version,
        feature,
        alias: None,
        of: None,
    }];
    let entities = vec![group.entity.as_str().into()];
    Definition::View(ViewDefinition { project, name, version, entities, features, description: String::new() })
}

/// Also checks that the result survives a snapshot and a diff.
fn apply(state: &mut ClusterMetadata, command: &MetadataCommand) -> Result<(), String> {
    let mut next = state.clone();
    next.apply(&MetadataCommand::from_bytes(&command.to_bytes()).unwrap()).map_err(|error| error.message)?;
    next.raise_version();
    assert_eq!(ClusterMetadata::from_bytes(&next.to_bytes()).unwrap(), next);
    let diff: Vec<u8> = diff::pieces(state, &next).flatten().collect();
    let mut patch = diff::Patch::new(state, &diff).unwrap();
    assert_eq!(std::iter::repeat_with(|| patch.step().unwrap()).flatten().next(), Some(next.versioned()));
    *state = next;
    Ok(())
}

fn change(state: &mut ClusterMetadata, definitions: Vec<Definition>, gone: Vec<DefinitionId>) {
    apply(state, &MetadataCommand::Change(ChangeRequest { definitions, gone, seen: vec![] })).unwrap();
}

fn drop_group(state: &mut ClusterMetadata) -> FeatureGroupId {
    let id = current(state);
    apply(state, &MetadataCommand::Drop(DropRequest::Group(id))).unwrap();
    id
}

fn undo_of(state: &ClusterMetadata, subject: &Subject) -> MetadataCommand {
    let last = state.catalog.kept_drops().filter(|of| of.subject == *subject).max_by_key(|of| of.order());
    MetadataCommand::KeptDrop(KeptDropCommand::Undo(state.describe_drop(last.unwrap(), 0).undo))
}

fn undo(state: &mut ClusterMetadata, subject: &Subject) -> Result<(), String> {
    apply(state, &undo_of(state, subject))
}

fn save_set(state: &mut ClusterMetadata, set: &str) {
    let set = TrainingSet {
        name: set.into(),
        view: name(),
        location: "/sets".into(),
        rows: 1,
        as_served: false,
        profile: "{}".into(),
        created_us: 1,
        created_by: String::new(),
    };
    let change = RecordChange::Training(TrainingChange::Save(set));
    apply(state, &MetadataCommand::Record(Record { now_us: 1, request: None, change })).unwrap();
}

fn may_read(state: &ClusterMetadata) -> bool {
    state.catalog.may_read(&Principal::Certificate("reader".into()), current(state), &[0]).is_ok()
}

#[test]
fn rows_are_kept_from_version_25_on_until_they_are_discarded() {
    let (mut state, _) = cluster();
    let mut older = ClusterMetadata { cluster_version: versions::LOGGING_VERSION, ..state.clone() };
    let id = drop_group(&mut older);
    assert!(older.is_deleted(id) && older.drop_records.is_empty());

    drop_group(&mut state);
    assert!(state.was_dropped(id) && !state.is_deleted(id));
    for now_us in [5, 9] {
        let date = Record { now_us, request: None, change: RecordChange::DateDrops };
        apply(&mut state, &MetadataCommand::Record(date)).unwrap();
    }
    assert_eq!(state.drop_records.dropped_us(id.into()), Some(5));
    let undo = undo_of(&state, &Subject::Group(name()));
    apply(&mut state, &MetadataCommand::KeptDrop(KeptDropCommand::Discard(id.into()))).unwrap();
    assert!(state.is_deleted(id) && state.drop_records.is_empty());
    assert!(apply(&mut state, &undo).unwrap_err().contains("no longer kept"));
}

#[test]
fn an_undo_brings_back_personal_marks_but_no_grant() {
    let (mut state, group) = cluster();
    let id = current(&state);
    change(&mut state, vec![personal(), grant()], vec![]);
    change(&mut state, vec![], vec![grant().id(), Definition::Group(group).id()]);
    undo(&mut state, &Subject::Group(name())).unwrap();
    assert_eq!((current(&state), may_read(&state), state.catalog.grants().count()), (id, false, 0));
}

#[test]
fn an_undo_exchanges_a_successor_unless_its_grants_are_wider_and_loses_the_marks_of_neither() {
    for is_old_personal in [true, false] {
        let (mut state, group) = cluster();
        change(&mut state, Vec::from_iter(is_old_personal.then(personal)), vec![]);
        let old = drop_group(&mut state);
        let stale = undo_of(&state, &Subject::Group(name()));
        change(&mut state, vec![Definition::Group(group.clone()), view(&group), grant()], vec![]);
        change(&mut state, Vec::from_iter((!is_old_personal).then(personal)), vec![]);
        let new = current(&state);
        assert!(apply(&mut state, &stale).unwrap_err().contains("meanwhile"));
        assert!(undo(&mut state, &Subject::Group(name())).unwrap_err().contains("stoa drop grant"));

        apply(&mut state, &MetadataCommand::Drop(DropRequest::Grant(GrantDrop { group: new, to: "ads".into() })))
            .unwrap();
        undo(&mut state, &Subject::Group(name())).unwrap();
        assert_eq!((current(&state), may_read(&state), state.catalog.readers(old).count()), (old, false, 1));
        assert_eq!(Vec::from_iter(state.catalog.kept_drops().map(|of| of.id)), [new.into()]);
    }
}

#[test]
fn a_view_comes_back_with_its_training_sets_while_their_profiles_stay_protected() {
    let (mut state, group) = cluster();
    let subject = Subject::View(name());
    change(&mut state, vec![personal(), view(&group)], vec![]);
    ["shop/march", "shop/april"].into_iter().for_each(|set| save_set(&mut state, set));
    change(&mut state, vec![], vec![view(&group).id(), Definition::Group(group.clone()).id()]);
    assert_eq!(state.records.training_sets(None).count(), 0);
    assert!(undo(&mut state, &subject).unwrap_err().contains("stoa rollback shop/prices@1 --dropped group"));

    change(&mut state, vec![Definition::Group(group.clone()), view(&group)], vec![]);
    assert!(undo(&mut state, &subject).unwrap_err().contains("a, which is no longer personal"));
    change(&mut state, vec![personal()], vec![]);
    save_set(&mut state, "shop/april");
    state.records.drop_sets_of(|_| true);
    undo(&mut state, &subject).unwrap();
    assert_eq!(Vec::from_iter(state.records.training_sets(None).map(|set| set.name.as_str())), ["shop/march"]);
}

#[test]
fn an_erasure_after_the_scan_refuses_the_undo() {
    let (mut state, _) = cluster();
    let columns = state.catalog.group(current(&state)).unwrap().group.entity.keys.clone();
    drop_group(&mut state);
    let scanned = undo_of(&state, &Subject::Group(name()));
    let list = ListId { salt: Salt { bits: 1 }, scope: ErasureScope { columns, excluded: vec![] } };
    let erased = vec![(KeyHash::default(), Erasure { erased_us: 1, until_us: 1, lifted: false })];
    apply(&mut state, &MetadataCommand::Erase(ErasureChange { list, erased, lifted: vec![] })).unwrap();
    assert!(apply(&mut state, &scanned).unwrap_err().contains("erased meanwhile"));
    undo(&mut state, &Subject::Group(name())).unwrap();

    // The erasure has not deleted its rows yet, so a purge that has started must not count for it.
    let revision = |state: &ClusterMetadata| state.erasures.lists().next().unwrap().revision();
    let before = revision(&state);
    drop_group(&mut state);
    assert!(revision(&state) > before);
}

#[test]
fn a_project_or_entity_takes_its_kept_drops_with_it() {
    let (state, group) = cluster();
    for subject in [Subject::Project("shop".into()), Subject::Entity(group.entity)] {
        let mut state = state.clone();
        let id = drop_group(&mut state);
        change(&mut state, vec![], vec![DefinitionId::Of(subject)]);
        assert!(state.is_deleted(id) && state.drop_records.is_empty());
    }
}

#[test]
fn a_project_keeps_only_its_newest_drops() {
    let (mut state, group) = cluster();
    let first = drop_group(&mut state);
    let versions = 2..2 + KEPT_DROPS_MAX as u32;
    let all = Vec::from_iter(versions.map(|version| Definition::Group(GroupDefinition { version, ..group.clone() })));
    change(&mut state, all.clone(), vec![]);
    change(&mut state, vec![], all.iter().map(Definition::id).collect());
    assert_eq!((state.is_deleted(first), state.catalog.kept_drops().count()), (true, KEPT_DROPS_MAX));
}

#[test]
fn a_source_that_would_skip_the_records_since_the_drop_stops_at_an_exchange() {
    for (start, is_stopped) in [(StartPosition::Earliest, false), (StartPosition::Latest, true)] {
        let (mut state, group) = cluster();
        let source = SourceDefinition { start, ..status(&with_source(start)).definition };
        drop_group(&mut state);
        change(&mut state, vec![Definition::Group(group), Definition::Source(source)], vec![]);
        undo(&mut state, &Subject::Group(name())).unwrap();
        assert_eq!(status(&state).stopped.is_some(), is_stopped);
    }
}
