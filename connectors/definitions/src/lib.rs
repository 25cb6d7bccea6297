//! Definitions as people write them: files of YAML documents, each one a project, an entity, a feature group, a grant,
//! a feature view or a source. Parsing knows no cluster: that a name exists, or that a definition does not contradict an older one,
//! is the root group's to say.
//!
//! All errors of a file are found at once, each with its document, line and field, what was wrong and what would be
//! right. Start reading at [`parse_definitions`]; `node` is a YAML document with line numbers, `fields` takes a
//! mapping apart and notes what is wrong, `kinds` knows the fields of each kind, `views` those of views, `about` those that people
//! are told. `files` reads whole repositories, `changes` holds them against a catalog.

mod about;
mod aggregates;
mod apply;
mod changes;
mod checks;
mod confirm;
mod error;
mod extensions;
mod fields;
mod files;
mod freshness;
pub mod import;
mod kinds;
#[cfg(test)]
mod lookup_tests;
mod loss;
mod node;
mod on_demand;
mod parse;
mod sources;
#[cfg(test)]
mod tests;
mod views;

pub use apply::{Applied, Planned, apply, plan};
pub use changes::{Change, Changes, Delete};
pub use confirm::{UnconfirmedCluster, confirm_clusters, confirm_nodes};
pub use error::{DefinitionError, DefinitionErrors};
pub use files::in_order;
pub use files::{Input, load_files, load_files_extended, load_inputs};
pub use loss::Loss;
pub use parse::{DEFINITIONS_BYTES_MAX, DOCUMENTS_MAX, load_definitions, parse_definitions, parse_extended};
pub use sources::parse_start;
pub use stoa_catalog::{
    write_aggregate, write_aggregate_as, write_definition, write_documents, write_event_id, write_extended,
    write_extensions,
};
