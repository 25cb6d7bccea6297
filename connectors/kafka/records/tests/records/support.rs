//! A decoder whose results read as text.

use std::sync::{Arc, LazyLock};

use serde_json::Value as Json;
use stoa_protocol::about::FullName;
use stoa_protocol::extension::Extensions;
use stoa_protocol::key::decode_key;
use stoa_protocol::source::{RecordFormat, SourceDefinition};
use stoa_protocol::source_shape::{AbsentIsNull, Computed, Explode, SourceFilter};
use stoa_protocol::{FeatureGroup, FeatureType, KeyType, RowBatchBuilder, Value, text};
use stoa_records::{Action, Decoder, Failure, Record, Registry, Row, Rows};

/// 2026-01-01T00:00:00Z.
pub const NOW_US: i64 = 1_767_225_600_000_000;
/// The timestamp of every record, 2025-12-31T00:00:00Z.
pub const TIMESTAMP_MS: i64 = 1_767_139_200_000;

/// The output of the scripts in `tests/fixtures`.
pub static FIXTURES: LazyLock<[Json; 2]> = LazyLock::new(|| {
    [include_str!("../fixtures/records.json"), include_str!("../fixtures/hopsworks.json")]
        .map(|text| serde_json::from_str(text).unwrap())
});

fn fixture_text(section: &str, name: &str) -> &'static str {
    FIXTURES.iter().find_map(|file| file[section][name].as_str()).unwrap()
}

pub fn fixture(name: &str) -> Vec<u8> {
    let hex = fixture_text("records", name);
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

pub fn with_fixture_schema(format: RecordFormat, name: &str) -> SourceDefinition {
    with_schema(format, fixture_text("schemas", name))
}

pub fn with_schema(format: RecordFormat, schema: &str) -> SourceDefinition {
    SourceDefinition { schema: Some(schema.to_owned()), ..source(format) }
}

/// A group from lists such as `id:Int64 name:String`.
pub fn group(keys: &str, features: &str) -> FeatureGroup {
    let pairs = |list| str::split_whitespace(list).map(|pair| pair.split_once(':').unwrap());
    let keys: Vec<_> = pairs(keys).map(|(name, ty)| (name, KeyType::parse(ty).unwrap())).collect();
    let features: Vec<_> = pairs(features).map(|(name, ty)| (name, FeatureType::parse(ty).unwrap())).collect();
    FeatureGroup::simple(1, "prices", &keys, &features)
}

pub fn timed(group: FeatureGroup, column: &str) -> FeatureGroup {
    FeatureGroup { event_time: Some(column.to_owned()), ..group }
}

pub fn source(format: RecordFormat) -> SourceDefinition {
    SourceDefinition::new(
        "prices",
        "prices",
        format,
        FullName { project: "test".into(), name: "prices".into(), version: 1 },
    )
}

pub fn mapped(format: RecordFormat, fields: &[(&str, &str)]) -> SourceDefinition {
    let fields = fields.iter().map(|(name, path)| ((*name).to_owned(), (*path).to_owned())).collect();
    SourceDefinition { fields, ..source(format) }
}

pub fn record<'a>(key: Option<&'a [u8]>, value: Option<&'a [u8]>) -> Record<'a> {
    Record { key, value, timestamp_ms: Some(TIMESTAMP_MS), ..Record::default() }
}

#[track_caller]
pub fn assert_has(result: &str, kind: &str, part: &str) {
    assert!(result.starts_with(kind) && result.contains(part), "expected {kind} with {part:?}, got: {result}");
}

#[track_caller]
pub fn assert_unusable(result: &str, part: &str) {
    assert_has(result, "unusable", part);
}

pub struct Reader {
    pub decoder: Decoder,
    group: FeatureGroup,
    rows: Rows,
}

impl Reader {
    pub fn new(source: &SourceDefinition, group: FeatureGroup) -> Self {
        Self::with_registry(source, group, None)
    }

    pub fn with_registry(source: &SourceDefinition, group: FeatureGroup, registry: Option<Arc<Registry>>) -> Self {
        Self {
            decoder: Decoder::new(source, &Extensions::default(), &group, registry).unwrap(),
            group,
            rows: Rows::default(),
        }
    }

    /// Options are separated by semicolons: `filter: …`, `explode: …`, `absent: null`, or a computed `COLUMN: …`.
    pub fn shaped(source: &SourceDefinition, group: FeatureGroup, text: &str) -> Result<Self, String> {
        let (mut options, mut computed) = (Extensions::default(), Vec::new());
        for option in text.split("; ") {
            match option.split_once(": ").unwrap() {
                ("filter", condition) => options.set(&SourceFilter::new(condition)),
                ("explode", path) => options.set(&Explode::new(path)),
                ("absent", _) => options.set(&AbsentIsNull::default()),
                (column, expression) => {
                    computed.push((column.to_owned(), expression.to_owned()));
                    options.set(&Computed::new(computed.clone()));
                }
            }
        }
        Ok(Self { decoder: Decoder::new(source, &options, &group, None)?, group, rows: Rows::default() })
    }

    pub fn value(&mut self, value: impl AsRef<[u8]>) -> String {
        self.read(&record(None, Some(value.as_ref())))
    }

    pub fn keyed(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> String {
        self.read(&record(Some(key.as_ref()), Some(value.as_ref())))
    }

    pub fn tombstone(&mut self, key: impl AsRef<[u8]>) -> String {
        self.read(&record(Some(key.as_ref()), None))
    }

    /// `KEY name=value… @TIME`, without the time if it is the record's timestamp. Checks that the store takes the row.
    pub fn read(&mut self, record: &Record<'_>) -> String {
        match self.decoder.decode(record, NOW_US, &mut self.rows) {
            Err(Failure::Unusable(why)) => format!("unusable: {why}"),
            Err(Failure::Unavailable(why)) => format!("unavailable: {why}"),
            Err(Failure::SchemaChanged(why)) => format!("schema changed: {why}"),
            Ok(()) => Vec::from_iter(self.rows.iter().map(|(action, row)| self.describe(action, row))).join("; "),
        }
    }

    fn describe(&self, action: Action, row: &Row) -> String {
        if let Action::Skip(why) = action {
            return format!("skip: {why}");
        }
        self.check(action, row);
        let group = &self.group;
        let mut words = Vec::from_iter((action == Action::Delete).then(|| "delete".to_owned()));
        words.extend(decode_key(&group.entity.key_types(), &row.key).unwrap().iter().map(ToString::to_string));
        for (position, value) in row.features.iter().zip(&row.values) {
            let feature = &group.features[usize::from(*position)];
            let value = match value {
                Value::Null => "null".to_owned(),
                Value::String(text) => text.clone(),
                value => text::value(feature.ty, value),
            };
            words.push(format!("{}={value}", feature.name));
        }
        words.extend((row.event_time != TIMESTAMP_MS * 1_000).then(|| format!("@{}", text::timestamp(row.event_time))));
        words.join(" ")
    }

    fn check(&self, action: Action, row: &Row) {
        assert!(row.event_time < NOW_US + 300_000_000);
        assert!(row.features.is_sorted() && row.features.is_empty() == (action == Action::Delete));
        let mut batch = RowBatchBuilder::new(&self.group, &row.features);
        match action {
            Action::Delete => batch.delete(&row.key, row.event_time, 1),
            _ => batch.upsert(&row.key, row.event_time, 1, &row.values).unwrap(),
        }
        batch.finish().unwrap();
        for (position, value) in row.features.iter().zip(&row.values) {
            if let (FeatureType::Json, Value::String(text)) = (self.group.features[usize::from(*position)].ty, value) {
                serde_json::from_str::<serde::de::IgnoredAny>(text).unwrap();
            }
        }
    }
}
