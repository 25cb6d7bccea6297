use stoa_protocol::KeyType;
use stoa_protocol::catalog::{Definition, Entity, GroupDefinition, KeyGiven};

use super::*;
use crate::test_support::{TestCatalog, define, define_view, find_view, group, state};

/// Entities for products, stores, products x stores and shoppers. Each has a feature group and a feature of the same
/// name.
fn shop() -> TestCatalog {
    let mut state = state();
    for keys in [&["product"][..], &["store"], &["product", "store"], &["shopper"]] {
        let name = keys.join("_");
        let entity = Entity {
            name: name.clone(),
            keys: keys.iter().map(|key| KeyColumn { name: format!("{key}_id"), ty: KeyType::Int64 }).collect(),
            partition_by: 1,
            description: String::new(),
        };
        let group = GroupDefinition { name: name.clone(), entity: name.clone(), ..group(&[&name]) };
        define(&mut state, &[Definition::Entity(entity), Definition::Group(group)]).unwrap();
    }
    state
}

/// A view with these entities, which reads the feature of each of these feature groups.
fn view(entities: &[&str], groups: &[&str]) -> ViewDefinition {
    let feature = |name: &&str| ViewFeatureDefinition {
        project: "crm".into(),
        group: (*name).into(),
        version: 1,
        feature: (*name).into(),
        of: None,
        alias: None,
    };
    ViewDefinition {
        project: "crm".into(),
        name: "v".into(),
        version: 1,
        entities: entities.iter().map(|name| (*name).into()).collect(),
        features: groups.iter().map(feature).collect(),
        description: String::new(),
    }
}

#[test]
fn an_unused_entity_is_rejected_from_the_cluster_version_with_roles() {
    for (entities, groups, unused) in [
        (&["product", "shopper"][..], &["product"][..], Some("shopper")),
        (&["shopper", "product"], &["product"], Some("shopper")),
        (&["product_store"], &["product"], Some("product_store")),
        (&["product_store", "product"], &["product"], Some("product_store")),
        (&["product", "shopper"], &["shopper", "product"], None),
        // One entity supplies key columns for another.
        (&["product_store"], &["product", "product_store"], None),
        (&["product_store"], &["product", "store"], None),
        (&["product", "store"], &["product_store"], None),
    ] {
        let view = view(entities, groups);
        let mut state = shop();
        let result = define_view(&mut state, &view);
        match unused {
            None => assert_eq!(result, Ok(true), "{entities:?} {groups:?}"),
            Some(name) => {
                let error = result.unwrap_err();
                let wanted = format!("view crm/v@1 lists entity {name}, but all of its features belong to");
                assert!(error.message.starts_with(&wanted), "{error}");
            }
        }
        let mut before = shop();
        before.cluster_version = ROLES_VERSION - 1;
        assert_eq!(define_view(&mut before, &view), Ok(true), "as it was taken before");
        before.cluster_version = ROLES_VERSION;
        assert_eq!(define_view(&mut before, &view), Ok(false), "what stands stands");
    }
}

/// A view that reads one feature per pair of feature group and optional role, under the aliases `f0`, `f1` and so on.
fn with_roles(entities: Vec<ViewEntity>, features: &[(&str, Option<&str>)]) -> ViewDefinition {
    let mut view = view(&[], &features.iter().map(|(group, _)| *group).collect::<Vec<_>>());
    for (at, (feature, (_, of))) in view.features.iter_mut().zip(features).enumerate() {
        (feature.of, feature.alias) = (of.map(Into::into), Some(format!("f{at}")));
    }
    ViewDefinition { entities, ..view }
}

fn role(entity: &str, role: &str, keys: &[(&str, &str)]) -> ViewEntity {
    let keys = keys.iter().map(|(key, given)| KeyGiven { key: (*key).into(), given: (*given).into() }).collect();
    ViewEntity { entity: entity.into(), role: (!role.is_empty()).then(|| role.into()), keys }
}

#[test]
fn one_entity_has_two_roles_and_each_feature_is_read_by_the_key_of_its_own() {
    let mut state = shop();
    let entities = vec![role("shopper", "buyer", &[]), role("shopper", "seller", &[("shopper_id", "seller_id")])];
    let features = [("shopper", Some("seller")), ("shopper", Some("buyer")), ("shopper", Some("seller"))];
    let definition = with_roles(entities, &features);
    let command = vec![Definition::View(definition)];
    state.cluster_version = ROLES_VERSION - 1;
    assert_eq!(state.apply(command.clone()).unwrap_err().code, ErrorCode::WrongVersion);
    state.cluster_version = ROLES_VERSION;
    state.apply(command).unwrap();
    state.assert_round_trip();
    let view = find_view(&state, "crm", "v", 1).unwrap().view;
    let keys: Vec<&str> = view.keys.iter().map(|key| key.name.as_str()).collect();
    assert_eq!(keys, ["shopper_id", "seller_id"]);
    let given = |role: Option<&ViewRole>| role.map_or("shopper_id", |role| role.given("shopper_id")).to_owned();
    let by: Vec<String> = view.roles_by_feature().into_iter().map(given).collect();
    assert_eq!(by, ["seller_id", "shopper_id", "seller_id"]);
}

#[test]
fn the_error_for_inconsistent_roles_suggests_a_fix() {
    let buyer = || role("shopper", "buyer", &[]);
    let seller = |keys: &[(&str, &str)]| role("shopper", "seller", keys);
    let both = || vec![buyer(), seller(&[("shopper_id", "seller_id")])];
    let pair = |name: &str, keys: &[(&str, &str)]| role("product_store", name, keys);
    for (entities, features, wanted) in [
        (both(), &[("shopper", None)][..], "could belong to buyer or seller: specify which, such as `of: buyer`"),
        (both(), &[("shopper", Some("buyer"))], "lists entity seller, but all of its features belong to"),
        (both(), &[("shopper", Some("giver"))], "specifies `of: giver`, but the view's entities are buyer, seller"),
        (both(), &[("product", Some("buyer"))], "belongs to entity product, but buyer refers to entity shopper"),
        (vec![buyer(), seller(&[])], &[("shopper", None)], "such as `keys: {shopper_id: seller_shopper_id}`"),
        (vec![buyer(), buyer()], &[("shopper", None)], "two entities named buyer"),
        (
            vec![seller(&[("id", "seller_id")])],
            &[("shopper", None)],
            "no key column id; the key columns of entity shopper are shopper_id",
        ),
        (vec![seller(&[("shopper_id", "Seller")])], &[("shopper", None)], "is \"Seller\"; expected"),
        (
            vec![pair("a", &[("store_id", "product_id")])],
            &[("product", None)],
            "two key columns of a are mapped to product_id",
        ),
        (
            vec![pair("a", &[]), pair("b", &[("product_id", "other_id")])],
            &[("product", None)],
            "product of feature group crm/product@1 could belong to a or b",
        ),
    ] {
        let error = define_view(&mut shop(), &with_roles(entities, features)).unwrap_err();
        assert!(error.message.contains(wanted), "{error}\nshould have\n{wanted}");
    }
    let shared = vec![pair("a", &[]), pair("b", &[("product_id", "other_id")])];
    let features = [("product_store", Some("a")), ("product_store", Some("b")), ("product", Some("b"))];
    assert_eq!(define_view(&mut shop(), &with_roles(shared, &features)), Ok(true), "two products in one store");
}
