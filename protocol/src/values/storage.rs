//! Quantization: storing features at reduced precision, with a known error. Quantized values take fewer bytes in memory
//! and snapshots, and count less toward the partition size limit.
//!
//! Writers send Float32 and readers receive Float32, so batches and responses are unaffected. The store quantizes a
//! value **once**, when it writes the row ([`Storage::narrow`]). From then on the quantized bytes are authoritative:
//! digests and snapshots contain them, and every read converts them back ([`Storage::widen`]). Both conversions depend
//! only on the input bits, so replicas agree.
//!
//! A value that cannot be quantized is rejected beforehand ([`Storage::check`]), by the client that builds the batch,
//! by the leader and by apply.
//!
//! | Format | Types | Bytes per value | Maximum error | Rejected values |
//! |---|---|---|---|---|
//! | `float16` | Float32, FixedArray of n | 2, 2 n | 2^-11 of the value from 2^-14 on, 2^-25 below | finite values beyond 65,504 |
//! | `int8_scaled` | FixedArray of n, n >= 2 | 4 + n | half a scale, the scale max\|x\| / 127 | NaN, infinities, beyond 3.4028e38 |
//!
//! `float16` is IEEE 754 binary16, rounded to nearest, ties to even. It preserves infinities and signs, including that
//! of zero. A NaN becomes a quiet NaN with the same sign and the upper ten bits of its payload.
//!
//! `int8_scaled` has one scale per vector. The scale exceeds max|x| / 127 by a factor of at most 1 + 2^-16, and is at
//! least 2^-126. It does not preserve the sign of zero.
//!
//! In both formats, writing back a value that was read stores the same bytes.

use std::fmt;

use crate::values::types::{FeatureType, Width};
use crate::values::{float16, int8_scaled};
use crate::wire::codec::DecodeError;

/// A quantized format for stored values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Storage {
    /// For Float32 and FixedArray: IEEE 754 binary16, with 2 bytes per item.
    Float16,
    /// For FixedArray: a 4-byte Float32 scale per vector, and an Int8 per item.
    Int8Scaled,
}
crate::wire_enum!(Storage { 1 => Float16, 2 => Int8Scaled });

/// Why a value cannot be quantized.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// The value is finite, but outside the format's range.
    #[error(
        "{} is {given}, but {storage} only stores values up to {:?}: scale the feature, write a null, or \
         define it without this storage in a new version of the feature group",
        describe_item(*item),
        storage.magnitude_max()
    )]
    TooLarge {
        /// The format.
        storage: Storage,
        /// For an array, the index of the item.
        item: Option<usize>,
        /// The value, formatted for the message.
        given: String,
    },
    /// The value is NaN or infinite, which the format cannot represent.
    #[error(
        "{} is {given}, but {storage} only stores finite values: write a number or a null, or define the \
         feature in a new version of the feature group with storage {}",
        describe_item(*item),
        Storage::Float16
    )]
    NotFinite {
        /// The format.
        storage: Storage,
        /// For an array, the index of the item.
        item: Option<usize>,
        /// The value, formatted for the message.
        given: String,
    },
}

fn describe_item(item: Option<usize>) -> String {
    item.map_or_else(|| "the value".to_owned(), |item| format!("item {item}"))
}

impl Storage {
    const ALL: [(Self, &'static str); 2] = [(Self::Float16, "float16"), (Self::Int8Scaled, "int8_scaled")];

    /// Parses the name of a format: `float16` or `int8_scaled`.
    pub fn parse(text: &str) -> Result<Self, DecodeError> {
        let found = Self::ALL.iter().find(|(_, name)| *name == text);
        let bad = || DecodeError::invalid("the storage format", format!("{text:?}"), "float16 or int8_scaled");
        found.map(|(storage, _)| *storage).ok_or_else(bad)
    }

    /// Checks that the format supports a type, and makes its values smaller.
    pub fn check_type(self, ty: FeatureType) -> Result<(), DecodeError> {
        let (fits, of) = match self {
            Self::Float16 => {
                (matches!(ty, FeatureType::Float32 | FeatureType::FixedArray { .. }), "Float32 or FixedArray")
            }
            Self::Int8Scaled => {
                (matches!(ty, FeatureType::FixedArray { items: 2.. }), "FixedArray with at least 2 items")
            }
        };
        if fits {
            return Ok(());
        }
        Err(DecodeError::invalid(
            "the storage of a feature",
            format!("{self} for {ty}"),
            format!("a feature of type {of}"),
        ))
    }

    /// The size of a quantized value in memory and in snapshots. The type must have passed [`Storage::check_type`].
    pub fn width(self, ty: FeatureType) -> usize {
        let Width::Fixed(wide) = ty.width() else { unreachable!("{self} of {ty} has been checked") };
        match self {
            Self::Float16 => wide / 2,
            Self::Int8Scaled => int8_scaled::SCALE_BYTES + wide / 4,
        }
    }

    /// The largest finite magnitude that can be stored: 65,504 for `float16`, and about 3.4028e38 for `int8_scaled`.
    pub fn magnitude_max(self) -> f32 {
        match self {
            Self::Float16 => float16::MAX,
            Self::Int8Scaled => int8_scaled::MAX,
        }
    }

    /// A description of the quantization error, for users.
    pub fn error(self) -> &'static str {
        match self {
            Self::Float16 => {
                "within 2^-11 relative error (2^-25 absolute for values below 2^-14); finite values \
                 beyond 65504 are rejected"
            }
            Self::Int8Scaled => {
                "within half a scale step, where the step is max|x| / 127 per value; NaN and infinities \
                 are rejected"
            }
        }
    }

    /// Checks that an encoded Float32 or FixedArray value can be quantized.
    ///
    /// # Errors
    /// The first item that cannot be quantized.
    pub fn check(self, value: &[u8]) -> Result<(), StorageError> {
        let singles = value.as_chunks::<4>().0;
        let unsupported = match self {
            Self::Float16 => singles.iter().position(|single| float16::is_beyond(u32::from_le_bytes(*single))),
            Self::Int8Scaled => int8_scaled::find_unsupported(value),
        };
        let Some(at) = unsupported else { return Ok(()) };
        let (single, item) = (f32::from_le_bytes(singles[at]), (singles.len() > 1).then_some(at));
        let (storage, given) = (self, format!("{single:?}"));
        Err(match single.is_finite() {
            true => StorageError::TooLarge { storage, item, given },
            false => StorageError::NotFinite { storage, item, given },
        })
    }

    /// Quantizes a value that has passed [`Storage::check`]. `out` must have [`Storage::width`] bytes.
    pub fn narrow(self, value: &[u8], out: &mut [u8]) {
        match self {
            Self::Float16 => float16::narrow(value, out),
            Self::Int8Scaled => int8_scaled::narrow(value, out),
        }
    }

    /// Converts a quantized value back to Float32. `read` fills a buffer with the quantized bytes from a given offset.
    /// The zero bytes of a null convert to zero bytes.
    pub fn widen(self, out: &mut [u8], read: impl Fn(usize, &mut [u8])) {
        // Convert in chunks: the stored bytes must be copied out first, and a whole value can be too large for the
        // stack.
        const ITEMS: usize = 128;
        let mut stored = [0; 2 * ITEMS];
        let (item_bytes, first) = match self {
            Self::Float16 => (2, 0),
            Self::Int8Scaled => (1, int8_scaled::SCALE_BYTES),
        };
        let mut scale = [0; int8_scaled::SCALE_BYTES];
        if self == Self::Int8Scaled {
            read(0, &mut scale);
        }
        let scale = int8_scaled::scale(scale);
        for (chunk, out) in out.chunks_mut(4 * ITEMS).enumerate() {
            let stored = &mut stored[..out.len() / 4 * item_bytes];
            read(first + chunk * ITEMS * item_bytes, stored);
            match self {
                Self::Float16 => float16::widen(stored, out),
                Self::Int8Scaled => int8_scaled::widen(scale, stored, out),
            }
        }
    }

    /// The value that a read returns after this one was written: quantized and converted back.
    pub fn as_read(self, value: &[u8]) -> Vec<u8> {
        let items = value.len() / 4;
        let ty = FeatureType::FixedArray { items: u16::try_from(items).expect("an array has up to 4,096 items") };
        let (mut stored, mut out) = (vec![0; self.width(ty)], vec![0; value.len()]);
        self.narrow(value, &mut stored);
        self.widen(&mut out, |from, bytes| bytes.copy_from_slice(&stored[from..from + bytes.len()]));
        out
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = Self::ALL.iter().find(|(storage, _)| storage == self).expect("the table lists every storage").1;
        f.write_str(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::codec::Wire;

    fn bytes(values: &[f32]) -> Vec<u8> {
        values.iter().flat_map(|value| value.to_le_bytes()).collect()
    }

    fn array(items: u16) -> FeatureType {
        FeatureType::FixedArray { items }
    }

    #[test]
    fn a_format_round_trips_and_supports_only_types_that_it_shrinks() {
        for storage in [Storage::Float16, Storage::Int8Scaled] {
            assert_eq!(Storage::parse(&storage.to_string()), Ok(storage));
            assert_eq!(Storage::from_bytes(&storage.to_bytes()), Ok(storage));
            let fits = |ty: &FeatureType| storage.check_type(*ty).is_ok();
            let types =
                [FeatureType::Float32, array(1), array(2), array(4_096), FeatureType::Float64, FeatureType::String];
            let fitting: Vec<FeatureType> = types.into_iter().filter(fits).collect();
            let wanted = if storage == Storage::Float16 { &types[..4] } else { &types[2..4] };
            assert_eq!(fitting, wanted, "{storage}");
            for ty in fitting {
                let Width::Fixed(wide) = ty.width() else { panic!("{ty}") };
                assert!(storage.width(ty) < wide, "{storage} of {ty}");
            }
        }
        assert_eq!((Storage::Float16.width(array(128)), Storage::Int8Scaled.width(array(128))), (256, 132));
        let message = Storage::parse("Float16").unwrap_err().to_string();
        assert!(message.contains("expected float16 or int8_scaled"), "{message}");
        assert!(Storage::from_bytes(&[0]).is_err() && Storage::from_bytes(&[3]).is_err());
    }

    #[test]
    fn values_of_any_length_round_trip_in_chunks() {
        for items in [1, 2, 127, 128, 129, 257, 4_096_usize] {
            // Both formats represent these integers exactly, because the largest is 127.
            let values: Vec<f32> =
                (0..items).map(|at| if at == 0 { 127.0 } else { (at * 7 % 255) as f32 - 127.0 }).collect();
            assert_eq!(Storage::Float16.as_read(&bytes(&values)), bytes(&values), "{items} items");
            if items > 1 {
                assert_eq!(Storage::Int8Scaled.as_read(&bytes(&values)), bytes(&values), "{items} items");
            }
        }
        for storage in [Storage::Float16, Storage::Int8Scaled] {
            let mut out = bytes(&[1.0; 300]);
            storage.widen(&mut out, |_, stored| stored.fill(0));
            assert_eq!(out, [0; 1_200], "a null stays zero bytes");
        }
    }

    #[test]
    fn unsupported_values_are_rejected_with_a_remedy() {
        let (float16, int8) = (Storage::Float16, Storage::Int8Scaled);
        let kept = [f32::NAN, f32::INFINITY, f32::NEG_INFINITY, 65_504.0, -65_504.0, 1e-45, -0.0];
        assert_eq!(float16.check(&bytes(&kept)), Ok(()));
        assert_eq!(int8.check(&bytes(&[int8.magnitude_max(), -0.0, 1e-45])), Ok(()));
        let cases = [
            (float16, &[70_000.0][..], "the value is 70000.0, but float16 only stores values up to 65504.0: scale"),
            (float16, &[0.0, f32::NAN, -65_504.01], "item 2 is -65504.01"),
            (
                int8,
                &[0.0, f32::NAN],
                "item 1 is NaN, but int8_scaled only stores finite values: write a number or a null",
            ),
            (int8, &[f32::NEG_INFINITY, 0.0], "item 0 is -inf"),
            (int8, &[0.0, f32::MAX], "item 1 is 3.4028235e38, but int8_scaled only stores values up to 3.402822e38:"),
        ];
        for (storage, values, wanted) in cases {
            let message = storage.check(&bytes(values)).unwrap_err().to_string();
            assert!(message.contains(wanted), "{message}\nshould have\n{wanted}");
            assert!(message.contains("version of the feature group"), "{message}");
        }
    }
}
