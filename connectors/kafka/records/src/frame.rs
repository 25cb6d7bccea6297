//! How a record names its schema in a Confluent-compatible registry.
//!
//! ```text
//! prefix   00 | schema ID, 4 bytes big-endian | Protobuf message indexes | payload
//! header   01 | schema GUID, 16 bytes         | Protobuf message indexes              (or as in a prefix)
//! ```

use std::fmt;

use crate::Record;

pub const KEY_HEADER: &str = "__key_schema_id";
pub const VALUE_HEADER: &str = "__value_schema_id";

/// Registries count IDs from 1. Bytes that claim an ID beyond this are something else.
const ID_MAX: u32 = i32::MAX as u32;

/// A schema's name in a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// Unique within a context of the registry.
    Number(u32),
    /// Globally unique.
    Guid(u128),
}

impl SchemaId {
    /// Parses a number or a GUID.
    pub fn parse(text: &str) -> Option<Self> {
        match text.replace('-', "") {
            digits if digits.len() == 32 => u128::from_str_radix(&digits, 16).ok().map(Self::Guid),
            _ => text.parse().ok().map(Self::Number),
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(id) => write!(f, "{id}"),
            Self::Guid(guid) => f.write_str(&crate::render::uuid(&guid.to_be_bytes())),
        }
    }
}

/// A key or value, split from the name of its schema.
#[derive(Debug, Clone, Copy)]
pub struct Frame<'a> {
    pub id: SchemaId,
    /// The message indexes, if they are in a header and not at the start of the payload.
    pub indexes: Option<&'a [u8]>,
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    pub fn in_prefix(bytes: &'a [u8]) -> Option<Self> {
        let (&[0, a, b, c, d], payload) = bytes.split_first_chunk()? else { return None };
        let id = u32::from_be_bytes([a, b, c, d]);
        (1..=ID_MAX).contains(&id).then_some(Self { id: SchemaId::Number(id), indexes: None, payload })
    }

    pub fn in_header(record: &Record<'a>, name: &str, payload: &'a [u8]) -> Result<Option<Self>, String> {
        let Some(header) = record.header(name) else { return Ok(None) };
        let named = match header {
            [1, rest @ ..] => {
                rest.split_first_chunk().map(|(guid, rest)| (SchemaId::Guid(u128::from_be_bytes(*guid)), rest))
            }
            _ => Self::in_prefix(header).map(|frame| (frame.id, frame.payload)),
        };
        let (id, indexes) = named.ok_or_else(|| format!("the header {name} is not a schema ID or GUID"))?;
        Ok(Some(Self { id, indexes: Some(indexes), payload }))
    }
}
