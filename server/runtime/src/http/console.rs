//! Serves the web console. The files of `server/console` are embedded in the binary.

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, IntoResponseParts, Response};
use axum::routing::get;
use stoa_protocol::cost::Cost;

use super::admission::Permission::Public;
use super::admission::Routes;
use super::extract::format_etag;
use super::middleware::forwarded_prefix;

/// The content security policy: no other origins, no inline code, and no strings parsed as markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../../../console/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "address.js",
    "aggregates.js",
    "api.js",
    "base.css",
    "causes.js",
    "changes.js",
    "chart.js",
    "checks.js",
    "cluster.js",
    "definition.js",
    "docs.js",
    "dom.js",
    "example.js",
    "federation.js",
    "find.js",
    "format.js",
    "forms.js",
    "freshness.js",
    "health.css",
    "health.js",
    "history.js",
    "icon.svg",
    "lineage-layout.js",
    "lineage.js",
    "literals.js",
    "loading.js",
    "loads.js",
    "logging.js",
    "main.js",
    "new-view.js",
    "overview.js",
    "owners.js",
    "pages.css",
    "parts.js",
    "pictures.css",
    "plots.js",
    "problems.js",
    "projects.js",
    "review.js",
    "sign-in.js",
    "snippets.js",
    "sources.js",
    "statistics.css",
    "statistics.js",
    "tabs.js",
    "trend-chart.js",
    "trends.js",
    "yaml.js",
];

pub(super) fn routes(routes: Routes) -> Routes {
    let pages = routes.route("/", get(page), Public, Cost::Lookup).route("/docs", get(page), Public, Cost::Lookup);
    FILES.iter().fold(pages, |routes, &(name, content)| {
        let media = match name.rsplit('.').next() {
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        };
        routes.route(&format!("/console/{name}"), get((file_headers(media, content), content)), Public, Cost::Lookup)
    })
}

/// The page's relative URLs work at `/stoa/` but not at `/stoa`, so they are made absolute if the prefix is known.
async fn page(headers: HeaderMap) -> Response {
    let root = forwarded_prefix(&headers).unwrap_or(".");
    let html = include_str!("../../../console/index.html").replace("=\"./", &format!("=\"{root}/"));
    let vary = [(header::VARY, "accept-encoding, x-forwarded-prefix")];
    (file_headers("text/html; charset=utf-8", &html), vary, html).into_response()
}

fn file_headers(media: &'static str, content: &str) -> impl IntoResponseParts + Clone + use<> {
    let fixed = [
        (header::CONTENT_TYPE, media),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-cache"),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    (fixed, [(header::ETAG, format_etag(xxhash_rust::xxh3::xxh3_64(content.as_bytes())))])
}
