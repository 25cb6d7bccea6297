//! Tests the catalog's validation of views with chained lookups and hidden features.

use stoa_catalog::{ApplyContext, Catalog, version_of};
use stoa_protocol::PartitionSetId;
use stoa_protocol::catalog::Definition;
use stoa_protocol::on_demand::{OnDemand, OnDemandFeature};
use stoa_protocol::versions::RANKING_VERSION;

use crate::parse_definitions;

const CATALOG: &str = r#"
{kind: project, name: p}
---
{kind: entity, name: item, keys: [{name: item_id, type: Int64}]}
---
{kind: entity, name: brand, keys: [{name: brand_id, type: Int32}]}
---
{kind: entity, name: pair, keys: [{name: user_id, type: Int64}, {name: brand_id, type: Int32}]}
---
{kind: feature_group, project: p, name: items, version: 1, entity: item, features: [
  {name: brand_id, type: Int16}, {name: parent, type: Int64}, {name: price, type: Float32}, {name: code, type: String},
  {name: all, type: Array<Int32>}, {name: vector, type: "FixedArray<Float32, 2>", storage: int8_scaled}]}
---
{kind: feature_group, project: p, name: sales, version: 1, entity: item, event_time: at, features: [{name: b, type: Int32}],
 aggregates: [{name: top, function: max, of: b, window: 1d}, {name: recent, function: last, of: b, limit: 3, window: 1d}]}
---
{kind: feature_group, project: p, name: brands, version: 1, entity: brand, features: [{name: owner, type: Int32}]}
---
{kind: feature_group, project: p, name: pairs, version: 1, entity: pair, features: [{name: score, type: Float32}]}
"#;

/// `entities` abbreviates `ENTITY ROLE LINK`, and `features` `GROUP.FEATURE`. Both are separated by semicolons.
fn view(entities: &str, features: &str) -> Vec<Definition> {
    let entities = entities.split("; ").map(|entity| match Vec::from_iter(entity.split(' '))[..] {
        [entity, role, link] => {
            let key = if entity == "item" { "item_id" } else { "brand_id" };
            format!("{{entity: {entity}, as: {role}, keys: {{{key}: {{feature: {link}}}}}}}")
        }
        _ => entity.to_owned(),
    });
    let features =
        features.split("; ").map(|feature| format!("{{group: p/{}}}", feature.replace('.', "@1, feature: ")));
    let (entities, features) = (Vec::from_iter(entities).join(", "), Vec::from_iter(features).join(", "));
    let text = format!(
        "{{kind: feature_view, project: p, name: v, version: 1, entities: [{entities}], features: [{features}]}}"
    );
    parse_definitions("", &text).unwrap()
}

fn apply(definitions: &[Definition]) -> Result<Catalog, String> {
    let (mut catalog, sets) = (Catalog::default(), [("shared", PartitionSetId(1))].into());
    let mut around = ApplyContext { cluster_version: RANKING_VERSION, sets, next_id: &mut 1 };
    catalog.define(&parse_definitions("", CATALOG).unwrap(), &mut around).unwrap();
    catalog.define(definitions, &mut around).map_err(|error| error.message)?;
    Ok(catalog)
}

#[test]
fn each_feature_gets_its_keys_and_round() {
    for (entities, features, keys, lookups) in [
        (
            "item; pair a brand_id",
            "pairs.score; items.brand_id, hidden: true",
            "item_id user_id",
            "1 user_id brand_id; 0 item_id",
        ),
        ("item; brand a top", "sales.top; brands.owner", "item_id", "0 item_id; 1 top"),
        (
            "item; item up parent; brand a brand_id",
            "items.parent, of: item; items.brand_id, of: up; brands.owner",
            "item_id",
            "0 item_id; 1 parent; 2 brand_id",
        ),
        // One key column is passed for one role and derived for another.
        (
            "item; brand; pair a own",
            "items.brand_id, as: own; pairs.score; brands.owner, of: brand",
            "item_id brand_id user_id",
            "0 item_id; 1 user_id own; 0 brand_id",
        ),
        (
            "item; pair a brand_id",
            "items.brand_id; pairs.score; brands.owner",
            "item_id user_id",
            "0 item_id; 1 user_id brand_id; 1 brand_id",
        ),
    ] {
        let definitions = view(entities, features);
        assert_eq!(version_of(&definitions[0]), RANKING_VERSION);
        let found = apply(&definitions).unwrap().find_view("p", "v", 1).unwrap();
        assert_eq!(Vec::from_iter(found.view.keys.iter().map(|key| key.name.as_str())).join(" "), keys);
        let shown = found.lookups().unwrap().into_iter().map(|lookup| {
            lookup.keys.iter().fold(lookup.round.to_string(), |text, key| text + " " + key.name(&found.view))
        });
        assert_eq!(Vec::from_iter(shown).join("; "), lookups);
    }
}

#[test]
fn invalid_views_are_refused_with_the_cause() {
    for (entities, features, cause) in [
        (
            "item; brand a brand_id",
            "items.brand_id, as: b; brands.owner",
            "link brand_id is not one of its stored features (b, owner)",
        ),
        ("item; brand a price", "items.price; brands.owner", "brand_id is Int32, but its link price is Float32"),
        ("item; brand a code", "items.code; brands.owner", "its link code is String"),
        ("item; brand a all", "items.all; brands.owner", "its link all is Array"),
        ("item; brand a vector", "items.vector; brands.owner", "its link vector is FixedArray"),
        ("item; brand a recent", "sales.recent; brands.owner", "its link recent is Array"),
        ("brand a owner", "brands.owner", "all keys come from features"),
        ("item; brand a owner", "items.price; brands.owner", "a cycle (owner -> owner)"),
        (
            "item; brand a c; brand b owner",
            "items.price; brands.owner, of: a; brands.owner, of: b, as: c",
            "a cycle (owner -> c -> owner)",
        ),
        (
            "item; item up parent; brand a brand_id; pair b owner",
            "items.parent, of: item; items.brand_id, of: up; brands.owner, of: a; pairs.score",
            "parent -> brand_id -> owner -> score needs more than 3 rounds",
        ),
        ("item; item up parent", "items.parent, of: item; items.price", "could belong to item or up"),
        ("item; brand; pair a own", "items.brand_id, as: own; pairs.score; brands.owner", "could belong to brand or a"),
        (
            "item; brand a brand_id",
            "items.brand_id; pairs.score",
            "`{entity: pair, keys: {brand_id: {feature: brand_id}}}`",
        ),
        (
            "item; pair; brand a brand_id",
            "items.brand_id; pairs.score; brands.owner, of: a",
            "brand_id is both a feature and a key",
        ),
        ("item; brand a brand_id", "items.brand_id", "lists entity a, but all of its features belong to item"),
        ("item", "items.price, hidden: true", "it would return nothing"),
        ("item", "items.code; items.price, hidden: true", "no key or expression uses hidden feature price"),
    ] {
        let error = apply(&view(entities, features)).unwrap_err();
        assert!(error.contains(cause), "{error}\nshould have\n{cause}");
    }
}

#[test]
fn links_and_hidden_cannot_change_within_a_version() {
    let (entities, features) = ("item; brand a top", "sales.top; items.parent; brands.owner");
    let first = view(entities, features);
    let hidden = |flag| view(entities, &features.replace("top", &format!("top, hidden: {flag}")));
    assert_eq!(hidden(false), first);
    for second in [hidden(true), view("item; brand a parent", features)] {
        apply(&second).unwrap();
        assert!(apply(&[first.clone(), second].concat()).unwrap_err().contains("use a new version"));
    }
}

#[test]
fn a_null_test_of_an_array_never_passes_for_an_older_form() {
    for (features, expression, is_accepted) in [
        ("sales.recent", "recent IS NULL", false),
        ("sales.recent", "len(recent) IS NULL", true),
        ("sales.recent", "recent IS NOT NULL AND list_contains(recent, 1)", true),
        ("sales.recent, hidden: true", "recent IS NULL", true),
    ] {
        let stored = view("item", features)[0].view().unwrap().clone();
        let features =
            vec![OnDemandFeature { name: "f".into(), expression: expression.into(), description: "".into() }];
        let definition = Definition::of_view(stored, Some(OnDemand { inputs: Vec::new(), features }));
        assert_eq!(version_of(&definition) == RANKING_VERSION, is_accepted, "{expression}");
        let refusal = apply(&[definition]).err().map(|message| message.ends_with("write len(a) IS NULL"));
        assert_eq!(refusal, (!is_accepted).then_some(true), "{expression}");
    }
}
