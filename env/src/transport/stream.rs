//! Reads one request or response from a QUIC stream within the memory limits, and defines the codes for resetting a
//! stream.

use bytes::Bytes;
use quinn::{ReadError, RecvStream, VarInt};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{Bounds, Gauge, Hold, Taken};

use super::limits::SMALL_REQUEST_BYTES;

/// Why a stream was reset. On the wire, the lowest byte of the error code is the reason, and the higher bytes hold a
/// size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResetCode {
    /// The caller is no longer waiting.
    Cancelled,
    /// The handler returned an empty response, panicked or was dropped.
    NoAnswer,
    /// The request exceeds the server's size limit.
    RequestTooLarge,
    /// The response, of this many bytes, exceeds the maximum frame size.
    AnswerTooLarge(usize),
    /// The request did not arrive completely in time.
    RequestTooSlow,
    /// The peer is not reading its responses fast enough.
    ReaderTooSlow,
    /// The handler timed out.
    HandlerTooSlow,
    /// The server has reached its limit on request bytes across all clients or, over TCP, on open requests of the
    /// connection. The request was not processed.
    RequestsTooMany,
    /// A code from a later release.
    Unknown(u64),
}

impl ResetCode {
    /// The code on the wire.
    pub(super) fn encode(self) -> VarInt {
        let code = match self {
            Self::Cancelled => 0,
            Self::NoAnswer => 1,
            Self::RequestTooLarge => 2,
            Self::AnswerTooLarge(bytes) => 3 | ((bytes as u64) << 8),
            Self::RequestTooSlow => 4,
            Self::ReaderTooSlow => 5,
            Self::HandlerTooSlow => 6,
            Self::RequestsTooMany => 7,
            Self::Unknown(code) => code,
        };
        VarInt::from_u64(code).unwrap_or(VarInt::MAX)
    }

    /// Decodes a code from the wire.
    pub(super) fn decode(code: VarInt) -> Self {
        let code = code.into_inner();
        match code & 0xff {
            0 => Self::Cancelled,
            1 => Self::NoAnswer,
            2 => Self::RequestTooLarge,
            3 => Self::AnswerTooLarge(usize::try_from(code >> 8).unwrap_or(usize::MAX)),
            4 => Self::RequestTooSlow,
            5 => Self::ReaderTooSlow,
            6 => Self::HandlerTooSlow,
            7 => Self::RequestsTooMany,
            _ => Self::Unknown(code),
        }
    }

    /// The reason, for error messages.
    pub(super) fn reason(self) -> String {
        match self {
            Self::Cancelled => "the stream was cancelled".to_owned(),
            Self::NoAnswer => "the peer closed the stream without a response".to_owned(),
            Self::RequestTooLarge => "the request exceeds the peer's size limit".to_owned(),
            Self::AnswerTooLarge(bytes) => format!("the peer's response of {bytes} bytes is too large"),
            Self::RequestTooSlow => "the peer timed out waiting for the complete request".to_owned(),
            Self::ReaderTooSlow => "responses were not read fast enough, so the peer dropped this one".to_owned(),
            Self::HandlerTooSlow => "the peer timed out processing the request".to_owned(),
            Self::RequestsTooMany => "the peer's receive buffer is full; retry the request".to_owned(),
            Self::Unknown(code) => format!("the peer reset the stream with the unknown code {code}"),
        }
    }
}

/// A semaphore that the requests of one connection share, with a gauge of its usage.
pub(super) struct Places {
    free: Semaphore,
    used: Gauge,
}

/// Permits of a [`Quota`], which are released on drop.
pub(super) type PlacesHeld<'a> = (Hold, SemaphorePermit<'a>);

impl Places {
    /// Creates a quota of `limit` permits, with a gauge called `name`.
    pub(super) fn new(bounds: &Bounds, name: &'static str, most: usize) -> Self {
        Self { free: Semaphore::new(most), used: bounds.gauge(name, most as u64) }
    }

    /// Takes `count` permits, if they are available.
    pub(super) fn try_take(&self, count: u32) -> Option<PlacesHeld<'_>> {
        let permit = self.free.try_acquire_many(count).ok()?;
        Some((self.used.hold(u64::from(count)), permit))
    }

    /// Waits for one permit.
    async fn take(&self) -> PlacesHeld<'_> {
        let permit = self.free.acquire().await.expect("the places of a connection are never closed");
        (self.used.hold(1), permit)
    }
}

/// Why a message could not be read completely.
#[derive(Debug)]
pub(super) enum WholeError {
    /// The message exceeds the limit. The value is the number of bytes received so far.
    TooLarge(usize),
    /// The byte budget that all connections share is exhausted.
    TooMany,
    /// The stream was reset, or its connection was closed.
    Read(ReadError),
}

/// Chunks (packet payloads) to take from the connection per lock acquisition. A response of 20 KB has 14.
const CHUNKS_MAX: usize = 32;

/// The resources that a request needs once it exceeds [`SMALL_REQUEST_BYTES`].
#[derive(Clone, Copy)]
pub(super) struct LargeRequests<'a> {
    /// The request waits for one permit from its connection's quota.
    pub(super) places: &'a Places,
    /// The request reserves its bytes in this shared budget, and fails if they are not available.
    pub(super) bytes: Option<&'a Gauge>,
}

/// Reads a stream to its end, up to `limit` bytes. If `large` is given, reading continues past [`SMALL_REQUEST_BYTES`]
/// only with those resources.
///
/// Bytes are copied as they arrive, because each chunk keeps its whole packet in memory. A peer that sends one byte per
/// packet could otherwise occupy a thousand times the size of its message.
pub(super) async fn read_whole(
    stream: &mut RecvStream,
    limit: usize,
    large: Option<LargeRequests<'_>>,
) -> Result<Bytes, WholeError> {
    let mut whole: Vec<u8> = Vec::new();
    let mut permit: Option<PlacesHeld<'_>> = None;
    let mut counted: Option<Taken<'_>> = None;
    let mut chunks: [Bytes; CHUNKS_MAX] = Default::default();
    while let Some(count) = stream.read_chunks(&mut chunks).await.map_err(WholeError::Read)? {
        let arrived: usize = chunks[..count].iter().map(Bytes::len).sum();
        let total = whole.len() + arrived;
        if total > limit {
            return Err(WholeError::TooLarge(total));
        }
        if let Some(LargeRequests { bytes: Some(bytes), .. }) = large.filter(|_| total > SMALL_REQUEST_BYTES) {
            let fits = match &mut counted {
                Some(counted) => counted.grow(arrived as u64),
                None => {
                    counted = bytes.take(total as u64);
                    counted.is_some()
                }
            };
            if !fits {
                return Err(WholeError::TooMany);
            }
        }
        whole.reserve(arrived);
        for chunk in &mut chunks[..count] {
            whole.extend_from_slice(chunk);
            *chunk = Bytes::new();
        }
        if total > SMALL_REQUEST_BYTES && permit.is_none() {
            // This cannot deadlock: each permit holder has its own flow control window, so it can always finish.
            permit = match large {
                Some(large) => Some(large.places.take().await),
                None => None,
            };
        }
    }
    drop((counted, permit));
    Ok(Bytes::from(whole))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_survives_the_wire() {
        for code in [
            ResetCode::Cancelled,
            ResetCode::NoAnswer,
            ResetCode::RequestTooLarge,
            ResetCode::AnswerTooLarge(17 << 20),
            ResetCode::RequestTooSlow,
            ResetCode::ReaderTooSlow,
            ResetCode::HandlerTooSlow,
            ResetCode::RequestsTooMany,
            ResetCode::Unknown(200),
        ] {
            assert_eq!(ResetCode::decode(code.encode()), code);
        }
    }
}
