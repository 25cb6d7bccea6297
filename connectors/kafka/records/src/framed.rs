//! Reads keys and values that name their schema in a registry.

use std::sync::Arc;

use crate::frame::{Frame, SchemaId};
use crate::schema::Schema;
use crate::tape::{NodeId, Tape};
use crate::{Failure, Registry, json};

/// A topic may interleave several record types.
const RECENT_MAX: usize = 16;

/// Remembers recent schemas, so that most records do not take the registry's lock.
#[derive(Debug)]
pub struct FramedReader {
    registry: Option<Arc<Registry>>,
    /// The subject that has these schemas by default.
    pub subject: String,
    recent: Vec<(SchemaId, Arc<Schema>)>,
}

impl FramedReader {
    pub fn new(registry: Option<Arc<Registry>>, subject: String) -> Self {
        Self { registry, subject, recent: Vec::new() }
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
        let known = self.recent.iter().position(|(id, _)| *id == frame.id);
        if known.is_none() {
            self.recent.insert(0, (frame.id, registry.schema(frame.id, &self.subject)?));
            self.recent.truncate(RECENT_MAX);
        }
        let (id, schema) = &self.recent[known.unwrap_or(0)];
        Ok(schema.read(frame, tape).map_err(|why| format!("the bytes do not match schema {id}: {why}"))?)
    }
}
