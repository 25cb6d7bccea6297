//! Chooses how to read a record's value, from the source's options and the value's first bytes.

use std::sync::Arc;

use prost_reflect::MessageDescriptor;
use stoa_protocol::source::{RecordFormat, SourceDefinition};

use crate::avro::{AvroSchema, CONTAINER_MAGIC, ContainerReader, Evolution};
use crate::frame::{Frame, SchemaId, VALUE_HEADER};
use crate::framed::FramedReader;
use crate::own_ids::OwnIds;
use crate::protobuf::{self, ProtoSchema};
use crate::schema::split_indexes;
use crate::tape::{Datum, NodeId, Tape, check_size};
use crate::{Failure, Record, Registry, connect, json};

/// Where a value may also be a bare Avro datum, larger IDs are not taken for registry IDs.
const LIKELY_ID_END: u32 = 1 << 24;

/// Reads the values of one source.
#[derive(Debug)]
pub struct ValueReader {
    format: RecordFormat,
    /// The source's `schema`.
    own: Option<OwnSchema>,
    pub own_ids: OwnIds,
    /// The registry ID of the last value, if `own` was used in place of that schema.
    assumed_id: Option<SchemaId>,
    framed: FramedReader,
    containers: ContainerReader,
    /// Whether the topic is known to work without a registry.
    is_self_contained: bool,
}

#[derive(Debug)]
enum OwnSchema {
    Avro {
        schema: AvroSchema,
        single_object_header: Vec<u8>,
    },
    Hopsworks {
        schema: AvroSchema,
        evolution: Evolution,
    },
    /// `is_chosen` if the source has a `message`, which then overrides a record's message indexes.
    Protobuf {
        schema: ProtoSchema,
        message: MessageDescriptor,
        is_chosen: bool,
    },
}

impl ValueReader {
    pub fn new(source: &SourceDefinition, registry: Option<Arc<Registry>>) -> Result<Self, String> {
        let own = match (source.format, &source.schema) {
            (RecordFormat::Hopsworks, None) => {
                return Err(
                    "format hopsworks requires `schema`, because the messages do not contain the order and types \
                            of their fields; use the feature group's `avro_schema` from the Hopsworks client"
                        .to_owned(),
                );
            }
            (RecordFormat::Json, _) | (_, None) => None,
            (_, Some(text)) => Some(OwnSchema::new(source, text).map_err(|why| format!("invalid `schema`: {why}"))?),
        };
        Ok(Self {
            format: source.format,
            is_self_contained: own.is_some(),
            own,
            own_ids: OwnIds::new(source.schema.as_deref().unwrap_or_default())?,
            assumed_id: None,
            framed: FramedReader::new(registry, format!("{}-value", source.topic)),
            containers: ContainerReader::default(),
        })
    }

    pub fn has_registry(&self) -> bool {
        self.framed.registry().is_some()
    }

    /// Reads the value onto the tape. `None` for a tombstone.
    pub fn read(&mut self, record: &Record<'_>, tape: &mut Tape) -> Result<Option<NodeId>, Failure> {
        let Some(bytes) = record.value else { return Ok(None) };
        let read = self.read_bytes(record, bytes, tape);
        if self.has_registry() {
            return read;
        }
        self.is_self_contained |= read.is_ok();
        match read {
            // Garbage that starts with a zero byte must not stall a source that needs no registry.
            Err(Failure::Unavailable(why)) if self.is_self_contained => {
                Err(format!("the value is invalid, or {why}").into())
            }
            Ok(root) => self.assumed_id.map_or(Ok(()), |id| self.own_ids.check(id)).map(|()| root),
            read => read,
        }
    }

    pub fn assumed_id(&mut self, record: &Record<'_>, tape: &mut Tape) -> Option<SchemaId> {
        self.read_bytes(record, record.value?, tape).ok().and(self.assumed_id)
    }

    fn read_bytes(&mut self, record: &Record<'_>, bytes: &[u8], tape: &mut Tape) -> Result<Option<NodeId>, Failure> {
        self.assumed_id = None;
        check_size(bytes).map_err(|why| format!("the record's value: {why}"))?;
        match (self.format, &self.own) {
            (RecordFormat::Json, _) => Ok(read_json(bytes, tape)?),
            (RecordFormat::Hopsworks, Some(own)) => Ok(Some(own.read(bytes, tape)?)),
            _ => match (Frame::in_header(record, VALUE_HEADER, bytes)?, Frame::in_prefix(bytes)) {
                (Some(frame), _) => self.read_framed(&frame, tape).map(Some),
                _ if self.format == RecordFormat::Debezium && json::starts_object(bytes) => Ok(read_json(bytes, tape)?),
                (_, Some(frame)) => self.read_prefixed(bytes, &frame, tape).map(Some),
                (_, None) => Ok(Some(self.read_bare(bytes, tape)?)),
            },
        }
    }

    /// A bare Avro datum can start like a frame, for example with a null, a zero and a short string.
    fn read_prefixed(&mut self, bytes: &[u8], frame: &Frame<'_>, tape: &mut Tape) -> Result<NodeId, Failure> {
        let Some(own @ OwnSchema::Avro { .. }) = &self.own else { return self.read_framed(frame, tape) };
        let bare = own.read(bytes, tape);
        if !matches!(frame.id, SchemaId::Number(..LIKELY_ID_END)) {
            return Ok(bare?);
        }
        match (bare, self.read_framed(frame, tape)) {
            (Ok(_), Ok(_)) => Err("the value is valid both as a bare Avro datum and with a schema registry header; \
                                   if the topic uses a registry, remove the source's `schema`"
                .into()),
            (Ok(_), Err(outage @ Failure::Unavailable(_))) if self.framed.registry().is_some() => Err(outage),
            (Ok(root), Err(_)) | (Err(_), Ok(root)) => Ok(root),
            (Err(bare), Err(Failure::Unusable(framed))) => Err(format!("{bare}; {framed}").into()),
            (Err(_), Err(unavailable)) => Err(unavailable),
        }
    }

    fn read_framed(&mut self, frame: &Frame<'_>, tape: &mut Tape) -> Result<NodeId, Failure> {
        if let (None, Some(own)) = (self.framed.registry(), &self.own)
            && let Ok(root) = own.read_framed(frame, tape)
        {
            self.assumed_id = Some(frame.id);
            return Ok(root);
        }
        self.framed.read(frame, tape)
    }

    fn read_bare(&mut self, bytes: &[u8], tape: &mut Tape) -> Result<NodeId, String> {
        if self.format != RecordFormat::Protobuf && bytes.starts_with(CONTAINER_MAGIC) {
            return self.containers.read(bytes, tape).map_err(|why| format!("invalid Avro container file: {why}"));
        }
        let read = match &self.own {
            Some(own) => own.read(bytes, tape),
            None if self.format == RecordFormat::Debezium => {
                Err("the value is not a JSON object and has no schema registry header".to_owned())
            }
            None => Err("the value has no schema registry header, and the source has no `schema`".to_owned()),
        };
        read.map_err(
            |why| if bytes.starts_with(b"{") { format!("{why}. It looks like JSON; check `format`") } else { why },
        )
    }
}

impl OwnSchema {
    fn new(source: &SourceDefinition, text: &str) -> Result<Self, String> {
        let is_json = text.trim_start().starts_with(['{', '[', '"']);
        if source.format == RecordFormat::Protobuf || (source.format == RecordFormat::Debezium && !is_json) {
            let schema = ProtoSchema::compile(text, &[])?;
            let message = schema.message(source.message.as_deref())?;
            return Ok(Self::Protobuf { schema, message, is_chosen: source.message.is_some() });
        }
        let schema = AvroSchema::parse(text, &[])?;
        if source.format != RecordFormat::Hopsworks {
            return Ok(Self::Avro { single_object_header: schema.single_object_header(), schema });
        }
        // Hopsworks only appends features. Without the group's ID, another length may mean another group's message.
        let evolution = if source.hopsworks_group_id.is_some() { Evolution::Appended } else { Evolution::Fixed };
        Ok(Self::Hopsworks { schema: schema.with_nested_complex_fields()?, evolution })
    }

    fn read(&self, bytes: &[u8], tape: &mut Tape) -> Result<NodeId, String> {
        let (read, hint) = match self {
            Self::Avro { schema, single_object_header } => {
                let datum = bytes.strip_prefix(single_object_header.as_slice()).unwrap_or(bytes);
                let is_other = datum.len() == bytes.len() && bytes.starts_with(&single_object_header[..2]);
                let hint = if is_other { ". It has the single-object header of another schema" } else { "" };
                (schema.read(datum, Evolution::Fixed, tape), hint)
            }
            Self::Hopsworks { schema, evolution } => {
                let hint = ". Set `hopsworks_group_id` if the topic has other groups, or if features were appended";
                (schema.read(bytes, *evolution, tape), if *evolution == Evolution::Fixed { hint } else { "" })
            }
            Self::Protobuf { message, .. } => (protobuf::read(message.clone(), bytes, tape), ""),
        };
        read.map_err(|why| format!("the value does not match the source's `schema`: {why}{hint}"))
    }

    fn read_framed(&self, frame: &Frame<'_>, tape: &mut Tape) -> Result<NodeId, String> {
        let Self::Protobuf { schema, message, is_chosen } = self else { return self.read(frame.payload, tape) };
        let (indexes, payload) = split_indexes(frame)?;
        protobuf::read(if *is_chosen { message.clone() } else { schema.message_at(&indexes)? }, payload, tape)
    }
}

/// JSON needs no schema, so a registry's prefix is skipped. Kafka Connect wraps a tombstone as a null payload.
fn read_json(bytes: &[u8], tape: &mut Tape) -> Result<Option<NodeId>, String> {
    let frame = Frame::in_prefix(bytes).filter(|_| !json::starts_object(bytes));
    let root = json::read(frame.map_or(bytes, |frame| frame.payload), tape).map_err(|why| match frame {
        Some(_) => format!("invalid JSON: {why}. It may be Avro or Protobuf with a registry header; check `format`"),
        None => format!("invalid JSON: {why}"),
    })?;
    Ok(match connect::unwrap(tape, root) {
        Some(payload) => (tape.datum(payload) != Datum::Null).then_some(payload),
        None => Some(root),
    })
}
