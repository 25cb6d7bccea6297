//! `filter`, `explode` and `absent`, and the counters.

use stoa_protocol::source::RecordFormat::{self, Avro, Debezium, Json, Protobuf};
use stoa_protocol::source_shape::ELEMENTS_MAX;
use stoa_records::Record;

use crate::support::*;

const FILTERED: &str = "skip: rejected by the filter";

fn shaped(format: RecordFormat, features: &str, options: &str) -> Reader {
    Reader::shaped(&source(format), group("id:Int64", features), options).unwrap()
}

fn event(op: &str, before: &str, after: &str) -> String {
    format!(r#"{{"op":"{op}","before":{before},"after":{after}}}"#)
}

#[test]
fn a_tombstone_passes_unless_its_key_or_headers_rule_it_out() {
    let mut reader = shaped(Json, "v:Int64", "filter: a.b IS NOT NULL AND $key < 10 AND $headers.event-type = 'x'");
    assert!(reader.decoder.needs_headers());
    let row = Some(r#"{"id":1,"v":2,"a":{"b":0}}"#);
    for (key, header, value, expected) in [
        ("1", Some("x"), row, "1 v=2"),
        ("1", None, row, FILTERED),
        ("1", Some("x"), Some("{}"), FILTERED),
        ("1", None, None, "delete 1"),
        ("1", Some("y"), None, FILTERED),
        ("11", None, None, FILTERED),
    ] {
        let headers = &[("event-type", header.map(str::as_bytes))];
        assert_eq!(
            reader.read(&Record { headers, ..record(Some(key.as_bytes()), value.map(str::as_bytes)) }),
            expected
        );
    }
}

#[test]
fn type_names_select_union_branches_and_messages() {
    let schema = r#"{"type":"record","name":"shop.Event","fields":[{"name":"id","type":"long"},{"name":"body","type":[
        {"type":"record","name":"Ordered","fields":[]},{"type":"record","name":"Returned","fields":[]}]}]}"#;
    let typed = |source, options| Reader::shaped(&source, group("id:Int64", "v:String"), options).unwrap();
    let mut avro = typed(with_schema(Avro, schema), "filter: body.$type = 'Ordered'; v: $full_type");
    assert_eq!([avro.value([2, 0]), avro.value([2, 2])], ["1 v=shop.Event", FILTERED]);
    let schema = r#"syntax = "proto3"; package shop; message A { int64 id = 1; } message B { int64 id = 1; }"#;
    let mut proto = typed(with_schema(Protobuf, schema), "filter: $type = 'B'; v: $full_type");
    assert_eq!(proto.value([0, 0, 0, 0, 1, 0, 8, 1]), FILTERED);
    assert_eq!(proto.value([0, 0, 0, 0, 1, 2, 2, 8, 1]), "1 v=shop.B");
}

#[test]
fn a_table_row_that_leaves_the_filter_is_deleted() {
    let mut reader = shaped(Debezium, "v:String", "filter: active");
    let (on, off) = (r#"{"id":1,"v":"a","active":true}"#, r#"{"id":1,"v":"a","active":false}"#);
    let (own, shared) = (r#"{"id":1}"#, r#"{"address":7}"#);
    for (key, op, before, after, expected) in [
        (own, "c", "null", off, FILTERED),
        (own, "u", "null", on, "1 v=a"),
        (own, "u", "null", off, "delete 1"),
        (own, "r", "null", off, "delete 1"),
        (own, "d", r#"{"id":1,"v":"","active":false}"#, "null", "delete 1"),
        // Several rows of this table have one entity, and an inactive one must not delete the active one.
        (shared, "r", "null", off, FILTERED),
        (shared, "u", off, off, FILTERED),
        (shared, "u", on, r#"{"id":null,"active":false}"#, "delete 1"),
        (shared, "d", on, "null", "delete 1"),
        (shared, "d", off, "null", FILTERED),
    ] {
        assert_eq!(reader.keyed(key, event(op, before, after)), expected, "{key} {op} {before} {after}");
    }
    assert_has(&reader.tombstone(shared), "skip", "tombstone");
    assert_unusable(&reader.keyed(shared, event("u", "null", off)), "REPLICA IDENTITY");
    let unchanged = on.replace(r#""a""#, r#""__debezium_unavailable_value""#);
    assert_unusable(&reader.keyed(own, event("u", "null", &unchanged)), "REPLICA IDENTITY");
}

#[test]
fn a_filter_on_a_missing_column_deletes_nothing() {
    let update = event("u", "null", r#"{"id":1,"v":"a","none":null,"doc":{}}"#);
    let read = |filter| shaped(Debezium, "v:String", &format!("filter: {filter}")).keyed(r#"{"id":1}"#, &update);
    for filter in ["after.v = 'a'", "after.v = 'a'; absent: null", "V = 'a'", "x IS NOT NULL", "coalesce(x, 0) = 1"] {
        assert_unusable(&read(filter), "the row has no column");
    }
    for filter in ["none = 1", "doc.x = 1", "x = 1 AND v = 'b'", "coalesce(x, v) = 'b'", "x = 1; absent: null"] {
        assert_eq!(read(filter), "delete 1", "{filter}");
    }
}

#[test]
fn a_null_element_gives_no_row_and_keeps_its_index() {
    let rows = shaped(Json, "v:Int64", "explode: items; id: $index").value(r#"{"v":5,"items":[{},null,{}]}"#);
    assert_eq!(rows, "0 v=5; skip: the element is null; 2 v=5");
}

#[test]
fn changes_of_another_tenant_delete_nothing() {
    let (mut reader, row) = (shaped(Debezium, "v:String", "filter: tenant = 1 AND active"), r#"{"tenant":2,"id":1}"#);
    assert_eq!(reader.tombstone(row), FILTERED);
    assert_eq!(reader.keyed(row, event("u", "null", row)), FILTERED);
    assert_eq!(reader.keyed(row, event("d", row, "null")), FILTERED);
    let (key, before) = (r#"{"tenant":1,"id":1}"#, r#"{"tenant":1,"id":1,"active":false,"price":"0.00"}"#);
    assert_eq!(reader.keyed(key, event("d", before, "null")), "delete 1");
}

#[test]
fn elements_see_their_parent_and_keep_their_index() {
    let options = "explode: o.items; filter: kind = 1 AND o.items.n > 0; line: $index; total: o.items.n * o.rate";
    let mut reader = shaped(Json, "kind:Int64 line:Int64 total:Int64", options);
    let mut order = |kind, items: &str| reader.value(format!(r#"{{"kind":{kind},"o":{{"rate":10,"items":{items}}}}}"#));
    assert_eq!(
        order(1, r#"[{"id":7,"n":1},{"n":0},{"id":8,"n":2}]"#),
        format!("7 kind=1 line=0 total=10; {FILTERED}; 8 kind=1 line=2 total=20")
    );
    assert_has(&order(1, r#"[{"id":7,"n":1},{"id":7,"n":2}]"#), "skip: a later element", "; 7 kind=1 line=1");
    assert_has(&order(1, "[]"), "skip", "empty");
    assert_eq!(order(2, "5"), FILTERED);
    assert_unusable(&order(1, "5"), "not an array");
    assert_unusable(&order(1, r#"[{"id":7,"n":1},{"n":1}]"#), "o.items[1]: key column id is missing");
    assert_unusable(&order(1, r#"[{"id":7,"n":1,"kind":2}]"#), "choose one in `fields`");
    assert_unusable(&reader.tombstone("7"), "deletes: ignore");
    let counts = reader.decoder.take_counts();
    assert_eq!((counts.rows, counts.passed.missed(), counts.filtered_elements, counts.used.missed()), (3, 1, 1, 1));
}

#[test]
fn batches_and_arrays_of_values_explode_within_limits() {
    assert_eq!(shaped(Json, "v:Int64", "explode: $").value(r#"[{"id":1,"v":2},{"id":3,"v":4}]"#), "1 v=2; 3 v=4");
    let mut reader = shaped(Json, "v:String", "explode: id");
    let mut read = |ids, v: &str| reader.value(format!(r#"{{"id":{:?},"v":"{v}"}}"#, Vec::from_iter(0..ids)));
    assert!(read(ELEMENTS_MAX, "a").ends_with("; 4095 v=a"));
    assert_unusable(&read(ELEMENTS_MAX + 1, "a"), "more than 4096 elements");
    assert_unusable(&read(200, &"a".repeat(60_000)), "bytes");
}

#[test]
fn absent_fields_keep_or_clear_their_features() {
    let (features, row) = ("a:Int64 b:Int64 c:Int64", r#"{"id":1,"a":2}"#);
    assert_eq!(shaped(Json, features, "c: b * 2").value(row), "1 a=2");
    let mut reader = shaped(Json, features, "c: b * 2; id: $key; absent: null");
    assert_eq!(reader.keyed("1", row), "1 a=2 b=null c=null");
    assert_unusable(&reader.keyed("1", "[]"), "sets no feature");
    assert_eq!(reader.tombstone("1"), "delete 1");
}

#[test]
fn a_path_that_never_matches_or_stops_matching_is_reported() {
    let mut reader = Reader::new(&mapped(Json, &[("a", "p.a")]), group("id:Int64", "a:Int64 b:Int64 rare:Int64"));
    let mut sum = reader.decoder.take_counts();
    let mut read = |fields: &str, times| {
        reader.value(format!(r#"{{"id":1,{fields}}}"#));
        let counts = reader.decoder.take_counts();
        (0..times).for_each(|_| sum.add(&counts));
        sum.mismatches().join("; ")
    };
    assert_eq!(read(r#""b":1,"rare":1"#, 5), "the path `p.a` of a has never matched: it is missing from all 5 rows");
    read(r#""p":{"a":1},"b":1"#, 10_000);
    assert_eq!(read(r#""p":{"a":1},"b":1,"rare":1"#, 1), "");
    assert_eq!(read(r#""p":{"a":1}"#, 99), "");
    assert_eq!(
        read(r#""p":{"a":1}"#, 1),
        "the path `b` of b has stopped matching: it is missing from the last 100 rows"
    );
    assert_eq!(read(r#""b":null"#, 1), "");
    reader.decoder.prime(&record(None, Some(br#"{"id":1,"b":1}"#)), NOW_US).unwrap();
    assert!(reader.decoder.take_counts().is_empty());
}

#[test]
fn a_path_that_an_expression_can_do_without_is_not_reported() {
    for (options, expected) in [
        ("v: coalesce(new / 1, old, older * 2)", vec![]),
        ("filter: gone IS NULL OR gone > 1; v: new", vec![]),
        ("v: typo IS NOT NULL", vec!["typo"]),
        ("v: coalesce(typo, new)", vec!["typo"]),
        ("v: coalesce(new, old) + old", vec!["old"]),
        ("v: coalesce(a, b, 0)", vec!["a", "coalesce(..., b)"]),
    ] {
        let mut reader = shaped(Json, "v:String", options);
        assert_has(&reader.value(r#"{"id":1,"new":2}"#), "1 v=", "");
        let warnings = reader.decoder.take_counts().mismatches();
        assert_eq!(Vec::from_iter(warnings.iter().filter_map(|text| text.split('`').nth(1))), expected, "{options}");
    }
}

#[test]
fn nothing_is_read_from_inside_a_placeholder() {
    let text = "__debezium_unavailable_value";
    let row = format!(r#"{{"id":1,"a":2,"map":{{"{text}":"{text}"}},"list":{:?}}}"#, text.as_bytes());
    let (features, update) = ("a:Int64 b:Int64 c:Int64", event("u", "null", &row));
    let read = |options| shaped(Debezium, features, options).keyed(r#"{"id":1}"#, &update);
    assert_eq!(read("b: list[0]; c: map.size; absent: null"), "1 a=2");
    assert_unusable(&read("filter: map.size > 1"), "REPLICA IDENTITY");
    assert_unusable(&shaped(Json, features, "explode: list; id: list").value(&row), "REPLICA IDENTITY");
}

#[test]
fn an_unset_protobuf_field_clears_a_computed_feature_only_in_a_change_event() {
    let schema = r#"syntax = "proto3"; message Row { int64 id = 1; int64 a = 2; optional int64 b = 3; }"#;
    for (format, expected) in [(Protobuf, "1 a=2"), (Debezium, "1 a=2 v=null")] {
        let reader = Reader::shaped(&with_schema(format, schema), group("id:Int64", "a:Int64 v:Int64"), "v: b * 2");
        assert_eq!(reader.unwrap().value([0, 0, 0, 0, 1, 0, 8, 1, 16, 2]), expected);
    }
}

#[test]
fn a_filter_compares_infinite_times() {
    let mut reader = shaped(Debezium, "v:Int64", "filter: until > '2026-01-01' AND until > $timestamp");
    let mut read = |until| reader.value(event("c", "null", &format!(r#"{{"id":1,"v":2,"until":{until}}}"#)));
    for until in [r#""infinity""#, r#""+292278994-08-16T23:00:00Z""#, "9223372036825200000"] {
        assert_eq!(read(until), "1 v=2", "{until}");
    }
    assert_eq!([read(r#""-infinity""#), read("-9223372036832400000")], [FILTERED; 2]);
}
