//! Reads keys and values that name their schema in a registry.

use std::sync::Arc;

use crate::frame::{Frame, SchemaId};
use crate::schema::Schema;
use crate::tape::{NodeId, Tape};
use crate::{Failure, Registry, json};

/// Remembers the last schema, so that most records do not take the registry's lock.
#[derive(Debug)]
pub struct FramedReader {
    registry: Option<Arc<Registry>>,
    last: Option<(SchemaId, Arc<Schema>)>,
}

impl FramedReader {
    pub fn new(registry: Option<Arc<Registry>>) -> Self {
        Self { registry, last: None }
    }

    pub fn registry(&self) -> Option<&Registry> {
        self.registry.as_deref()
    }

    pub fn read(&mut self, frame: &Frame<'_>, tape: &mut Tape) -> Result<NodeId, Failure> {
        let Some(registry) = &self.registry else {
            // JSON needs no schema. A bare number is not accepted, since binary data can look like one.
            let is_json = matches!(frame.payload.trim_ascii(), [b'{', .., b'}'] | [b'"', .., b'"']);
            return is_json.then(|| json::read(frame.payload, tape).ok()).flatten().ok_or_else(|| {
                let why =
                    "the record names its schema in a schema registry; start the worker with --schema-registry URL";
                Failure::Unavailable(why.to_owned())
            });
        };
        let last = match self.last.take().filter(|(id, _)| *id == frame.id) {
            Some(last) => last,
            None => (frame.id, registry.schema(frame.id)?),
        };
        let (id, schema) = self.last.insert(last);
        Ok(schema.read(frame, tape).map_err(|why| format!("the bytes do not match schema {id}: {why}"))?)
    }
}
