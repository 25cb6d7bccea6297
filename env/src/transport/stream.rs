//! Reads one request or response from a QUIC stream within the memory limits, and defines the codes for resetting a
//! stream.

use bytes::Bytes;
use quinn::{ReadError, RecvStream, VarInt};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{Bounds, Gauge, GaugeGuard, Reservation};

use super::limits::SMALL_REQUEST_BYTES;

/// Why a stream was reset. On the wire, the lowest byte of the error code is the reason, and the higher bytes hold a
/// size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResetCode {
    /// The caller is no longer waiting.
    Cancelled,
    /// The handler returned an empty response, panicked or was dropped.
    NoResponse,
    /// The request exceeds the server's size limit.
    RequestTooLarge,
    /// The response, of this many bytes, exceeds the maximum frame size.
    ResponseTooLarge(usize),
    /// The request did not arrive completely in time.
    RequestTooSlow,
    /// The peer is not reading its responses fast enough.
    ReaderTooSlow,
    /// The handler timed out.
    HandlerTooSlow,
    /// The server has reached its limit on request bytes across all clients or, over TCP, on open requests of the
    /// connection. The request was not processed.
    TooManyRequests,
    /// A code from a later release.
    Unknown(u64),
}

impl ResetCode {
    /// The code on the wire.
    pub(super) fn encode(self) -> VarInt {
        let code = match self {
            Self::Cancelled => 0,
            Self::NoResponse => 1,
            Self::RequestTooLarge => 2,
            Self::ResponseTooLarge(bytes) => 3 | ((bytes as u64) << 8),
            Self::RequestTooSlow => 4,
            Self::ReaderTooSlow => 5,
            Self::HandlerTooSlow => 6,
            Self::TooManyRequests => 7,
            Self::Unknown(code) => code,
        };
        VarInt::from_u64(code).unwrap_or(VarInt::MAX)
    }

    /// Decodes a code from the wire.
    pub(super) fn decode(code: VarInt) -> Self {
        let code = code.into_inner();
        match code & 0xff {
            0 => Self::Cancelled,
            1 => Self::NoResponse,
            2 => Self::RequestTooLarge,
            3 => Self::ResponseTooLarge(usize::try_from(code >> 8).unwrap_or(usize::MAX)),
            4 => Self::RequestTooSlow,
            5 => Self::ReaderTooSlow,
            6 => Self::HandlerTooSlow,
            7 => Self::TooManyRequests,
            _ => Self::Unknown(code),
        }
    }

    /// The reason, for error messages.
    pub(super) fn reason(self) -> String {
        match self {
            Self::Cancelled => "the stream was cancelled".to_owned(),
            Self::NoResponse => "the peer closed the stream without a response".to_owned(),
            Self::RequestTooLarge => "the request exceeds the peer's size limit".to_owned(),
            Self::ResponseTooLarge(bytes) => format!("the peer's response of {bytes} bytes is too large"),
            Self::RequestTooSlow => "the peer timed out waiting for the complete request".to_owned(),
            Self::ReaderTooSlow => "responses were not read fast enough, so the peer dropped this one".to_owned(),
            Self::HandlerTooSlow => "the peer timed out processing the request".to_owned(),
            Self::TooManyRequests => "the peer's receive buffer is full; retry the request".to_owned(),
            Self::Unknown(code) => format!("the peer reset the stream with the unknown code {code}"),
        }
    }
}

/// A semaphore that the requests of one connection share, with a gauge of its usage.
pub(super) struct Quota {
    free: Semaphore,
    used: Gauge,
}

/// Permits of a [`Quota`], which are released on drop.
pub(super) type QuotaPermit<'a> = (GaugeGuard, SemaphorePermit<'a>);

impl Quota {
    /// Creates a quota of `limit` permits, with a gauge called `name`.
    pub(super) fn new(bounds: &Bounds, name: &'static str, limit: usize) -> Self {
        Self { free: Semaphore::new(limit), used: bounds.gauge(name, limit as u64) }
    }

    /// Takes `count` permits, if they are available.
    pub(super) fn try_take(&self, count: u32) -> Option<QuotaPermit<'_>> {
        let permit = self.free.try_acquire_many(count).ok()?;
        Some((self.used.track(u64::from(count)), permit))
    }

    /// Waits for one permit.
    async fn take(&self) -> QuotaPermit<'_> {
        let permit = self.free.acquire().await.expect("the places of a connection are never closed");
        (self.used.track(1), permit)
    }
}

/// Why a message could not be read completely.
#[derive(Debug)]
pub(super) enum ReadMessageError {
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
    pub(super) quota: &'a Quota,
    /// The request reserves its bytes in this shared budget, and fails if they are not available.
    pub(super) bytes: Option<&'a Gauge>,
}

/// Reads a stream to its end, up to `limit` bytes. If `large` is given, reading continues past [`SMALL_REQUEST_BYTES`]
/// only with those resources.
///
/// Bytes are copied as they arrive, because each chunk keeps its whole packet in memory. A peer that sends one byte per
/// packet could otherwise occupy a thousand times the size of its message.
pub(super) async fn read_message(
    stream: &mut RecvStream,
    limit: usize,
    large: Option<LargeRequests<'_>>,
) -> Result<Bytes, ReadMessageError> {
    let mut message: Vec<u8> = Vec::new();
    let mut permit: Option<QuotaPermit<'_>> = None;
    let mut reservation: Option<Reservation<'_>> = None;
    let mut chunks: [Bytes; CHUNKS_MAX] = Default::default();
    while let Some(count) = stream.read_chunks(&mut chunks).await.map_err(ReadMessageError::Read)? {
        let arrived: usize = chunks[..count].iter().map(Bytes::len).sum();
        let total = message.len() + arrived;
        if total > limit {
            return Err(ReadMessageError::TooLarge(total));
        }
        if let Some(LargeRequests { bytes: Some(bytes), .. }) = large.filter(|_| total > SMALL_REQUEST_BYTES) {
            let fits = match &mut reservation {
                Some(reservation) => reservation.grow(arrived as u64),
                None => {
                    reservation = bytes.try_reserve(total as u64);
                    reservation.is_some()
                }
            };
            if !fits {
                return Err(ReadMessageError::TooMany);
            }
        }
        message.reserve(arrived);
        for chunk in &mut chunks[..count] {
            message.extend_from_slice(chunk);
            *chunk = Bytes::new();
        }
        if total > SMALL_REQUEST_BYTES && permit.is_none() {
            // This cannot deadlock: each permit holder has its own flow control window, so it can always finish.
            permit = match large {
                Some(large) => Some(large.quota.take().await),
                None => None,
            };
        }
    }
    drop((reservation, permit));
    Ok(Bytes::from(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reset_codes_round_trip() {
        for code in [
            ResetCode::Cancelled,
            ResetCode::NoResponse,
            ResetCode::RequestTooLarge,
            ResetCode::ResponseTooLarge(17 << 20),
            ResetCode::RequestTooSlow,
            ResetCode::ReaderTooSlow,
            ResetCode::HandlerTooSlow,
            ResetCode::TooManyRequests,
            ResetCode::Unknown(200),
        ] {
            assert_eq!(ResetCode::decode(code.encode()), code);
        }
    }
}
