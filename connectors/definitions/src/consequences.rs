//! Consequences in the JSON of plans, results and refusals.

use serde::Serialize;
use stoa_protocol::consequence::{Consequence, ConsequenceKind, Unaccepted};
use utoipa::ToSchema;

/// Something that an operation destroys or breaks. The operation is refused unless its kind is accepted.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(as = Consequence)]
pub struct ConsequenceJson {
    /// What to accept, such as `delete-rows`.
    kind: &'static str,
    /// What it happens to, such as `group shop/prices@1`.
    subject: String,
    /// The number of rows, checkpoints, readers or training sets, or null if it is unknown.
    count: Option<u64>,
    /// The same in words, with the reason for a missing count.
    message: String,
}

impl ConsequenceJson {
    /// Converts each.
    pub fn all<'a>(consequences: impl IntoIterator<Item = &'a Consequence>) -> Vec<Self> {
        let convert = |Consequence { kind, subject, count, message }: &Consequence| Self {
            kind: kind.name(),
            subject: subject.clone(),
            count: *count,
            message: message.clone(),
        };
        consequences.into_iter().map(convert).collect()
    }

    /// A refusal, with the fields `consequences` and `accept`.
    pub fn of_refusal(refusal: &Unaccepted) -> serde_json::Value {
        let accept = Vec::from_iter(refusal.accept.kinds().map(ConsequenceKind::name));
        serde_json::json!({"consequences": Self::all(&refusal.consequences), "accept": accept})
    }
}

/// The rows or checkpoints that a change to one definition deletes, even if there are none.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Loss {
    /// `rows` of a deleted or offline-only feature group, `expired_rows` under a shorter TTL, or `checkpoints` of a source.
    kind: &'static str,
    /// How many, or null if they could not be counted.
    count: Option<u64>,
    /// The same in words, with the reason for a missing count.
    message: String,
}

impl Loss {
    /// The first among the consequences of a definition.
    pub(crate) fn among(consequences: &[Consequence]) -> Option<Self> {
        consequences.iter().find_map(|consequence| {
            let kind = match consequence.kind {
                ConsequenceKind::DeleteRows => "rows",
                ConsequenceKind::ExpireRows => "expired_rows",
                ConsequenceKind::DeleteCheckpoints => "checkpoints",
                _ => return None,
            };
            Some(Self { kind, count: consequence.count, message: consequence.message.clone() })
        })
    }
}
