//! Chooses how to read a record's value.

use std::sync::Arc;

use stoa_protocol::source::{RecordFormat, SourceDefinition};

use crate::frame::Frame;
use crate::tape::{BYTES_MAX, Datum, NodeId, Tape};
use crate::{Failure, Record, Registry, connect, json};

#[derive(Debug)]
pub struct ValueReader;

impl ValueReader {
    pub fn new(source: &SourceDefinition, _: Option<Arc<Registry>>) -> Result<Self, String> {
        match source.format {
            RecordFormat::Json | RecordFormat::Debezium => Ok(Self),
            _ => Err("only JSON is supported".into()),
        }
    }

    pub fn read(&mut self, record: &Record<'_>, tape: &mut Tape) -> Result<Option<NodeId>, Failure> {
        let Some(bytes) = record.value else { return Ok(None) };
        check_size(bytes)?;
        let frame = Frame::in_prefix(bytes).filter(|_| !json::starts_object(bytes));
        let (root, is_wrapped) = read_json(frame.map_or(bytes, |frame| frame.payload), tape)?;
        Ok((!is_wrapped || tape.datum(root) != Datum::Null).then_some(root))
    }
}

#[derive(Debug)]
pub struct FramedReader(Option<Arc<Registry>>);

impl FramedReader {
    pub fn new(registry: Option<Arc<Registry>>) -> Self {
        Self(registry)
    }

    pub fn registry(&self) -> Option<&Registry> {
        self.0.as_deref()
    }

    pub fn read(&mut self, frame: &Frame<'_>, tape: &mut Tape) -> Result<NodeId, Failure> {
        Ok(read_json(frame.payload, tape)?.0)
    }
}

pub fn check_size(bytes: &[u8]) -> Result<(), &'static str> {
    if bytes.len() > BYTES_MAX { Err("it is larger than 16 MiB") } else { Ok(()) }
}

pub fn read_json(bytes: &[u8], tape: &mut Tape) -> Result<(NodeId, bool), String> {
    let root = json::read(bytes, tape).map_err(|why| format!("invalid JSON: {why}"))?;
    Ok(connect::unwrap(tape, root).map_or((root, false), |payload| (payload, true)))
}
