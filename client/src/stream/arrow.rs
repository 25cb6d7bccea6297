//! Scanned and changed rows in Arrow's memory layout, without depending on an Arrow library.

use stoa_protocol::key::decode_key;
use stoa_protocol::scan::ScanPage;
use stoa_protocol::value::array_items;
use stoa_protocol::{DecodeError, FeatureGroup, FeatureType, KeyType, KeyValue, RowBatch, RowOp, Width};

/// Rows as columns: the keys, the event time, then features.
///
/// The event time has the name of the feature group's event time column. If there is none, or a key or feature has that
/// name, it is `_event_time`. Names of keys and features never start with an underscore.
#[derive(Debug, Clone)]
pub struct ArrowBatch {
    key_types: Vec<KeyType>,
    columns: Vec<(String, ArrowColumn)>,
}

impl ArrowBatch {
    /// The columns of a scan, without rows.
    pub fn empty(group: &FeatureGroup) -> Self {
        Self::with(group, group.live_features().map(|(_, feature)| (feature.name.as_str(), feature.ty)))
    }

    /// The rows of a page as reads return them, without those that were deleted or have expired.
    ///
    /// # Errors
    /// The page is malformed, or `group` is not the [definition](crate::Scan::definition) of its scan.
    pub fn of_page(group: &FeatureGroup, page: &ScanPage) -> Result<Self, DecodeError> {
        let mut batch = Self::empty(group);
        page.rows.visit_current(group, page.time_us, |key, event_time, values| {
            batch.push(key, event_time, values.iter().map(Option::as_deref))
        })?;
        Ok(batch)
    }

    /// The rows of a change with the features that it writes, followed by `_sequence` and `_deleted`. A sequence of
    /// 2^63 or more is negative.
    ///
    /// # Errors
    /// The rows are malformed, or `group` is not the [definition](crate::Changes::definition) of their stream.
    pub fn of_change(group: &FeatureGroup, rows: &RowBatch) -> Result<Self, DecodeError> {
        let mut columns = Vec::new();
        for column in rows.columns() {
            let unknown = || DecodeError::invalid("a feature of a change", column.feature, "one of the feature group");
            let feature = group.features.get(usize::from(column.feature)).ok_or_else(unknown)?;
            columns.push((feature.name.as_str(), column.ty));
        }
        let details = [("_sequence", FeatureType::Int64), ("_deleted", FeatureType::Bool)];
        let mut batch = Self::with(group, columns.into_iter().chain(details));
        for row in 0..rows.rows() {
            let (sequence, deleted) = (rows.sequence(row).to_le_bytes(), [u8::from(rows.op(row) == RowOp::Delete)]);
            let values = (0..rows.columns().len()).map(|column| rows.value(column, row));
            batch.push(rows.key(row), rows.event_time(row), values.chain([Some(&sequence[..]), Some(&deleted[..])]))?;
        }
        Ok(batch)
    }

    /// The number of rows.
    pub fn rows(&self) -> usize {
        self.columns[0].1.rows
    }

    /// The columns with their names.
    pub fn into_columns(self) -> Vec<(String, ArrowColumn)> {
        self.columns
    }

    fn with<'a>(group: &'a FeatureGroup, features: impl Iterator<Item = (&'a str, FeatureType)>) -> Self {
        let keys = group.entity.keys.iter().map(|key| (key.name.as_str(), key.ty.as_feature_type()));
        let is_free = |name: &&str| group.feature(name).is_none() && keys.clone().all(|(key, _)| key != *name);
        let event_time = group.event_time.as_deref().filter(is_free).unwrap_or("_event_time");
        let columns = keys.chain([(event_time, FeatureType::Timestamp)]).chain(features);
        let columns = columns.map(|(name, ty)| (name.to_owned(), ArrowColumn::new(ty))).collect();
        Self { key_types: group.entity.key_types(), columns }
    }

    fn push<'v>(
        &mut self,
        key: &[u8],
        event_time: i64,
        values: impl Iterator<Item = Option<&'v [u8]>>,
    ) -> Result<(), DecodeError> {
        let (keys, rest) = self.columns.split_at_mut(self.key_types.len());
        push_key(&self.key_types, key, keys.iter_mut().map(|(_, column)| column))?;
        rest[0].1.push(Some(&event_time.to_le_bytes()));
        rest[1..].iter_mut().zip(values).for_each(|((_, column), value)| column.push(value));
        Ok(())
    }

    /// `columns` must start with the keys of `group`.
    pub(crate) fn from_columns<'a>(
        group: &FeatureGroup,
        columns: impl Iterator<Item = (&'a str, ArrowColumn)>,
    ) -> Self {
        let columns = columns.map(|(name, column)| (name.to_owned(), column)).collect();
        Self { key_types: group.entity.key_types(), columns }
    }
}

/// Appends each value of a canonical key to its column.
pub(crate) fn push_key<'a>(
    types: &[KeyType],
    key: &[u8],
    columns: impl IntoIterator<Item = &'a mut ArrowColumn>,
) -> Result<(), DecodeError> {
    let key = decode_key(types, key).map_err(|error| DecodeError::invalid("a key", error, "canonical"))?;
    for (value, column) in key.into_iter().zip(columns) {
        match (value, column.ty.width()) {
            (KeyValue::Bool(value), _) => column.push(Some(&[value.into()])),
            (KeyValue::Int(value), Width::Fixed(width)) => column.push(Some(&value.to_le_bytes()[..width])),
            (KeyValue::Int(value) | KeyValue::Timestamp(value), _) => column.push(Some(&value.to_le_bytes())),
            (KeyValue::Date(value), _) => column.push(Some(&value.to_le_bytes())),
            (KeyValue::String(value), _) => column.push(Some(value.as_bytes())),
            (KeyValue::Binary(value), _) => column.push(Some(&value)),
        }
    }
    Ok(())
}

/// One Arrow array. Its buffers are little-endian and not aligned.
#[derive(Debug, Clone)]
pub struct ArrowColumn {
    /// The type. An `Array` is a list and a `FixedArray` a fixed-size list.
    pub ty: FeatureType,
    /// The number of values.
    pub rows: usize,
    /// One bit per value, set unless it is null.
    pub validity: Vec<u8>,
    /// For types of variable width: 0, then the end of each value, as i32. The limits on reads, pages and batches keep
    /// them far from overflow.
    pub offsets: Option<Vec<u8>>,
    /// The values.
    pub values: ArrowValues,
}

/// The values of an [`ArrowColumn`].
#[derive(Debug, Clone)]
pub enum ArrowValues {
    /// Their bytes, or bits for `Bool`.
    Bytes(Vec<u8>),
    /// The items of all lists. No item is null.
    Items(Box<ArrowColumn>),
}

impl ArrowColumn {
    /// An empty column.
    pub fn new(ty: FeatureType) -> Self {
        let values = match ty {
            FeatureType::Array(item) => ArrowValues::Items(Self::new(item.as_feature_type()).into()),
            FeatureType::FixedArray { .. } => ArrowValues::Items(Self::new(FeatureType::Float32).into()),
            _ => ArrowValues::Bytes(Vec::new()),
        };
        let offsets = (ty.width() == Width::Variable).then(|| 0i32.to_le_bytes().to_vec());
        Self { ty, rows: 0, validity: Vec::new(), offsets, values }
    }

    /// Appends a value as batches and reads encode it, or a null.
    pub fn push(&mut self, value: Option<&[u8]>) {
        push_bit(&mut self.validity, self.rows, value.is_some());
        let bytes = value.unwrap_or_default();
        let end = match (&mut self.values, self.ty) {
            (ArrowValues::Items(items), FeatureType::Array(item)) => {
                array_items(item, bytes).flatten().for_each(|item| items.push(Some(item)));
                items.rows
            }
            (ArrowValues::Items(items), FeatureType::FixedArray { items: count }) => {
                items.extend_fixed(bytes, count.into());
                items.rows
            }
            (ArrowValues::Items(_), ty) => unreachable!("{ty} has no items"),
            (ArrowValues::Bytes(bits), FeatureType::Bool) => {
                push_bit(bits, self.rows, bytes == [1]);
                bits.len()
            }
            (ArrowValues::Bytes(all), ty) => {
                all.extend_from_slice(bytes);
                if let Width::Fixed(width) = ty.width() {
                    all.resize((self.rows + 1) * width, 0);
                }
                all.len()
            }
        };
        self.offsets.iter_mut().for_each(|offsets| offsets.extend_from_slice(&(end as i32).to_le_bytes()));
        self.rows += 1;
    }

    /// Appends `rows` values of a fixed width, other than `Bool`. Missing bytes are zeros.
    pub(crate) fn extend_fixed(&mut self, bytes: &[u8], rows: usize) {
        match (&mut self.values, self.ty, self.ty.width()) {
            (ArrowValues::Items(items), FeatureType::FixedArray { items: count }, _) => {
                items.extend_fixed(bytes, rows * usize::from(count));
            }
            (ArrowValues::Bytes(all), _, Width::Fixed(width)) => {
                all.extend_from_slice(bytes);
                all.resize((self.rows + rows) * width, 0);
            }
            (_, ty, _) => unreachable!("{ty} has no fixed width"),
        }
        self.add_valid_rows(rows);
    }

    /// Appends values to an `Int64` or `Timestamp` column.
    pub(crate) fn extend_numbers(&mut self, numbers: impl ExactSizeIterator<Item = i64>) {
        self.add_valid_rows(numbers.len());
        let ArrowValues::Bytes(all) = &mut self.values else { unreachable!("{} is not a number", self.ty) };
        all.extend(numbers.flat_map(i64::to_le_bytes));
    }

    fn add_valid_rows(&mut self, rows: usize) {
        if let Some(partial) = self.validity.get_mut(self.rows / 8) {
            *partial |= u8::MAX << (self.rows % 8);
        }
        self.rows += rows;
        self.validity.resize(self.rows.div_ceil(8), u8::MAX);
        // `push` expects the unused bits to be clear.
        if let Some(partial) = self.validity.get_mut(self.rows / 8) {
            *partial &= !(u8::MAX << (self.rows % 8));
        }
    }
}

fn push_bit(bits: &mut Vec<u8>, at: usize, bit: bool) {
    bits.resize(at / 8 + 1, 0);
    bits[at / 8] |= u8::from(bit) << (at % 8);
}
