//! A decoded stored row, with an explicit event for each value.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::times::{MORE, put_runs, visit_times};
use super::{Event, PLAIN, RowHeader, RowLayout, TOMBSTONE, WITH_TIMES};
use crate::model::catalog::FeatureGroup;
use crate::values::types::Width;
use crate::values::widen::widen;
use crate::wire::codec::{DecodeError, Wire, put_bytes};

/// A decoded row or tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRow<'a> {
    /// The canonical key.
    pub key: &'a [u8],
    /// The newest event.
    pub event: Event,
    /// For a tombstone, the partition time of the delete.
    pub deleted_us: Option<i64>,
    /// One per feature, by position. Those of a tombstone are unset, as of the delete.
    pub values: Vec<StoredValue<'a>>,
}

/// One feature of a row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredValue<'a> {
    /// The newest event that wrote or deleted it, if any. Older events no longer change it.
    pub event: Option<Event>,
    /// Its content.
    pub cell: Cell<'a>,
}

/// The content of a [`StoredValue`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Cell<'a> {
    /// Reads as the feature's default, or as null if it has none.
    #[default]
    Unset,
    /// A null that hides the default.
    Null,
    /// The bytes of the value, quantized if the feature is.
    Value(Cow<'a, [u8]>),
}

impl Cell<'_> {
    pub(super) fn size(&self) -> usize {
        if let Self::Value(bytes) = self { bytes.len() } else { 0 }
    }
}

impl<'a> StoredRow<'a> {
    /// Decodes a row without its length.
    pub fn decode(row: &'a [u8], layout: &RowLayout) -> Result<Self, DecodeError> {
        let header @ RowHeader { key, event, deleted_us, .. } = RowHeader::parse(row)?;
        let mut values = vec![StoredValue { event: Some(event), cell: Cell::Unset }; layout.columns.len()];
        let known = match header.times {
            Some(times) => visit_times(times, values.len(), |event, run| {
                run.for_each(|at| values[usize::from(at)].event = event);
            })?,
            None if deleted_us.is_some() => u16::MAX,
            None => layout.known,
        };
        values.iter_mut().skip(known.into()).for_each(|value| value.event = None);
        layout.visit(&header, |at, value| {
            values[at].cell = value.map_or(Cell::Null, |bytes| Cell::Value(bytes.into()));
            Ok(())
        })?;
        Ok(Self { key, event, deleted_us, values })
    }

    /// The bytes of the last feature, which is the state in a group with aggregates. Empty if it has no value.
    pub fn last_value(&self) -> &[u8] {
        match self.values.last() {
            Some(StoredValue { cell: Cell::Value(bytes), .. }) => bytes,
            _ => &[],
        }
    }

    pub(super) fn evolve(mut self, from: &RowLayout, to: &FeatureGroup) -> Self {
        let added = StoredValue { event: self.deleted_us.map(|_| self.event), cell: Cell::Unset };
        self.values.resize(to.features.len(), added);
        for (at, (value, feature)) in self.values.iter_mut().zip(&to.features).enumerate() {
            if feature.dropped {
                // This is the event that takes no space to encode.
                *value = StoredValue { event: (at < from.known.into()).then_some(self.event), cell: Cell::Unset };
            } else if let Cell::Value(bytes) = &mut value.cell
                && from.columns[at].ty != feature.ty
            {
                *bytes = widen(from.columns[at].ty, feature.ty, bytes).to_vec().into();
            }
        }
        self
    }

    /// Combines two states of one key. For each value the newer event wins, and `self` wins ties.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        if other.event > self.event {
            (self.event, self.deleted_us) = (other.event, other.deleted_us);
        }
        for (ours, theirs) in self.values.iter_mut().zip(other.values) {
            // The state of aggregates can be a value without an event.
            if theirs.event > ours.event || *ours == StoredValue::default() {
                *ours = theirs;
            }
        }
        self
    }

    /// Divides the values among rows of about `bytes` each, which [merge](Self::merge) back into this one.
    pub fn split(self, bytes: usize) -> Vec<Self> {
        let empty = Self { values: vec![StoredValue::default(); self.values.len()], ..self };
        let (mut parts, mut size) = (vec![empty.clone()], 0);
        for (at, value) in self.values.into_iter().enumerate() {
            let part = size / bytes;
            size += value.cell.size();
            parts.resize_with(part + 1, || empty.clone());
            parts[part].values[at] = value;
        }
        parts
    }

    /// Appends the row's length and the row. `layout` must describe its values.
    pub fn encode(&self, layout: &RowLayout, out: &mut Vec<u8>) {
        let start = out.len();
        (0u32, self.key.len() as u16).put(out);
        out.extend_from_slice(self.key);
        self.event.put(out);
        if let Some(deleted_us) = self.deleted_us {
            (TOMBSTONE, deleted_us).put(out);
        } else {
            self.put_times(layout, out);
            self.put_values(layout, out);
        }
        let length = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&length.to_le_bytes());
    }

    fn put_times(&self, layout: &RowLayout, out: &mut Vec<u8>) {
        let events = self.values.iter().map(|value| value.event).enumerate();
        if events.clone().all(|(at, event)| event == (at < layout.known.into()).then_some(self.event)) {
            return out.push(PLAIN);
        }
        let known = self.values.iter().rposition(|value| value.event.is_some()).map_or(0, |last| last + 1);
        let mut older = BTreeMap::<_, Vec<usize>>::new();
        for (at, event) in events.take(known).filter(|(_, event)| *event != Some(self.event)) {
            older.entry(event).or_default().push(at);
        }
        let mut times = (known as u16 | if older.contains_key(&None) { MORE } else { 0 }).to_bytes();
        for (event, features) in older {
            event.iter().for_each(|event| event.put(&mut times));
            put_runs(features.into_iter(), &mut times);
        }
        (WITH_TIMES, times).put(out);
    }

    fn put_values(&self, layout: &RowLayout, out: &mut Vec<u8>) {
        let (validity, mut defaults) = (out.len(), 0);
        let nulls = validity + self.values.len().div_ceil(8);
        out.resize(nulls + layout.null_bytes, 0);
        for (at, (value, column)) in self.values.iter().zip(&layout.columns).enumerate() {
            if let Cell::Value(bytes) = &value.cell {
                out[validity + at / 8] |= 1 << (at % 8);
                if layout.widths[at] == Width::Variable { put_bytes(bytes, out) } else { out.extend_from_slice(bytes) }
            }
            if column.has_default {
                out[nulls + defaults / 8] |= u8::from(value.cell == Cell::Null) << (defaults % 8);
                defaults += 1;
            }
        }
    }
}
