use stoa_protocol::catalog::{OnExpired, Ttl, ViewDefinition};
use stoa_protocol::limits::GROUP_FEATURES_MAX;
use stoa_protocol::versions::{EXPIRY_VERSION, STORAGE_VERSION};
use stoa_protocol::{FeatureType, Storage};

use super::*;
use crate::test_support::{
    TestCatalog, define, define_grant, define_group, define_view, find_group, find_view, group, state, view,
};

#[test]
fn a_view_reads_another_projects_feature_only_when_granted() {
    let mut state = state();
    assert!(define_group(&mut state, &group(&["age", "income"])).unwrap());
    assert_eq!(define_view(&mut state, &view("age")).unwrap_err().code, ErrorCode::Forbidden);
    let grant = GrantDefinition {
        project: "crm".into(),
        group: "profile".into(),
        version: 1,
        features: vec!["age".into()],
        to: "shop".into(),
    };
    assert!(define_grant(&mut state, &grant).unwrap());
    assert!(!define_grant(&mut state, &grant).unwrap());
    assert!(define_view(&mut state, &view("age")).unwrap());
    assert!(!define_view(&mut state, &view("age")).unwrap());
    assert_eq!(define_view(&mut state, &view("income")).unwrap_err().code, ErrorCode::Conflict);
    let answer = find_view(&state, "shop", "rank", 1).unwrap();
    assert_eq!((answer.groups.len(), answer.view.keys[0].name.as_str()), (1, "customer_id"));
    assert!(find_view(&state, "shop", "rank", 2).unwrap_err().message.contains("shop/rank@1"));
}

#[test]
fn features_can_only_be_appended() {
    let mut state = state();
    define_group(&mut state, &group(&["age"])).unwrap();
    assert!(!define_group(&mut state, &group(&["age"])).unwrap());
    assert!(define_group(&mut state, &group(&["age", "income"])).unwrap());
    assert_eq!(find_group(&state, "crm", "profile", 1).unwrap().schema_version, 2);
    assert_eq!(define_group(&mut state, &group(&["income", "age"])).unwrap_err().code, ErrorCode::Conflict);
    assert_eq!(define_group(&mut state, &group(&["age"])).unwrap_err().code, ErrorCode::Conflict);
}

#[test]
fn a_ttl_can_be_set_changed_and_removed_from_its_cluster_version() {
    let mut state = state();
    let with = |ttl| vec![Definition::Group(GroupDefinition { ttl, ..group(&["age"]) })];
    let ttl = |after_us, on_expired| Some(Ttl { after_us, on_expired });
    state.apply(with(None)).unwrap();
    let day = 86_400_000_000;
    state.cluster_version = EXPIRY_VERSION - 1;
    let refused = state.apply(with(ttl(day, OnExpired::Expire))).unwrap_err();
    assert_eq!(refused.code, ErrorCode::WrongVersion);
    state.cluster_version = EXPIRY_VERSION;
    for (at, wanted) in [ttl(day, OnExpired::Expire), ttl(day, OnExpired::ServeLast), None].into_iter().enumerate() {
        state.apply(with(wanted)).unwrap();
        let group = find_group(&state, "crm", "profile", 1).unwrap();
        assert_eq!((group.ttl, group.schema_version), (wanted, at as u32 + 2));
        state.assert_round_trip();
    }
    let refused = state.apply(with(ttl(0, OnExpired::Expire))).unwrap_err();
    assert!(refused.message.contains("the time to live is 0; expected 1000000 to"), "{}", refused.message);
}

#[test]
fn a_feature_in_use_cannot_be_dropped_and_a_dropped_one_cannot_be_used() {
    let mut state = state();
    define_group(&mut state, &group(&["age", "income"])).unwrap();
    let mut of_crm = view("age");
    of_crm.project = "crm".into();
    define_view(&mut state, &of_crm).unwrap();
    let mut dropped = group(&["age", "income"]);
    dropped.features[0].dropped = true;
    let error = define_group(&mut state, &dropped).unwrap_err();
    assert_eq!(error.code, ErrorCode::Conflict);
    assert!(error.message.contains("age is read by views and cannot be dropped: crm/rank@1"), "{error}");
    dropped.features[0].dropped = false;
    dropped.features[1].dropped = true;
    assert!(define_group(&mut state, &dropped).unwrap());
    assert!(!define_group(&mut state, &dropped).unwrap());
    let (mut other, before) = (view("income"), find_group(&state, "crm", "profile", 1).unwrap().clone());
    (other.project, other.version) = ("crm".into(), 2);
    let error = define_view(&mut state, &other).unwrap_err();
    assert_eq!(error.code, ErrorCode::NotFound);
    assert!(error.message.contains("income was dropped; it has: age"), "{error}");
    assert_eq!((before.schema_version, before.features.len()), (2, 2), "it keeps its place");
}

#[test]
fn views_and_grants_accept_any_alias_of_a_feature() {
    let mut state = state();
    define_group(&mut state, &group(&["age", "income"])).unwrap();
    let grant = |name: &str| GrantDefinition {
        project: "crm".into(),
        group: "profile".into(),
        version: 1,
        features: vec![name.into()],
        to: "shop".into(),
    };
    define_grant(&mut state, &grant("age")).unwrap();
    let mut renamed = group(&["age", "income"]);
    renamed.features[0].aliases.push("years".into());
    assert!(define_group(&mut state, &renamed).unwrap());
    assert!(define_view(&mut state, &view("years")).unwrap(), "granted by its first name");
    let view = find_view(&state, "shop", "rank", 1).unwrap();
    assert_eq!((view.view.features[0].name.as_str(), view.view.features[0].feature), ("years", 0));
    assert_eq!(view.groups[0].features[0].name, "age");
    let mut twice = renamed.clone();
    twice.features[1].aliases.push("AGE".into());
    assert_eq!(define_group(&mut state, &twice).unwrap_err().code, ErrorCode::BadRequest);
    renamed.features[0].aliases.push("Age (years)".into());
    state.cluster_version = FILE_COLUMNS_VERSION - 1;
    assert_eq!(define_group(&mut state, &renamed).unwrap_err().code, ErrorCode::WrongVersion);
    state.cluster_version = FILE_COLUMNS_VERSION;
    assert!(define_group(&mut state, &renamed).unwrap(), "as a file has it");
}

#[test]
fn widening_needs_its_cluster_version_but_a_new_group_version_does_not() {
    let mut state = state();
    let wide = |version: u32| {
        let mut wide = group(&["age"]);
        (wide.features[0].ty, wide.version) = (FeatureType::Int64, version);
        wide
    };
    define_group(&mut state, &group(&["age"])).unwrap();
    state.cluster_version = EVOLUTION_VERSION - 1;
    assert_eq!(define_group(&mut state, &wide(1)).unwrap_err().code, ErrorCode::WrongVersion);
    let with_default = |state: &mut TestCatalog| {
        let mut more = group(&["age", "income"]);
        more.features[1].default = Some(vec![0; 4]);
        let definitions = vec![Definition::Group(more)];
        state.apply(definitions)
    };
    assert_eq!(with_default(&mut state).unwrap_err().code, ErrorCode::WrongVersion);
    assert!(define_group(&mut state, &wide(2)).unwrap(), "that is no change of a schema");
    state.cluster_version = EVOLUTION_VERSION;
    assert!(define_group(&mut state, &wide(1)).unwrap());
    let [first, second] = [1, 2].map(|version| find_group(&state, "crm", "profile", version).unwrap());
    assert_eq!(first.features[0].type_at(1), FeatureType::Int32);
    assert_eq!((first.schema_version, second.schema_version), (2, 1));
    assert_ne!(first.id, second.id);
    state.assert_round_trip();
}

#[test]
fn quantization_needs_its_cluster_version_and_cannot_change() {
    let mut state = state();
    let with = |storage: &[Option<Storage>]| {
        let mut group = group(&["taste", "colour"]);
        for (feature, storage) in group.features.iter_mut().zip(storage) {
            (feature.ty, feature.storage) = (FeatureType::FixedArray { items: 8 }, *storage);
        }
        group.features.truncate(storage.len());
        vec![Definition::Group(group)]
    };
    let (float16, int8) = (Some(Storage::Float16), Some(Storage::Int8Scaled));
    state.cluster_version = STORAGE_VERSION - 1;
    state.apply(with(&[None])).unwrap();
    assert_eq!(state.apply(with(&[None, float16])).unwrap_err().code, ErrorCode::WrongVersion);
    state.cluster_version = STORAGE_VERSION;
    state.apply(with(&[None, float16])).unwrap();
    assert_eq!(find_group(&state, "crm", "profile", 1).unwrap().features[1].storage, float16);
    state.assert_round_trip();
    for (storage, wanted) in [
        ([int8, float16], "the storage of taste cannot change from none to int8_scaled"),
        ([None, None], "the storage of colour cannot change from float16 to none"),
    ] {
        let error = state.apply(with(&storage)).unwrap_err();
        assert_eq!(error.code, ErrorCode::Conflict);
        assert!(error.message.contains(wanted), "{error}");
        assert!(error.message.ends_with("incompatible changes require a new version"), "{error}");
    }
}

#[test]
fn a_group_and_a_view_of_all_its_features_are_as_wide_as_the_cluster_version_allows() {
    let mut state = state();
    let wide = |features: usize| {
        let names: Vec<String> = (0..features).map(|at| format!("f{at}")).collect();
        let group = group(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let read = |name: &String| view(name).features.remove(0);
        let view = ViewDefinition { project: "shop".into(), features: names.iter().map(read).collect(), ..view("") };
        let (project, group_name) = (group.project.clone(), group.name.clone());
        let grant =
            GrantDefinition { project, group: group_name, version: 1, features: names, to: view.project.clone() };
        [Definition::Group(group), Definition::Grant(grant), Definition::View(view)]
    };
    state.cluster_version = WIDE_VERSION - 1;
    let mut before = state.clone();
    assert_eq!(define(&mut before, &wide(GROUP_FEATURES_MAX_BEFORE_5)).unwrap(), (3, 0));
    let refused = define(&mut state.clone(), &wide(GROUP_FEATURES_MAX_BEFORE_5 + 1)).unwrap_err();
    assert_eq!(refused.code, ErrorCode::WrongVersion);
    state.cluster_version = WIDE_VERSION;
    assert_eq!(define(&mut state.clone(), &wide(GROUP_FEATURES_MAX)).unwrap(), (3, 0));
    let refused = define(&mut state, &wide(GROUP_FEATURES_MAX + 1)).unwrap_err();
    assert!(refused.message.contains("the number of features is 3601; expected 1 to 3600"), "{refused}");
}

#[test]
fn the_error_for_a_missing_reference_lists_existing_names() {
    let mut state = state();
    define_group(&mut state, &group(&["age"])).unwrap();
    let mut wrong = group(&["age"]);
    wrong.entity = "shopper".into();
    wrong.version = 2;
    assert!(define_group(&mut state, &wrong).unwrap_err().message.contains("customer"));
    assert!(define_view(&mut state, &view("agee")).unwrap_err().message.contains("it has: age"));
}

#[test]
fn a_group_can_be_created_with_a_dropped_feature() {
    let mut dropped = group(&["age", "income"]);
    dropped.features[0].dropped = true;
    let mut state = state();
    assert!(define_group(&mut state, &dropped).unwrap());
    let places: Vec<u16> = find_group(&state, "crm", "profile", 1).unwrap().live_features().map(|(at, _)| at).collect();
    assert_eq!(places, [1], "each keeps its place");
    let mut before = self::state();
    before.cluster_version = CATALOG_VERSION - 1;
    assert!(define_group(&mut before, &dropped).is_err());
}
