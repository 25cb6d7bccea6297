//! The files of `server/console`, which are part of the program.

use std::sync::Arc;

use axum::Router;
use axum::http::header;
use axum::routing::get;

use super::Door;
use super::input::tag;

/// Nothing of other hosts, nothing inline, and no text that becomes markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../../console/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "api.js",
    "base.css",
    "changes.js",
    "chart.js",
    "cluster.js",
    "definition.js",
    "docs.js",
    "dom.js",
    "example.js",
    "find.js",
    "format.js",
    "forms.js",
    "freshness.js",
    "icon.svg",
    "index.html",
    "lineage.js",
    "loading.js",
    "main.js",
    "new-view.js",
    "pages.css",
    "parts.js",
    "pictures.css",
    "projects.js",
    "review.js",
    "sign-in.js",
    "snippets.js",
    "yaml.js",
];

pub(super) fn routes() -> Router<Arc<Door>> {
    FILES.iter().fold(Router::new(), |router, &(name, content)| {
        let media = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        };
        let headers = [
            (header::CONTENT_TYPE, media),
            (header::CONTENT_SECURITY_POLICY, POLICY),
            (header::CACHE_CONTROL, "no-cache"),
            (header::REFERRER_POLICY, "same-origin"),
        ];
        let file = get((headers, [(header::ETAG, tag(xxhash_rust::xxh3::xxh3_64(content.as_bytes())))], content));
        match name {
            "index.html" => router.route("/", file.clone()).route("/docs", file),
            _ => router.route(&format!("/console/{name}"), file),
        }
    })
}
