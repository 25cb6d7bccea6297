//! Receives, decompresses and parses request bodies. Each step is admitted before it allocates.

use std::future::poll_fn;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequest, Request};
use axum::http::{StatusCode, header};
use serde::de::{Deserialize, Deserializer, IgnoredAny, SeqAccess, Visitor};
use stoa_protocol::ErrorCode;
use stoa_protocol::limits::FRAME_BYTES_MAX;

use super::admission::Work;
use super::context::RequestContext;
use super::extract::text;
use super::problem::Problem;

/// The size limit of a body, both before and after decompression. It equals that of a protocol frame.
pub(super) const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX;
/// The number of commas and opening brackets in JSON that is parsed at once. Each can allocate a few hundred bytes. The
/// limit allows 32 per row of the largest read.
pub(super) const ITEMS_MAX: usize = 128 << 10;
/// The timeout for receiving a body, enough for the largest at 7 Mbit/s.
const BODY_LIMIT: Duration = Duration::from_secs(10);
/// The tree of shorter JSON is estimated from its length, without counting its items.
const COUNTED_BYTES_MIN: usize = 2 << 10;
/// The time to inflate one byte of input, if it consists of empty blocks.
const INFLATE_INPUT_NS: usize = 100;
/// The time to inflate one byte of output.
const INFLATE_OUTPUT_NS: usize = 3;
/// The time to check or skip one byte of JSON.
const SCAN_NS: usize = 4;

/// The body of a request.
pub(super) struct RequestBody {
    bytes: Vec<u8>,
    context: Arc<RequestContext>,
}

impl<S: Sync> FromRequest<S> for RequestBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let is_compressed =
            match text(request.headers(), header::CONTENT_ENCODING).map(str::to_ascii_lowercase).as_deref() {
                None | Some("identity") => false,
                Some("gzip") => true,
                Some(_) => {
                    return Err(Problem::malformed("unsupported Content-Encoding; use gzip or no compression")
                        .with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE));
                }
            };
        let mut body = Self { bytes: Vec::new(), context: RequestContext::of(request.extensions()).clone() };
        let incoming = request.into_body();
        body.make_room(usize::try_from(incoming.size_hint().lower()).unwrap_or(usize::MAX)).await?;
        let slow = |_| {
            Problem::malformed(format!("the request body was not received within {BODY_LIMIT:?}"))
                .with_status(StatusCode::REQUEST_TIMEOUT)
        };
        tokio::time::timeout(BODY_LIMIT, body.receive(incoming)).await.map_err(slow)??;
        if is_compressed {
            Box::pin(body.decompress()).await?;
        }
        Ok(body)
    }
}

impl RequestBody {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub async fn text(&self) -> Result<&str, Problem> {
        self.context.admit(Work::cpu(SCAN_NS * self.bytes.len())).await?;
        let text = std::str::from_utf8(&self.bytes)
            .map_err(|error| Problem::malformed(format!("the request body is not valid UTF-8: {error}")))?;
        Ok(text.trim_start_matches('\u{feff}'))
    }

    pub async fn json<'a, V: Deserialize<'a>>(&'a self) -> Result<V, Problem> {
        let text = self.text().await?;
        check_items(text)?;
        self.context.admit(tree_work(text)).await?;
        parse_object(text)
    }

    /// Parses a type that keeps its parts as raw JSON, and its lists in a [`CappedList`]. The caller must admit each
    /// part before parsing it.
    pub async fn json_with_raw_parts<'a, V: Deserialize<'a>>(&'a self) -> Result<V, Problem> {
        parse_object(self.text().await?)
    }

    async fn receive(&mut self, mut body: Body) -> Result<(), Problem> {
        while !body.is_end_stream()
            && let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await
        {
            let data = frame.map_err(Problem::malformed)?.into_data().unwrap_or_default();
            if data.len() > self.bytes.capacity() - self.bytes.len() {
                Box::pin(self.make_room(data.len())).await?;
            }
            self.bytes.extend_from_slice(&data);
        }
        Ok(())
    }

    async fn decompress(&mut self) -> Result<(), Problem> {
        let (compressed, context) = (std::mem::take(&mut self.bytes), self.context.clone());
        context.admit(Work::cpu(INFLATE_INPUT_NS * compressed.len())).await?;
        let mut decoder = flate2::read::MultiGzDecoder::new(Interruptible(&compressed, &context));
        let mut piece = vec![0; 16 << 10];
        loop {
            let length = decoder
                .read(&mut piece)
                .map_err(|error| Problem::malformed(format!("failed to decompress the request body: {error}")))?;
            if length == 0 {
                context.memory.release(compressed.capacity());
                return Ok(());
            }
            if length > self.bytes.capacity() - self.bytes.len() {
                self.make_room(length).await?;
            }
            self.bytes.extend_from_slice(&piece[..length]);
            context.admit(Work::cpu(INFLATE_OUTPUT_NS * length)).await?;
        }
    }

    /// Grows the buffer for `more` bytes, and at least doubles it.
    async fn make_room(&mut self, more: usize) -> Result<(), Problem> {
        let (length, old) = (self.bytes.len().saturating_add(more), self.bytes.capacity());
        if length > BODY_BYTES_MAX {
            let message = format!("the request body exceeds {BODY_BYTES_MAX} bytes; split it into multiple requests");
            return Err(Problem::new(ErrorCode::TooLarge, message));
        }
        let new = length.max(2 * old).min(BODY_BYTES_MAX);
        self.context.admit(Work::memory(new)).await?;
        self.bytes.reserve_exact(new - self.bytes.len());
        self.context.memory.release(old);
        Ok(())
    }
}

pub(super) fn parse_object<'a, V: Deserialize<'a>>(text: &'a str) -> Result<V, Problem> {
    // serde would also accept an array as the fields in order.
    if !text.trim_start().starts_with('{') {
        return Err(Problem::malformed("the request body is not a JSON object"));
    }
    parse_part(text)
}

pub(super) fn parse_part<'a, V: Deserialize<'a>>(text: &'a str) -> Result<V, Problem> {
    serde_json::from_str(text).map_err(|error| Problem::malformed(format!("invalid JSON request body: {error}")))
}

/// Parsing JSON into maps, lists and strings. Punctuation inside strings counts too, because an array can be quoted.
pub(super) fn tree_work(json: &str) -> Work {
    let bytes_of = |byte| match byte {
        b',' => 64,
        b':' => 96,
        b'[' => 128,
        b'{' => 640,
        _ => 1,
    };
    let memory = match json.len() < COUNTED_BYTES_MIN {
        true => 16 * json.len(),
        false => json.bytes().map(bytes_of).sum::<usize>() + bytes_of(b',') * escaped_commas(json),
    };
    Work { memory, cpu_ns: SCAN_NS * json.len() + memory / 2 }
}

/// Enforces [`ITEMS_MAX`]. Commas and brackets inside strings count too.
pub(super) fn check_items(json: &str) -> Result<(), Problem> {
    let items = || json.bytes().filter(|byte| matches!(byte, b',' | b'[' | b'{')).count() + escaped_commas(json);
    match json.len() <= ITEMS_MAX || items() <= ITEMS_MAX {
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

fn escaped_commas(json: &str) -> usize {
    json.split('\\').filter(|rest| rest.starts_with("u002c") || rest.starts_with("u002C")).count()
}

/// A JSON list that counts the items after the first `MAX` without keeping them.
pub(super) struct CappedList<V, const MAX: usize> {
    items: Vec<V>,
    count: usize,
}

impl<V, const MAX: usize> CappedList<V, MAX> {
    /// The items, unless there are too many. `what` names them.
    pub fn into_vec(self, what: &str) -> Result<Vec<V>, Problem> {
        check_count(what, self.count, MAX).map(|()| self.items)
    }
}

pub(super) fn check_count(what: &str, count: usize, max: usize) -> Result<(), Problem> {
    match count <= max {
        true => Ok(()),
        false => Err(Problem::new(ErrorCode::TooLarge, format!("the request has {count} {what}; the limit is {max}"))),
    }
}

impl<V, const MAX: usize> Default for CappedList<V, MAX> {
    fn default() -> Self {
        Self { items: Vec::new(), count: 0 }
    }
}

impl<'de, V: Deserialize<'de>, const MAX: usize> Deserialize<'de> for CappedList<V, MAX> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<V, const MAX: usize>(PhantomData<V>);

impl<'de, V: Deserialize<'de>, const MAX: usize> Visitor<'de> for ListVisitor<V, MAX> {
    type Value = CappedList<V, MAX>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut input: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while items.len() < MAX {
            match input.next_element()? {
                Some(item) => items.push(item),
                None => return Ok(CappedList { count: items.len(), items }),
            }
        }
        let mut count = MAX;
        while input.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(CappedList { items, count })
    }
}

/// Compressed input that fails once the request has ended. Much of it can inflate to nothing.
struct Interruptible<'a>(&'a [u8], &'a RequestContext);

impl Read for Interruptible<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.1.check_interrupt().map_err(|_| io::ErrorKind::TimedOut)?;
        self.0.read(into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capped_list_counts_what_it_does_not_keep() {
        let parse = |json| parse_part::<CappedList<u8, 2>>(json).unwrap();
        assert_eq!(parse("[1, 2]").into_vec("rows").unwrap(), [1, 2]);
        let long = parse("[1, 2, 3, [4]]");
        assert_eq!(long.items, [1, 2]);
        assert_eq!(long.into_vec("rows").unwrap_err().error.message, "the request has 4 rows; the limit is 2");
    }

    #[test]
    fn escaping_the_commas_of_a_quoted_array_does_not_hide_its_items() {
        let json = format!("\"[{}0]\"", "0\\u002c".repeat(ITEMS_MAX));
        assert!(check_items(&json).is_err());
        assert!(tree_work(&json).memory > ITEMS_MAX * size_of::<stoa_protocol::Value>());
    }
}
