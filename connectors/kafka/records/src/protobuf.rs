//! Reads Protobuf onto a tape.

mod built_in;
mod message;
mod schema;

pub use message::read;
pub use schema::{ProtoSchema, message_indexes};
