//! Responses to recent administrative commands, by request ID. A client that retries after a failover receives the
//! original response, and the command is not applied twice.

use stoa_protocol::tagged::Tag;
use stoa_protocol::{DecodeError, ErrorBody, Reader, Wire};

use crate::{ClusterMetadata, MetadataCommand};

pub(crate) const OUTCOMES: Tag<Outcomes> = Tag::new(2);

/// Limits on the responses kept, which are part of every metadata update. The newest is always kept.
const OUTCOMES_MAX: usize = 128;
const OUTCOME_BYTES_MAX: usize = 64 << 10;

/// The tag of [`MetadataCommand::Once`].
const ONCE: u8 = 19;

#[derive(Debug, Default)]
pub(crate) struct Outcomes {
    /// Newest first.
    responses: Vec<(u128, Vec<u8>)>,
}
stoa_protocol::wire_struct!(Outcomes { responses: list });

/// A command with the client's request ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Once {
    /// Random, and the same in every retry.
    pub id: u128,
    /// Any command other than [`MetadataCommand::Once`].
    pub command: Box<MetadataCommand>,
}

impl Wire for Once {
    fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.command.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = Wire::get(input)?;
        match input.take(input.left(), "a command")? {
            [ONCE, ..] => Err(DecodeError::invalid("a command", "nested", "one request ID")),
            command => Ok(Self { id, command: Box::new(MetadataCommand::from_bytes(command)?) }),
        }
    }
}

impl ClusterMetadata {
    fn outcomes(&self) -> Outcomes {
        self.fields.value(OUTCOMES).ok().flatten().unwrap_or_default()
    }

    /// The response to a recent request that changed the metadata.
    pub fn outcome(&self, id: u128) -> Option<Vec<u8>> {
        self.outcomes().responses.into_iter().find(|(known, _)| *known == id).map(|(_, response)| response)
    }

    pub(crate) fn apply_once(&mut self, once: &Once) -> Result<Vec<u8>, ErrorBody> {
        if let Some(response) = self.outcome(once.id) {
            return Ok(response);
        }
        let before = self.clone();
        let response = self.apply(&once.command)?;
        if *self != before {
            let mut bytes = response.len();
            let older = self.outcomes().responses.into_iter().take(OUTCOMES_MAX - 1).take_while(|(_, older)| {
                bytes += older.len();
                bytes <= OUTCOME_BYTES_MAX
            });
            let responses = [(once.id, response.clone())].into_iter().chain(older).collect();
            self.fields.set(OUTCOMES, Some(&Outcomes { responses }));
        }
        Ok(response)
    }
}
