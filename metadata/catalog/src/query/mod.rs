//! Read-only queries for browsing the catalog: lineage and full-text search. Results contain only what the caller may
//! see.

mod hazards;
pub(crate) mod lineage;
mod model_inputs;
mod review;
pub(crate) mod search;
