//! The parser, the YAML writer and the JSON schema agree.

use stoa_protocol::catalog::Definition;

use crate::{parse_definitions, write_documents};

const ALL: &str = r#"
kind: project
name: shop
description: "Sells: 100 % of it # really"
owner: team shop
tags: [retail, "on"]
access: {owners: [anna, "*"], readers: [ranker], writers: [], audit_reads: 0.01}
quota: {rows_per_s: 5000, at_once: 20}
pool: ranking
---
kind: entity
name: product_store
keys: [{name: product_id, type: Int64}, {name: store_id, type: String}]
partition_by: [product_id]
---
kind: feature_group
project: shop
name: sales
version: 2
description: "Zwei\nZeilen \"und\" mehr é"
owner: team-checkout@example.org
sources: ["kafka:orders", "s3://bucket/a b"]
freshness: 15m
deprecated: {on: 2027-03-01, use: shop/sales@3}
entity: product_store
event_time: {column: "Event Time", unit: ms}
ttl: 30d
on_expired: serve_last
late_horizon: 12h
history: 400d
features:
  - {name: units, type: Int32, default: 0, aliases: ["Units (sold)"], tags: [money], personal: true}
  - {name: price, type: "Decimal128(2)", default: "19.99", owner: finance}
  - {name: name, type: String, default: "", description: "no, it is: {fine}"}
  - {name: seen, type: Timestamp, unit: s, default: "2026-11-30T17:05:00.5Z"}
  - {name: day, type: Date, default: "2026-11-30"}
  - {name: raw, type: Binary, default: "00ff"}
  - {name: more, type: Json, default: '{"a": [1, "x"]}'}
  - {name: ratio, type: Float32, default: 0.1}
  - {name: flag, type: Bool, default: true}
  - {name: words, type: "Array<String>", default: '["a", "b,c"]'}
  - {name: taste, type: "FixedArray<Float32, 2>", storage: float16, default: [0.5, -1]}
  - {name: colour, type: Int8, dropped: true}
---
kind: grant
project: shop
group: sales@2
features: [units, price]
to: crm
---
kind: grant
project: shop
group: sales@2
features: [units]
to: crm
---
kind: project
name: "null"
---
kind: feature_view
project: crm
name: rank
version: 1
models: [ranker@3]
entities: [product_store, {entity: user, as: buyer, keys: {user_id: buyer_id}}, {entity: day, keys: {day: {feature: "on"}}}]
features:
  - {group: shop/sales@2, feature: units, of: buyer, as: sold}
  - {group: shop/sales@2, feature: price}
  - {group: shop/sales@2, feature: day, as: "on", hidden: true}
  - {group: shop/sales@2, feature: taste, hidden: true}
---
{kind: source, project: shop, name: sales, topic: sales, format: json, group: shop/sales@2}
---
kind: source
project: shop
name: changes
description: "From the orders database"
topic: 1.db.public-sales
format: protobuf
group: sales@2
key_format: integer
schema: |
  syntax = "proto3";
  message Sale { int64 id = 1; }
message: .shop.Sale
fields: {product_id: $key, "Units (sold)": 'lines[0]["n.o"]', "no": "null"}
event_time: $timestamp
start: 2026-11-30T17:05:00.5Z
deletes: {field: meta.deleted, equals: true}
dead_letter_topic: rejects
---
{kind: source, project: shop, name: old, topic: shop_onlinefs, format: hopsworks, group: sales@2, start: latest,
 deletes: ignore, hopsworks_group_id: 13, schema: {type: record, name: r, fields: [{name: a, type: ["null", int]}]}}
"#;

/// Formats definitions as YAML documents.
fn documents(definitions: &[Definition]) -> Vec<String> {
    write_documents(definitions).into_iter().map(|(_, text)| text).collect()
}

#[test]
fn definitions_round_trip_through_yaml() {
    for (name, text) in [("all", ALL), ("demo", include_str!("../../../examples/demo/shop.yaml"))] {
        let definitions = parse_definitions(name, text).unwrap_or_else(|errors| panic!("{errors}"));
        let written = documents(&definitions).join("---\n");
        let again = parse_definitions(name, &written).unwrap_or_else(|errors| panic!("{errors}\n{written}"));
        assert_eq!(again, definitions, "{written}");
    }
}

/// The valid field names that the parser lists when it rejects an unknown field.
fn fields_of(document: &str) -> Vec<String> {
    let errors = parse_definitions("x", document).unwrap_err().to_string();
    let line = errors.lines().find(|line| line.contains("nothing_like_that: unknown field"));
    let fields = line.and_then(|line| line.split_once("valid fields are ")).expect("an unknown field is told").1;
    let mut fields: Vec<String> = fields.split(", ").map(ToOwned::to_owned).collect();
    fields.sort();
    fields
}

#[test]
fn the_schema_for_editors_has_the_fields_that_are_read() {
    let schema: serde_json::Value =
        serde_json::from_str(include_str!("../../../examples/definitions.schema.json")).unwrap();
    let kinds = schema["allOf"].as_array().unwrap();
    let names = |object: &serde_json::Value| -> Vec<String> {
        let mut names: Vec<String> = object["properties"].as_object().unwrap().keys().cloned().collect();
        names.sort();
        names
    };
    assert_eq!(kinds.len(), 6);
    for kind in kinds.iter().map(|kind| &kind["then"]) {
        let name = kind["properties"]["kind"]["const"].as_str().unwrap();
        assert_eq!(names(kind), fields_of(&format!("kind: {name}\nnothing_like_that: 1\n")), "{name}");
        if ["feature_group", "feature_view"].contains(&name) {
            let feature = &kind["properties"]["features"]["items"];
            let document = format!("kind: {name}\nfeatures: [{{nothing_like_that: 1}}]\n");
            assert_eq!(names(feature), fields_of(&document), "a feature of {name}");
        }
    }
}

#[test]
fn invalid_metadata_is_reported_with_its_position() {
    for (document, wanted) in [
        ("kind: project\nname: a\nmodels: [m@1]\n", "x:3:1: document 1, models: unknown field"),
        (
            "kind: project\nname: a\ntags: web\n",
            "x:3:7: document 1, tags: found the string \"web\"; expected a list of 1 to 32",
        ),
        (
            "kind: project\nname: a\ndeprecated: {on: soon}\n",
            "x:3:18: document 1, deprecated.on: found the string \"soon\";",
        ),
    ] {
        let errors = parse_definitions("x", document).unwrap_err().to_string();
        assert!(errors.starts_with(wanted), "{errors}");
    }
}
