use stoa_protocol::about::AboutFeature;
use stoa_protocol::catalog::{Entity, GroupDefinition};

use super::*;
use crate::test_support::{TestCatalog, define, group, state};

fn certificate(name: &str) -> Principal {
    Principal::Certificate(name.into())
}

fn access(owners: &[&str], writers: &[&str], readers: &[&str], personal: &[&str]) -> Access {
    let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let [owners, writers, readers, personal] = [owners, writers, readers, personal].map(list);
    Access { owners, writers, readers, personal, audit_reads: 0 }
}

fn close(state: &mut TestCatalog, project: &str, access: Access) {
    let about = About { access: Some(access), ..About::nothing(Subject::Project(project.into())) };
    define(state, &[Definition::About(about)]).unwrap();
}

/// Project crm has a feature group with three features, the first of them personal, and grants the first two to project
/// shop. Both projects are closed.
fn two_teams() -> (TestCatalog, FeatureGroup) {
    let mut state = state();
    let profile = group(&["age", "size", "income"]);
    let name = FullName { project: "crm".into(), name: "profile".into(), version: 1 };
    let personal = AboutFeature::personal("age");
    let about = About { features: vec![personal], ..About::nothing(Subject::Group(name)) };
    let grant = GrantDefinition {
        project: "crm".into(),
        group: "profile".into(),
        version: 1,
        features: vec!["age".into(), "size".into()],
        to: "shop".into(),
    };
    define(&mut state, &[Definition::Group(profile), Definition::Grant(grant), Definition::About(about)]).unwrap();
    close(&mut state, "crm", access(&["crm_owner"], &["crm_writer"], &["crm_reader"], &["shop_analyst"]));
    close(&mut state, "shop", access(&["shop_owner"], &["shop_writer"], &["shop_reader", "shop_analyst"], &[]));
    let group = state.catalog.find_group("crm", "profile", 1).unwrap().clone();
    (state, group)
}

/// For each principal: whether it may read a plain feature, a personal one and one that is not granted, whether it may
/// write and define, and how many features it sees.
#[test]
fn roles_actions_projects_and_grants_are_a_table() {
    let (state, group) = two_teams();
    let catalog = &state.catalog;
    let [yes, no] = [true, false];
    let rows: [(Principal, [bool; 5], usize); 16] = [
        (token(&["user:anna", "crm_reader", "crm_writer"]), [yes, no, yes, yes, no], 3),
        (token(&["user:anna", "shop_analyst"]), [yes, yes, no, no, no], 2),
        (token(&[ADMINISTRATOR]), [no, no, no, no, no], 0),
        (certificate("crm_owner"), [yes, yes, yes, yes, yes], 3),
        (certificate("crm_writer"), [yes, no, yes, yes, no], 3),
        (certificate("crm_reader"), [yes, no, yes, no, no], 3),
        (certificate("shop_owner"), [yes, no, no, no, no], 2),
        (certificate("shop_writer"), [yes, no, no, no, no], 2),
        (certificate("shop_reader"), [yes, no, no, no, no], 2),
        (certificate("shop_analyst"), [yes, yes, no, no, no], 2),
        (certificate("stranger"), [no, no, no, no, no], 0),
        (certificate(ADMINISTRATOR), [no, no, no, no, yes], 3),
        (Principal::Node, [yes, yes, yes, yes, yes], 3),
        (key("crm", Role::Writer), [yes, no, yes, yes, no], 3),
        (key("shop", Role::Owner), [yes, no, no, no, no], 2),
        (key("other", Role::Owner), [no, no, no, no, no], 0),
    ];
    for (principal, wanted, visible_count) in rows {
        let read = |at: u16| catalog.may_read(&principal, group.id, &[at]).is_ok();
        let may = [read(1), read(0), read(2), catalog.may_write(&principal, group.id).is_ok()];
        let defines = catalog.may_define(&principal, "crm").is_ok();
        assert_eq!([may[0], may[1], may[2], may[3], defines], wanted, "{principal}");
        assert_eq!(catalog.readable(&principal, group.id), (0..3).filter(|at| read(*at)).collect(), "{principal}");
        let seen = catalog.redacted_for(&principal, &group);
        let visible = seen.map_or(0, |seen| seen.features.iter().filter(|f| !f.name.starts_with("hidden_")).count());
        assert_eq!(visible, visible_count, "{principal}");
    }
    let unknown = catalog.may_read(&certificate("crm_owner"), FeatureGroupId(99), &[]).unwrap_err();
    assert_eq!(unknown.code, ErrorCode::SchemaNotReady, "nobody knows whose it is");
    let refused = catalog.may_read(&certificate("stranger"), group.id, &[1]).unwrap_err();
    assert_eq!(refused.code, ErrorCode::Forbidden);
    let wanted = "stranger may not read feature group crm/profile@1; ask an owner of project crm for access: crm_owner";
    assert_eq!(refused.message, wanted);
}

fn token(names: &[&str]) -> Principal {
    Principal::Token(names.iter().map(|name| (*name).to_owned()).collect())
}

fn key(project: &str, role: Role) -> Principal {
    Principal::Key { name: "k".into(), project: project.into(), role }
}

#[test]
fn an_open_project_allows_any_certificate_but_only_its_own_api_keys() {
    let mut state = state();
    define(&mut state, &[Definition::Group(group(&["age"]))]).unwrap();
    let id = state.catalog.find_group("crm", "profile", 1).unwrap().id;
    let catalog = &state.catalog;
    let anybody = certificate("anybody");
    assert!(catalog.is_open() && catalog.open_projects().count() == 2);
    assert!(catalog.may_read(&anybody, id, &[0]).is_ok() && catalog.may_write(&anybody, id).is_ok());
    assert!(catalog.may_define(&anybody, "crm").is_ok() && catalog.may_operate(&anybody).is_ok());
    let other = key("shop", Role::Owner);
    assert!(catalog.may_read(&other, id, &[0]).is_err() && catalog.may_write(&other, id).is_err());
    assert!(catalog.may_define(&other, "crm").is_err() && catalog.may_operate(&other).is_err());
    assert!(catalog.may_read(&key("crm", Role::Reader), id, &[0]).is_ok());
    close(&mut state, "shop", access(&["anna"], &[], &[], &[]));
    assert!(state.catalog.may_operate(&anybody).is_err(), "what belongs to all is the administrator's then");
    assert!(state.catalog.may_read(&anybody, id, &[0]).is_ok(), "the other project is open still");
}

#[test]
fn only_changed_definitions_need_permission_in_their_project() {
    let (state, _) = two_teams();
    let catalog = &state.catalog;
    let all: Vec<Definition> = catalog.definitions().collect();
    assert!(catalog.may_change(&certificate("shop_owner"), &all, &[]).is_ok(), "nothing would change");
    let wider = Definition::Group(GroupDefinition { description: "new".into(), ..group(&["age", "size", "income"]) });
    assert!(catalog.may_change(&certificate("shop_owner"), [&wider], &[]).is_err());
    assert!(catalog.may_change(&certificate("crm_owner"), [&wider], &[]).is_ok());
    let customer = DefinitionId::Of(Subject::Entity("customer".into()));
    assert!(catalog.may_change(&certificate("crm_owner"), [], std::slice::from_ref(&customer)).is_err());
    assert!(catalog.may_change(&certificate(ADMINISTRATOR), [], &[customer]).is_ok());
    let age = |feature: &str| ViewDefinition {
        project: "shop".into(),
        name: "new".into(),
        ..crate::test_support::view(feature)
    };
    let plan = |feature: &str| catalog.may_change(&certificate("shop_owner"), [&Definition::View(age(feature))], &[]);
    assert!(plan("age").is_ok());
    let [hidden, missing] = ["income", "zzz"].map(|feature| plan(feature).unwrap_err().message.replace(feature, "x"));
    assert_eq!(hidden, missing, "what is hidden is refused as what is not there");
    let entity = Entity { name: "store".into(), ..catalog.entity("customer").unwrap().clone() };
    let entity = Definition::Entity(entity);
    assert!(catalog.may_change(&key("shop", Role::Reader), [&entity], &[]).is_err());
    assert!(catalog.may_change(&certificate("shop_owner"), [&entity], &[]).is_ok());
    let seen =
        |name: &str| all.iter().filter(|definition| catalog.may_see_definition(&certificate(name), definition)).count();
    // Everyone sees the entity. A reader of shop also sees that project, its annotations and the grant. A reader of crm
    // sees the same of crm, and the feature group with its annotations.
    assert_eq!(["stranger", "shop_reader", "crm_reader", ADMINISTRATOR].map(seen), [1, 4, 6, 8]);
}

#[test]
fn requests_count_against_a_project_quota_that_its_owners_cannot_change() {
    let (mut state, _) = two_teams();
    let with_quota = |project: &str, rows_per_s| {
        let quota = Some(Quota { rows_per_s, ..Quota::default() });
        Definition::About(About { quota, ..About::nothing(Subject::Project(project.into())) })
    };
    assert!(state.catalog.may_change(&certificate("crm_owner"), [&with_quota("crm", 5)], &[]).is_err());
    assert!(state.catalog.may_change(&certificate(ADMINISTRATOR), [&with_quota("crm", 5)], &[]).is_ok());
    define(&mut state, &[with_quota("crm", 5)]).unwrap();
    assert!(state.catalog.access("crm").is_some(), "what is silent of access leaves it");
    let counted = |state: &TestCatalog, principal: &Principal, requested: &str| {
        state.catalog.quota_of(principal, requested).map(|of| of.0.to_owned())
    };
    for (principal, requested, of) in [
        (certificate("crm_reader"), "crm", Some("crm")),
        (certificate("crm_reader"), "", Some("crm")),
        (certificate("crm_reader"), "shop", Some("crm")),
        (certificate("shop_reader"), "shop", None),
        (certificate("shop_reader"), "crm", None),
        (certificate(ADMINISTRATOR), "", None),
        (key("crm", Role::Reader), "shop", Some("crm")),
        (Principal::Node, "crm", None),
    ] {
        assert_eq!(counted(&state, &principal, requested).as_deref(), of, "{principal} for {requested:?}");
    }
    let crm = DefinitionId::About(Subject::Project("crm".into()));
    assert!(state.catalog.may_change(&certificate("crm_owner"), [], &[crm]).is_err());
    close(&mut state, "crm", access(&["crm_owner"], &[], &[EVERYBODY], &[]));
    assert_eq!(counted(&state, &certificate("shop_reader"), "shop"), None, "everybody is nobody's name");
    define(&mut state, &[with_quota("crm", 0)]).unwrap();
    assert_eq!(state.catalog.quotas().count(), 0);
}

#[test]
fn an_open_project_does_not_reveal_readers_from_a_closed_one() {
    let mut state = state();
    close(&mut state, "shop", access(&["anna"], &[], &[], &[]));
    let visible_to = |state: &TestCatalog| {
        ["anna", "bert", ADMINISTRATOR]
            .map(|name| state.catalog.may_see_reader(&certificate(name), "crm", Some("shop")))
    };
    assert_eq!(visible_to(&state), [true, false, true]);
    close(&mut state, "crm", access(&["bert"], &[], &["anna"], &[]));
    assert_eq!(visible_to(&state), [false, true, true]);
}

#[test]
fn a_certificate_cannot_impersonate_a_token() {
    let mut state = state();
    close(&mut state, "shop", access(&["group:ranking"], &[], &[EVERYBODY], &[]));
    let roles = [certificate("group:ranking"), token(&["user:anna", "group:ranking"])]
        .map(|principal| state.catalog.role(&principal, "shop"));
    assert_eq!(roles, [Some(Role::Reader), Some(Role::Owner)]);
}
