//! Canonical entity keys, and the hash that assigns them to partitions.
//!
//! A canonical key is the concatenation of its columns. Each column is a class tag and an order-preserving payload, so
//! comparing two keys as bytes compares them column by column:
//!
//! ```text
//! class       tag   payload
//! Bool        0x10  1 byte, 0 or 1
//! integer     0x20  8 bytes big-endian, sign bit flipped (any width: Int8 7 and Int64 7 are the same key)
//! Date        0x30  8 bytes as integer, days since 1970-01-01
//! Timestamp   0x40  8 bytes as integer, microseconds since 1970-01-01T00:00:00Z
//! String      0x50  the bytes with 00 written as 00 FF, then 00 00
//! Binary      0x60  as String
//! ```
//!
//! The partition hash is XXH3-64, seed 0, over the canonical bytes of the first `partition_by` columns. Test vectors:
//! tests/fixtures/keys.json.

use std::fmt;

use crate::values::text;
use crate::values::types::FeatureType;
use crate::wire::codec::{DecodeError, Reader, Wire};
use crate::wire::limits::{KEY_BYTES_MAX, KEY_COLUMN_BYTES_MAX, KEY_COLUMNS_MAX};

/// The type of a key column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum KeyType {
    /// True or false.
    Bool,
    /// Signed 8-bit integer.
    Int8,
    /// Signed 16-bit integer.
    Int16,
    /// Signed 32-bit integer.
    Int32,
    /// Signed 64-bit integer.
    Int64,
    /// UTF-8 text, 1 to 1,024 bytes.
    String,
    /// Days since 1970-01-01.
    Date,
    /// Microseconds since 1970-01-01T00:00:00Z.
    Timestamp,
    /// 1 to 1,024 bytes.
    Binary,
}

crate::wire_enum!(KeyType {
    1 => Bool, 2 => Int8, 3 => Int16, 4 => Int32, 5 => Int64, 9 => Date, 10 => Timestamp, 11 => String, 12 => Binary,
});

impl KeyType {
    const NAMES: [(&'static str, KeyType); 9] = [
        ("Bool", Self::Bool),
        ("Int8", Self::Int8),
        ("Int16", Self::Int16),
        ("Int32", Self::Int32),
        ("Int64", Self::Int64),
        ("String", Self::String),
        ("Date", Self::Date),
        ("Timestamp", Self::Timestamp),
        ("Binary", Self::Binary),
    ];

    /// Parses the name of a type, such as `Int64`.
    pub fn parse(text: &str) -> Result<Self, DecodeError> {
        let found = Self::NAMES.iter().find(|(name, _)| *name == text.trim());
        found.map(|(_, ty)| *ty).ok_or_else(|| {
            let allowed = "Bool, Int8, Int16, Int32, Int64, String, Date, Timestamp or Binary";
            DecodeError::invalid("a key column's type", format!("{text:?}"), allowed)
        })
    }

    /// The size of a canonical column of this type, including its tag, or `None` if the size varies.
    pub fn canonical_width(self) -> Option<usize> {
        match self {
            Self::Bool => Some(2),
            Self::String | Self::Binary => None,
            _ => Some(9),
        }
    }

    /// The feature type with the same values.
    pub fn as_feature_type(self) -> FeatureType {
        match self {
            Self::Bool => FeatureType::Bool,
            Self::Int8 => FeatureType::Int8,
            Self::Int16 => FeatureType::Int16,
            Self::Int32 => FeatureType::Int32,
            Self::Int64 => FeatureType::Int64,
            Self::String => FeatureType::String,
            Self::Date => FeatureType::Date,
            Self::Timestamp => FeatureType::Timestamp,
            Self::Binary => FeatureType::Binary,
        }
    }

    fn tag(self) -> u8 {
        match self {
            Self::Bool => TAG_BOOL,
            Self::Int8 | Self::Int16 | Self::Int32 | Self::Int64 => TAG_INT,
            Self::Date => TAG_DATE,
            Self::Timestamp => TAG_TIMESTAMP,
            Self::String => TAG_STRING,
            Self::Binary => TAG_BINARY,
        }
    }

    fn range(self) -> (i64, i64) {
        match self {
            Self::Int8 => (i64::from(i8::MIN), i64::from(i8::MAX)),
            Self::Int16 => (i64::from(i16::MIN), i64::from(i16::MAX)),
            Self::Int32 | Self::Date => (i64::from(i32::MIN), i64::from(i32::MAX)),
            _ => (i64::MIN, i64::MAX),
        }
    }
}

impl fmt::Display for KeyType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A value of a key column.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyValue {
    /// For Bool.
    Bool(bool),
    /// For all integers.
    Int(i64),
    /// For Date, days since 1970-01-01.
    Date(i32),
    /// For Timestamp, microseconds since 1970-01-01T00:00:00Z.
    Timestamp(i64),
    /// For String.
    String(String),
    /// For Binary.
    Binary(Vec<u8>),
}

impl From<i64> for KeyValue {
    fn from(value: i64) -> Self {
        Self::Int(value)
    }
}

impl From<&str> for KeyValue {
    fn from(value: &str) -> Self {
        Self::String(value.to_owned())
    }
}

impl KeyValue {
    fn class(&self) -> &'static str {
        match self {
            Self::Bool(_) => "Bool",
            Self::Int(_) => "an integer",
            Self::Date(_) => "Date",
            Self::Timestamp(_) => "Timestamp",
            Self::String(_) => "String",
            Self::Binary(_) => "Binary",
        }
    }
}

/// Formats the value as users write it.
impl fmt::Display for KeyValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool(v) => write!(f, "{v}"),
            Self::Int(v) => write!(f, "{v}"),
            Self::Timestamp(v) => f.write_str(&text::timestamp(*v)),
            Self::Date(v) => f.write_str(&text::date(*v)),
            Self::String(v) => f.write_str(v),
            Self::Binary(v) => f.write_str(&text::binary(v)),
        }
    }
}

/// Why a key is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The number of values differs from the number of key columns.
    #[error("the key has {given} values, but the entity has {wanted} key columns")]
    Count {
        /// Values given.
        given: usize,
        /// Key columns of the entity.
        wanted: usize,
    },
    /// A value is not of its column's type.
    #[error("key column {column} is {wanted}, but {given} was given")]
    Type {
        /// The index of the column, from 0.
        column: usize,
        /// The column's type.
        wanted: KeyType,
        /// The class of the value given.
        given: &'static str,
    },
    /// An integer does not fit its column's type.
    #[error("key column {column} is {wanted} ({low} to {high}), but {given} was given")]
    Range {
        /// The index of the column, from 0.
        column: usize,
        /// The column's type.
        wanted: KeyType,
        /// Smallest value.
        low: i64,
        /// Largest value.
        high: i64,
        /// The value given.
        given: i64,
    },
    /// A String or Binary value is empty.
    #[error("key column {column} is empty; a key value must have 1 to {KEY_COLUMN_BYTES_MAX} bytes")]
    Empty {
        /// The index of the column, from 0.
        column: usize,
    },
    /// A value or the whole key is too long.
    #[error("a key of {bytes} bytes is over the limit of {limit}")]
    TooLong {
        /// The actual size.
        bytes: usize,
        /// The maximum size.
        limit: usize,
    },
    /// An encoded key is not in canonical form.
    #[error("the bytes of key column {column} are not canonical: {why}")]
    NotCanonical {
        /// The index of the column, from 0.
        column: usize,
        /// What is wrong.
        why: &'static str,
    },
}

const TAG_BOOL: u8 = 0x10;
const TAG_INT: u8 = 0x20;
const TAG_DATE: u8 = 0x30;
const TAG_TIMESTAMP: u8 = 0x40;
const TAG_STRING: u8 = 0x50;
const TAG_BINARY: u8 = 0x60;

/// Appends the canonical bytes of `values`, checked against the entity's key columns, to `out`.
#[inline]
pub fn encode_key(types: &[KeyType], values: &[KeyValue], out: &mut Vec<u8>) -> Result<(), KeyError> {
    if types.len() != values.len() || types.is_empty() || types.len() > KEY_COLUMNS_MAX {
        return Err(KeyError::Count { given: values.len(), wanted: types.len() });
    }
    let start = out.len();
    for (column, (ty, value)) in types.iter().zip(values).enumerate() {
        encode_column(column, *ty, value, out).inspect_err(|_| out.truncate(start))?;
    }
    let bytes = out.len() - start;
    if bytes > KEY_BYTES_MAX {
        out.truncate(start);
        return Err(KeyError::TooLong { bytes, limit: KEY_BYTES_MAX });
    }
    Ok(())
}

/// Encodes a key with a single integer column. Returns `None` if the value is out of range for the type.
#[inline]
pub fn encode_number(ty: KeyType, given: i64) -> Option<[u8; 9]> {
    let (low, high) = ty.range();
    let mut bytes = [ty.tag(); 9];
    bytes[1..].copy_from_slice(&(given as u64 ^ 1 << 63).to_be_bytes());
    (low..=high).contains(&given).then_some(bytes)
}

/// Appends a `String` or `Binary` key column from borrowed bytes. `None` if no key of this type has that value.
pub fn encode_slice(ty: KeyType, bytes: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let has_type = ty == KeyType::Binary || (ty == KeyType::String && str::from_utf8(bytes).is_ok());
    has_type.then(|| encode_bytes(0, ty, bytes, out).ok())?
}

#[inline]
fn encode_column(column: usize, ty: KeyType, value: &KeyValue, out: &mut Vec<u8>) -> Result<(), KeyError> {
    let number = |given: i64, out: &mut Vec<u8>| {
        let (low, high) = ty.range();
        let bytes = encode_number(ty, given).ok_or(KeyError::Range { column, wanted: ty, low, high, given })?;
        out.extend_from_slice(&bytes);
        Ok(())
    };
    match (ty, value) {
        (KeyType::Bool, KeyValue::Bool(v)) => {
            out.extend_from_slice(&[TAG_BOOL, u8::from(*v)]);
            Ok(())
        }
        (KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64, KeyValue::Int(v)) => number(*v, out),
        (KeyType::Date, KeyValue::Date(v)) => number(i64::from(*v), out),
        (KeyType::Timestamp, KeyValue::Timestamp(v)) => number(*v, out),
        (KeyType::String, KeyValue::String(v)) => encode_bytes(column, ty, v.as_bytes(), out),
        (KeyType::Binary, KeyValue::Binary(v)) => encode_bytes(column, ty, v, out),
        (wanted, given) => Err(KeyError::Type { column, wanted, given: given.class() }),
    }
}

fn encode_bytes(column: usize, ty: KeyType, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), KeyError> {
    if bytes.is_empty() {
        return Err(KeyError::Empty { column });
    }
    if bytes.len() > KEY_COLUMN_BYTES_MAX {
        return Err(KeyError::TooLong { bytes: bytes.len(), limit: KEY_COLUMN_BYTES_MAX });
    }
    out.push(ty.tag());
    for &byte in bytes {
        out.push(byte);
        if byte == 0 {
            out.push(0xff);
        }
    }
    out.extend_from_slice(&[0, 0]);
    Ok(())
}

/// Decodes a canonical key. It accepts exactly the bytes that [`encode_key`] produces for these types.
pub fn decode_key(types: &[KeyType], bytes: &[u8]) -> Result<Vec<KeyValue>, KeyError> {
    if bytes.len() > KEY_BYTES_MAX {
        return Err(KeyError::TooLong { bytes: bytes.len(), limit: KEY_BYTES_MAX });
    }
    let mut values = Vec::with_capacity(types.len());
    let mut rest = bytes;
    for (column, ty) in types.iter().enumerate() {
        let (value, after) = decode_column(column, *ty, rest)?;
        values.push(value);
        rest = after;
    }
    if !rest.is_empty() {
        return Err(KeyError::NotCanonical { column: types.len(), why: "unexpected trailing bytes" });
    }
    Ok(values)
}

/// Checks that `bytes` are the canonical bytes of some key of these types, without building its values.
#[inline]
pub fn check_key(types: &[KeyType], bytes: &[u8]) -> Result<(), KeyError> {
    // Fast path for the common case of a single integer.
    if let ([KeyType::Int64], [TAG_INT, _, _, _, _, _, _, _, _]) = (types, bytes) {
        return Ok(());
    }
    // The full decoder handles escaped zeros and produces the error.
    match bytes.len() <= KEY_BYTES_MAX && types.iter().try_fold(bytes, skip_unescaped_column) == Some(&[]) {
        true => Ok(()),
        false => decode_key(types, bytes).map(drop),
    }
}

/// Skips one canonical column that has no escaped zero byte. Returns `None` if the input does not start with one.
#[inline]
fn skip_unescaped_column<'a>(bytes: &'a [u8], ty: &KeyType) -> Option<&'a [u8]> {
    let rest = bytes.strip_prefix(&[ty.tag()])?;
    match ty {
        KeyType::Bool => rest.split_first().filter(|(flag, _)| **flag <= 1).map(|(_, rest)| rest),
        KeyType::String | KeyType::Binary => {
            let (value, rest) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
            let is_text = || value.is_ascii() || std::str::from_utf8(value).is_ok();
            let fits = (1..=KEY_COLUMN_BYTES_MAX).contains(&value.len()) && (*ty == KeyType::Binary || is_text());
            rest.strip_prefix(&[0, 0]).filter(|_| fits)
        }
        _ => {
            let ((number, rest), (low, high)) = (rest.split_first_chunk()?, ty.range());
            (low..=high).contains(&((u64::from_be_bytes(*number) ^ 1 << 63) as i64)).then_some(rest)
        }
    }
}

/// The size of an integer column: a tag and eight bytes.
const INTEGER_BYTES: usize = 9;

fn decode_column(column: usize, ty: KeyType, bytes: &[u8]) -> Result<(KeyValue, &[u8]), KeyError> {
    let bad = |why| KeyError::NotCanonical { column, why };
    let (&tag, rest) = bytes.split_first().ok_or(bad("unexpected end of input"))?;
    if tag != ty.tag() {
        return Err(bad("the tag does not match the column type"));
    }
    match ty {
        KeyType::Bool => match rest.split_first() {
            Some((&flag @ (0 | 1), rest)) => Ok((KeyValue::Bool(flag == 1), rest)),
            _ => Err(bad("a Bool must be 0 or 1")),
        },
        KeyType::String | KeyType::Binary => {
            let (raw, rest) = decode_bytes(rest).ok_or(bad("the terminator 00 00 is missing"))?;
            if raw.is_empty() {
                return Err(KeyError::Empty { column });
            }
            if raw.len() > KEY_COLUMN_BYTES_MAX {
                return Err(KeyError::TooLong { bytes: raw.len(), limit: KEY_COLUMN_BYTES_MAX });
            }
            if ty == KeyType::Binary {
                return Ok((KeyValue::Binary(raw), rest));
            }
            let text = String::from_utf8(raw).map_err(|_| bad("a String must be UTF-8"))?;
            Ok((KeyValue::String(text), rest))
        }
        _ => {
            let (number, rest) = rest.split_first_chunk::<8>().ok_or(bad("a number must have 8 bytes"))?;
            let given = (u64::from_be_bytes(*number) ^ 1 << 63) as i64;
            let (low, high) = ty.range();
            if given < low || given > high {
                return Err(KeyError::Range { column, wanted: ty, low, high, given });
            }
            let value = match ty {
                KeyType::Date => KeyValue::Date(given as i32),
                KeyType::Timestamp => KeyValue::Timestamp(given),
                _ => KeyValue::Int(given),
            };
            Ok((value, rest))
        }
    }
}

fn decode_bytes(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut raw = Vec::new();
    let mut at = 0;
    loop {
        match (bytes.get(at)?, bytes.get(at + 1)) {
            (0, Some(0)) => return Some((raw, &bytes[at + 2..])),
            (0, Some(0xff)) => {
                raw.push(0);
                at += 2;
            }
            (0, _) => return None,
            (&byte, _) => {
                raw.push(byte);
                at += 1;
            }
        }
    }
}

/// The bytes of the first `columns` columns of a canonical key.
#[inline]
pub fn key_prefix<'a>(types: &[KeyType], bytes: &'a [u8], columns: usize) -> Result<&'a [u8], KeyError> {
    if columns >= types.len() {
        return Ok(bytes);
    }
    let mut end = 0;
    for (column, ty) in types[..columns].iter().enumerate() {
        let rest = &bytes[end..];
        end += match ty.canonical_width() {
            Some(width) if width <= rest.len() => width,
            Some(_) => return Err(KeyError::NotCanonical { column, why: "unexpected end of input" }),
            None if let Some(after) = skip_unescaped_column(rest, ty) => rest.len() - after.len(),
            None => {
                let (_, after) = decode_column(column, *ty, rest)?;
                rest.len() - after.len()
            }
        };
    }
    Ok(&bytes[..end])
}

/// The hash that decides an entity's partition: XXH3-64, seed 0, over the bytes of its partition key.
#[inline]
pub fn partition_hash(prefix: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(prefix)
}

/// A sequence of canonical keys in one buffer, as requests carry them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyBlock {
    /// The key offsets, starting with 0. There is one more offset than there are keys.
    offsets: Vec<u32>,
    bytes: Vec<u8>,
}

impl KeyBlock {
    /// An empty block.
    pub fn new() -> Self {
        Self { offsets: vec![0], bytes: Vec::new() }
    }

    /// Appends a key that is already canonical.
    pub fn push(&mut self, key: &[u8]) {
        self.bytes.extend_from_slice(key);
        self.offsets.push(self.bytes.len() as u32);
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.offsets.len().saturating_sub(1)
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The key at an index. Panics if it is out of bounds.
    pub fn get(&self, at: usize) -> &[u8] {
        &self.bytes[self.offsets[at] as usize..self.offsets[at + 1] as usize]
    }

    /// The keys from `first` up to, but not including, `first + count`. Panics if they are out of bounds.
    #[inline]
    pub fn range(&self, first: usize, count: usize) -> KeyRange<'_> {
        assert!(first + count <= self.len(), "keys {first} to {} of {}", first + count, self.len());
        KeyRange { block: self, first, count }
    }

    /// Encodes the keys of several blocks as a single block.
    pub fn put_joined(blocks: &[&Self], out: &mut Vec<u8>) {
        (blocks.iter().map(|block| block.len()).sum::<usize>() as u32).put(out);
        blocks.iter().flat_map(|block| block.iter()).for_each(|key| (key.len() as u16).put(out));
        blocks.iter().for_each(|block| out.extend_from_slice(&block.bytes));
    }

    /// All keys in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.offsets.windows(2).map(|w| &self.bytes[w[0] as usize..w[1] as usize])
    }
}

/// A contiguous range of keys in a [`KeyBlock`].
#[derive(Debug, Clone, Copy)]
pub struct KeyRange<'a> {
    block: &'a KeyBlock,
    first: usize,
    count: usize,
}

impl<'a> KeyRange<'a> {
    /// Checks that all keys are canonical for these column types. The error includes the index of the first invalid
    /// key.
    ///
    /// # Errors
    /// As [`check_key`].
    pub fn check(&self, types: &[KeyType]) -> Result<(), (usize, KeyError)> {
        // Fast path for the common case of a single integer: only the length and tag of each key matter.
        if let [KeyType::Int64] = types {
            let Self { block, first, count } = *self;
            let ends = block.offsets.get(first..first + count + 1).unwrap_or_default();
            let has_integer_length = |ends: &[u32; 2]| ends[1].wrapping_sub(ends[0]) as usize == INTEGER_BYTES;
            let start = ends.first().map_or(0, |start| *start as usize);
            let keys = block.bytes.get(start..start + count * INTEGER_BYTES).unwrap_or_default();
            let (keys, _) = keys.as_chunks::<INTEGER_BYTES>();
            if ends.array_windows().all(has_integer_length) && keys.iter().all(|key| key[0] == TAG_INT) {
                return Ok(());
            }
        }
        self.iter().enumerate().try_for_each(|(at, key)| check_key(types, key).map_err(|error| (at, error)))
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.count
    }

    /// The total size of the keys.
    pub fn bytes(&self) -> usize {
        let end = |at: usize| self.block.offsets.get(at).map_or(0, |end| *end as usize);
        end(self.first + self.count) - end(self.first)
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// All keys in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + use<'a> {
        let Self { block, first, count } = *self;
        // A default block has no offsets at all.
        let ends = block.offsets.get(first..first + count + 1).unwrap_or_default();
        ends.windows(2).map(move |ends| &block.bytes[ends[0] as usize..ends[1] as usize])
    }
}

/// Encoded as a u32 count, a u16 length for each key, and then the bytes of all keys.
impl Wire for KeyBlock {
    fn put(&self, out: &mut Vec<u8>) {
        Self::put_joined(&[self], out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let n = input.count(2, "keys")?;
        let lengths = input.take(2 * n, "keys")?.as_chunks().0.iter().map(|len| u16::from_le_bytes(*len));
        if let Some(len) = lengths.clone().max().filter(|len| usize::from(*len) > KEY_BYTES_MAX) {
            return Err(DecodeError::invalid("the length of a key", len, format!("1 to {KEY_BYTES_MAX}")));
        }
        let (mut offsets, mut end) = (Vec::with_capacity(n + 1), 0u64);
        offsets.push(0);
        offsets.extend(lengths.map(|len| {
            end += u64::from(len);
            end as u32
        }));
        let end = u32::try_from(end).map_err(|_| DecodeError::invalid("keys", "too long", "up to 4 GiB"))?;
        let bytes = input.take(end as usize, "keys")?.to_vec();
        Ok(Self { offsets, bytes })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn checking_a_range_equals_checking_each_key() {
        let int = |tag: u8, bytes: usize| [vec![tag], vec![7; bytes]].concat();
        let texts = encode(&[KeyType::String], &[KeyValue::String("a key".to_owned())]).unwrap();
        // Some adjacent pairs have the same total length as two valid integers.
        let cases = [int(TAG_INT, 8), int(TAG_INT, 7), int(TAG_INT, 9), int(TAG_INT + 1, 8), texts, int(TAG_INT, 8)];
        for first in 0..cases.len() {
            for end in first..=cases.len() {
                for types in [&[KeyType::Int64][..], &[KeyType::String], &[KeyType::Int64, KeyType::Int64]] {
                    let mut block = KeyBlock::new();
                    block.push(&int(TAG_INT, 8));
                    cases[first..end].iter().for_each(|key| block.push(key));
                    let wanted = cases[first..end].iter().position(|key| check_key(types, key).is_err());
                    let checked = block.range(1, end - first).check(types);
                    assert_eq!(checked.err().map(|(at, _)| at), wanted, "{types:?}: {first} to {end}");
                }
            }
        }
    }

    fn encode(types: &[KeyType], values: &[KeyValue]) -> Result<Vec<u8>, KeyError> {
        let mut out = Vec::new();
        encode_key(types, values, &mut out).map(|()| out)
    }

    fn any_key() -> impl Strategy<Value = (Vec<KeyType>, Vec<KeyValue>)> {
        let column = prop_oneof![
            any::<bool>().prop_map(|v| (KeyType::Bool, KeyValue::Bool(v))),
            any::<i64>().prop_map(|v| (KeyType::Int64, KeyValue::Int(v))),
            any::<i32>().prop_map(|v| (KeyType::Date, KeyValue::Date(v))),
            any::<i64>().prop_map(|v| (KeyType::Timestamp, KeyValue::Timestamp(v))),
            "[a-c\u{0}]{1,6}".prop_map(|v| (KeyType::String, KeyValue::String(v))),
            prop::collection::vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 1..6)
                .prop_map(|v| (KeyType::Binary, KeyValue::Binary(v))),
        ];
        prop::collection::vec(column, 1..5).prop_map(|columns| columns.into_iter().unzip())
    }

    proptest! {
        #[test]
        fn keys_round_trip((types, values) in any_key()) {
            let bytes = encode(&types, &values).unwrap();
            prop_assert_eq!(decode_key(&types, &bytes).unwrap(), values);
            prop_assert!(check_key(&types, &bytes).is_ok());
            for cut in 0..bytes.len() {
                prop_assert!(decode_key(&types, &bytes[..cut]).is_err());
            }
        }

        #[test]
        fn byte_order_is_value_order(a in prop::collection::vec(any_pair(), 3), b in prop::collection::vec(any_pair(), 3)) {
            let types = [KeyType::Int64, KeyType::String, KeyType::Binary];
            let key = |v: &[(i64, String, Vec<u8>)]| {
                vec![KeyValue::Int(v[0].0), KeyValue::String(v[1].1.clone()), KeyValue::Binary(v[2].2.clone())]
            };
            let (a, b) = (key(&a), key(&b));
            prop_assert_eq!(encode(&types, &a).unwrap().cmp(&encode(&types, &b).unwrap()), a.cmp(&b));
        }

        #[test]
        fn the_fast_check_agrees_with_decoding((types, values) in any_key(), at in any::<prop::sample::Index>(), byte in prop::sample::select(vec![0, 1, 2, 0x80, 0xff])) {
            let mut bytes = encode(&types, &values).unwrap();
            let at = at.index(bytes.len());
            prop_assert_eq!(check_key(&types, &bytes), Ok(()));
            prop_assert_eq!(check_key(&types, &bytes[..at]), decode_key(&types, &bytes[..at]).map(drop));
            bytes[at] = byte;
            prop_assert_eq!(check_key(&types, &bytes), decode_key(&types, &bytes).map(drop));
        }

        #[test]
        fn arbitrary_bytes_never_panic_and_only_canonical_ones_pass(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            for types in [&[KeyType::Int64][..], &[KeyType::String, KeyType::Int8], &[KeyType::Bool, KeyType::Binary]] {
                let _ = key_prefix(types, &bytes, 1);
                if let Ok(values) = decode_key(types, &bytes) {
                    prop_assert_eq!(encode(types, &values).unwrap(), bytes.clone());
                }
            }
        }
    }

    fn any_pair() -> impl Strategy<Value = (i64, String, Vec<u8>)> {
        (-3i64..3, "[a\u{0}]{1,3}", prop::collection::vec(prop_oneof![Just(0u8), Just(255)], 1..4))
    }

    #[test]
    fn integers_of_all_widths_are_one_key_and_other_classes_are_not() {
        let narrow = encode(&[KeyType::Int8], &[KeyValue::Int(7)]).unwrap();
        assert_eq!(narrow, encode(&[KeyType::Int64], &[KeyValue::Int(7)]).unwrap());
        assert_ne!(narrow, encode(&[KeyType::Date], &[KeyValue::Date(7)]).unwrap());
        assert_ne!(narrow, encode(&[KeyType::Timestamp], &[KeyValue::Timestamp(7)]).unwrap());
    }

    #[test]
    fn the_error_for_an_invalid_key_states_what_is_expected() {
        let types = [KeyType::Int8, KeyType::String];
        let cases: [(Vec<KeyValue>, &str); 5] = [
            (vec![KeyValue::Int(7)], "has 2 key columns"),
            (vec![KeyValue::Int(300), "x".into()], "-128 to 127"),
            (vec!["7".into(), "x".into()], "is Int8, but String was given"),
            (vec![KeyValue::Int(7), "".into()], "1 to 1024 bytes"),
            (vec![KeyValue::Int(7), KeyValue::String("x".repeat(1_025))], "limit of 1024"),
        ];
        for (values, wanted) in cases {
            let mut out = vec![9];
            let message = encode_key(&types, &values, &mut out).unwrap_err().to_string();
            assert!(message.contains(wanted), "{message}");
            assert_eq!(out, [9], "a refused key leaves nothing behind");
        }
    }

    #[test]
    fn the_prefix_covers_the_partition_key_alone() {
        let types = [KeyType::String, KeyType::Int64];
        let key = encode(&types, &["ab\0".into(), KeyValue::Int(1)]).unwrap();
        let first = encode(&types[..1], &["ab\0".into()]).unwrap();
        assert_eq!(key_prefix(&types, &key, 1).unwrap(), first);
        assert_eq!(key_prefix(&types, &key, 2).unwrap(), key);
    }

    #[test]
    fn key_blocks_round_trip_and_false_lengths_are_rejected() {
        let mut block = KeyBlock::new();
        block.push(b"one");
        block.push(b"");
        block.push(b"three");
        let bytes = block.to_bytes();
        assert_eq!(KeyBlock::from_bytes(&bytes).unwrap(), block);
        assert_eq!(block.iter().collect::<Vec<_>>(), [&b"one"[..], b"", b"three"]);
        for cut in 0..bytes.len() {
            assert!(KeyBlock::from_bytes(&bytes[..cut]).is_err());
        }
        assert!(KeyBlock::from_bytes(&u32::MAX.to_le_bytes()).is_err());
    }
}
