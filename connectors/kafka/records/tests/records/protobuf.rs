//! Protobuf with and without a registry.

use stoa_protocol::FeatureGroup;
use stoa_protocol::source::RecordFormat::Protobuf;
use stoa_protocol::source::SourceDefinition;
use stoa_records::Decoder;

use crate::mock::Mock;
use crate::support::*;

const ITEM: &str = "1 price=2.5 name= size=L seen=2025-03-02T10:15:30.123456Z stock=0 doc={\"a\":\"x\",\"b\":[1.0,null]} \
                    counts={\"y\":2,\"z\":-1} vector=[0.5, 2] firm=18446744073709551615 day=2025-03-02";

pub fn items() -> FeatureGroup {
    let features = "price:Float64 name:String size:String seen:Timestamp stock:Int32 doc:Json counts:Json \
                    vector:Array<Float32> person:String firm:Decimal128(0) day:Date";
    group("id:Int64", features)
}

#[test]
fn fields_without_presence_have_their_default() {
    let mut reader = Mock::start().reader(&source(Protobuf), items());
    assert_eq!(reader.value(fixture("proto")), ITEM);
    assert_eq!(reader.value(fixture("proto_defaults")), "2 price=0 size=S counts={} vector=[]");
}

#[test]
fn message_indexes_are_zigzag_integers() {
    let (mut reader, nested) = (Mock::start().reader(&source(Protobuf), items()), fixture("proto_nested"));
    assert_eq!(nested[5..8], [4, 2, 4]);
    assert_eq!(reader.value(&nested), "3 price=1.5");
    assert_unusable(&reader.value([&nested[..5], &[2, 20]].concat()), "no message at the indexes [10]");
    assert_unusable(&reader.value([&nested[..5], &[1]].concat()), "invalid message indexes");
}

#[test]
fn imports_are_fetched() {
    let mut reader = Mock::start().reader(&mapped(Protobuf, &[("a", "total.amount")]), group("id:Int64", "a:Float64"));
    assert_eq!(reader.value(fixture("proto_reference")), "9 a=2.5");
}

#[test]
fn the_sources_schema_reads_bare_and_framed_messages() {
    let source = with_fixture_schema(Protobuf, "proto");
    let mut reader = Reader::new(&source, items());
    assert_eq!(reader.value(fixture("proto_bare")), ITEM);
    assert_eq!(reader.value(fixture("proto_nested")), "3 price=1.5");
    assert_unusable(&reader.value("xy"), "none of its fields");
    assert_eq!(Reader::new(&source, group("id:Int64", "size:Int8")).value(fixture("proto")), "1 size=1");
    let inner = SourceDefinition { message: Some("Outer.Inner".into()), ..source };
    assert_eq!(Reader::new(&inner, items()).value(fixture("proto_nested_bare")), "3 price=1.5");
}

#[test]
fn custom_options_and_confluents_types_need_no_other_files() {
    let schema = r#"syntax = "proto3";
        import "confluent/meta.proto"; import "confluent/type/decimal.proto"; import "buf/validate/validate.proto";
        option (confluent.file_meta).doc = "{{{";
        message Value {
          int32 id = 1 [(buf.validate.field).int32.gt = 0];
          confluent.type.Decimal price = 2 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
          repeated TagsEntry tags = 3;
          message TagsEntry { option map_entry = true; string key = 1; string value = 2; }
        }"#;
    let mut reader = Reader::new(&with_schema(Protobuf, schema), group("id:Int64", "price:Decimal128(2) tags:Json"));
    assert_eq!(reader.value(b"\x08\x01\x12\x06\x0a\x02\x07\xcf\x18\x02"), "1 price=19.99 tags={}");
}

#[test]
fn invalid_schemas_are_refused() {
    let deep = "message A { /* } */".repeat(5_000);
    for (schema, reason) in
        [("message A {\n int32 a = }", "line:2"), ("message A { optional B b = 1; }", "'B'"), (&deep, "nesting")]
    {
        let error = Decoder::new(&with_schema(Protobuf, schema), &Default::default(), &items(), None).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn the_deepest_message_fits_the_stack() {
    let schema = r#"syntax = "proto3"; message A { A a = 1; int32 id = 2; }"#;
    let mut reader = Reader::new(&with_schema(Protobuf, schema), group("id:Int64", "a:Json"));
    let wrap = |inner: Vec<u8>, _| [vec![0x0a, inner.len() as u8 | 0x80, (inner.len() >> 7) as u8], inner].concat();
    assert!(reader.value((0..99).fold(Vec::new(), wrap)).starts_with(r#"0 a={"a":{"#));
    assert_unusable(&reader.value((0..5_000).fold(Vec::new(), wrap)), "recursion limit");
}

#[test]
fn the_types_that_confluent_does_not_register_are_built_in() {
    for (file, name, field, expected) in [
        ("google/type/calendar_period", "CalendarPeriod", &b"\x10\x02"[..], "WEEK"),
        ("google/type/color", "Color", b"\x12\x05\x15\0\0\0\x3f", r#""green":0.5"#),
        ("google/type/datetime", "DateTime", b"\x12\x02\x20\x07", r#""hours":7"#),
        ("google/type/dayofweek", "DayOfWeek", b"\x10\x07", "SUNDAY"),
        ("google/type/expr", "Expr", b"\x12\x03\x12\x01x", r#""title":"x""#),
        ("google/type/interval", "Interval", b"\x12\x02\x12\0", r#""end_time":"1970"#),
        ("google/type/month", "Month", b"\x10\x0c", "DECEMBER"),
        ("google/type/phone_number", "PhoneNumber", b"\x12\x03\x0a\x011", r#""e164_number":"1""#),
        ("google/type/postal_address", "PostalAddress", b"\x12\x04\x12\x02SE", r#""region_code":"SE""#),
        ("google/type/quaternion", "Quaternion", b"\x12\0", r#""w":0"#),
        ("confluent/type/variant", "Variant", b"\x12\x03\x12\x01x", r#""value":"eA==""#),
    ] {
        let package = file.split('/').next().unwrap();
        let schema = format!(
            r#"syntax = "proto3"; import "{file}.proto"; message A {{ int32 id = 1; {package}.type.{name} a = 2; }}"#
        );
        let mut reader = Reader::new(&with_schema(Protobuf, &schema), group("id:Int64", "a:Json"));
        assert_has(&reader.value(field), "0 a=", expected);
    }
}

#[test]
fn a_second_schema_id_must_be_declared() {
    let schema = r#"syntax = "proto3"; message A { int32 id = 1; int32 a = 2; }"#;
    let read = |schema: &str| {
        let mut reader = Reader::new(&with_schema(Protobuf, schema), group("id:Int64", "a:Int32"));
        [1, 2].map(|id| reader.value([0, 0, 0, 0, id, 0, 0x10, 7]))
    };
    assert_has(&read(schema)[1], "schema changed", "ID 2: earlier records have ID 1");
    assert_eq!(read(&format!("// \"stoa.schema.ids\": [1, 2]\n{schema}")), ["0 a=7"; 2]);
}
