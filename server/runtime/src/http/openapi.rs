//! Builds the OpenAPI document from the handlers, and adds the headers and errors that all operations share.

use axum::http::{HeaderMap, header};
use axum::routing::get;
use bytes::Bytes;
use serde_json::{Value, json};
use stoa_protocol::cost::Cost;
use stoa_protocol::limits::DEADLINE_US_MAX;
use utoipa::PartialSchema;
use utoipa::openapi::OpenApi;

use super::admission::{Permission, Routes};
use super::deprecation;
use super::middleware::forwarded_prefix;
use super::problem::{PROBLEM_JSON, ProblemDetails};

const PROBLEMS: [(&str, &str); 13] = [
    ("400", "Malformed request"),
    ("401", "Not authenticated"),
    ("403", "Permission denied"),
    ("404", "Not found"),
    ("408", "Timed out receiving the request body"),
    ("409", "The request conflicts with the catalog"),
    ("413", "A size limit was exceeded"),
    ("415", "Unsupported content encoding"),
    ("421", "Another cluster of the federation must handle the request"),
    ("422", "The request is well-formed but has invalid names, keys or values"),
    ("429", "Project quota exceeded"),
    ("503", "Unavailable; retry later or on another node, but check `may_have_written` before you repeat a write"),
    ("504", "Deadline exceeded"),
];

/// Adds the document of the operations that are in `routes`.
pub(super) fn routes(routes: Routes) -> Routes {
    let document = Bytes::from(describe(routes.openapi()).to_string());
    let serve = move |headers: HeaderMap| async move {
        // `servers` defaults to `/`. It is spliced in after the opening brace to avoid serializing per request.
        let body: Bytes = match forwarded_prefix(&headers) {
            Some(prefix) => {
                let start = format!(r#"{{"servers":{},"#, json!([{"url": prefix}]));
                [start.as_bytes(), &document[1..]].concat().into()
            }
            None => document,
        };
        ([(header::CONTENT_TYPE, "application/json")], body)
    };
    routes.route("/openapi.json", get(serve), Permission::Public, Cost::Lookup)
}

fn describe(api: &OpenApi) -> Value {
    let mut all = json!(api);
    all["info"] = json!({
        "title": "Stoa", "version": env!("CARGO_PKG_VERSION"), "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        "description": "Read and write features, and search and manage their definitions. Any node can serve a request.",
    });
    all["security"] = json!([{"bearer": []}]);
    let bearer =
        json!({"type": "http", "scheme": "bearer", "description": "A project API key or an OpenID Connect token."});
    all["components"]["securitySchemes"]["bearer"] = bearer;
    all["components"]["schemas"]["Problem"] = json!(ProblemDetails::schema());
    flatten(&mut all["components"]["schemas"]["SourceSummary"]);
    flatten(&mut all["components"]["schemas"]["FeatureStatistics"]);
    add_row_headers(&mut all["paths"]);
    let deadline = json!({
        "name": "Stoa-Deadline-Ms", "in": "header", "schema": {"type": "integer", "minimum": 1, "maximum": DEADLINE_US_MAX / 1_000},
        "description": "Request timeout. Default: 1 s for reads, 10 s for writes, 30 s otherwise.",
    });
    let content = json!({PROBLEM_JSON: {"schema": {"$ref": "#/components/schemas/Problem"}}});
    for operation in members(&mut all["paths"]).flat_map(members) {
        let own = operation["parameters"].as_array().into_iter().flatten();
        operation["parameters"] = own.chain([&deadline]).cloned().collect();
        members(&mut operation["responses"]).for_each(move_binary_media_types);
        for (status, description) in PROBLEMS {
            operation["responses"][status] = json!({"description": description, "content": content});
        }
    }
    all
}

/// Moves the media types without a schema from `content` to an extension, which the API explorer reads. TypeScript
/// clients give a response the union of the types in `content`, and a single missing schema makes that `unknown`.
fn move_binary_media_types(response: &mut Value) {
    let Some(content) = response.get_mut("content").and_then(Value::as_object_mut) else { return };
    let binary = Vec::from_iter(content.keys().filter(|media| content[*media].get("schema").is_none()).cloned());
    if !binary.is_empty() {
        content.retain(|media, _| !binary.contains(media));
        response["x-binary-media-types"] = json!(binary);
    }
}

/// Adds the headers that the operations on rows share.
fn add_row_headers(paths: &mut Value) {
    let preview = json!({
        "name": "Stoa-Preview", "in": "header", "schema": {"type": "boolean"},
        "description": "Whether a person is only looking at the values. The caller is then not listed as a reader.",
    });
    for (path, operations) in paths.as_object_mut().into_iter().flatten() {
        let action = path.split_once("/{project}/{name}/").map_or("", |(_, action)| action);
        for operation in members(operations).filter(|_| ["read", "row", "write", "delete"].contains(&action)) {
            for (name, description) in deprecation::DESCRIPTIONS {
                let header = json!({"description": description, "schema": {"type": "string"}});
                operation["responses"]["200"]["headers"][name] = header;
            }
            if let ("read" | "row", Some(parameters)) = (action, operation["parameters"].as_array_mut()) {
                parameters.push(preview.clone());
            }
        }
    }
}

/// Merges the parts of an `allOf`, which some client generators would turn into several types.
fn flatten(schema: &mut Value) {
    let Some(all) = schema.get_mut("allOf").and_then(Value::as_array_mut) else { return };
    all.iter_mut().for_each(flatten);
    let parts = || all.iter();
    let required = Value::from_iter(parts().filter_map(|part| part["required"].as_array().cloned()).flatten());
    let properties = Value::from_iter(parts().filter_map(|part| part["properties"].as_object().cloned()).flatten());
    *schema =
        json!({"type": "object", "description": schema["description"], "required": required, "properties": properties});
}

fn members(object: &mut Value) -> impl Iterator<Item = &mut Value> {
    object.as_object_mut().into_iter().flat_map(|object| object.values_mut())
}
