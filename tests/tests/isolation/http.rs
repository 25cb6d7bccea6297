//! The most expensive requests of each route in the OpenAPI document, and of RonDB's API. A new `GET` route is sent for
//! the widest definition. Any other needs a case or a reason for none.

use anyhow::{Context, bail};
use serde_json::{Value, json};
use stoa_protocol::limits::{BATCH_ROWS_MAX, FRAME_BYTES_MAX, GROUP_FEATURES_MAX, READ_ROWS_MAX};

use super::lab::{DOCUMENTS_MAX, Lab, STORED_KEYS, small_views, vector_names, wide_group, yaml};
use super::scenario::Case;
use super::sender::Request;

const ARROW: &str = "application/vnd.apache.arrow.stream";
const ERASURE_KEYS_MAX: usize = 100_000;
/// The items of the longest array that a row can have.
const LIST_ITEMS: usize = 65_536;

pub async fn cases(lab: &Lab) -> anyhow::Result<Vec<Case<'_>>> {
    let document = lab.owner.send(&Request::http("GET", "/openapi.json", "")).await?.body;
    let document: Value = serde_json::from_slice(&document).context("the OpenAPI document")?;
    let mut all = rondb();
    all.push(Case::fixed(Request::http("GET", "/metrics", "")));
    for (path, methods) in document["paths"].as_object().context("the document has paths")? {
        for (method, operation) in methods.as_object().context("a path has methods")? {
            all.extend(route(lab, method, path, operation["operationId"].as_str().unwrap_or_default())?);
        }
    }
    Ok(all)
}

fn route<'a>(lab: &'a Lab, method: &str, path: &str, operation: &str) -> anyhow::Result<Vec<Case<'a>>> {
    let values = [("{project}", "lab"), ("{name}", "wide@1"), ("{source}", "feed"), ("{node}", "1")];
    let path = values.iter().fold(path.to_owned(), |path, (name, value)| path.replace(name, value));
    let get = |query: &str| vec![Case::fixed(Request::http("GET", &format!("{path}{query}"), ""))];
    Ok(match operation {
        "read_view" => view_reads(lab),
        "read_group" => {
            vec![read(lab, "groups/lab/wide", "rows", "*/*"), read(lab, "groups/lab/texts", "columns", "*/*")]
        }
        "write_rows" => writes(lab),
        "log_answers" => vec![logged_arrays()],
        "delete_rows" => vec![Case::sized("HTTP delete", READ_ROWS_MAX, |count| {
            Ok(post("/v1/groups/lab/checked@1/delete", &json!({"keys": {"id": absent_keys(count)}})))
        })],
        "request_erasure" => vec![Case::sized("HTTP erasure", ERASURE_KEYS_MAX, |count| {
            // A real one of that size would occupy the cluster for the rest of the test.
            Ok(post("/v1/erasures", &json!({"entity": "sample", "keys": {"id": absent_keys(count)}, "dry_run": true})))
        })],
        "plan" => vec![
            Case::sized("HTTP plan of a wide group", GROUP_FEATURES_MAX, |count| {
                Ok(Request::http("POST", "/v1/definitions/plan", yaml(&[wide_group(lab.seed, "planned", count)])))
            }),
            Case::sized("HTTP plan of many views", DOCUMENTS_MAX, |count| {
                Ok(Request::http("POST", "/v1/definitions/plan", yaml(&small_views("planned", count))))
            }),
        ],
        "apply" => vec![Case::sized("HTTP apply", 500, |count| {
            Ok(Request::http("POST", "/v1/definitions/apply", yaml(&small_views("posted", count))))
        })],
        "read_row" => get("?id=0"),
        "search" => get("?q=f&limit=1000"),
        // Each changes or finds one small object.
        "drop_view" | "drop_group" | "drop_source" | "drop_grant" | "create_key" | "delete_key" | "get_erasure" => {
            Vec::new()
        }
        "undo_group_drop" | "undo_view_drop" => Vec::new(),
        "pause_source" | "resume_source" | "rewind_source" | "sign_in" | "sign_out" => Vec::new(),
        // No project may send these.
        "drain_node" | "undrain_node" | "remove_node" | "pause_placement" | "resume_placement" => Vec::new(),
        // These are refused outside a federation.
        "get_federation" | "get_federation_audit" => Vec::new(),
        _ if method == "get" => get(""),
        _ => bail!("add {operation} to `route` in {}", file!()),
    })
}

fn view_reads(lab: &Lab) -> Vec<Case<'_>> {
    let layout = lab.seed.choose(&["rows", "columns"]);
    let json = ["wide", "vectors", "text", "list", "events", "sums", "scans", "hidden"].map(|view| (view, "*/*"));
    let all = json.into_iter().chain([(lab.seed.choose(&["text", "list", "vectors", "wide"]), ARROW)]);
    all.map(|(view, accept)| read(lab, &format!("views/lab/{view}"), layout, accept)).collect()
}

/// A repeated key is fetched once and sent every time. An absent key of a hidden embedding is fetched and not sent.
fn read<'a>(lab: &Lab, of: &str, layout: &'static str, accept: &'static str) -> Case<'a> {
    let path = format!("/v1/{of}@1/read");
    let distinct = if of.ends_with("hidden") { READ_ROWS_MAX } else { lab.seed.choose(&[STORED_KEYS, 2]) };
    Case::sized(&format!("HTTP read of {of} as {accept}"), READ_ROWS_MAX, move |rows| {
        let body = json!({"keys": {"id": Value::from_iter((0..rows).map(|row| row % distinct))}, "layout": layout});
        Ok(Request::Http { method: "POST".into(), path: path.clone(), accept, body: body.to_string().into() })
    })
}

fn writes(lab: &Lab) -> Vec<Case<'_>> {
    let write = |name: &str, group: &'static str, rows_max: usize, keys: usize, fields: String| {
        Case::sized(&format!("HTTP write of {name}"), rows_max, move |rows| {
            let rows = Vec::from_iter((0..rows).map(|row| format!("{{\"id\":{},{fields}}}", STORED_KEYS + row % keys)));
            let body = format!("{{\"rows\":[{}]}}", rows.join(","));
            Ok(Request::http("POST", &format!("/v1/groups/lab/{group}@1/write"), body))
        })
    };
    let nulls = Vec::from_iter(vector_names(lab.seed).map(|name| format!("\"{name}\":null"))).join(",");
    let list = format!("\"list\":[{}]", vec!["0"; LIST_ITEMS].join(","));
    vec![
        write("null embeddings", "vectors", BATCH_ROWS_MAX, lab.seed.choose(&[1, BATCH_ROWS_MAX]), nulls),
        write("long arrays", "texts", FRAME_BYTES_MAX / list.len() - 1, 1, list),
        write("rows with long checks", "checked", BATCH_ROWS_MAX, BATCH_ROWS_MAX, "\"a\":1,\"b\":1".into()),
    ]
}

/// Every row is parsed. None is shown, because the cluster has no archiver.
fn logged_arrays<'a>() -> Case<'a> {
    let row = format!(r#"{{"values":{{"list":[{}]}},"status":{{"list":"present"}}}}"#, vec!["0"; LIST_ITEMS].join(","));
    Case::sized("HTTP log of long arrays", FRAME_BYTES_MAX / row.len() - 1, move |rows| {
        let read = json!({"keys": {"id": absent_keys(rows)}});
        let answer = format!(r#"{{"time_us":1,"rows":[{}]}}"#, vec![row.as_str(); rows].join(","));
        let body = format!(r#"{{"entries":[{{"request_id":"r","read":{read},"answer":{answer},"shown":[]}}]}}"#);
        Ok(Request::http("POST", "/v1/views/lab/list@1/log", body))
    })
}

fn rondb<'a>() -> Vec<Case<'a>> {
    let vectors = |count| {
        let entries = vec![json!({"id": 0}); count];
        let body =
            json!({"featureStoreName": "lab", "featureViewName": "text", "featureViewVersion": 1, "entries": entries});
        Ok(post("/0.1.0/batch_feature_store", &body))
    };
    let tables = |count| {
        let filters = json!({"filters": [{"column": "id", "value": 0}]});
        let operation = json!({"method": "POST", "relative-url": "lab/wide_1/pk-read", "body": filters});
        Ok(post("/0.1.0/batch", &json!({"operations": vec![operation; count]})))
    };
    vec![Case::sized("RonDB vectors", READ_ROWS_MAX, vectors), Case::sized("RonDB rows", READ_ROWS_MAX, tables)]
}

fn post(path: &str, body: &Value) -> Request {
    Request::http("POST", path, body.to_string())
}

fn absent_keys(count: usize) -> Value {
    (1 << 40..).take(count).collect::<Vec<u64>>().into()
}
