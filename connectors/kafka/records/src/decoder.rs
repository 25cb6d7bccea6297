//! Decides what each record of a source does.

use std::collections::HashMap;
use std::sync::Arc;

use stoa_protocol::field_path::{FieldPath, PathRoot};
use stoa_protocol::source::{Deletes, RecordFormat, SourceDefinition};
use stoa_protocol::{FeatureGroup, FeatureType};

use crate::change::Change;
use crate::key::KeyReader;
use crate::mapping::Mapping;
use crate::parts::Parts;
use crate::reader::ValueReader;
use crate::tape::{Datum, Tape};
use crate::{Action, Failure, Record, Registry, Row, SchemaHistory, SchemaId, debezium, hopsworks, render};

/// Decodes the records of one source.
#[derive(Debug)]
pub struct Decoder {
    format: RecordFormat,
    hopsworks_group_id: Option<u64>,
    ignores_deletes: bool,
    /// The field that marks a delete, and its value in a delete.
    marker: Option<(FieldPath, String)>,
    values: ValueReader,
    keys: KeyReader,
    mapping: Mapping,
    tape: Tape,
    /// The key of each partition's previous record, if that was a Debezium delete event.
    deleted_keys: HashMap<i32, Vec<u8>>,
}

impl Decoder {
    /// # Errors
    /// If the source's schema is invalid, or its fields do not match the group.
    pub fn new(
        source: &SourceDefinition,
        group: &FeatureGroup,
        registry: Option<Arc<Registry>>,
    ) -> Result<Self, String> {
        let marker = match &source.deletes {
            Deletes::When(marker) => {
                Some((FieldPath::parse(&marker.field).map_err(|error| error.to_string())?, marker.equals.clone()))
            }
            Deletes::Tombstones | Deletes::Ignore => None,
        };
        Ok(Self {
            format: source.format,
            hopsworks_group_id: source.hopsworks_group_id,
            ignores_deletes: source.deletes == Deletes::Ignore,
            marker,
            values: ValueReader::new(source, registry.clone())?,
            keys: KeyReader::new(source, registry),
            mapping: Mapping::new(source, group)?,
            tape: Tape::default(),
            deleted_keys: HashMap::new(),
        })
    }

    /// Lets the decoder notice a schema ID that changed before it started.
    pub fn with_history(mut self, history: impl SchemaHistory + 'static) -> Self {
        self.values.own_ids.history = Some(Box::new(history));
        self
    }

    /// The one ID that the source's `schema` stands for, once a record has needed it.
    pub fn established_schema_id(&self) -> Option<SchemaId> {
        self.values.own_ids.established
    }

    /// The schema ID of a record's value, if there is no registry and the value fits the source's `schema`.
    pub fn assumed_schema_id(&mut self, record: &Record<'_>) -> Option<SchemaId> {
        self.tape.clear();
        self.values.assumed_id(record, &mut self.tape)
    }

    /// Whether [`Decoder::decode`] looks at headers.
    pub fn needs_headers(&self) -> bool {
        // Other formats may have their schema ID in a header.
        self.format != RecordFormat::Json
            || self.keys.needs_headers()
            || self.mapping.reads(PathRoot::Headers)
            || self.marker.as_ref().is_some_and(|(path, _)| path.root == PathRoot::Headers)
    }

    /// Passes the record before the first one to decode, because the result for a tombstone depends on it.
    ///
    /// # Errors
    /// If the schema registry is unavailable.
    pub fn prime(&mut self, record: &Record<'_>, now_us: i64) -> Result<(), String> {
        match self.decode(record, now_us, &mut Row::default()) {
            // Without a registry, waiting does not help, and the record may have been a dead letter.
            Err(Failure::Unavailable(why)) if self.values.has_registry() => Err(why),
            _ => Ok(()),
        }
    }

    /// Decodes a record into `row`. `now_us` is the cluster's time, and only rejects events in the future.
    ///
    /// After a seek, call [`Decoder::prime`] first. `row` is meaningful only for an upsert or a delete.
    ///
    /// # Errors
    /// See [`Failure`].
    pub fn decode(&mut self, record: &Record<'_>, now_us: i64, row: &mut Row) -> Result<Action, Failure> {
        self.tape.clear();
        let deleted_key = if self.deleted_keys.is_empty() { None } else { self.deleted_keys.remove(&record.partition) };
        let change = self.change(record)?;
        let mut parts = Parts { record, tape: &mut self.tape, keys: &mut self.keys, row: None, key_object: None };
        match change {
            Change::Skip(reason) => Ok(Action::Skip(reason)),
            Change::Upsert { row: node, time_us } => {
                parts.row = Some(node);
                match &self.marker {
                    Some((path, equals)) if is_marked(&mut parts, path, equals)? => {
                        self.mapping.delete_marked(&mut parts, time_us, now_us, row)
                    }
                    _ => self.mapping.upsert(&mut parts, time_us, now_us, row),
                }
            }
            Change::Delete { .. } | Change::Tombstone if self.ignores_deletes => {
                Ok(Action::Skip("deletes are ignored"))
            }
            Change::Delete { row: node, time_us } => {
                parts.row = node;
                let action = self.mapping.delete(&mut parts, time_us, now_us, row)?;
                if let (RecordFormat::Debezium, Some(key)) = (self.format, record.key) {
                    self.deleted_keys.insert(record.partition, key.to_vec());
                }
                Ok(action)
            }
            // Its timestamp is when the connector wrote it, so it could erase a row that was inserted again before then.
            Change::Tombstone if deleted_key.is_some() && deleted_key.as_deref() == record.key => {
                Ok(Action::Skip("the tombstone of a delete event"))
            }
            Change::Tombstone => self.mapping.delete(&mut parts, None, now_us, row),
        }
    }

    fn change(&mut self, record: &Record<'_>) -> Result<Change, Failure> {
        if self.format == RecordFormat::Hopsworks
            && let Some(reason) = hopsworks::skip_reason(record, self.hopsworks_group_id)?
        {
            return Ok(Change::Skip(reason));
        }
        let Some(row) = self.values.read(record, &mut self.tape)? else { return Ok(Change::Tombstone) };
        Ok(match self.format {
            RecordFormat::Debezium => debezium::change(&self.tape, row)?,
            RecordFormat::Hopsworks if hopsworks::is_delete(record) => Change::Delete { row: Some(row), time_us: None },
            _ => Change::Upsert { row, time_us: None },
        })
    }
}

fn is_marked(parts: &mut Parts<'_>, path: &FieldPath, equals: &str) -> Result<bool, Failure> {
    let Some(node) = parts.follow(path, FeatureType::String)? else { return Ok(false) };
    Ok(match parts.tape.datum(node) {
        Datum::Null => equals == "null",
        Datum::Bool(value) => equals.eq_ignore_ascii_case(if value { "true" } else { "false" }),
        Datum::Enum { number, .. } if equals.parse() == Ok(number) => true,
        _ => render::scalar(parts.tape, node).is_ok_and(|text| text == equals),
    })
}
