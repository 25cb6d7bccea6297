//! Extracts bodies, parameters and headers from requests, with errors that name the cause.

use std::future::poll_fn;
use std::io::Read;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::header::{self, AsHeaderName};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use stoa_protocol::limits::FRAME_BYTES_MAX;
use stoa_protocol::{ErrorCode, Wire};
use tokio::sync::OwnedSemaphorePermit;

use super::ServerState;
use super::problem::Problem;

/// The size limit of a body, both before and after decompression. It equals that of a protocol frame.
pub(super) const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// The memory limit for all buffered request bodies.
pub(super) const BODIES_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;
/// The number of commas and opening brackets in JSON that is parsed at once. Each can allocate a few hundred bytes. The
/// limit allows 32 per row of the largest read.
const ITEMS_MAX: usize = 128 << 10;
/// The timeout for receiving a body, enough for the largest at 7 Mbit/s.
const BODY_LIMIT: Duration = Duration::from_secs(10);

/// The body of a request.
pub(super) struct RequestBody {
    bytes: Vec<u8>,
    permit: OwnedSemaphorePermit,
}

impl FromRequest<Arc<ServerState>> for RequestBody {
    type Rejection = Problem;

    async fn from_request(request: Request, server: &Arc<ServerState>) -> Result<Self, Problem> {
        let is_compressed =
            match text(request.headers(), header::CONTENT_ENCODING).map(str::to_ascii_lowercase).as_deref() {
                None | Some("identity") => false,
                Some("gzip") => true,
                Some(_) => {
                    return Err(Problem::malformed("unsupported Content-Encoding; use gzip or no compression")
                        .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
                }
            };
        let permit = server.body_bytes.clone().try_acquire_many_owned(0).expect("it is never closed");
        let mut body = Self { bytes: Vec::new(), permit };
        let slow = |_| {
            Problem::malformed(format!("the request body was not received within {BODY_LIMIT:?}"))
                .with_status(StatusCode::REQUEST_TIMEOUT)
        };
        tokio::time::timeout(BODY_LIMIT, body.receive(request.into_body())).await.map_err(slow)??;
        if is_compressed {
            let (compressed, mut plain) = (std::mem::take(&mut body.bytes), Vec::new());
            let read = flate2::read::MultiGzDecoder::new(&compressed[..])
                .take(BODY_BYTES_MAX as u64 + 1)
                .read_to_end(&mut plain);
            read.map_err(|error| Problem::malformed(format!("failed to decompress the request body: {error}")))?;
            body.add(&plain)?;
        }
        Ok(body)
    }
}

impl RequestBody {
    pub fn text(&self) -> Result<&str, Problem> {
        let text = std::str::from_utf8(&self.bytes)
            .map_err(|error| Problem::malformed(format!("the request body is not valid UTF-8: {error}")))?;
        Ok(text.trim_start_matches('\u{feff}'))
    }

    pub fn json<'a, V: Deserialize<'a>>(&'a self) -> Result<V, Problem> {
        check_items(self.text()?)?;
        self.json_with_raw_parts()
    }

    /// Parses a type that keeps its parts as raw JSON. The caller must pass each part to [`check_items`] before parsing
    /// it.
    pub fn json_with_raw_parts<'a, V: Deserialize<'a>>(&'a self) -> Result<V, Problem> {
        let text = self.text()?;
        // serde would also accept an array as the fields in order.
        if !text.trim_start().starts_with('{') {
            return Err(Problem::malformed("the request body is not a JSON object"));
        }
        serde_json::from_str(text).map_err(|error| Problem::malformed(format!("invalid JSON request body: {error}")))
    }

    async fn receive(&mut self, mut body: Body) -> Result<(), Problem> {
        check_size(body.size_hint().lower())?;
        while !body.is_end_stream()
            && let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            self.add(frame.map_err(Problem::malformed)?.data_ref().map_or(&[], |data| data))?;
        }
        Ok(())
    }

    fn add(&mut self, more: &[u8]) -> Result<(), Problem> {
        check_size((self.bytes.len() + more.len()) as u64)?;
        let permit = self.permit.semaphore().clone().try_acquire_many_owned(more.len() as u32);
        self.permit.merge(permit.map_err(|_| {
            Problem::new(ErrorCode::Overloaded, "this node has reached its memory limit for buffered requests")
        })?);
        self.bytes.extend_from_slice(more);
        Ok(())
    }
}

/// Enforces [`ITEMS_MAX`]. Commas and brackets inside strings count too.
pub(super) fn check_items(json: &str) -> Result<(), Problem> {
    match json.len() <= ITEMS_MAX || json.bytes().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count() <= ITEMS_MAX
    {
        true => Ok(()),
        false => Err(Problem::new(
            ErrorCode::TooLarge,
            format!(
                "the request, or a row to write, has more than {ITEMS_MAX} commas and brackets; send less data at a \
                 time"
            ),
        )),
    }
}

fn check_size(bytes: u64) -> Result<(), Problem> {
    match bytes <= BODY_BYTES_MAX as u64 {
        true => Ok(()),
        false => Err(Problem::new(
            ErrorCode::TooLarge,
            format!("the request body exceeds {BODY_BYTES_MAX} bytes; split it into multiple requests"),
        )),
    }
}

/// The path parameters.
pub(super) struct UrlPath<V>(pub V);

impl<V: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for UrlPath<V> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Path::from_request_parts(parts, state)
            .await
            .map(|path| Self(path.0))
            .map_err(|error| Problem::malformed(error.body_text()))
    }
}

/// The query parameters.
pub(super) struct UrlQuery<V>(pub V);

impl<V: DeserializeOwned, S: Sync> FromRequestParts<S> for UrlQuery<V> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Query::try_from_uri(&parts.uri)
            .map(|query| Self(query.0))
            .map_err(|error| Problem::malformed(error.body_text()))
    }
}

pub(super) fn text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Whether an `Accept`-style header lists `wanted` with a weight above 0.
pub(super) fn accepts(headers: &HeaderMap, name: impl AsHeaderName, wanted: &str) -> bool {
    text(headers, name).unwrap_or_default().split(',').any(|item| {
        let mut parts = item.split(';').map(str::trim);
        parts.next().is_some_and(|named| named.eq_ignore_ascii_case(wanted))
            && !parts.filter_map(|part| part.strip_prefix("q=")).any(|weight| weight.parse() == Ok(0.0))
    })
}

/// Formats a hash as an `ETag`.
pub(super) fn format_etag(hash: u64) -> String {
    format!("\"{hash:016x}\"")
}

/// Whether `If-Match` or `If-None-Match` lists a tag. Weak tags match too, because proxies weaken the tag when they
/// compress a response.
pub(super) fn matches_etag(list: &HeaderValue, tag: &str) -> bool {
    let mut all = list.to_str().unwrap_or_default().split(',').map(|one| one.trim().trim_start_matches("W/"));
    all.any(|one| one == "*" || one.trim_matches('"') == tag.trim_matches('"'))
}

/// Encodes a cursor or position as an opaque string for callers.
pub(super) fn encode_token(value: &impl Wire) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(value.to_bytes())
}

pub(super) fn decode_token<V: Wire>(name: &str, text: Option<&str>) -> Result<Option<V>, Problem> {
    let value = |text| BASE64_URL_SAFE_NO_PAD.decode(text).ok().and_then(|bytes| V::from_bytes(&bytes).ok());
    text.map(|text| {
        value(text).ok_or_else(|| {
            Problem::invalid(format!("{name} is invalid; pass the value from an earlier response unchanged"))
        })
    })
    .transpose()
}
