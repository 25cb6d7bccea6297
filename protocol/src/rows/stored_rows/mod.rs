//! Rows exactly as a partition stores them, with per-value event times, tombstones and quantized values. Scans return
//! them, backups hold them and restores write them. The row encoding is that of snapshots.

mod decoded;
mod export;
pub mod times;

use bytes::Bytes;

pub use self::decoded::{Cell, StoredRow, StoredValue};
use self::times::visit_times;
use crate::model::catalog::FeatureGroup;
use crate::model::feature::Feature;
use crate::values::storage::Storage;
use crate::values::types::{FeatureType, Width};
use crate::values::value::{check_value, takes_any_bytes};
use crate::values::widen::widens;
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_bytes, put_list};
use crate::wire::limits::{GROUP_FEATURES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// An event time in microseconds, and the source sequence number that breaks ties.
pub type Event = (i64, u64);

const PLAIN: u8 = 0;
const TOMBSTONE: u8 = 1;
const WITH_TIMES: u8 = 2;

/// The properties of a feature that determine its stored encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredColumn {
    ty: FeatureType,
    storage: Option<Storage>,
    has_default: bool,
}
crate::wire_struct!(StoredColumn { ty, storage, has_default });

impl StoredColumn {
    fn of(feature: &Feature) -> Self {
        Self { ty: feature.ty, storage: feature.storage, has_default: feature.default.is_some() }
    }

    fn width(self) -> Width {
        self.storage.map_or_else(|| self.ty.width(), |storage| Width::Fixed(storage.width(self.ty)))
    }
}

/// Everything needed to decode rows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowLayout {
    known: u16,
    columns: Vec<StoredColumn>,
    /// Derived from `columns`.
    widths: Vec<Width>,
    null_bytes: usize,
}

impl Wire for RowLayout {
    fn put(&self, out: &mut Vec<u8>) {
        self.known.put(out);
        put_list(&self.columns, out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (known, columns): (u16, Vec<StoredColumn>) = (Wire::get(input)?, get_list(input, "columns")?);
        if !(usize::from(known)..=GROUP_FEATURES_MAX).contains(&columns.len()) {
            let allowed = format!("{known} to {GROUP_FEATURES_MAX}");
            return Err(DecodeError::invalid("the number of columns", columns.len(), allowed));
        }
        for column in &columns {
            column.storage.map_or(Ok(()), |storage| storage.check_type(column.ty))?;
        }
        Ok(Self::of_columns(known, columns))
    }
}

/// The fields before a row's values.
#[derive(Debug, Clone, Copy)]
pub struct RowHeader<'a> {
    /// The canonical key.
    pub key: &'a [u8],
    /// The row's newest event.
    pub event: Event,
    /// For a tombstone, the partition time of the delete. The late horizon counts from it.
    pub deleted_us: Option<i64>,
    times: Option<&'a [u8]>,
    values: &'a [u8],
}

impl<'a> RowHeader<'a> {
    /// Parses the start of an encoded row.
    #[inline]
    pub fn parse(row: &'a [u8]) -> Result<Self, DecodeError> {
        let mut input = Reader::new(row);
        let length = usize::from(u16::get(&mut input)?);
        if length > KEY_BYTES_MAX {
            return Err(DecodeError::invalid("the length of a key", length, format!("up to {KEY_BYTES_MAX}")));
        }
        let (key, event) = (input.take(length, "a key")?, Wire::get(&mut input)?);
        let (deleted_us, times) = match u8::get(&mut input)? {
            PLAIN => (None, None),
            TOMBSTONE => (Some(i64::get(&mut input)?), None),
            WITH_TIMES => (None, Some(take_value(&mut input)?)),
            other => return Err(DecodeError::invalid("the kind of a row", other, "0 to 2")),
        };
        Ok(Self { key, event, deleted_us, times, values: &row[input.position()..] })
    }
}

fn take_value<'a>(input: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    match u32::get(input)? as usize {
        length @ ..=VALUE_BYTES_MAX => input.take(length, "a value"),
        length => Err(DecodeError::invalid("the length of a value", length, format!("up to {VALUE_BYTES_MAX}"))),
    }
}

fn bit(bits: &[u8], at: usize) -> bool {
    bits[at / 8] >> (at % 8) & 1 == 1
}

impl RowLayout {
    /// The layout of a schema. Rows without per-value times were written with its first `known` features.
    pub fn new(group: &FeatureGroup, known: u16) -> Self {
        Self::of_columns(known.min(group.features.len() as u16), group.features.iter().map(StoredColumn::of).collect())
    }

    fn of_columns(known: u16, columns: Vec<StoredColumn>) -> Self {
        let null_bytes = columns.iter().filter(|column| column.has_default).count().div_ceil(8);
        Self { known, widths: columns.iter().map(|column| column.width()).collect(), null_bytes, columns }
    }

    /// The number of features that rows without per-value times were written with.
    pub fn known(&self) -> u16 {
        self.known
    }

    /// Whether rows of this schema are encoded the same way.
    pub fn matches(&self, group: &FeatureGroup) -> bool {
        self.columns.iter().copied().eq(group.features.iter().map(StoredColumn::of))
    }

    /// Checks that `features` are these columns, possibly widened and followed by more.
    pub fn check_evolves_to(&self, features: &[Feature]) -> Result<(), DecodeError> {
        let fits = |(old, new): (&StoredColumn, &Feature)| {
            StoredColumn { ty: new.ty, ..*old } == StoredColumn::of(new) && (old.ty == new.ty || widens(old.ty, new.ty))
        };
        match self.columns.len() <= features.len() && self.columns.iter().zip(features).all(fits) {
            true => Ok(()),
            false => Err(DecodeError::invalid("the schema of the rows", "different", "that of the feature group")),
        }
    }

    /// Visits the values of a row, and as `None` the nulls that hide a default.
    #[inline]
    fn visit<'a>(
        &self,
        row: &RowHeader<'a>,
        mut visit: impl FnMut(usize, Option<&'a [u8]>) -> Result<(), DecodeError>,
    ) -> Result<(), DecodeError> {
        let mut input = Reader::new(row.values);
        if row.deleted_us.is_some() {
            return input.finish();
        }
        let validity = input.take(self.columns.len().div_ceil(8), "the validity bitmap")?;
        let (nulls, mut defaults) = (input.take(self.null_bytes, "the null bitmap")?, 0);
        for (at, (column, width)) in self.columns.iter().zip(&self.widths).enumerate() {
            let is_null = column.has_default && bit(nulls, defaults);
            defaults += usize::from(column.has_default);
            match (bit(validity, at), is_null, width) {
                (true, false, Width::Fixed(width)) => visit(at, Some(input.take(*width, "a value")?))?,
                (true, false, Width::Variable) => visit(at, Some(take_value(&mut input)?))?,
                (true, true, _) => return Err(DecodeError::invalid("a value marked as null", "present", "absent")),
                (false, true, _) => visit(at, None)?,
                (false, false, _) => {}
            }
        }
        input.finish()
    }
}

/// Encoded rows and tombstones of one feature group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRows {
    layout: RowLayout,
    bytes: Bytes,
    count: usize,
}

impl Wire for StoredRows {
    fn put(&self, out: &mut Vec<u8>) {
        self.layout.put(out);
        put_bytes(&self.bytes, out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Self::new(Wire::get(input)?, Vec::<u8>::get(input)?.into())
    }
}

impl StoredRows {
    /// Takes rows that each start with a u32 length. Only the lengths are checked.
    pub fn new(layout: RowLayout, bytes: Bytes) -> Result<Self, DecodeError> {
        let (mut input, mut count) = (Reader::new(&bytes), 0);
        while input.left() > 0 {
            let length = u32::get(&mut input)? as usize;
            input.take(length, "a row")?;
            count += 1;
        }
        Ok(Self { layout, bytes, count })
    }

    /// Tombstones that are older than any event, and long past their late horizon. Replacing a row with one removes it.
    pub fn absent(group: &FeatureGroup, keys: &[&[u8]]) -> Result<Self, DecodeError> {
        const LONG_AGO_US: i64 = i64::MIN / 2;
        let (layout, mut out) = (RowLayout::new(group, u16::MAX), Vec::new());
        for key in keys {
            let tombstone = StoredRow { key, event: (LONG_AGO_US, 0), deleted_us: Some(0), values: Vec::new() };
            tombstone.encode(&layout, &mut out);
        }
        Self::new(layout, out.into())
    }

    /// How the rows are encoded.
    pub fn layout(&self) -> &RowLayout {
        &self.layout
    }

    /// The rows with their lengths.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The number of rows and tombstones.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The encoded rows.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let row;
            (row, rest) = after.split_at(u32::from_le_bytes(*length) as usize);
            Some(row)
        })
    }

    /// The decoded rows in the given schema, which may be newer than theirs. Dropped features have no values.
    pub fn decode<'a>(
        &'a self,
        group: &'a FeatureGroup,
    ) -> Result<impl Iterator<Item = Result<StoredRow<'a>, DecodeError>>, DecodeError> {
        self.layout.check_evolves_to(&group.features)?;
        Ok(self.iter().map(|row| Ok(StoredRow::decode(row, &self.layout)?.evolve(&self.layout, group))))
    }

    /// The same rows in the given schema, without the values of its dropped features.
    pub fn convert(self, group: &FeatureGroup) -> Result<Self, DecodeError> {
        if self.layout.matches(group) && !group.features.iter().any(|feature| feature.dropped) {
            return Ok(self);
        }
        let (layout, mut out) = (RowLayout::new(group, self.layout.known), Vec::with_capacity(self.bytes.len()));
        for row in self.decode(group)? {
            row?.encode(&layout, &mut out);
        }
        Self::new(layout, out.into())
    }

    /// The same rows with every value unset.
    pub fn without_values(self) -> Result<Self, DecodeError> {
        let mut out = Vec::new();
        for row in self.iter() {
            let mut row = StoredRow::decode(row, &self.layout)?;
            row.values.iter_mut().for_each(|value| value.cell = Cell::Unset);
            row.encode(&self.layout, &mut out);
        }
        Self::new(self.layout, out.into())
    }

    /// Checks the encoding of every row and value. Keys are left to the caller.
    pub fn check(&self, is_json: impl Fn(&[u8]) -> bool) -> Result<(), DecodeError> {
        let columns = &self.layout.columns;
        let unchecked: Vec<bool> = columns.iter().map(|column| takes_any_bytes(column.ty)).collect();
        for row in self.iter() {
            let row = RowHeader::parse(row)?;
            let mut newest = None;
            row.times.map(|times| visit_times(times, columns.len(), |event, _| newest = event)).transpose()?;
            if newest > Some(row.event) {
                return Err(DecodeError::invalid("the event time of a value", "after that of its row", "no later"));
            }
            self.layout.visit(&row, |at, value| {
                let Some(value) = value.filter(|_| !unchecked[at]) else { return Ok(()) };
                let ty = columns[at].ty;
                match check_value(ty, value).is_ok() && (ty != FeatureType::Json || is_json(value)) {
                    true => Ok(()),
                    false => Err(DecodeError::invalid("a stored value", "malformed", ty)),
                }
            })?;
        }
        Ok(())
    }
}
