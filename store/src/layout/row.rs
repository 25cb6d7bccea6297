//! A copy of one row version, with its column groups concatenated as the plan lays them out. The writer builds new
//! versions in it, and digests and snapshots read rows through it.

use std::ops::Deref;

use stoa_protocol::Storage;
use stoa_protocol::widen::{Scalar, narrowest, widen};

use super::plan::{EVENT_TIME_AT, FLAG_TOMBSTONE, FLAGS_AT, FeaturePlace, LanePlan, SEQUENCE_AT};
use crate::memory::arena::{Arena, ArenaRef};

#[derive(Debug, Clone, Default)]
pub(crate) struct RowBuffer {
    pub bytes: Vec<u8>,
}

impl RowBuffer {
    /// Resets the buffer to a row of nulls.
    pub fn clear(&mut self, plan: &LanePlan) {
        self.bytes.clear();
        self.bytes.resize(plan.row_bytes(), 0);
    }

    pub fn copy_from(&mut self, other: &Self) {
        self.bytes.clone_from(&other.bytes);
    }

    pub fn event_time(&self) -> i64 {
        self.eight(EVENT_TIME_AT) as i64
    }
    pub fn sequence(&self) -> u64 {
        self.eight(SEQUENCE_AT)
    }
    pub fn set_event(&mut self, event_time: i64, sequence: u64) {
        self.set_eight(EVENT_TIME_AT, event_time as u64);
        self.set_eight(SEQUENCE_AT, sequence);
    }

    /// For a tombstone, the partition time of the delete.
    pub fn tombstone(&self, plan: &LanePlan) -> Option<i64> {
        (self.bytes[FLAGS_AT] & FLAG_TOMBSTONE != 0).then(|| self.eight(plan.stamp_at) as i64)
    }
    pub fn set_tombstone(&mut self, plan: &LanePlan, stamp_us: i64) {
        self.bytes[FLAGS_AT] |= FLAG_TOMBSTONE;
        self.set_eight(plan.stamp_at, stamp_us as u64);
    }

    /// The reference to the row's per-value event times, if it has any.
    pub fn times(&self, plan: &LanePlan) -> Option<ArenaRef> {
        self.reference(plan, plan.times.as_ref()?)
    }

    /// The key if it is inline, and otherwise its arena reference.
    pub fn key_bytes(&self, plan: &LanePlan) -> &[u8] {
        &self.bytes[plan.key.offset..plan.key.offset + plan.key.width]
    }
    pub fn set_key_bytes(&mut self, plan: &LanePlan, bytes: &[u8]) {
        self.bytes[plan.key.offset..plan.key.offset + plan.key.width].copy_from_slice(bytes);
    }
    /// The key's reference, if the key is in the arena.
    pub fn key_reference(&self, plan: &LanePlan) -> Option<ArenaRef> {
        (!plan.key.inline).then(|| ArenaRef(self.eight(plan.key.offset)))
    }

    /// Appends the key.
    pub fn key(&self, plan: &LanePlan, arena: &Arena, out: &mut Vec<u8>) {
        match self.key_reference(plan) {
            Some(reference) => arena.read(reference, out),
            None => out.extend_from_slice(self.key_bytes(plan)),
        }
    }

    #[inline]
    pub fn is_present(&self, plan: &LanePlan, place: &FeaturePlace) -> bool {
        self.bytes[plan.starts[place.validity_lane] + place.validity_byte] & place.validity_mask != 0
    }

    /// The stored bytes at a location.
    #[inline]
    pub fn value(&self, plan: &LanePlan, place: &FeaturePlace) -> &[u8] {
        let at = plan.starts[place.lane] + place.offset;
        &self.bytes[at..at + place.width]
    }

    /// The arena reference at a location, if the value is present and has a variable width.
    #[inline]
    pub fn reference(&self, plan: &LanePlan, place: &FeaturePlace) -> Option<ArenaRef> {
        let here = place.variable && self.is_present(plan, place);
        here.then(|| ArenaRef(self.eight(plan.starts[place.lane] + place.offset)))
    }

    /// The references of all values in the arena.
    pub fn references<'a>(&'a self, plan: &'a LanePlan) -> impl Iterator<Item = ArenaRef> + 'a {
        self.values_apart(plan).map(|(_, reference)| reference)
    }

    /// Like [`Self::references`], with the number of each value's dictionary.
    pub fn values_apart<'a>(&'a self, plan: &'a LanePlan) -> impl Iterator<Item = (usize, ArenaRef)> + 'a {
        plan.variable.iter().filter_map(|place| Some((place.dictionary, self.reference(plan, place)?)))
    }

    /// The value of a fixed-width feature, widened to its current type. A reduced-precision value stays in its stored
    /// form.
    pub fn fixed<'a>(&'a self, plan: &LanePlan, feature: usize) -> Option<Fixed<'a>> {
        let place = &plan.features[feature];
        if self.is_present(plan, place) {
            return Some(Fixed::Here(self.value(plan, place)));
        }
        let before = self.earlier_place(plan, feature)?;
        Some(Fixed::Converted(widen(before.ty, place.ty, self.value(plan, before))))
    }

    /// The value of a fixed-width feature in the narrowest of its past types that can hold it. The result is the same
    /// on all replicas, however each stores the value.
    pub fn narrowest<'a>(&'a self, plan: &LanePlan, feature: usize) -> Option<Fixed<'a>> {
        let place = &plan.features[feature];
        let place = match self.is_present(plan, place) {
            true => place,
            false => self.earlier_place(plan, feature)?,
        };
        let value = self.value(plan, place);
        let types = plan.earlier(feature).into_iter().flat_map(|earlier| earlier.types.iter().copied());
        Some(narrowest(place.ty, types, value).map_or(Fixed::Here(value), Fixed::Converted))
    }

    /// Whether the feature has a value, at its current or an earlier location.
    pub fn holds(&self, plan: &LanePlan, feature: usize) -> bool {
        self.is_present(plan, &plan.features[feature]) || self.earlier_place(plan, feature).is_some()
    }

    /// Whether the feature has an explicit null, which overrides its default.
    pub fn is_null(&self, plan: &LanePlan, place: &FeaturePlace) -> bool {
        place.null.is_some_and(|null| self.bytes[plan.starts[null.lane] + null.byte] & null.mask != 0)
    }

    /// The earlier location that holds a widened feature's value, if any.
    fn earlier_place<'a>(&self, plan: &'a LanePlan, feature: usize) -> Option<&'a FeaturePlace> {
        if !plan.features[feature].widened {
            return None;
        }
        plan.earlier(feature)?.places.iter().find(|place| self.is_present(plan, place))
    }

    /// Sets a feature to these stored bytes, or to null.
    pub fn set_value(&mut self, plan: &LanePlan, feature: usize, bytes: Option<&[u8]>) {
        self.set_values(plan).set(feature, &plan.features[feature], bytes);
    }

    /// Clears a feature, as if it had never been written.
    pub fn forget(&mut self, plan: &LanePlan, feature: usize) {
        let place = &plan.features[feature];
        self.put(plan, place, None);
        self.forget_earlier(plan, feature);
        self.set_null(plan, place, false);
    }

    fn forget_earlier(&mut self, plan: &LanePlan, feature: usize) {
        let places = plan.earlier(feature).map_or(&[][..], |earlier| &earlier.places);
        places.iter().for_each(|place| self.put(plan, place, None));
    }

    fn set_null(&mut self, plan: &LanePlan, place: &FeaturePlace, written: bool) {
        if let Some(null) = place.null {
            let byte = &mut self.bytes[plan.starts[null.lane] + null.byte];
            *byte = if written { *byte | null.mask } else { *byte & !null.mask };
        }
    }

    /// Sets or clears one location, without touching the feature's other locations or its explicit-null bit.
    pub fn put(&mut self, plan: &LanePlan, place: &FeaturePlace, bytes: Option<&[u8]>) {
        self.set_values(plan).put(place, bytes);
    }

    /// Returns a setter for several values. It is fastest if they are set in storage order.
    pub fn set_values<'a>(&'a mut self, plan: &'a LanePlan) -> SetValues<'a> {
        SetValues { row: self, plan, validity_at: 0, present: 0, null: 0 }
    }

    #[inline]
    fn eight(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.bytes[at..at + 8].try_into().expect("eight bytes"))
    }
    fn set_eight(&mut self, at: usize, value: u64) {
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
pub(crate) struct SetValues<'a> {
    row: &'a mut RowBuffer,
    plan: &'a LanePlan,
    /// The offset of the buffered validity byte, and the bits to set and clear in it.
    validity_at: usize,
    present: u8,
    null: u8,
}

impl SetValues<'_> {
    /// Sets the feature at `location` to these stored bytes, or to null.
    #[inline]
    pub fn set(&mut self, feature: usize, place: &FeaturePlace, bytes: Option<&[u8]>) {
        self.put(place, bytes);
        if !place.is_plain() {
            self.set_rest(feature, place, bytes.is_none());
        }
    }

    /// For a feature that was widened or has a default, clears the earlier locations and updates the explicit-null bit.
    #[cold]
    fn set_rest(&mut self, feature: usize, place: &FeaturePlace, is_null: bool) {
        // Those bits may be in the buffered byte, so flush it first.
        self.put_validity();
        self.row.forget_earlier(self.plan, feature);
        self.row.set_null(self.plan, place, is_null);
    }

    /// Like [`Self::set`], but reduces the value to the feature's storage precision.
    pub fn set_narrowed(&mut self, feature: usize, place: &FeaturePlace, storage: Storage, value: &[u8]) {
        self.put_validity_of(place, true);
        storage.narrow(value, self.room_of(place));
        if !place.is_plain() {
            self.set_rest(feature, place, false);
        }
    }

    #[inline]
    fn put(&mut self, place: &FeaturePlace, bytes: Option<&[u8]>) {
        self.put_validity_of(place, bytes.is_some());
        let to = self.room_of(place);
        match bytes {
            Some(bytes) => copy_value(to, bytes),
            None => to.fill(0),
        }
    }

    #[inline]
    fn room_of(&mut self, place: &FeaturePlace) -> &mut [u8] {
        let at = self.plan.starts[place.lane] + place.offset;
        &mut self.row.bytes[at..at + place.width]
    }

    #[inline]
    fn put_validity_of(&mut self, place: &FeaturePlace, is_present: bool) {
        let validity_at = self.plan.starts[place.validity_lane] + place.validity_byte;
        if validity_at != self.validity_at {
            self.put_validity();
            self.validity_at = validity_at;
        }
        match is_present {
            true => self.present |= place.validity_mask,
            false => self.null |= place.validity_mask,
        }
    }

    /// The arena reference of a feature that this setter has not set yet.
    #[inline]
    pub fn reference(&self, place: &FeaturePlace) -> Option<ArenaRef> {
        self.row.reference(self.plan, place)
    }

    fn put_validity(&mut self) {
        let validity = &mut self.row.bytes[self.validity_at];
        *validity = *validity & !self.null | self.present;
        (self.present, self.null) = (0, 0);
    }
}

impl Drop for SetValues<'_> {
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
