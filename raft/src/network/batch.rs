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
pub(crate) const BUNDLE_CALLS_MAX: usize = 256;

/// Appends the output of `put` to a batch as one message.
pub(crate) fn put_part(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[0; 4]);
    let begins = out.len();
    put(out);
    let bytes = (out.len() - begins) as u32;
    out[begins - 4..begins].copy_from_slice(&bytes.to_le_bytes());
}

/// Splits a batch into its messages, without copying them.
pub fn open_bundle(bundle: &Bytes) -> Result<Vec<Bytes>, DecodeError> {
    let (mut input, mut parts) = (Reader::new(bundle), Vec::new());
    while input.left() > 0 {
        if parts.len() == BUNDLE_CALLS_MAX {
            return Err(DecodeError::invalid(
                "the number of messages in a batch",
                "too large",
                format!("up to {BUNDLE_CALLS_MAX}"),
            ));
        }
        let bytes = input.count(1, "a batched message")?;
        parts.push(bundle.slice_ref(input.take(bytes, "a batched message")?));
    }
    Ok(parts)
}

/// Handles all requests of a batch concurrently, so that their entries share a WAL sync, and returns the batch of
/// responses.
///
/// Finished responses wait for the rest for half of the caller's timeout `limit`, so that one stuck group cannot fail
/// the others. If none has finished by then, all get until seven eighths of `limit`.
pub async fn answer_bundle<F: Future<Output = Vec<u8>>>(
    bundle: &Bytes,
    limit: Duration,
    answer: impl Fn(Bytes) -> F,
) -> Result<Vec<u8>, DecodeError> {
    let calls = open_bundle(bundle)?;
    let mut answers = vec![Vec::new(); calls.len()];
    let mut open = FuturesUnordered::new();
    for (at, call) in calls.into_iter().enumerate() {
        open.push(answer(call).map(move |answer| (at, answer)));
    }
    for wait in [limit / 2, limit / 8 * 3] {
        let all = async {
            while let Some((at, answer)) = open.next().await {
                answers[at] = answer;
            }
        };
        // Tokio's cooperative budget would otherwise yield after a few dozen requests, and the remaining entries would
        // miss the sync.
        let _some_are_late = stoa_env::timeout(wait, tokio::task::coop::unconstrained(all)).await;
        if open.len() < answers.len() {
            break;
        }
    }
    let mut out = Vec::new();
    answers.iter().for_each(|answer| put_bytes(answer, &mut out));
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bundle(parts: &[&[u8]]) -> Bytes {
        let mut out = Vec::new();
        parts.iter().for_each(|part| put_part(&mut out, |out| out.extend_from_slice(part)));
        out.into()
    }

    #[tokio::test(start_paused = true)]
    async fn answers_keep_their_places_and_one_that_hangs_costs_the_others_nothing() {
        let after_so_many_ms = async |call: Bytes| {
            stoa_env::sleep(Duration::from_millis(call[0].into())).await;
            call.to_vec()
        };
        let calls = bundle(&[&[40], &[70], &[30, 1]]);
        let answers = answer_bundle(&calls, Duration::from_millis(100), after_so_many_ms).await.unwrap();
        assert_eq!(answers, bundle(&[&[40], &[], &[30, 1]]));
        let slow = answer_bundle(&bundle(&[&[70], &[95]]), Duration::from_millis(100), after_so_many_ms).await;
        assert_eq!(slow.unwrap(), bundle(&[&[70], &[]]));
    }

    #[test]
    fn a_bundle_that_breaks_off_or_has_too_many_parts_is_refused() {
        assert!(open_bundle(&bundle(&[b"call"]).slice(..7)).is_err());
        assert_eq!(open_bundle(&bundle(&[&[][..]; BUNDLE_CALLS_MAX])).unwrap().len(), BUNDLE_CALLS_MAX);
        assert!(open_bundle(&bundle(&[&[][..]; BUNDLE_CALLS_MAX + 1])).is_err());
    }
}
