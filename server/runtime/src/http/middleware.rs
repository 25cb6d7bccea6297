//! The middleware around every handler: cross-site checks, deadlines, load shedding, tracing and response headers.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::MatchedPath;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use stoa_env::trace::{Span, SpanKind, Trace};
use stoa_env::{Clock, Entropy, OsEntropy, RealClock};
use stoa_protocol::ErrorCode;
use stoa_protocol::limits::DEADLINE_US_MAX;
use tower_service::Service;

use super::admission::{Routes, offload};
use super::connections::Connection;
use super::context::{DEADLINE_DEFAULT, LATE_RESPONSE_LIMIT, RequestContext, deadline_exceeded};
use super::extract::{accepts, matches_etag, text};
use super::problem::Problem;
use super::shedding::{self, Shedding};
use super::{ServerState, api, console, health, login, openapi, response, rondb};

pub(super) const DEADLINE: &str = "stoa-deadline-ms";
/// Extra time after the deadline, so that a handler that enforces the deadline itself can return partial results.
const GRACE: Duration = Duration::from_millis(20);
/// Smaller responses fit in one packet, and are not compressed.
const COMPRESSED_BYTES_MIN: u64 = 1_400;
/// Smaller responses fit in the socket buffer, and do not count against the memory limit.
const COUNTED_BYTES_MIN: u64 = 64 << 10;
/// Well below the 1,024 bytes at which browsers ignore a cookie's path.
const PREFIX_BYTES_MAX: usize = 256;

pub(super) struct Middleware {
    pub server: Arc<ServerState>,
    router: Router,
    shedding: Shedding,
}

impl Middleware {
    pub fn new(server: Arc<ServerState>) -> Self {
        let routes = console::routes(login::routes(health::routes(openapi::routes(api::routes(Routes::new())))));
        let router = if server.http.rondb { rondb::routes(routes) } else { routes }.into_router();
        let wrong =
            async || Problem::malformed("method not allowed for this path").with_status(StatusCode::METHOD_NOT_ALLOWED);
        let none = async |headers: HeaderMap| {
            let prefix = forwarded_prefix(&headers).unwrap_or_default();
            Problem::new(ErrorCode::NotFound, format!("path not found; see {prefix}/docs for the available endpoints"))
        };
        Self {
            router: router.method_not_allowed_fallback(wrong).fallback(none).with_state(server.clone()),
            server,
            shedding: Shedding::default(),
        }
    }

    pub async fn handle(
        &self,
        mut request: Request<Incoming>,
        connection: Arc<Connection>,
        principal: Option<Arc<str>>,
    ) -> Response {
        let (method, headers) = (request.method().clone(), request.headers());
        let accepts_gzip = accepts(headers, header::ACCEPT_ENCODING, "gzip");
        let known = headers.get(header::IF_NONE_MATCH).filter(|_| method.is_safe()).cloned();
        let checked = if method.is_safe() { Ok(()) } else { check_site(headers) }.and_then(|()| deadline(headers));
        let deadline = *checked.as_ref().unwrap_or(&None);
        let context =
            Arc::new(RequestContext::new(self.server.clone(), connection, principal, request.uri().clone(), deadline));
        let span = self.span(&request);
        request.extensions_mut().insert(context.clone());
        let handled = async {
            checked?;
            let Some(admitted) = self.shedding.admit(&self.server, &request, context.principal.as_deref(), deadline)
            else {
                self.server.node()?.host().count_shed_read();
                return Ok(Box::pin(shedding::refuse(request)).await);
            };
            let trace = span.as_ref().map(|span| span.child_context());
            let handler = pin!(offload::run(&context, trace, self.router.clone().call(request)));
            let mut routed = pin!(admitted.run(handler));
            let result = match tokio::time::timeout(deadline.unwrap_or(DEADLINE_DEFAULT) + GRACE, &mut routed).await {
                Err(_) if context.may_finish_late() => tokio::time::timeout(LATE_RESPONSE_LIMIT, routed).await,
                result => result,
            };
            Ok::<_, Problem>(match result.map_err(|_| deadline_exceeded())? {
                Ok(Ok(response)) => response,
                Err(problem) => context.refuse(problem),
            })
        };
        let mut response = match &span {
            Some(span) => Box::pin(span.child_context().scope(handled)).await.into_response(),
            None => handled.await.into_response(),
        };
        if known.zip(text(response.headers(), header::ETAG)).is_some_and(|(known, tag)| matches_etag(&known, tag)) {
            (*response.status_mut(), *response.body_mut()) = (StatusCode::NOT_MODIFIED, Body::empty());
            response.headers_mut().remove(header::CONTENT_LENGTH);
        }
        if response.body().size_hint().lower() >= COMPRESSED_BYTES_MIN
            && text(response.headers(), header::CONTENT_TYPE) != Some(api::ARROW)
        {
            set(response.headers_mut(), header::VARY, "accept-encoding");
            response = if accepts_gzip { Box::pin(response::compress(&context, response)).await } else { response };
        }
        if response.body().size_hint().lower() > COUNTED_BYTES_MIN {
            response = Box::pin(response::hold_memory(&context, response)).await;
        }
        self.set_default_headers(response.headers_mut());
        if let Some(deprecation) = context.deprecation.get() {
            deprecation.add_to(response.headers_mut());
        }
        if context.connection.is_refused() {
            set(response.headers_mut(), header::CONNECTION, "close");
        }
        let (route, status) = (context.route.get().map_or("other", MatchedPath::as_str), response.status());
        self.server.metrics.count(route, status, RealClock.boot().since(context.received_at));
        if let Some(mut span) = span {
            span.name = context.route.get().map_or_else(|| "HTTP".into(), |_| format!("{method} {route}"));
            span.attributes = vec![("http.route", route.into()), ("http.response.status_code", status.as_str().into())];
            span.error = status.is_server_error().then(|| status.to_string());
        }
        response
    }

    fn span(&self, request: &Request<Incoming>) -> Option<Box<Span>> {
        let one_in = self.server.config.traces.as_ref().filter(|_| is_traced(request.uri().path()))?.one_in;
        let sink = self.server.node.get()?.host().spans()?.clone();
        let trace = match text(request.headers(), "traceparent") {
            Some(header) => Trace::from_traceparent(header, sink)?,
            None if one_in > 0 && OsEntropy.next_u64().is_multiple_of(one_in) => {
                Trace { id: OsEntropy.next_u128(), parent: 0, sink }
            }
            None => return None,
        };
        Some(Box::new(trace.span(SpanKind::Server, "HTTP".into())))
    }

    fn set_default_headers(&self, headers: &mut HeaderMap) {
        set(headers, header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        set(headers, header::CACHE_CONTROL, "no-store");
        set(headers, header::CONTENT_SECURITY_POLICY, "default-src 'none'; frame-ancestors 'none'");
        if self.server.is_draining() {
            set(headers, header::CONNECTION, "close");
        }
    }
}

/// API requests are traced; health checks and the console's files are not.
fn is_traced(path: &str) -> bool {
    path.starts_with("/v1/") || path.strip_prefix("/0.1.0/").is_some_and(|rest| !matches!(rest, "ping" | "health"))
}

/// Sets a header unless the handler has already set it.
fn set(headers: &mut HeaderMap, name: HeaderName, value: &'static str) {
    headers.entry(name).or_insert(HeaderValue::from_static(value));
}

fn deadline(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let Some(given) = headers.get(DEADLINE) else { return Ok(None) };
    let most = DEADLINE_US_MAX / 1_000;
    match given.to_str().ok().and_then(|text| text.parse().ok()).filter(|ms| (1..=most).contains(ms)) {
        Some(ms) => Ok(Some(Duration::from_millis(ms))),
        None => Err(Problem::malformed(format!("Stoa-Deadline-Ms must be an integer from 1 to {most}"))),
    }
}

/// The sub-path that a reverse proxy stripped from the request, such as `/stoa`, without a trailing slash.
///
/// Any client can send the header, so anything but one plain absolute path is ignored. The result cannot name
/// another host and needs no escaping in HTML, JSON or a cookie.
pub(super) fn forwarded_prefix(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all("x-forwarded-prefix").into_iter();
    let (Some(value), None) = (values.next(), values.next()) else { return None };
    let prefix = value.to_str().ok()?.trim_end_matches('/');
    let is_plain = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:@".contains(&byte))
    };
    (prefix.len() <= PREFIX_BYTES_MAX && prefix.strip_prefix('/')?.split('/').all(is_plain)).then_some(prefix)
}

/// Prevents cross-site request forgery. A browser attaches cookies and certificates to requests from other sites, but
/// also reports their origin. Other clients send neither header.
fn check_site(headers: &HeaderMap) -> Result<(), Problem> {
    let is_own = match (headers.get("sec-fetch-site"), headers.get(header::ORIGIN)) {
        (Some(site), _) => site == "same-origin" || site == "none",
        (None, Some(origin)) => origin
            .to_str()
            .ok()
            .and_then(|origin| origin.split_once("://"))
            .is_some_and(|(_, host)| Some(host) == text(headers, header::HOST)),
        (None, None) => true,
    };
    if is_own { Ok(()) } else { Err(Problem::new(ErrorCode::Forbidden, "cross-site requests are not allowed")) }
}
