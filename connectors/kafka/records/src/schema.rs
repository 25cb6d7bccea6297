//! A schema of any format, as a registry or a source gives it.

use crate::avro::{AvroSchema, Evolution};
use crate::cursor::Cursor;
use crate::frame::Frame;
use crate::json;
use crate::protobuf::{self, ProtoSchema, message_indexes};
use crate::tape::{NodeId, Tape};

#[derive(Debug)]
pub enum Schema {
    Avro(AvroSchema),
    Protobuf(ProtoSchema),
    /// A JSON Schema. Records are not validated against it.
    Json,
}

impl Schema {
    /// Reads a record that was written with this schema.
    pub fn read(&self, frame: &Frame<'_>, tape: &mut Tape) -> Result<NodeId, String> {
        match self {
            Self::Avro(schema) => schema.read(frame.payload, Evolution::Fixed, tape),
            Self::Json => json::read(frame.payload, tape),
            Self::Protobuf(schema) => {
                let (indexes, payload) = split_indexes(frame)?;
                protobuf::read(schema.message_at(&indexes)?, payload, tape)
            }
        }
    }
}

/// The message indexes and the message of a Protobuf frame.
pub fn split_indexes<'a>(frame: &Frame<'a>) -> Result<(Vec<usize>, &'a [u8]), String> {
    match frame.indexes {
        Some([]) => Ok((Vec::new(), frame.payload)),
        Some(indexes) => Ok((message_indexes(&mut Cursor::new(indexes))?, frame.payload)),
        None => {
            let mut input = Cursor::new(frame.payload);
            Ok((message_indexes(&mut input)?, input.rest()))
        }
    }
}
