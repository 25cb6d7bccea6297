//! Parses, plans and applies definitions: YAML documents that each define a project, entity, feature group, grant,
//! feature view or source.
//!
//! Parsing must not depend on a cluster. The metadata group checks that referenced names exist, and that a definition
//! is compatible with its earlier version. All errors in a file are reported at once, each with its document, line and
//! field, and with what was expected.
//!
//! Start reading at [`parse_definitions`].
//!
//! - `node` is a YAML tree with positions, and `fields` reads its mappings and collects errors.
//! - `kinds`, `views` and `sources` parse each kind of definition, and `about` parses their metadata.
//! - `files` loads whole directories, `changes` compares definitions with the catalog, and `apply` applies them.
//! - [`import`] converts definitions from Feast and Hopsworks.

mod about;
mod aggregates;
mod apply;
mod changes;
mod checks;
mod confirm;
mod consequences;
mod error;
mod extensions;
mod fan_out;
mod fields;
mod files;
mod freshness;
pub mod import;
mod kept_drops;
mod kinds;
mod line_diff;
mod logging;
#[cfg(test)]
mod lookup_tests;
mod memory;
mod node;
mod omissions;
mod on_demand;
mod parse;
mod rebuilds;
mod review;
mod size;
mod sources;
#[cfg(test)]
mod tests;
mod views;

pub use apply::{Applied, Planned, apply, plan};
pub use changes::{Change, Changes, Delete};
pub use confirm::{UnconfirmedCluster, confirm_clusters, confirm_nodes};
pub use consequences::{ConsequenceJson, Loss};
pub use error::{DefinitionError, DefinitionErrors};
pub use files::in_order;
pub use files::{Input, load_files, load_files_extended, load_inputs};
pub use kept_drops::KeptDropJson;
pub use logging::remove_logs;
pub use memory::memory_warnings;
pub use parse::{
    DEFINITIONS_BYTES_MAX, DOCUMENTS_MAX, load_definitions, parse_admitted, parse_definitions, parse_extended,
};
pub use rebuilds::{assess_rebuild, plan_rebuilds, rebuild_job, rebuilds_before_apply};
pub use review::{REVIEW_DEADLINE, review_changes};
pub use size::ParsedSize;
pub use sources::parse_start;
pub use stoa_catalog::{
    constant_as_json, write_aggregate, write_aggregate_as, write_definition, write_documents, write_event_id,
    write_extended, write_extensions,
};
