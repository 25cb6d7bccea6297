//! The REST API under `/v1`. The doc comments of handlers and their types become the OpenAPI document, and handler
//! names become operation IDs.
//!
//! | File | Purpose |
//! |---|---|
//! | `read.rs`, `write.rs` | Reads, writes and deletes |
//! | `lookup.rs` | Finds and opens feature groups and views by name |
//! | `parse.rs` | Parse keys, values and request inputs from JSON |
//! | `json.rs`, `arrow.rs` | Encode read responses |
//! | `erasures.rs` | Erasure requests and their state |
//! | `search.rs`, `overview.rs` | Catalog listing, search and lineage; the summary by project |
//! | `describe.rs`, `aggregates.rs` | The description of one feature group or view |
//! | `usage.rs`, `statistics.rs` | Row and reader statistics, sample keys; feature statistics |
//! | `records.rs`, `data_health.rs` | Training sets, loads and history status; the data health report |
//! | `definitions.rs`, `confirm.rs` | Changes to definitions; confirmation of revocations |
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
pub(super) mod lookup;
mod memory;
mod nodes;
mod overview;
pub(super) mod parse;
pub(super) mod read;
mod records;
mod remote;
mod search;
mod sources;
mod statistics;
mod usage;
mod write;

use std::sync::Arc;

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::ServerState;
use super::problem::Problem;
pub(super) use arrow::ARROW;
pub(super) use lookup::ViewCache;

type ApiResult<V> = Result<axum::Json<V>, Problem>;

pub(super) fn routes() -> OpenApiRouter<Arc<ServerState>> {
    let all = [
        routes!(read::read_view),
        routes!(read::read_row),
        routes!(read::read_group),
        routes!(write::write_rows),
        routes!(write::delete_rows),
        routes!(erasures::list_erasures, erasures::request_erasure),
        routes!(erasures::get_erasure),
        routes!(search::list_catalog),
        routes!(overview::get_overview),
        routes!(data_health::get_data_health),
        routes!(search::search),
        routes!(search::view_lineage),
        routes!(search::group_lineage),
        routes!(search::source_lineage),
        routes!(describe::get_view, definitions::drop_view),
        routes!(describe::get_group, definitions::drop_group),
        routes!(usage::view_facts),
        routes!(usage::group_facts),
        routes!(usage::view_examples),
        routes!(usage::group_examples),
        routes!(statistics::view_statistics),
        routes!(statistics::group_statistics),
        routes!(records::list_training_sets),
        routes!(records::list_histories),
        routes!(records::list_loads),
        routes!(definitions::get_definitions),
        routes!(definitions::plan),
        routes!(definitions::apply),
        routes!(definitions::drop_grant),
        routes!(sources::list_sources),
        routes!(sources::get_source, definitions::drop_source),
        routes!(sources::pause_source),
        routes!(sources::resume_source),
        routes!(sources::rewind_source),
        routes!(access::get_session, access::sign_in, access::sign_out),
        routes!(access::list_keys, access::create_key),
        routes!(access::delete_key),
        routes!(memory::get_project_memory),
        routes!(access::get_audit),
        routes!(cluster::get_cluster),
        routes!(cluster::get_traffic),
        routes!(endpoints::list_endpoints),
        routes!(federation::get_federation),
        routes!(federation::get_federation_audit),
        routes!(nodes::list_nodes),
        routes!(nodes::drain_node),
        routes!(nodes::undrain_node),
        routes!(nodes::remove_node),
        routes!(nodes::can_stop_node),
        routes!(nodes::get_placement),
        routes!(nodes::pause_placement),
        routes!(nodes::resume_placement),
        routes!(nodes::get_capacity),
    ];
    all.into_iter().fold(OpenApiRouter::new(), OpenApiRouter::routes)
}
