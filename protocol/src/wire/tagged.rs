//! Tagged optional fields at the end of a control message or of the cluster metadata.
//!
//! ```text
//! until the end of the input: u16 tag (1 or more, ascending)   u32 length   value
//! ```
//!
//! No fields take no bytes, so changing a request or response type from `T` to [`Tagged<T>`] keeps its encoding.
//! `docs/internals/protocol.md` says when a field may be sent.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use crate::wire::codec::{DecodeError, Reader, Wire};

/// Maximum number of fields in one structure. It bounds the allocations that a small message can cause.
pub const TAGGED_FIELDS_MAX: usize = 256;

/// Identifies a field of type `T` within one structure. A released number is never reused.
#[derive(Debug)]
pub struct Tag<T>(u16, PhantomData<fn() -> T>);

impl<T> Tag<T> {
    /// The tag with this number.
    ///
    /// # Panics
    /// If the number is 0, which is reserved so that zero padding is not read as a field.
    pub const fn new(number: u16) -> Self {
        assert!(number > 0, "tags start at 1");
        Self(number, PhantomData)
    }
}

/// Encoded optional fields. Unknown ones are kept and written back unchanged.
///
/// Decoding consumes the rest of the input, so this must come last.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TaggedFields(BTreeMap<u16, Vec<u8>>);

impl TaggedFields {
    /// The value of a field, if present.
    ///
    /// # Errors
    /// If its bytes are not a `T`.
    pub fn value<T: Wire>(&self, tag: Tag<T>) -> Result<Option<T>, DecodeError> {
        self.0.get(&tag.0).map(|bytes| T::from_bytes(bytes)).transpose()
    }

    /// Sets a field, or removes it with `None`.
    pub fn set<T: Wire>(&mut self, tag: Tag<T>, value: Option<&T>) {
        match value {
            Some(value) => self.0.insert(tag.0, value.to_bytes()),
            None => self.0.remove(&tag.0),
        };
    }
}

impl Wire for TaggedFields {
    fn put(&self, out: &mut Vec<u8>) {
        for (tag, value) in &self.0 {
            tag.put(out);
            value.put(out);
        }
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (mut fields, mut previous) = (BTreeMap::new(), 0);
        while input.left() > 0 {
            if fields.len() == TAGGED_FIELDS_MAX {
                let allowed = format!("at most {TAGGED_FIELDS_MAX}");
                return Err(DecodeError::invalid("the number of tagged fields", "too large", allowed));
            }
            let tag = u16::get(input)?;
            if tag <= previous {
                return Err(DecodeError::invalid("a field tag", tag, format!("more than {previous}")));
            }
            fields.insert(tag, Wire::get(input)?);
            previous = tag;
        }
        Ok(Self(fields))
    }
}

/// A message followed by optional fields.
///
/// ```
/// use stoa_protocol::Wire;
/// use stoa_protocol::tagged::{Tag, Tagged};
///
/// const REASON: Tag<String> = Tag::new(1);
/// let mut request = Tagged::from(7_u64);
/// assert_eq!(request.to_bytes(), 7_u64.to_bytes());
///
/// request.fields.set(REASON, Some(&"upgrade".to_owned()));
/// let received = Tagged::<u64>::from_bytes(&request.to_bytes())?;
/// assert_eq!(received.fields.value(REASON)?.as_deref(), Some("upgrade"));
/// # Ok::<(), stoa_protocol::DecodeError>(())
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tagged<T> {
    /// The fixed fields.
    pub message: T,
    /// The optional fields.
    pub fields: TaggedFields,
}

impl<T> From<T> for Tagged<T> {
    fn from(message: T) -> Self {
        Self { message, fields: TaggedFields::default() }
    }
}

impl<T: Wire> Wire for Tagged<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.message.put(out);
        self.fields.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { message: T::get(input)?, fields: Wire::get(input)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: [u8; 16] = [9, 1, 0, 1, 0, 0, 0, 5, 0, 1, 2, 0, 0, 0, 6, 7];

    #[test]
    fn known_fields_are_read_and_unknown_fields_are_kept() {
        let mut tagged = Tagged::<u8>::from_bytes(&BYTES).unwrap();
        assert_eq!((tagged.message, tagged.fields.value(Tag::<u8>::new(1))), (9, Ok(Some(5))));
        assert_eq!(tagged.fields.value(Tag::<u8>::new(2)), Ok(None));
        assert!(tagged.fields.value(Tag::<u32>::new(1)).is_err());
        assert_eq!(tagged.to_bytes(), BYTES);
        tagged.fields.set(Tag::<u8>::new(1), None);
        assert_eq!(tagged.fields.to_bytes(), BYTES[8..]);
    }

    #[test]
    fn truncated_fields_are_rejected() {
        let valid: Vec<_> = (0..BYTES.len()).filter(|&end| Tagged::<u8>::from_bytes(&BYTES[..end]).is_ok()).collect();
        assert_eq!(valid, [1, 8]);
    }

    #[test]
    fn tags_ascend_from_one_and_their_number_is_limited() {
        let is_valid = |tags: &[u16]| {
            let bytes: Vec<u8> = tags.iter().flat_map(|&tag| (tag, 0_u32).to_bytes()).collect();
            TaggedFields::from_bytes(&bytes).is_ok()
        };
        let many: Vec<u16> = (1..).take(TAGGED_FIELDS_MAX + 1).collect();
        assert!(is_valid(&many[1..]));
        assert_eq!([&[0][..], &[1, 1], &[2, 1], &many].map(is_valid), [false; 4]);
    }
}
