//! Round-trip assertions for decoded structures.

use std::fmt::Debug;

use stoa_protocol::{DecodeError, Wire};

/// Decodes a type with a single encoding, and asserts that encoding it again gives the same bytes.
pub fn canonical<T: Wire + Debug>(bytes: &[u8]) -> Option<T> {
    let value = taken(T::from_bytes(bytes))?;
    assert_eq!(value.to_bytes(), bytes, "{value:?} has two forms");
    Some(value)
}

/// Decodes a type with several encodings, and asserts that its own encoding decodes to an equal value.
pub fn stable<T: Wire + Debug + PartialEq>(bytes: &[u8]) -> Option<T> {
    let value = taken(T::from_bytes(bytes))?;
    let written = value.to_bytes();
    let again = T::from_bytes(&written);
    assert_eq!(again.as_ref(), Ok(&value), "what was written is not what was read");
    Some(value)
}

/// Returns the decoded value, if any. An error must have a message, because errors are logged and sent to peers.
pub fn taken<T>(decoded: Result<T, DecodeError>) -> Option<T> {
    decoded.inspect_err(|error| assert!(!error.to_string().is_empty())).ok()
}
