//! Shared code for the targets that decode Kafka records.
//!
//! An input is a record's value. After [`SEPARATOR`] it may have a text: a schema, or for JSON an expression.

use stoa_protocol::about::FullName;
use stoa_protocol::extension::Extensions;
use stoa_protocol::source::{RecordFormat, SourceDefinition};
use stoa_protocol::source_shape::{AbsentIsNull, Computed, Explode, SourceFilter};
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, RowBatchBuilder, Value};
use stoa_records::{Action, Decoder, Record, Rows};

pub const SEPARATOR: &[u8] = b"\n--\n";
/// 2026-01-01.
const NOW_MS: i64 = 1_767_225_600_000;
/// The fields of the fixtures, with every kind of conversion.
const FEATURES: &str = "name:String price:Decimal128(2) cost:Float64 weight:Float32 sold:Bool size:String day:Date \
    seen:Timestamp stock:Int32 code:Binary vector:Array<Float32> pair:FixedArray<Float32,2> extra:Json doc:Json";

/// The value and the text of an input.
pub fn split(data: &[u8]) -> (&[u8], Option<&str>) {
    match data.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        Some(at) => (&data[..at], str::from_utf8(&data[at + SEPARATOR.len()..]).ok()),
        None => (data, None),
    }
}

/// A schema that real serializers have written records with.
pub fn fixture_schema(name: &str) -> String {
    fixture("schemas", name)
}

/// One of those records.
pub fn fixture_record(name: &str) -> Vec<u8> {
    let hex = fixture("records", name);
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal")).collect()
}

fn fixture(section: &str, name: &str) -> String {
    let all = include_str!("../../../connectors/kafka/records/tests/fixtures/records.json");
    all.parse::<serde_json::Value>().expect("JSON")[section][name].as_str().expect("a fixture").to_owned()
}

/// The decoders of a plain source, one that explodes, and one for change events. An invalid one ends the list.
pub struct Decoders {
    group: FeatureGroup,
    all: Vec<Decoder>,
}

impl Decoders {
    pub fn new(format: RecordFormat, schema: Option<&str>, expression: &str) -> Self {
        let features = FEATURES.split(' ').filter_map(|feature| feature.split_once(':'));
        let features = Vec::from_iter(features.map(|(name, ty)| (name, FeatureType::parse(ty).expect("a type"))));
        let group = FeatureGroup::simple(1, "items", &[("id", KeyType::Int64)], &features);
        let mut filtered = Extensions::default();
        filtered.set(&SourceFilter::new("price * 3 <> 0 OR seen > day"));
        let mut exploded = filtered.clone();
        exploded.set(&Explode::new("vector"));
        exploded.set(&AbsentIsNull::default());
        let computed = [("id", "$index"), ("vector", "NULL"), ("cost", "vector / price"), ("doc", expression)];
        exploded.set(&Computed::new(computed.map(|(name, text)| (name.to_owned(), text.to_owned())).into()));
        let decoder = |(format, options)| {
            let source = SourceDefinition::new("s", "t", format, FullName::parse("", "p/items@1").expect("a name"));
            Decoder::new(&SourceDefinition { schema: schema.map(str::to_owned), ..source }, &options, &group, None).ok()
        };
        let sources = [(format, Extensions::default()), (format, exploded), (RecordFormat::Debezium, filtered)];
        Self { all: sources.into_iter().map_while(decoder).collect(), group }
    }

    /// Decodes the bytes as a value and as the key of a tombstone. The store must accept every row.
    pub fn check(&mut self, bytes: &[u8]) {
        let mut rows = Rows::default();
        for decoder in &mut self.all {
            for (key, value) in [(None, Some(bytes)), (Some(bytes), None)] {
                let record = Record { key, value, timestamp_ms: Some(NOW_MS), ..Record::default() };
                let decoded = decoder.decode(&record, NOW_MS * 1_000, &mut rows);
                assert_eq!(decoded.is_ok(), rows.iter().next().is_some(), "only a usable record has rows");
                assert!(rows.iter().is_sorted_by_key(|(_, row)| row.element));
                check_rows(&self.group, &rows);
            }
        }
    }
}

fn check_rows(group: &FeatureGroup, rows: &Rows) {
    for (action, row) in rows.iter().filter(|(action, _)| !matches!(action, Action::Skip(_))) {
        let mut batch = RowBatchBuilder::new(group, &row.features);
        match action {
            Action::Delete => batch.delete(&row.key, row.event_time, 1),
            _ => batch.upsert(&row.key, row.event_time, 1, &row.values).expect("the values have their types"),
        }
        batch.finish().expect("it has a row");
        for (at, value) in row.features.iter().zip(&row.values) {
            if let (FeatureType::Json, Value::String(text)) = (group.features[usize::from(*at)].ty, value) {
                serde_json::from_str::<serde::de::IgnoredAny>(text).expect("a Json feature holds JSON");
            }
        }
    }
}
