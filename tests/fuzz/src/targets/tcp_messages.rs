//! `env::transport::tcp::messages`: the message framing of a TCP connection.

use stoa_env::transport::tcp::messages::{FRAME, Header, MessageDecoder, PING};

use super::Seed;

/// A stream must give the same messages however it is fragmented. The first byte is the fragment size.
pub fn run(data: &[u8]) {
    let Some((size, bytes)) = data.split_first() else { return };
    let read = |size: usize| {
        let (mut messages, mut found) = (MessageDecoder::default(), Vec::new());
        for mut piece in bytes.chunks(size) {
            found
                .extend(std::iter::from_fn(|| messages.take(&mut piece, |head| head.kind != PING && head.bytes < 999)));
            assert!(piece.is_empty());
        }
        found
    };
    let whole = read(usize::MAX);
    assert!(whole.iter().all(|(head, body)| head.bytes as usize == body.len()));
    assert_eq!(read(usize::from(*size) + 1), whole);
}

/// A ping and a request.
pub fn seeds() -> Vec<Seed> {
    let head = |bytes, kind| Header { bytes, call: 1, kind }.encode();
    vec![("two", [&[2][..], &head(0, PING), &head(3, FRAME), b"abc"].concat())]
}
