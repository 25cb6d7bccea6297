//! A copy of one row version, with its column groups concatenated as the plan lays them out. The writer builds new
//! versions in it, and digests and snapshots read rows through it.

use std::ops::Deref;

use stoa_protocol::Storage;
use stoa_protocol::widen::{Scalar, narrowest, widen};

use super::plan::{EVENT_TIME_AT, FLAG_TOMBSTONE, FLAGS_AT, FeatureLocation, LayoutPlan, SEQUENCE_AT};
use crate::memory::arena::{Arena, ArenaRef};

#[derive(Debug, Clone, Default)]
pub(crate) struct RowBuffer {
    pub bytes: Vec<u8>,
}

impl RowBuffer {
    /// Resets the buffer to a row of nulls.
    pub fn clear(&mut self, plan: &LayoutPlan) {
        self.bytes.clear();
        self.bytes.resize(plan.row_bytes(), 0);
    }

    pub fn copy_from(&mut self, other: &Self) {
        self.bytes.clone_from(&other.bytes);
    }

    pub fn event_time(&self) -> i64 {
        self.load_u64(EVENT_TIME_AT) as i64
    }
    pub fn sequence(&self) -> u64 {
        self.load_u64(SEQUENCE_AT)
    }
    pub fn set_event(&mut self, event_time: i64, sequence: u64) {
        self.store_u64(EVENT_TIME_AT, event_time as u64);
        self.store_u64(SEQUENCE_AT, sequence);
    }

    /// For a tombstone, the partition time of the delete.
    pub fn tombstone(&self, plan: &LayoutPlan) -> Option<i64> {
        (self.bytes[FLAGS_AT] & FLAG_TOMBSTONE != 0).then(|| self.load_u64(plan.stamp_at) as i64)
    }
    pub fn set_tombstone(&mut self, plan: &LayoutPlan, stamp_us: i64) {
        self.bytes[FLAGS_AT] |= FLAG_TOMBSTONE;
        self.store_u64(plan.stamp_at, stamp_us as u64);
    }

    /// The reference to the row's per-value event times, if it has any.
    pub fn times(&self, plan: &LayoutPlan) -> Option<ArenaRef> {
        self.reference(plan, plan.times.as_ref()?)
    }

    /// The key if it is inline, and otherwise its arena reference.
    pub fn key_bytes(&self, plan: &LayoutPlan) -> &[u8] {
        &self.bytes[plan.key.offset..plan.key.offset + plan.key.width]
    }
    pub fn set_key_bytes(&mut self, plan: &LayoutPlan, bytes: &[u8]) {
        self.bytes[plan.key.offset..plan.key.offset + plan.key.width].copy_from_slice(bytes);
    }
    /// The key's reference, if the key is in the arena.
    pub fn key_reference(&self, plan: &LayoutPlan) -> Option<ArenaRef> {
        (!plan.key.inline).then(|| ArenaRef(self.load_u64(plan.key.offset)))
    }

    /// Appends the key.
    pub fn key(&self, plan: &LayoutPlan, arena: &Arena, out: &mut Vec<u8>) {
        match self.key_reference(plan) {
            Some(reference) => arena.read(reference, out),
            None => out.extend_from_slice(self.key_bytes(plan)),
        }
    }

    #[inline]
    pub fn is_present(&self, plan: &LayoutPlan, loc: &FeatureLocation) -> bool {
        self.bytes[plan.starts[loc.validity_group] + loc.validity_byte] & loc.validity_mask != 0
    }

    /// The stored bytes at a location.
    #[inline]
    pub fn value(&self, plan: &LayoutPlan, loc: &FeatureLocation) -> &[u8] {
        let at = plan.starts[loc.column_group] + loc.offset;
        &self.bytes[at..at + loc.width]
    }

    /// The arena reference at a location, if the value is present and has a variable width.
    #[inline]
    pub fn reference(&self, plan: &LayoutPlan, loc: &FeatureLocation) -> Option<ArenaRef> {
        let here = loc.variable && self.is_present(plan, loc);
        here.then(|| ArenaRef(self.load_u64(plan.starts[loc.column_group] + loc.offset)))
    }

    /// The references of all values in the arena.
    pub fn references<'a>(&'a self, plan: &'a LayoutPlan) -> impl Iterator<Item = ArenaRef> + 'a {
        self.arena_values(plan).map(|(_, reference)| reference)
    }

    /// Like [`Self::references`], with the number of each value's dictionary.
    pub fn arena_values<'a>(&'a self, plan: &'a LayoutPlan) -> impl Iterator<Item = (usize, ArenaRef)> + 'a {
        plan.variable.iter().filter_map(|loc| Some((loc.dictionary, self.reference(plan, loc)?)))
    }

    /// The value of a fixed-width feature, widened to its current type. A reduced-precision value stays in its stored
    /// form.
    pub fn fixed<'a>(&'a self, plan: &LayoutPlan, feature: usize) -> Option<Fixed<'a>> {
        let loc = &plan.features[feature];
        if self.is_present(plan, loc) {
            return Some(Fixed::Here(self.value(plan, loc)));
        }
        let before = self.earlier_location(plan, feature)?;
        Some(Fixed::Converted(widen(before.ty, loc.ty, self.value(plan, before))))
    }

    /// The value of a fixed-width feature in the narrowest of its past types that can hold it. The result is the same
    /// on all replicas, however each stores the value.
    pub fn narrowest<'a>(&'a self, plan: &LayoutPlan, feature: usize) -> Option<Fixed<'a>> {
        let loc = &plan.features[feature];
        let loc = match self.is_present(plan, loc) {
            true => loc,
            false => self.earlier_location(plan, feature)?,
        };
        let value = self.value(plan, loc);
        let types = plan.earlier(feature).into_iter().flat_map(|earlier| earlier.types.iter().copied());
        Some(narrowest(loc.ty, types, value).map_or(Fixed::Here(value), Fixed::Converted))
    }

    /// Whether the feature has a value, at its current or an earlier location.
    pub fn has_value(&self, plan: &LayoutPlan, feature: usize) -> bool {
        self.is_present(plan, &plan.features[feature]) || self.earlier_location(plan, feature).is_some()
    }

    /// Whether the feature has an explicit null, which overrides its default.
    pub fn is_null(&self, plan: &LayoutPlan, loc: &FeatureLocation) -> bool {
        loc.null.is_some_and(|null| self.bytes[plan.starts[null.column_group] + null.byte] & null.mask != 0)
    }

    /// The earlier location that holds a widened feature's value, if any.
    fn earlier_location<'a>(&self, plan: &'a LayoutPlan, feature: usize) -> Option<&'a FeatureLocation> {
        if !plan.features[feature].widened {
            return None;
        }
        plan.earlier(feature)?.locations.iter().find(|loc| self.is_present(plan, loc))
    }

    /// Sets a feature to these stored bytes, or to null.
    pub fn set_value(&mut self, plan: &LayoutPlan, feature: usize, bytes: Option<&[u8]>) {
        self.set_values(plan).set(feature, &plan.features[feature], bytes);
    }

    /// Clears a feature, as if it had never been written.
    pub fn forget(&mut self, plan: &LayoutPlan, feature: usize) {
        let loc = &plan.features[feature];
        self.put(plan, loc, None);
        self.forget_earlier(plan, feature);
        self.set_null(plan, loc, false);
    }

    fn forget_earlier(&mut self, plan: &LayoutPlan, feature: usize) {
        let locations = plan.earlier(feature).map_or(&[][..], |earlier| &earlier.locations);
        locations.iter().for_each(|loc| self.put(plan, loc, None));
    }

    fn set_null(&mut self, plan: &LayoutPlan, loc: &FeatureLocation, written: bool) {
        if let Some(null) = loc.null {
            let byte = &mut self.bytes[plan.starts[null.column_group] + null.byte];
            *byte = if written { *byte | null.mask } else { *byte & !null.mask };
        }
    }

    /// Sets or clears one location, without touching the feature's other locations or its explicit-null bit.
    pub fn put(&mut self, plan: &LayoutPlan, loc: &FeatureLocation, bytes: Option<&[u8]>) {
        self.set_values(plan).put(loc, bytes);
    }

    /// Returns a setter for several values. It is fastest if they are set in storage order.
    pub fn set_values<'a>(&'a mut self, plan: &'a LayoutPlan) -> ValueSetter<'a> {
        ValueSetter { row: self, plan, validity_at: 0, present: 0, null: 0 }
    }

    #[inline]
    fn load_u64(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.bytes[at..at + 8].try_into().expect("eight bytes"))
    }
    fn store_u64(&mut self, at: usize, value: u64) {
        self.bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
    }
}

/// The bytes of a fixed-width value.
pub(crate) enum Fixed<'a> {
    /// Borrowed from the row.
    Here(&'a [u8]),
    /// Converted to another type.
    Converted(Scalar),
}

impl Deref for Fixed<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Here(bytes) => bytes,
            Self::Converted(scalar) => scalar,
        }
    }
}

/// Sets values of a row. It buffers the updates to one validity byte, because eight updates of the same byte in memory
/// would each wait for the previous one.
pub(crate) struct ValueSetter<'a> {
    row: &'a mut RowBuffer,
    plan: &'a LayoutPlan,
    /// The offset of the buffered validity byte, and the bits to set and clear in it.
    validity_at: usize,
    present: u8,
    null: u8,
}

impl ValueSetter<'_> {
    /// Sets the feature at `loc` to these stored bytes, or to null.
    #[inline]
    pub fn set(&mut self, feature: usize, loc: &FeatureLocation, bytes: Option<&[u8]>) {
        self.put(loc, bytes);
        if !loc.is_plain() {
            self.set_rest(feature, loc, bytes.is_none());
        }
    }

    /// For a feature that was widened or has a default, clears the earlier locations and updates the explicit-null bit.
    #[cold]
    fn set_rest(&mut self, feature: usize, loc: &FeatureLocation, is_null: bool) {
        // Those bits may be in the buffered byte, so flush it first.
        self.put_validity();
        self.row.forget_earlier(self.plan, feature);
        self.row.set_null(self.plan, loc, is_null);
    }

    /// Like [`Self::set`], but reduces the value to the feature's storage precision.
    pub fn set_narrowed(&mut self, feature: usize, loc: &FeatureLocation, storage: Storage, value: &[u8]) {
        self.put_validity_of(loc, true);
        storage.narrow(value, self.value_mut(loc));
        if !loc.is_plain() {
            self.set_rest(feature, loc, false);
        }
    }

    #[inline]
    fn put(&mut self, loc: &FeatureLocation, bytes: Option<&[u8]>) {
        self.put_validity_of(loc, bytes.is_some());
        let to = self.value_mut(loc);
        match bytes {
            Some(bytes) => copy_value(to, bytes),
            None => to.fill(0),
        }
    }

    #[inline]
    fn value_mut(&mut self, loc: &FeatureLocation) -> &mut [u8] {
        let at = self.plan.starts[loc.column_group] + loc.offset;
        &mut self.row.bytes[at..at + loc.width]
    }

    #[inline]
    fn put_validity_of(&mut self, loc: &FeatureLocation, is_present: bool) {
        let validity_at = self.plan.starts[loc.validity_group] + loc.validity_byte;
        if validity_at != self.validity_at {
            self.put_validity();
            self.validity_at = validity_at;
        }
        match is_present {
            true => self.present |= loc.validity_mask,
            false => self.null |= loc.validity_mask,
        }
    }

    /// The arena reference of a feature that this setter has not set yet.
    #[inline]
    pub fn reference(&self, loc: &FeatureLocation) -> Option<ArenaRef> {
        self.row.reference(self.plan, loc)
    }

    fn put_validity(&mut self) {
        let validity = &mut self.row.bytes[self.validity_at];
        *validity = *validity & !self.null | self.present;
        (self.present, self.null) = (0, 0);
    }
}

impl Drop for ValueSetter<'_> {
    fn drop(&mut self) {
        self.put_validity();
    }
}

/// Copies a value. For the common widths, a call to `memcpy` would cost more than the copy.
#[inline]
fn copy_value(to: &mut [u8], from: &[u8]) {
    if let (Ok(to), Ok(from)) = (<&mut [u8; 4]>::try_from(&mut *to), <&[u8; 4]>::try_from(from)) {
        *to = *from;
    } else if let (Ok(to), Ok(from)) = (<&mut [u8; 8]>::try_from(&mut *to), <&[u8; 8]>::try_from(from)) {
        *to = *from;
    } else {
        to.copy_from_slice(from);
    }
}
