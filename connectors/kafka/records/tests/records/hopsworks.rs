//! The messages of the Hopsworks client.

use stoa_protocol::FeatureGroup;
use stoa_protocol::source::RecordFormat::Hopsworks;
use stoa_protocol::source::SourceDefinition;
use stoa_records::{Decoder, Record};

use crate::support::*;

const OLD: &str = r#"1 vector=[0.5, 2] place={"city":"Oslo"} photo=dead @2025-03-02T00:00:00Z"#;

pub fn prices() -> FeatureGroup {
    timed(group("id:Int64", "vector:Array<Float32> place:Json photo:Binary appended:Float64"), "ts")
}

fn read(schema: &str, name: &str, header: (&str, &str)) -> String {
    let source = SourceDefinition { hopsworks_group_id: Some(13), ..with_fixture_schema(Hopsworks, schema) };
    let headers = [("featureGroupId", Some(&b"13"[..])), (header.0, Some(header.1.as_bytes()))];
    Reader::new(&source, prices()).read(&Record { headers: &headers, ..record(Some(b"1"), Some(&fixture(name))) })
}

#[test]
fn complex_features_are_nested_avro() {
    assert_eq!(read("hopsworks_old", "hopsworks_old", ("storage", "online")), OLD);
    let nulls = "1 vector=null place=null photo=null @2025-03-02T00:00:00Z";
    assert_eq!(read("hopsworks_old", "hopsworks_nulls", ("storage", "1")), nulls);
}

#[test]
fn headers_skip_and_delete() {
    for header in [("featureGroupId", "14"), ("storage", "offline"), ("storage", "0")] {
        assert_has(&read("hopsworks_old", "hopsworks_old", header), "skip", "");
    }
    for name in ["hopsworks_delete", "hopsworks_old"] {
        assert_eq!(read("hopsworks_old", name, ("operation", "delete")), "delete 1");
    }
}

#[test]
fn features_may_be_appended_if_the_group_id_is_known() {
    assert_eq!(read("hopsworks_old", "hopsworks_new", ("subjectId", "6")), OLD);
    assert_eq!(read("hopsworks_new", "hopsworks_old", ("subjectId", "5")), OLD);
    assert_has(&read("hopsworks_new", "hopsworks_new", ("subjectId", "6")), "1 ", "appended=2.5");
    let mut reader = Reader::new(&with_fixture_schema(Hopsworks, "hopsworks_old"), prices());
    assert_unusable(&reader.value(fixture("hopsworks_new")), "hopsworks_group_id");
}

#[test]
fn the_schema_is_required() {
    assert!(
        Decoder::new(&source(Hopsworks), &Default::default(), &prices(), None).unwrap_err().contains("avro_schema")
    );
}
