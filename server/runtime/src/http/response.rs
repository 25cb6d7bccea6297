//! Compresses large responses, charges them to their tenant until the caller has read them, and encodes header values.

use std::io::Write;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::Response;
use stoa_node::admission::Permit;
use stoa_protocol::escape;
use stoa_protocol::interrupt::Interrupt;

use super::context::RequestContext;

/// Up to this size, a response is compressed on its HTTP thread: about a millisecond of work.
const INLINE_BYTES_MAX: usize = 128 << 10;
/// A response that is not compressed within this time is sent as it is.
const COMPRESS_LIMIT: Duration = Duration::from_secs(5);

/// Compresses a response, unless its tenant has no memory or CPU time left for that.
pub(super) async fn compress(context: &RequestContext, response: Response) -> Response {
    let (mut parts, body) = response.into_parts();
    let plain = whole(body).await;
    let compressed = match plain.len() <= INLINE_BYTES_MAX {
        true => gzip(&plain, &Interrupt::default()),
        false => compress_large(context, plain.clone()).await,
    };
    let Some(compressed) = compressed else { return Response::from_parts(parts, plain.into()) };
    parts.headers.remove(header::CONTENT_LENGTH);
    parts.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    Response::from_parts(parts, compressed.into())
}

/// Keeps the memory of a response reserved until its last byte is sent.
pub(super) async fn hold_memory(context: &RequestContext, response: Response) -> Response {
    let (parts, body) = response.into_parts();
    let bytes = whole(body).await;
    context.memory.set_needed(0);
    if let Err(problem) = context.reserve_now(bytes.len()) {
        return context.refuse(problem);
    }
    Response::from_parts(parts, Bytes::from_owner(ReservedBytes { bytes, _permits: context.memory.take() }).into())
}

/// Users' text as a header value: percent-encoded UTF-8. `+` is encoded too, because many decoders read it as a space.
pub(super) fn text_header(text: &str) -> String {
    let encode = |byte: u8| match byte {
        b' '..=b'~' if !b"%+".contains(&byte) => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    escape::line(text).bytes().map(encode).collect()
}

async fn whole(body: Body) -> Bytes {
    axum::body::to_bytes(body, usize::MAX).await.expect("responses are complete in memory")
}

async fn compress_large(context: &RequestContext, plain: Bytes) -> Option<Vec<u8>> {
    context.memory.set_needed(0);
    context.reserve_now(plain.len() + plain.len() / 2).ok()?;
    context.tenant().ok()?.compute(COMPRESS_LIMIT, move |interrupt| gzip(&plain, interrupt)).await.ok()?
}

fn gzip(plain: &[u8], interrupt: &Interrupt) -> Option<Vec<u8>> {
    let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    for piece in plain.chunks(INLINE_BYTES_MAX) {
        if interrupt.is_set() {
            return None;
        }
        out.write_all(piece).expect("it goes into memory");
    }
    Some(out.finish().expect("it goes into memory"))
}

struct ReservedBytes {
    bytes: Bytes,
    _permits: Vec<Permit>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
