//! Reads definitions in the form that users wrote them, and changes several of them in one transaction.

use crate::model::about::DefinitionId;
use crate::model::catalog::Definition;
use crate::wire::ids::MapVersion;

/// Maximum size of the definitions in one response. Larger results are paged.
pub const DEFINITIONS_ANSWER_BYTES_MAX: usize = 2 << 20;

/// Asks for definitions in the form that users wrote them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionsRequest {
    /// The definitions to return. If empty, all are returned.
    pub only: Vec<DefinitionId>,
    /// To continue a paged result: the version of the first page, and [`DefinitionsAnswer::next`] of the previous one.
    pub after: Option<(MapVersion, u32)>,
}
crate::wire_struct!(DefinitionsRequest { only: list, after });

/// A page of definitions, each after those that it refers to. Requested definitions that do not exist are omitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DefinitionsAnswer {
    /// The catalog version that the page was read from.
    pub version: MapVersion,
    /// The definitions.
    pub definitions: Vec<Definition>,
    /// Where the next page starts, if there is one.
    pub next: Option<u32>,
}
crate::wire_struct!(DefinitionsAnswer { version, definitions: list, next });

/// The state of a definition when the caller last read it. A change is rejected if that state has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Precondition {
    /// The definition.
    pub id: DefinitionId,
    /// Its [`Definition::fingerprint`], or 0 if it did not exist.
    pub fingerprint: u64,
}
crate::wire_struct!(Precondition { id, fingerprint });

/// Changes the catalog atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeRequest {
    /// The definitions to create or update, each after those that it refers to.
    pub definitions: Vec<Definition>,
    /// The definitions to remove. The change is rejected if one of them is still in use.
    pub gone: Vec<DefinitionId>,
    /// The preconditions. The change is rejected unless all of them hold.
    pub seen: Vec<Precondition>,
}
crate::wire_struct!(ChangeRequest { definitions: list, gone: list, seen: list });

/// The result of a successful catalog change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChangeAnswer {
    /// The metadata version after the change.
    pub version: MapVersion,
    /// The number of definitions that were created or updated.
    pub changed: u32,
    /// The number of definitions that were already up to date.
    pub unchanged: u32,
    /// The number of definitions that were removed.
    pub gone: u32,
}
crate::wire_struct!(ChangeAnswer { version, changed, unchanged, gone });
