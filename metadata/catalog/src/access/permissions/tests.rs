use stoa_protocol::about::AboutFeature;
use stoa_protocol::catalog::{Entity, GroupDefinition};

use super::*;
use crate::test_support::{Shop, define, group, state};

fn who(name: &str) -> Who {
    Who::Principal(name.into())
}

fn access(owners: &[&str], writers: &[&str], readers: &[&str], personal: &[&str]) -> Access {
    let list = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
    let [owners, writers, readers, personal] = [owners, writers, readers, personal].map(list);
    Access { owners, writers, readers, personal, audit_reads: 0 }
}

fn close(state: &mut Shop, project: &str, access: Access) {
    let about = About { access: Some(access), ..About::nothing(Subject::Project(project.into())) };
    define(state, &[Definition::About(about)]).unwrap();
}

/// Project crm has a feature group with three features, the first of them personal, and grants the first two to project
/// shop. Both projects are closed.
fn two_teams() -> (Shop, FeatureGroup) {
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
    let rows: [(Who, [bool; 5], usize); 16] = [
        (token(&["user:anna", "crm_reader", "crm_writer"]), [yes, no, yes, yes, no], 3),
        (token(&["user:anna", "shop_analyst"]), [yes, yes, no, no, no], 2),
        (token(&[ADMINISTRATOR]), [no, no, no, no, no], 0),
        (who("crm_owner"), [yes, yes, yes, yes, yes], 3),
        (who("crm_writer"), [yes, no, yes, yes, no], 3),
        (who("crm_reader"), [yes, no, yes, no, no], 3),
        (who("shop_owner"), [yes, no, no, no, no], 2),
        (who("shop_writer"), [yes, no, no, no, no], 2),
        (who("shop_reader"), [yes, no, no, no, no], 2),
        (who("shop_analyst"), [yes, yes, no, no, no], 2),
        (who("stranger"), [no, no, no, no, no], 0),
        (who(ADMINISTRATOR), [no, no, no, no, yes], 3),
        (Who::Node, [yes, yes, yes, yes, yes], 3),
        (key("crm", Role::Writer), [yes, no, yes, yes, no], 3),
        (key("shop", Role::Owner), [yes, no, no, no, no], 2),
        (key("other", Role::Owner), [no, no, no, no, no], 0),
    ];
    for (who, wanted, sees) in rows {
        let read = |at: u16| catalog.may_read(&who, group.id, &[at]).is_ok();
        let may = [read(1), read(0), read(2), catalog.may_write(&who, group.id).is_ok()];
        let defines = catalog.may_define(&who, "crm").is_ok();
        assert_eq!([may[0], may[1], may[2], may[3], defines], wanted, "{who}");
        assert_eq!(catalog.readable(&who, group.id), (0..3).filter(|at| read(*at)).collect(), "{who}");
        let seen = catalog.seen_by(&who, &group);
        let named = seen.map_or(0, |seen| seen.features.iter().filter(|f| !f.name.starts_with("hidden_")).count());
        assert_eq!(named, sees, "{who}");
    }
    let unknown = catalog.may_read(&who("crm_owner"), FeatureGroupId(99), &[]).unwrap_err();
    assert_eq!(unknown.code, ErrorCode::SchemaNotReady, "nobody knows whose it is");
    let refused = catalog.may_read(&who("stranger"), group.id, &[1]).unwrap_err();
    assert_eq!(refused.code, ErrorCode::Forbidden);
    let wanted = "stranger may not read feature group crm/profile@1; ask an owner of project crm for access: crm_owner";
    assert_eq!(refused.message, wanted);
}

fn token(names: &[&str]) -> Who {
    Who::Token(names.iter().map(|name| (*name).to_owned()).collect())
}

fn key(project: &str, role: Role) -> Who {
    Who::Key { name: "k".into(), project: project.into(), role }
}

#[test]
fn an_open_project_is_as_it_was_for_certificates_and_a_key_stays_in_its_own() {
    let mut state = state();
    define(&mut state, &[Definition::Group(group(&["age"]))]).unwrap();
    let id = state.catalog.find_group("crm", "profile", 1).unwrap().id;
    let catalog = &state.catalog;
    let anybody = who("anybody");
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
fn what_stands_already_needs_no_right_and_what_changes_needs_that_of_its_project() {
    let (state, _) = two_teams();
    let catalog = &state.catalog;
    let all: Vec<Definition> = catalog.definitions().collect();
    assert!(catalog.may_change(&who("shop_owner"), &all, &[]).is_ok(), "nothing would change");
    let wider = Definition::Group(GroupDefinition { description: "new".into(), ..group(&["age", "size", "income"]) });
    assert!(catalog.may_change(&who("shop_owner"), [&wider], &[]).is_err());
    assert!(catalog.may_change(&who("crm_owner"), [&wider], &[]).is_ok());
    let customer = DefinitionId::Of(Subject::Entity("customer".into()));
    assert!(catalog.may_change(&who("crm_owner"), [], std::slice::from_ref(&customer)).is_err());
    assert!(catalog.may_change(&who(ADMINISTRATOR), [], &[customer]).is_ok());
    let age = |feature: &str| ViewDefinition {
        project: "shop".into(),
        name: "new".into(),
        ..crate::test_support::view(feature)
    };
    let plan = |feature: &str| catalog.may_change(&who("shop_owner"), [&Definition::View(age(feature))], &[]);
    assert!(plan("age").is_ok());
    let [hidden, missing] = ["income", "zzz"].map(|feature| plan(feature).unwrap_err().message.replace(feature, "x"));
    assert_eq!(hidden, missing, "what is hidden is refused as what is not there");
    let entity = Entity { name: "store".into(), ..catalog.entity("customer").unwrap().clone() };
    let entity = Definition::Entity(entity);
    assert!(catalog.may_change(&key("shop", Role::Reader), [&entity], &[]).is_err());
    assert!(catalog.may_change(&who("shop_owner"), [&entity], &[]).is_ok());
    let seen = |name: &str| all.iter().filter(|definition| catalog.sees_definition(&who(name), definition)).count();
    // Everyone sees the entity. A reader of shop also sees that project, its annotations and the grant. A reader of crm
    // sees the same of crm, and the feature group with its annotations.
    assert_eq!(["stranger", "shop_reader", "crm_reader", ADMINISTRATOR].map(seen), [1, 4, 6, 8]);
}

#[test]
fn requests_count_for_a_project_with_a_quota_and_its_owners_do_not_take_that_away() {
    let (mut state, _) = two_teams();
    let said = |project: &str, rows_per_s| {
        let quota = Some(Quota { rows_per_s, ..Quota::default() });
        Definition::About(About { quota, ..About::nothing(Subject::Project(project.into())) })
    };
    assert!(state.catalog.may_change(&who("crm_owner"), [&said("crm", 5)], &[]).is_err());
    assert!(state.catalog.may_change(&who(ADMINISTRATOR), [&said("crm", 5)], &[]).is_ok());
    define(&mut state, &[said("crm", 5)]).unwrap();
    assert!(state.catalog.access("crm").is_some(), "what is silent of access leaves it");
    let counted = |state: &Shop, who: &Who, named: &str| state.catalog.quota_of(who, named).map(|of| of.0.to_owned());
    for (who, named, of) in [
        (who("crm_reader"), "crm", Some("crm")),
        (who("crm_reader"), "", Some("crm")),
        (who("crm_reader"), "shop", Some("crm")),
        (who("shop_reader"), "shop", None),
        (who("shop_reader"), "crm", None),
        (who(ADMINISTRATOR), "", None),
        (key("crm", Role::Reader), "shop", Some("crm")),
        (Who::Node, "crm", None),
    ] {
        assert_eq!(counted(&state, &who, named).as_deref(), of, "{who} for {named:?}");
    }
    let crm = DefinitionId::About(Subject::Project("crm".into()));
    assert!(state.catalog.may_change(&who("crm_owner"), [], &[crm]).is_err());
    close(&mut state, "crm", access(&["crm_owner"], &[], &[EVERYBODY], &[]));
    assert_eq!(counted(&state, &who("shop_reader"), "shop"), None, "everybody is nobody's name");
    define(&mut state, &[said("crm", 0)]).unwrap();
    assert_eq!(state.catalog.quotas().count(), 0);
}

#[test]
fn an_open_project_does_not_tell_who_reads_it_for_a_closed_one() {
    let mut state = state();
    close(&mut state, "shop", access(&["anna"], &[], &[], &[]));
    let told = |state: &Shop| {
        ["anna", "bert", ADMINISTRATOR].map(|name| state.catalog.sees_reader(&who(name), "crm", Some("shop")))
    };
    assert_eq!(told(&state), [true, false, true]);
    close(&mut state, "crm", access(&["bert"], &[], &["anna"], &[]));
    assert_eq!(told(&state), [false, true, true]);
}

#[test]
fn no_certificate_passes_for_the_holder_of_a_token() {
    let mut state = state();
    close(&mut state, "shop", access(&["group:ranking"], &[], &[EVERYBODY], &[]));
    let roles =
        [who("group:ranking"), token(&["user:anna", "group:ranking"])].map(|who| state.catalog.role(&who, "shop"));
    assert_eq!(roles, [Some(Role::Reader), Some(Role::Owner)]);
}
