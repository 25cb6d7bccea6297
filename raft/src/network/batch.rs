//! The wire format of a message batch, which carries the requests or responses of many Raft groups.
//!
//! ```text
//! repeated until the end: u32 length, then an envelope with its request or response
//! a response of length 0 was not ready in time
//! ```

use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use stoa_protocol::codec::{DecodeError, Reader, put_bytes};

/// The maximum number of messages in a batch. Handling them takes a few milliseconds, which delays the first response.
pub(crate) const BATCH_MESSAGES_MAX: usize = 256;

/// Appends the output of `put` to a batch as one message.
pub(crate) fn put_message(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[0; 4]);
    let begins = out.len();
    put(out);
    let bytes = (out.len() - begins) as u32;
    out[begins - 4..begins].copy_from_slice(&bytes.to_le_bytes());
}

/// Splits a batch into its messages, without copying them.
pub fn decode_batch(batch: &Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let (mut input, mut messages) = (Reader::new(batch), Vec::new());
    while input.left() > 0 {
        if messages.len() == BATCH_MESSAGES_MAX {
            return Err(DecodeError::invalid(
                "the number of messages in a batch",
                "too large",
                format!("up to {BATCH_MESSAGES_MAX}"),
            ));
        }
        let bytes = input.count(1, "a batched message")?;
        messages.push(batch.slice_ref(input.take(bytes, "a batched message")?));
    }
    Ok(messages)
}

/// Handles all requests of a batch concurrently, so that their entries share a WAL sync, and returns the batch of
/// responses.
///
/// Finished responses wait for the others for half of the caller's `timeout`, so that one stuck group cannot fail
/// the others. If none has finished by then, all get until seven eighths of `timeout`.
pub async fn handle_batch<F: Future<Output = Vec<u8>>>(
    batch: &Bytes,
    timeout: Duration,
    handle: impl Fn(Bytes) -> F,
) -> Result<Vec<u8>, DecodeError> {
    let requests = decode_batch(batch)?;
    let mut responses = vec![Vec::new(); requests.len()];
    let mut pending = FuturesUnordered::new();
    for (at, request) in requests.into_iter().enumerate() {
        pending.push(handle(request).map(move |response| (at, response)));
    }
    for wait in [timeout / 2, timeout / 8 * 3] {
        let all = async {
            while let Some((at, response)) = pending.next().await {
                responses[at] = response;
            }
        };
        // Tokio's cooperative budget would otherwise yield after a few dozen requests, and the remaining entries would
        // miss the sync.
        let _timed_out = stoa_env::timeout(wait, tokio::task::coop::unconstrained(all)).await;
        if pending.len() < responses.len() {
            break;
        }
    }
    let mut out = Vec::new();
    responses.iter().for_each(|response| put_bytes(response, &mut out));
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(messages: &[&[u8]]) -> Bytes {
        let mut out = Vec::new();
        messages.iter().for_each(|part| put_message(&mut out, |out| out.extend_from_slice(part)));
        out.into()
    }

    #[tokio::test(start_paused = true)]
    async fn responses_keep_their_order_and_a_stuck_request_fails_no_other() {
        let respond_after_ms = async |request: Bytes| {
            stoa_env::sleep(Duration::from_millis(request[0].into())).await;
            request.to_vec()
        };
        let requests = batch(&[&[40], &[70], &[30, 1]]);
        let responses = handle_batch(&requests, Duration::from_millis(100), respond_after_ms).await.unwrap();
        assert_eq!(responses, batch(&[&[40], &[], &[30, 1]]));
        let slow = handle_batch(&batch(&[&[70], &[95]]), Duration::from_millis(100), respond_after_ms).await;
        assert_eq!(slow.unwrap(), batch(&[&[70], &[]]));
    }

    #[test]
    fn a_truncated_or_oversized_batch_is_rejected() {
        assert!(decode_batch(&batch(&[b"call"]).slice(..7)).is_err());
        assert_eq!(decode_batch(&batch(&[&[][..]; BATCH_MESSAGES_MAX])).unwrap().len(), BATCH_MESSAGES_MAX);
        assert!(decode_batch(&batch(&[&[][..]; BATCH_MESSAGES_MAX + 1])).is_err());
    }
}
