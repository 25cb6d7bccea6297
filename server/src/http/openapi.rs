//! The description of the API: what the handlers and their types say, and what the front adds to all of them.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use bytes::Bytes;
use serde_json::{Value, json};
use stoa_protocol::limits::DEADLINE_US_MAX;
use utoipa::PartialSchema;
use utoipa::openapi::OpenApi;

use super::Door;
use super::problem::{PROBLEM_JSON, Told};

const PROBLEMS: [(&str, &str); 12] = [
    ("400", "The request is not of the described form"),
    ("401", "The caller is not known"),
    ("403", "The caller has not the right"),
    ("404", "There is no such thing"),
    ("408", "The body came too slowly"),
    ("409", "It contradicts the catalog"),
    ("413", "More than a limit allows"),
    ("415", "The body is packed in an unknown way"),
    ("422", "The form is right, and names, keys or values do not fit"),
    ("429", "The project's quota is used up"),
    ("503", "Not now, or not at this node"),
    ("504", "The deadline has passed"),
];

pub(super) fn routes(api: &OpenApi) -> Router<Arc<Door>> {
    Router::new().route(
        "/openapi.json",
        get(([(header::CONTENT_TYPE, "application/json")], Bytes::from(describe(api).to_string()))),
    )
}

fn describe(api: &OpenApi) -> Value {
    let mut all = json!(api);
    all["info"] = json!({
        "title": "Stoa", "version": env!("CARGO_PKG_VERSION"), "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        "description": "Read and write features, and find and change their definitions. Any node answers.",
    });
    all["security"] = json!([{"bearer": []}]);
    let bearer =
        json!({"type": "http", "scheme": "bearer", "description": "A key of a project, or an OpenID Connect token."});
    all["components"]["securitySchemes"]["bearer"] = bearer;
    all["components"]["schemas"]["Problem"] = json!(Told::schema());
    let deadline = json!({
        "name": "Stoa-Deadline-Ms", "in": "header", "schema": {"type": "integer", "minimum": 1, "maximum": DEADLINE_US_MAX / 1_000},
        "description": "How long the caller waits. Unless given: 1 s for reads, 10 s for writes, 30 s for all else.",
    });
    let content = json!({PROBLEM_JSON: {"schema": {"$ref": "#/components/schemas/Problem"}}});
    for operation in members(&mut all["paths"]).flat_map(members) {
        let own = operation["parameters"].as_array().into_iter().flatten();
        operation["parameters"] = own.chain([&deadline]).cloned().collect();
        for (status, description) in PROBLEMS {
            operation["responses"][status] = json!({"description": description, "content": content});
        }
    }
    all
}

fn members(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|object| object.values_mut())
}
