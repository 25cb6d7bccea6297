//! Decides which registry IDs a source's own `schema` stands for, when there is no registry to ask.
//!
//! That a record fits the schema proves nothing: two fields of one type may have changed places.

use std::fmt;

use crate::Failure;
use crate::frame::SchemaId;

/// An attribute of an Avro schema, or a comment in a `.proto` file. A list of IDs follows it.
const MARKER: &str = "stoa.schema.ids";

/// Starts the reason of a [`Failure::Unavailable`] that lasts until the user acts.
pub const UNCONFIRMED_SCHEMA: &str = "unconfirmed schema ID";

/// Knows the earlier records of a source.
pub trait SchemaHistory: Send {
    /// The ID that the source has used so far, or `None` if that is no longer known. `current` is the ID at hand.
    ///
    /// # Errors
    /// If the records cannot be read now.
    fn established_id(&mut self, current: SchemaId) -> Result<Option<SchemaId>, String>;
}

impl fmt::Debug for dyn SchemaHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SchemaHistory")
    }
}

#[derive(Debug, Default)]
pub struct OwnIds {
    declared: Vec<SchemaId>,
    established: Option<SchemaId>,
    /// Without it, the first record establishes the ID.
    pub history: Option<Box<dyn SchemaHistory>>,
}

impl OwnIds {
    pub fn new(schema: &str) -> Result<Self, String> {
        let Some((_, rest)) = schema.split_once(MARKER) else { return Ok(Self::default()) };
        let list = rest.trim_start_matches(is_padding).strip_prefix('[').and_then(|rest| rest.split_once(']'));
        let declared = list.and_then(|(list, _)| list.split(',').map(parse_id).collect());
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
        if self.established.is_none() {
            let found = self.history.as_mut().map_or(Ok(Some(id)), |history| history.established_id(id));
            self.established = found.map_err(Failure::Unavailable)?;
        }
        let earlier = match self.established {
            Some(established) if established == id => return Ok(()),
            Some(established) => format!("earlier records have ID {established}"),
            None => "no earlier record shows which ID the source's `schema` has".to_owned(),
        };
        // Not a dead letter: once the checkpoint had passed it, the next worker would take its ID as established.
        Err(Failure::Unavailable(format!(
            "{UNCONFIRMED_SCHEMA} {id}: {earlier}. Start the workers with --schema-registry URL, or list the IDs that \
             `schema` describes in it as \"{MARKER}\": [ID, ...] (in a comment for Protobuf). Then resume the source"
        )))
    }
}

fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | ':')
}

fn parse_id(text: &str) -> Option<SchemaId> {
    let text = text.trim_matches(is_padding);
    match text.replace('-', "") {
        digits if digits.len() == 32 => u128::from_str_radix(&digits, 16).ok().map(SchemaId::Guid),
        _ => text.parse().ok().map(SchemaId::Number),
    }
}
