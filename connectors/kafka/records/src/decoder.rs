//! Decides what each record of a source does.

use std::collections::HashMap;
use std::sync::Arc;

use stoa_protocol::FeatureGroup;
use stoa_protocol::expression::RecordInput;
use stoa_protocol::extension::Extensions;
use stoa_protocol::field_path::PathRoot;
use stoa_protocol::source::{Deletes, RecordFormat, SourceDefinition};
use stoa_protocol::source_counts::SourceCounts;
use stoa_protocol::source_shape::Shape;

use crate::change::Change;
use crate::change_event::{self, ChangeEvent, Upsert, commit_time};
use crate::filter::FILTERED;
use crate::key::KeyReader;
use crate::parts::{Knowledge, Parts};
use crate::reader::ValueReader;
use crate::shaper::{Array, Shaper};
use crate::tally::Tally;
use crate::tape::{NodeId, Tape};
use crate::{Failure, Record, Registry, Rows, SchemaHistory, SchemaId, debezium, hopsworks};

/// Decodes the records of one source.
#[derive(Debug)]
pub struct Decoder {
    format: RecordFormat,
    hopsworks_group_id: Option<u64>,
    ignores_deletes: bool,
    reads_headers: bool,
    values: ValueReader,
    keys: KeyReader,
    array: Option<Array>,
    shaper: Shaper,
    tally: Tally,
    tape: Tape,
    /// The key of each partition's previous record, if that was a Debezium delete event.
    deleted_keys: HashMap<i32, Vec<u8>>,
}

impl Decoder {
    /// # Errors
    /// If the source's schema is invalid, or its fields or options do not match the group.
    pub fn new(
        source: &SourceDefinition,
        options: &Extensions,
        group: &FeatureGroup,
        registry: Option<Arc<Registry>>,
    ) -> Result<Self, String> {
        let (shape, mut tally) = (Shape::new(source, options, group)?, Tally::default());
        let array = shape.explode.as_ref().map(|path| Array::new(path, &mut tally)).transpose()?;
        let shaper = Shaper::new(source, &shape, group, &mut tally)?;
        let reads_types =
            shape.inputs().any(|(_, input)| matches!(input, RecordInput::Type(_) | RecordInput::FullType(_)));
        Ok(Self {
            format: source.format,
            hopsworks_group_id: source.hopsworks_group_id,
            ignores_deletes: source.deletes == Deletes::Ignore,
            reads_headers: shaper.reads(PathRoot::Headers)
                || shape.inputs().any(|(_, input)| input.steps_in(PathRoot::Headers).is_some()),
            values: ValueReader::new(source, registry.clone())?,
            keys: KeyReader::new(source, registry),
            array,
            shaper,
            tally,
            tape: if reads_types { Tape::with_types() } else { Tape::default() },
            deleted_keys: HashMap::new(),
        })
    }

    /// Whether the source keeps a copy of a table, so that its rows have a [`ChangeEvent`].
    pub fn copies_table(&self) -> bool {
        self.shaper.mapping.copies_table
    }

    /// The commit time of a record that truncates the table. [`Decoder::decode`] finds such a record unusable.
    pub fn truncate_time(&mut self, record: &Record<'_>, now_us: i64) -> Option<i64> {
        self.tape.clear();
        let Ok((Change::Truncate { time_us }, _)) = self.change(record) else { return None };
        commit_time(record, time_us, now_us)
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
        self.format != RecordFormat::Json || self.keys.needs_headers() || self.reads_headers
    }

    /// The counts since the last call. The first call lists the source's paths even without records.
    pub fn take_counts(&mut self) -> SourceCounts {
        self.tally.take()
    }

    /// Passes the record before the first one to decode, because the result for a tombstone depends on it.
    ///
    /// # Errors
    /// If the schema registry is unavailable.
    pub fn prime(&mut self, record: &Record<'_>, now_us: i64) -> Result<(), String> {
        let tally = self.tally.clone();
        let decoded = self.decode(record, now_us, &mut Rows::default());
        self.tally = tally;
        match decoded {
            // Without a registry, waiting does not help, and the record may have been a dead letter.
            Err(Failure::Unavailable(why)) if self.values.has_registry() => Err(why),
            _ => Ok(()),
        }
    }

    /// Decodes a record into `rows`. `now_us` is the cluster's time, and only rejects events in the future.
    ///
    /// After a seek, call [`Decoder::prime`] first.
    ///
    /// # Errors
    /// See [`Failure`]. The record then has no rows.
    pub fn decode(&mut self, record: &Record<'_>, now_us: i64, rows: &mut Rows) -> Result<(), Failure> {
        rows.clear();
        self.fill(record, now_us, rows).inspect_err(|_| rows.clear())?;
        self.tally.note_record(rows);
        Ok(())
    }

    fn fill(&mut self, record: &Record<'_>, now_us: i64, rows: &mut Rows) -> Result<(), Failure> {
        self.tape.clear();
        let deleted_key = if self.deleted_keys.is_empty() { None } else { self.deleted_keys.remove(&record.partition) };
        let (change, value) = self.change(record)?;
        let is_debezium = self.format == RecordFormat::Debezium;
        let (operation, before) = match value {
            _ if !is_debezium => (None, None),
            Some(event) => debezium::operation(&self.tape, event, change),
            None => (Some("d"), None),
        };
        rows.is_snapshot = operation == Some("r");
        let copies_table = self.copies_table();
        let checked = |time_us| if copies_table { commit_time(record, time_us, now_us) } else { time_us };
        let Self { tape, keys, tally, shaper, .. } = self;
        let knowledge = Knowledge::Row;
        let mut parts = Parts {
            record,
            tape,
            keys,
            row: None,
            key_object: None,
            knowledge,
            element: None,
            operation,
            before,
            tally,
        };
        if let Some(event) = value.filter(|_| is_debezium) {
            let array_columns = |parts: &Parts<'_>| shaper.array_columns(self.array.as_ref(), parts);
            debezium::invalidate_substitutes(&mut parts, event, change, array_columns)?;
        }
        let (node, time_us) = match change {
            Change::Skip(reason) => return rows.skip(reason),
            Change::Upsert { row: node, time_us } => {
                parts.row = Some(node);
                let mut upsert = Upsert { shaper, array: self.array.as_ref(), time_us: checked(time_us), now_us };
                return match (is_debezium, copies_table) {
                    (false, _) => upsert.plain(&mut parts, rows),
                    (true, true) => upsert.copied(&mut parts, rows),
                    (true, false) => upsert.counted(&mut parts, rows),
                };
            }
            Change::Truncate { .. } if !self.ignores_deletes => {
                return change_event::truncate(shaper, &mut parts, rows);
            }
            Change::Truncate { .. } => return rows.skip("deletes are ignored"),
            Change::Delete { .. } | Change::Tombstone if self.ignores_deletes => {
                return rows.skip("deletes are ignored");
            }
            Change::Delete { row, time_us } => (row, checked(time_us)),
            // Its timestamp is when the connector wrote it, so it could erase a row that was inserted again before then.
            Change::Tombstone if deleted_key.is_some() && deleted_key.as_deref() == record.key => {
                return rows.skip("the tombstone of a delete event");
            }
            Change::Tombstone => (None, None),
        };
        // The delete events of Hopsworks also fill the columns outside the key with nulls.
        (parts.row, parts.knowledge) =
            (node, if is_debezium || node.is_some() { Knowledge::Key } else { Knowledge::Part });
        rows.push(None, |row| match (shaper.rules_out_delete(&mut parts)?, &self.array) {
            (true, _) => Ok(FILTERED),
            (false, Some(_)) => Err("the rows of an exploded record cannot be deleted; set `deletes: ignore`".into()),
            (false, None) => shaper.delete(&mut parts, time_us, now_us, row),
        })?;
        if let (true, Change::Delete { .. }, Some(key)) = (is_debezium, change, record.key) {
            self.deleted_keys.insert(record.partition, key.to_vec());
        }
        if copies_table {
            let previous_us = change_event::previous_time(&mut shaper.mapping, &mut parts, node, now_us)?;
            change_event::mark(&parts, time_us, ChangeEvent { previous_us, ..ChangeEvent::default() }, rows);
        } else if is_debezium {
            change_event::refuse_delete(rows)?;
        }
        Ok(())
    }

    /// Also returns the record's value.
    fn change(&mut self, record: &Record<'_>) -> Result<(Change, Option<NodeId>), Failure> {
        if self.format == RecordFormat::Hopsworks
            && let Some(reason) = hopsworks::skip_reason(record, self.hopsworks_group_id)?
        {
            return Ok((Change::Skip(reason), None));
        }
        let Some(row) = self.values.read(record, &mut self.tape)? else { return Ok((Change::Tombstone, None)) };
        let change = match self.format {
            RecordFormat::Debezium => debezium::change(&self.tape, row)?,
            RecordFormat::Hopsworks if hopsworks::is_delete(record) => Change::Delete { row: Some(row), time_us: None },
            _ => Change::Upsert { row, time_us: None },
        };
        Ok((change, Some(row)))
    }
}
