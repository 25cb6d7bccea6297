//! The REST API under `/v1`. The doc comments of handlers and their types become the OpenAPI document, and handler
//! names become operation IDs.
//!
//! | File | Purpose |
//! |---|---|
//! | `read.rs`, `write.rs` | Reads, writes and deletes |
//! | `read_size.rs`, `write_plan.rs` | Their estimated memory and CPU time; the pieces of a large write |
//! | `logging/` | Adds served answers to the log of their view |
//! | `lookup.rs` | Finds and opens feature groups and views by name |
//! | `parse.rs` | Parse keys, values and request inputs from JSON |
//! | `json.rs`, `arrow.rs` | Encode read responses |
//! | `erasures.rs` | Erasure requests and their state |
//! | `search.rs`, `overview.rs` | Catalog listing, search and lineage; the summary by project |
//! | `describe.rs`, `aggregates.rs` | The description of one feature group or view |
//! | `usage.rs`, `statistics.rs` | Row and reader statistics, sample keys; feature statistics |
//! | `records.rs`, `data_health.rs` | Training sets, loads and history status; the data health report |
//! | `definitions.rs`, `confirm.rs` | Changes to definitions; confirmation of revocations |
//! | `kept_drops.rs` | Listing and undoing drops |
//! | `access.rs` | Sessions, API keys and the audit log |
//! | `cluster.rs`, `nodes.rs` | Cluster status and traffic; node lifecycle, placement and capacity |
//! | `endpoints.rs` | Node discovery for clients |
//! | `memory.rs` | Memory usage and quota of a project |
//! | `sources.rs` | Status and control of Kafka sources |
//! | `federation.rs`, `remote.rs` | The status of all clusters; forwarding to a project's cluster |

mod access;
mod aggregates;
mod arrow;
mod cluster;
mod confirm;
mod data_health;
mod definitions;
mod describe;
mod endpoints;
mod erasures;
mod federation;
mod json;
mod kept_drops;
mod logging;
pub(super) mod lookup;
mod memory;
mod nodes;
mod overview;
pub(super) mod parse;
pub(super) mod read;
pub(super) mod read_size;
mod records;
mod remote;
mod search;
mod sources;
mod statistics;
mod usage;
mod write;
mod write_plan;

use stoa_protocol::access::Role;
use stoa_protocol::cost::Cost;
use utoipa_axum::routes;

use super::admission::{Permission, Routes};
use super::problem::Problem;
pub(super) use arrow::ARROW;
pub(super) use erasures::ERASURES_PER_TENANT_MAX;
pub(super) use lookup::ViewCache;

type ApiResult<V> = Result<axum::Json<V>, Problem>;

/// Every operation, with its permission and the class of its cost.
pub(super) fn routes(routes: Routes) -> Routes {
    use Cost::{Catalog, Change, Inspection, Lookup, Rows};
    use Permission::{
        Authenticated, InProject, LogView, Optional, OwnAnyProject, Public, ReadGroup, ReadView, WriteGroup,
    };
    let all = [
        (routes!(read::read_view), ReadView, Rows),
        (routes!(read::read_row), ReadView, Rows),
        (routes!(logging::log_answers), LogView, Rows),
        (routes!(read::read_group), ReadGroup, Rows),
        (routes!(write::write_rows), WriteGroup, Rows),
        (routes!(write::delete_rows), WriteGroup, Rows),
        (routes!(erasures::list_erasures), Authenticated, Catalog),
        (routes!(erasures::request_erasure), OwnAnyProject, Change),
        (routes!(erasures::get_erasure), Authenticated, Lookup),
        (routes!(search::list_catalog), Authenticated, Catalog),
        (routes!(overview::get_overview), Authenticated, Catalog),
        (routes!(data_health::get_data_health), Authenticated, Inspection),
        (routes!(search::search), Authenticated, Catalog),
        (routes!(search::view_lineage), Authenticated, Catalog),
        (routes!(search::group_lineage), Authenticated, Catalog),
        (routes!(search::source_lineage), Authenticated, Catalog),
        (routes!(describe::get_view), Authenticated, Lookup),
        (routes!(definitions::drop_view), InProject(Role::Owner), Change),
        (routes!(describe::get_group), Authenticated, Lookup),
        (routes!(definitions::drop_group), InProject(Role::Owner), Change),
        (routes!(usage::view_facts), Authenticated, Inspection),
        (routes!(usage::group_facts), Authenticated, Inspection),
        (routes!(usage::view_examples), Authenticated, Inspection),
        (routes!(usage::group_examples), Authenticated, Inspection),
        (routes!(statistics::view_statistics), Authenticated, Inspection),
        (routes!(statistics::group_statistics), Authenticated, Inspection),
        (routes!(statistics::view_trends), Authenticated, Inspection),
        (routes!(records::list_training_sets), Authenticated, Catalog),
        (routes!(records::list_histories), Authenticated, Catalog),
        (routes!(records::list_loads), Authenticated, Lookup),
        (routes!(definitions::get_definitions), Authenticated, Catalog),
        // Any caller may plan or apply the definitions that it can see, if they are unchanged.
        (routes!(definitions::plan), Authenticated, Catalog),
        (routes!(definitions::apply), Authenticated, Change),
        (routes!(definitions::drop_grant), InProject(Role::Owner), Change),
        (routes!(kept_drops::list_drops), Authenticated, Catalog),
        (routes!(kept_drops::undo_group_drop), InProject(Role::Owner), Change),
        (routes!(kept_drops::undo_view_drop), InProject(Role::Owner), Change),
        (routes!(sources::list_sources), Authenticated, Catalog),
        (routes!(sources::get_source), Authenticated, Lookup),
        (routes!(definitions::drop_source), InProject(Role::Owner), Change),
        (routes!(sources::pause_source), InProject(Role::Writer), Change),
        (routes!(sources::resume_source), InProject(Role::Writer), Change),
        (routes!(sources::rewind_source), InProject(Role::Writer), Change),
        (routes!(access::get_session), Optional, Lookup),
        (routes!(access::sign_in), Public, Lookup),
        (routes!(access::sign_out), Public, Lookup),
        (routes!(access::list_keys), Authenticated, Lookup),
        (routes!(access::create_key), InProject(Role::Owner), Change),
        (routes!(access::delete_key), InProject(Role::Owner), Change),
        (routes!(memory::get_project_memory), Authenticated, Inspection),
        (routes!(access::get_audit), Authenticated, Catalog),
        (routes!(cluster::get_cluster), Authenticated, Inspection),
        (routes!(cluster::get_traffic), Authenticated, Inspection),
        (routes!(endpoints::list_endpoints), Authenticated, Lookup),
        (routes!(federation::get_federation), Authenticated, Inspection),
        (routes!(federation::get_federation_audit), Authenticated, Inspection),
        (routes!(nodes::list_nodes), Authenticated, Lookup),
        (routes!(nodes::drain_node), Authenticated, Change),
        (routes!(nodes::undrain_node), Authenticated, Change),
        (routes!(nodes::remove_node), Authenticated, Change),
        (routes!(nodes::can_stop_node), Authenticated, Lookup),
        (routes!(nodes::get_placement), Authenticated, Inspection),
        (routes!(nodes::pause_placement), Authenticated, Change),
        (routes!(nodes::resume_placement), Authenticated, Change),
        (routes!(nodes::get_capacity), Authenticated, Lookup),
    ];
    all.into_iter().fold(routes, |routes, (operation, permission, cost)| routes.operation(operation, permission, cost))
}
