//! Reads of feature views.
//!
//! This folder depends only on `cluster`. Start reading at `view.rs`, which drives one read through these steps:
//!
//! | Files | Step |
//! |---|---|
//! | `open.rs`, `plan.rs`, `redefinition.rs`, `deprecation.rs` | Open a view, and follow it if it is redefined, moves or is deprecated |
//! | `rows.rs`, `inputs.rs` | Collect the caller's keys and request inputs |
//! | `admission.rs`, `quota_slots.rs` | Reject or delay a read under overload or over a quota |
//! | `split.rs`, `distinct.rs`, `multi_partition.rs` | Divide the keys into sub-requests |
//! | `multi_get.rs`, `in_flight.rs` | Choose replicas, hedge and retry |
//! | `on_demand.rs`, `group_rows.rs` | Compute on-demand features |
//! | `answer.rs`, `columnar.rs`, `row_state.rs`, `matrix.rs` | Present the result by value, by column or as a matrix |

pub(crate) mod admission;
pub mod answer;
pub(crate) mod columnar;
pub(crate) mod deprecation;
pub(crate) mod distinct;
pub(crate) mod group_rows;
pub(crate) mod in_flight;
pub mod inputs;
mod matrix;
pub mod multi_get;
pub(crate) mod multi_partition;
pub(crate) mod on_demand;
pub(crate) mod open;
pub mod plan;
pub(crate) mod quota_slots;
pub(crate) mod redefinition;
pub(crate) mod row_state;
pub mod rows;
pub mod split;
pub mod view;
