//! Decides which registry IDs a source's own `schema` stands for, when there is no registry to ask.
//!
//! That a record fits the schema proves nothing: two fields of one type may have changed places.

use std::fmt;

use crate::Failure;
use crate::frame::SchemaId;

/// An attribute of an Avro schema, or a comment in a `.proto` file. A list of IDs follows it.
const MARKER: &str = "stoa.schema.ids";

/// Knows the earlier records of a source.
pub trait SchemaHistory: Send {
    /// The ID that the source has used so far, or `current` if there is no evidence of one.
    ///
    /// # Errors
    /// If the records cannot be read now.
    fn established_id(&mut self, current: SchemaId) -> Result<SchemaId, String>;
}

impl fmt::Debug for dyn SchemaHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SchemaHistory")
    }
}

#[derive(Debug, Default)]
pub struct OwnIds {
    declared: Vec<SchemaId>,
    pub established: Option<SchemaId>,
    /// Without it, the first record establishes the ID.
    pub history: Option<Box<dyn SchemaHistory>>,
}

impl OwnIds {
    pub fn new(schema: &str) -> Result<Self, String> {
        let Some((_, rest)) = schema.split_once(MARKER) else { return Ok(Self::default()) };
        let list = rest.trim_start_matches(is_padding).strip_prefix('[').and_then(|rest| rest.split_once(']'));
        let declared =
            list.and_then(|(list, _)| list.split(',').map(|id| SchemaId::parse(id.trim_matches(is_padding))).collect());
        let invalid = || format!("invalid `schema`: {MARKER} must be a list of schema IDs or GUIDs, such as [7, 12]");
        Ok(Self { declared: declared.ok_or_else(invalid)?, ..Self::default() })
    }

    /// Checks the ID of a record that fits the schema.
    pub fn check(&mut self, id: SchemaId) -> Result<(), Failure> {
        if self.declared.contains(&id) {
            return Ok(());
        }
        if !self.declared.is_empty() {
            return Err(format!("schema ID {id} is not in the source's {MARKER}; use --schema-registry URL").into());
        }
        let established = match (self.established, &mut self.history) {
            (None, Some(history)) => history.established_id(id).map_err(Failure::Unavailable)?,
            (known, _) => known.unwrap_or(id),
        };
        self.established = Some(established);
        if established == id {
            return Ok(());
        }
        // Not a dead letter: once the checkpoint had passed it, the next worker would take its ID as established.
        Err(Failure::SchemaChanged(format!(
            "unconfirmed schema ID {id}: earlier records have ID {established}. Start the workers with \
             --schema-registry URL, or list the IDs that `schema` describes in it as \"{MARKER}\": [ID, ...] (in a \
             comment for Protobuf). Then resume the source"
        )))
    }
}

fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | ':')
}
