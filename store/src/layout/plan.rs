//! Plans how a table's columns are packed into column groups.
//!
//! A column group is an array over all rows with a fixed stride, in which the values of one row are adjacent. The cost
//! of reading a row is the number of cache lines touched. Columns therefore share a column group up to
//! [`COLUMN_GROUP_BYTES_MAX`], and those that views read together are [adjacent](super::column_order). A long
//! fixed-size array, which would push its neighbors apart, gets its own column group.
//!
//! ```text
//! column group 0:  0 i64 event time   8 u64 sequence   16 u8 flags   17 validity bits   key   values …
//! others:          values …
//! appended features: their first column group starts with their validity bits
//! ```
//!
//! Validity bits are in the same order as the values, so that a view's bits take as few bytes as possible, here and in
//! responses. All other per-feature data is in schema order, because the logical content of a row must not depend on
//! its layout.
//!
//! A feature with a default has an extra bit after the validity bits, which marks an explicit null. A row with neither
//! bit set reads as the default. A widened feature gets a new location in a new column group. Older rows keep their
//! value at the earlier location, and readers use whichever is present. Schema changes therefore never touch rows.
//! Rewritten values, and rows loaded from a snapshot, use only the newest location.
//!
//! A feature with reduced precision ([`stoa_protocol::storage`]) is stored in its narrow form, and readers widen it.
//!
//! The key is in column group 0, because a read compares it anyway and gets the rest of the cache line for free.
//! Fixed-width keys are stored inline, and others as an arena reference. A tombstone stores the partition time of the
//! delete in place of the first value. [Per-value event times](super::times) get their own column group when the first
//! row needs them. A null is stored as zero bytes, so that reads can copy values without testing them.

use stoa_protocol::aggregate::writable_count;
use stoa_protocol::codec::put_list;
use stoa_protocol::types::{FeatureType, Width};
use stoa_protocol::{FeatureGroup, Storage, Wire};
use xxhash_rust::xxh3::xxh3_128;

use super::full_row::FullRow;
use crate::memory::report::vec_bytes;

/// The default size limit of a shared column group, in bytes per row.
pub(crate) const COLUMN_GROUP_BYTES_MAX: usize = 256;
/// Longer fixed-width values get their own column group.
pub(crate) const SHARED_VALUE_BYTES_MAX: usize = 64;

pub(crate) const EVENT_TIME_AT: usize = 0;
pub(crate) const SEQUENCE_AT: usize = 8;
pub(crate) const FLAGS_AT: usize = 16;
pub(crate) const VALIDITY_AT: usize = 17;
/// The row is a tombstone.
pub(crate) const FLAG_TOMBSTONE: u8 = 1;
/// The row has per-value event times ([`LayoutPlan::times`]).
pub(crate) const FLAG_TIMES: u8 = 2;
const STAMP_BYTES: usize = 8;
const REFERENCE_BYTES: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FeatureLocation {
    pub ty: FeatureType,
    /// The reduced-precision encoding, if the stored bytes are not a plain value of the type.
    pub storage: Option<Storage>,
    pub column_group: usize,
    /// The byte offset within the column group.
    pub offset: usize,
    /// The stored size in bytes: that of the value, or of its arena reference.
    pub width: usize,
    pub variable: bool,
    /// For a variable-width feature, the number of its dictionary in the table.
    pub dictionary: usize,
    /// The column group that holds its validity bit.
    pub validity_group: usize,
    /// The offset and mask of that bit.
    pub validity_byte: usize,
    pub validity_mask: u8,
    /// The bit that marks an explicit null, if the feature has a default.
    pub null: Option<BitLocation>,
    /// Whether the feature had narrower types, so that values may be at an earlier location ([`LayoutPlan::earlier`]).
    pub widened: bool,
    /// Whether the feature was dropped. Rows lose its value when they are next written.
    pub dropped: bool,
}

impl FeatureLocation {
    /// Whether the validity bit and the value are all there is: the feature was never widened and has no default.
    #[inline]
    pub fn is_plain(&self) -> bool {
        !self.widened && self.null.is_none()
    }
}

/// What the row digest needs to know about a feature. It is read for each feature of each changed row, so it fits in a
/// quarter of a cache line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DigestStep {
    /// The offset of the value in a row buffer.
    pub at: u32,
    /// The offset of its validity byte in a row buffer.
    pub validity_at: u32,
    pub feature: u16,
    pub validity_mask: u8,
    pub form: ValueForm,
}

/// How a feature is stored in a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueForm {
    /// Four bytes.
    Four,
    /// Eight bytes.
    Eight,
    /// Any other fixed width.
    Fixed,
    /// An arena reference.
    Variable,
    /// A fixed-width feature that was widened or has a default; see [`FeatureLocation::is_plain`].
    Evolved,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BitLocation {
    pub column_group: usize,
    /// The offset within the column group, and the bit's mask.
    pub byte: usize,
    pub mask: u8,
}

/// The earlier types and locations of a widened feature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WideningHistory {
    pub feature: u16,
    /// Its earlier types, the narrowest first.
    pub types: Vec<FeatureType>,
    /// The locations at which rows may still store it.
    pub locations: Vec<FeatureLocation>,
}

/// The location of the key in column group 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct KeyLocation {
    pub offset: usize,
    /// The size of the key, or of its arena reference.
    pub width: usize,
    /// Whether the key itself is stored here, rather than a reference.
    pub inline: bool,
}

/// The memory layout of a table's rows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct LayoutPlan {
    /// The bytes per row of each column group, a multiple of 8.
    pub strides: Vec<usize>,
    /// The offset of each column group in a row buffer, which holds a whole row.
    pub starts: Vec<usize>,
    pub key: KeyLocation,
    /// The offset of a tombstone's delete time in column group 0.
    pub stamp_at: usize,
    pub features: Vec<FeatureLocation>,
    /// One per feature.
    pub digest_steps: Vec<DigestStep>,
    /// The fast path for rows without nulls, if the features allow it.
    pub full: Option<FullRow>,
    /// The variable-width features, followed by the per-value event times if the table has them.
    pub variable: Vec<FeatureLocation>,
    /// The location of the [per-value event times](super::times), once a row needs them. They are stored like a
    /// variable-width feature that readers cannot request.
    pub times: Option<FeatureLocation>,
    /// The number of dictionaries: one per entry of `variable`.
    pub dictionaries: usize,
    /// The history of each widened feature, sorted by feature.
    pub earlier: Vec<WideningHistory>,
    /// The defaults as reads return them, sorted by feature.
    pub defaults: Vec<(u16, Vec<u8>)>,
    pub dropped: Vec<u16>,
    /// The number of features that clients can write. The features after them are aggregates and their state.
    pub writable: usize,
    column_group_bytes_max: usize,
    /// A hash of the layout. Plans with equal fingerprints can share a compiled projection.
    pub fingerprint: u128,
}

impl LayoutPlan {
    /// Plans a new table. `order` must list every feature.
    pub fn new(group: &FeatureGroup, column_group_bytes_max: usize, order: &[usize]) -> Self {
        assert_eq!(order.len(), group.features.len(), "the order is of all features");
        let widths: Option<Vec<usize>> = group.entity.keys.iter().map(|column| column.ty.canonical_width()).collect();
        let key = KeyLocation {
            offset: VALIDITY_AT + validity_bytes(group, order, 0),
            width: widths.as_ref().map_or(REFERENCE_BYTES, |widths| widths.iter().sum()),
            inline: widths.is_some(),
        };
        let stamp_at = key.offset + key.width;
        let mut plan = Self { strides: vec![stamp_at], key, stamp_at, column_group_bytes_max, ..Self::default() };
        plan.pack(group, order, 0, VALIDITY_AT);
        plan.strides[0] = plan.strides[0].max(stamp_at + STAMP_BYTES).next_multiple_of(8);
        plan.finish(group);
        plan
    }

    /// Returns the plan after a schema change. Existing column groups are unchanged. Appended and widened features go
    /// into new ones, in schema order.
    pub fn extended(&self, group: &FeatureGroup) -> Self {
        let mut plan = self.clone();
        let is_new = |at: &usize| self.features.get(*at).is_none_or(|loc| loc.ty != group.features[*at].ty);
        let new: Vec<usize> = (0..group.features.len()).filter(is_new).collect();
        if !new.is_empty() {
            plan.strides.push(validity_bytes(group, &new, self.features.len()));
            plan.pack(group, &new, plan.strides.len() - 1, 0);
        }
        plan.finish(group);
        plan
    }

    /// Returns the plan with a separate column group for per-value event times, which tables with only complete writes
    /// never need. Its validity bit is one of the row's flags.
    pub fn with_times(&self, group: &FeatureGroup) -> Self {
        assert!(self.times.is_none(), "there is one place for times");
        let mut plan = self.clone();
        plan.times = Some(FeatureLocation {
            ty: FeatureType::Binary,
            storage: None,
            column_group: plan.strides.len(),
            offset: 0,
            width: REFERENCE_BYTES,
            variable: true,
            dictionary: plan.dictionaries,
            validity_group: 0,
            validity_byte: FLAGS_AT,
            validity_mask: FLAG_TIMES,
            null: None,
            widened: false,
            dropped: false,
        });
        plan.dictionaries += 1;
        plan.strides.push(REFERENCE_BYTES);
        plan.finish(group);
        plan
    }

    /// The location of the aggregate state, in a feature group with aggregates.
    pub fn state(&self) -> &FeatureLocation {
        self.features.last().expect("a group has features")
    }

    /// The size of a row across all column groups.
    pub fn row_bytes(&self) -> usize {
        self.strides.iter().sum()
    }

    pub fn bytes(&self) -> usize {
        let earlier = |history: &WideningHistory| vec_bytes(&history.types) + vec_bytes(&history.locations);
        vec_bytes(&self.strides)
            + vec_bytes(&self.starts)
            + vec_bytes(&self.features)
            + vec_bytes(&self.digest_steps)
            + self.full.as_ref().map_or(0, FullRow::bytes)
            + vec_bytes(&self.variable)
            + vec_bytes(&self.earlier)
            + self.earlier.iter().map(earlier).sum::<usize>()
            + vec_bytes(&self.defaults)
            + self.defaults.iter().map(|(_, bytes)| bytes.capacity()).sum::<usize>()
            + vec_bytes(&self.dropped)
    }

    /// The history of a feature, if it was widened.
    pub fn earlier(&self, feature: usize) -> Option<&WideningHistory> {
        let at = self.earlier.binary_search_by_key(&feature, |earlier| usize::from(earlier.feature)).ok()?;
        Some(&self.earlier[at])
    }

    pub fn default_value(&self, feature: usize) -> Option<&[u8]> {
        let at = self.defaults.binary_search_by_key(&feature, |(at, _)| usize::from(*at)).ok()?;
        Some(&self.defaults[at].1)
    }

    /// Assigns locations to the features in `new`, in that order, starting in column group `open`, with validity bits
    /// from `validity_at`. A feature that already has a location keeps it as an earlier one. The others must be exactly
    /// the features appended to the schema.
    fn pack(&mut self, group: &FeatureGroup, new: &[usize], mut open: usize, validity_at: usize) {
        let (validity_group, mut null_bit) = (open, new.len());
        let mut appended: Vec<(usize, FeatureLocation)> = Vec::new();
        let bit = |bit: usize| BitLocation {
            column_group: validity_group,
            byte: validity_at + bit / 8,
            mask: 1 << (bit % 8),
        };
        for (number, &at) in new.iter().enumerate() {
            let feature = &group.features[at];
            let (width, variable) = match feature.stored_width() {
                Width::Fixed(width) => (width, false),
                Width::Variable => (REFERENCE_BYTES, true),
            };
            let alone = width > SHARED_VALUE_BYTES_MAX;
            if alone {
                self.strides.push(0);
            } else if self.strides[open] + width > self.column_group_bytes_max {
                self.strides.push(0);
                open = self.strides.len() - 1;
            }
            let column_group = if alone { self.strides.len() - 1 } else { open };
            let validity = bit(number);
            let mut loc = FeatureLocation {
                ty: feature.ty,
                storage: feature.storage,
                column_group,
                offset: self.strides[column_group],
                width,
                variable,
                dictionary: 0,
                validity_group,
                validity_byte: validity.byte,
                validity_mask: validity.mask,
                null: None,
                widened: false,
                dropped: false,
            };
            self.strides[column_group] += width;
            match self.features.get_mut(at) {
                Some(existing) => {
                    loc.null = existing.null;
                    let before = std::mem::replace(existing, loc);
                    match self.earlier.binary_search_by_key(&at, |earlier| usize::from(earlier.feature)) {
                        Ok(found) => self.earlier[found].locations.push(before),
                        Err(free) => {
                            let earlier =
                                WideningHistory { feature: at as u16, types: Vec::new(), locations: vec![before] };
                            self.earlier.insert(free, earlier);
                        }
                    }
                }
                None => {
                    if feature.default.is_some() {
                        loc.null = Some(bit(null_bit));
                        null_bit += 1;
                    }
                    appended.push((at, loc));
                }
            }
        }
        appended.sort_unstable_by_key(|(at, _)| *at);
        for (at, mut loc) in appended {
            assert_eq!(at, self.features.len(), "locations are in schema order for any column order");
            if loc.variable {
                loc.dictionary = self.dictionaries;
                self.dictionaries += 1;
            }
            self.features.push(loc);
        }
        self.strides.iter_mut().for_each(|stride| *stride = stride.next_multiple_of(8));
    }

    /// Computes the derived fields from the locations and the definition.
    fn finish(&mut self, group: &FeatureGroup) {
        let mut end = 0;
        let mut start = |stride: &usize| {
            end += stride;
            end - stride
        };
        self.starts = self.strides.iter().map(&mut start).collect();
        let mut earlier = std::mem::take(&mut self.earlier).into_iter().peekable();
        (self.defaults, self.dropped) = (Vec::new(), Vec::new());
        for (at, (feature, loc)) in (0..).zip(group.features.iter().zip(&mut self.features)) {
            (loc.dropped, loc.widened) = (feature.dropped, !feature.earlier.is_empty());
            self.dropped.extend(feature.dropped.then_some(at));
            self.defaults.extend(feature.default_as_read().map(|bytes| (at, bytes)));
            if loc.widened {
                let history = earlier.next_if(|history| history.feature == at);
                let locations = history.map_or_else(Vec::new, |history| history.locations);
                let types = feature.earlier.iter().map(|earlier| earlier.ty).collect();
                self.earlier.push(WideningHistory { feature: at, types, locations });
            }
        }
        self.variable = self.features.iter().filter(|loc| loc.variable).chain(&self.times).copied().collect();
        self.digest_steps = (0..).zip(&self.features).map(|(feature, loc)| self.digest_step(feature, loc)).collect();
        self.full = FullRow::of(self);
        self.writable = writable_count(&group.features);
        self.fingerprint = self.hash();
    }

    fn digest_step(&self, feature: u16, loc: &FeatureLocation) -> DigestStep {
        DigestStep {
            at: (self.starts[loc.column_group] + loc.offset) as u32,
            validity_at: (self.starts[loc.validity_group] + loc.validity_byte) as u32,
            feature,
            validity_mask: loc.validity_mask,
            form: match loc.width {
                _ if loc.variable => ValueForm::Variable,
                _ if !loc.is_plain() => ValueForm::Evolved,
                4 => ValueForm::Four,
                8 => ValueForm::Eight,
                _ => ValueForm::Fixed,
            },
        }
    }

    fn hash(&self) -> u128 {
        let mut bytes = Vec::new();
        let mut put = |number: usize| (number as u64).put(&mut bytes);
        put(self.writable);
        self.strides.iter().for_each(|stride| put(*stride));
        [self.key.offset, self.key.width, usize::from(self.key.inline), self.stamp_at].into_iter().for_each(&mut put);
        for loc in self.features.iter().chain(self.earlier.iter().flat_map(|earlier| &earlier.locations)) {
            [loc.column_group, loc.offset, loc.width, loc.validity_group, loc.validity_byte]
                .into_iter()
                .for_each(&mut put);
            put(usize::from(loc.validity_mask) << 1 | usize::from(loc.variable));
            let null = loc.null.map_or([usize::MAX; 3], |null| [null.column_group, null.byte, usize::from(null.mask)]);
            null.into_iter().for_each(&mut put);
        }
        self.earlier.iter().for_each(|earlier| put(usize::from(earlier.feature) << 16 | earlier.locations.len()));
        self.features.iter().for_each(|loc| loc.ty.put(&mut bytes));
        self.features.iter().for_each(|loc| loc.storage.put(&mut bytes));
        self.times.map(|loc| loc.column_group as u64).put(&mut bytes);
        self.earlier.iter().flat_map(|earlier| &earlier.locations).for_each(|loc| loc.ty.put(&mut bytes));
        put_list(&self.defaults, &mut bytes);
        xxh3_128(&bytes)
    }
}

/// The bytes needed for the validity bits of `features` and for their new explicit-null bits. Only features from number
/// `first_new` on that have a default need a new one.
fn validity_bytes(group: &FeatureGroup, features: &[usize], first_new: usize) -> usize {
    let nulls = features.iter().filter(|at| **at >= first_new && group.features[**at].default.is_some()).count();
    (features.len() + nulls).div_ceil(8)
}

/// The plan of a feature group that no view reads.
#[cfg(test)]
pub(crate) fn in_schema_order(group: &FeatureGroup, column_group_bytes_max: usize) -> LayoutPlan {
    let order: Vec<usize> = (0..group.features.len()).collect();
    LayoutPlan::new(group, column_group_bytes_max, &order)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use stoa_protocol::catalog::EarlierType;
    use stoa_protocol::{Feature, KeyType};

    use super::*;

    fn group(types: &[FeatureType], keys: &[KeyType]) -> FeatureGroup {
        let names: Vec<String> = (0..types.len().max(keys.len())).map(|at| format!("f{at}")).collect();
        let keys: Vec<_> = keys.iter().enumerate().map(|(at, ty)| (names[at].as_str(), *ty)).collect();
        let features: Vec<_> = types.iter().enumerate().map(|(at, ty)| (names[at].as_str(), *ty)).collect();
        FeatureGroup::simple(1, "g", &keys, &features)
    }

    fn check(plan: &LayoutPlan, features: usize) {
        assert_eq!(plan.features.len(), features);
        let mut taken = vec![0u8; plan.row_bytes()];
        let mut take = |column_group: usize, from: usize, bytes: usize| {
            assert!(from + bytes <= plan.strides[column_group]);
            taken[plan.starts[column_group]..][from..from + bytes].iter_mut().for_each(|b| *b += 1);
        };
        take(0, 0, VALIDITY_AT);
        take(0, plan.key.offset, plan.key.width);
        plan.features.iter().for_each(|f| take(f.column_group, f.offset, f.width));
        let locations = || plan.features.iter().chain(plan.earlier.iter().flat_map(|earlier| &earlier.locations));
        plan.earlier
            .iter()
            .flat_map(|earlier| &earlier.locations)
            .for_each(|f| take(f.column_group, f.offset, f.width));
        let mut bits: Vec<_> = locations().map(|f| (f.validity_group, f.validity_byte, f.validity_mask)).collect();
        let (valid, nulls) = (bits.len(), plan.features.iter().filter_map(|f| f.null));
        bits.extend(nulls.map(|null| (null.column_group, null.byte, null.mask)));
        bits.sort_unstable();
        let wanted = valid + plan.features.iter().filter(|f| f.null.is_some()).count();
        let mut bytes: Vec<_> = bits.iter().map(|b| (b.0, b.1)).collect();
        bytes.dedup();
        bytes.iter().for_each(|&(column_group, byte)| take(column_group, byte, 1));
        bits.dedup();
        assert_eq!(bits.len(), wanted, "every place has a validity bit of its own, and every default a bit for nulls");
        assert!(taken.iter().all(|&count| count <= 1), "nothing overlaps");
        assert!(plan.stamp_at + STAMP_BYTES <= plan.strides[0]);
        assert!(plan.strides.iter().all(|stride| stride.is_multiple_of(8) && *stride > 0));
    }

    #[test]
    fn forty_eight_floats_and_an_integer_key_take_one_column_group_of_224_bytes() {
        let all = group(&[FeatureType::Float32; 48], &[KeyType::Int64]);
        let plan = in_schema_order(&all, COLUMN_GROUP_BYTES_MAX);
        check(&plan, 48);
        assert_eq!(plan.strides, [224]);
        for (bytes_max, column_groups) in [(8, 25), (64, 4), (512, 1)] {
            let plan = in_schema_order(&all, bytes_max);
            check(&plan, 48);
            assert_eq!(plan.strides.len(), column_groups, "column groups of {bytes_max} bytes: {:?}", plan.strides);
        }
    }

    #[test]
    fn wide_tables_take_several_column_groups_and_embeddings_their_own() {
        use FeatureType::*;
        let types = [Bool, FixedArray { items: 128 }, String, Int64, FixedArray { items: 16 }, Decimal128 { scale: 2 }];
        let types: Vec<_> = types.iter().copied().cycle().take(30).collect();
        let all = group(&types, &[KeyType::Int64, KeyType::String]);
        let plan = in_schema_order(&all, COLUMN_GROUP_BYTES_MAX);
        check(&plan, 30);
        assert_eq!(plan.strides.iter().filter(|stride| **stride == 512).count(), 5);
        assert!(plan.strides.iter().all(|stride| *stride <= COLUMN_GROUP_BYTES_MAX || *stride == 512));
        let mut first = all.clone();
        first.features.truncate(7);
        let extended = in_schema_order(&first, COLUMN_GROUP_BYTES_MAX).extended(&all);
        check(&extended, 30);
        assert_eq!(extended.features[..7], in_schema_order(&first, COLUMN_GROUP_BYTES_MAX).features);
    }

    #[test]
    fn reduced_precision_shrinks_rows_by_the_expected_size() {
        use FeatureType::*;
        let mut all = group(&[FixedArray { items: 128 }; 2], &[KeyType::Int64]);
        all.features.extend((2..26).map(|at| Feature::new(&format!("f{at}"), Float32)));
        let wide = in_schema_order(&all, COLUMN_GROUP_BYTES_MAX);
        check(&wide, 26);
        assert_eq!(wide.strides, [128, 512, 512]);
        all.features[0].storage = Some(Storage::Int8Scaled);
        all.features[1..].iter_mut().for_each(|feature| feature.storage = Some(Storage::Float16));
        let narrow = in_schema_order(&all, COLUMN_GROUP_BYTES_MAX);
        check(&narrow, 26);
        assert_eq!(
            narrow.strides,
            [80, 136, 256],
            "132 bytes of the first vector, 256 of the second, 48 of 24 numbers"
        );
        // Both encodings take eight bytes for this type, and readers must not confuse them.
        let mut alike = group(&[FixedArray { items: 4 }], &[KeyType::Int64]);
        let fingerprints = [Storage::Float16, Storage::Int8Scaled].map(|storage| {
            alike.features[0].storage = Some(storage);
            in_schema_order(&alike, COLUMN_GROUP_BYTES_MAX).fingerprint
        });
        assert_ne!(fingerprints[0], fingerprints[1], "readers share what has one fingerprint");
    }

    #[test]
    fn widened_features_get_new_locations_and_keep_the_old_ones() {
        use FeatureType::*;
        let mut all = group(&[Int8, Float32, Int16, String], &[KeyType::Int64]);
        all.features[0].default = Some(vec![1]);
        let first = in_schema_order(&all, 16);
        check(&first, 4);
        let plain = in_schema_order(&group(&[Int8, Float32, Int16, String], &[KeyType::Int64]), 16);
        assert!(plain.features.iter().all(FeatureLocation::is_plain) && first.fingerprint != plain.fingerprint);
        let mut widen = |at: usize, ty| {
            all.schema_version += 1;
            let feature = &mut all.features[at];
            feature.earlier.push(EarlierType { until: all.schema_version, ty: std::mem::replace(&mut feature.ty, ty) });
            feature.default = feature.default.as_ref().map(|_| vec![0; 8]);
            all.clone()
        };
        let (second, third) = (widen(0, Int32), widen(0, Int64));
        let mut last = widen(1, Float64);
        last.features.push(Feature { default: Some(vec![2]), ..Feature::new("more", Int8) });
        last.features[3].dropped = true;
        let mut plan = first.clone();
        for group in [&second, &third, &last] {
            plan = plan.extended(group);
            check(&plan, group.features.len());
        }
        let before: Vec<_> = plan.earlier(0).unwrap().locations.iter().map(|loc| loc.ty).collect();
        assert_eq!((before, plan.earlier(0).unwrap().types.len()), (vec![Int8, Int32], 2));
        assert_eq!((plan.features[0].null, plan.dropped.as_slice()), (first.features[0].null, &[3][..]));
        assert_eq!((plan.default_value(4), plan.default_value(1)), (Some(&[2][..]), None));
        let at_once = in_schema_order(&last, 16);
        check(&at_once, 5);
        assert!(at_once.earlier(0).unwrap().locations.is_empty() && at_once.fingerprint != plan.fingerprint);
        let mut other = last.clone();
        other.features[4].default = Some(vec![3]);
        assert_ne!(
            in_schema_order(&other, 16).fingerprint,
            at_once.fingerprint,
            "readers share what has one fingerprint"
        );
    }

    #[test]
    fn the_first_features_in_the_order_follow_the_header_and_share_validity_bytes() {
        let all = group(&[FeatureType::Float32; 500], &[KeyType::Int64]);
        let plain = in_schema_order(&all, COLUMN_GROUP_BYTES_MAX);
        let wanted: Vec<usize> = (0..500).step_by(25).collect();
        let others = (0..500).filter(|feature| feature % 25 != 0);
        let order: Vec<usize> = wanted.iter().copied().chain(others).collect();
        let plan = LayoutPlan::new(&all, COLUMN_GROUP_BYTES_MAX, &order);
        check(&plan, 500);
        assert_eq!((plan.key, plan.row_bytes()), (plain.key, plain.row_bytes()));
        for (at, feature) in wanted.iter().enumerate() {
            let loc = &plan.features[*feature];
            assert_eq!((loc.column_group, loc.offset), (0, plan.stamp_at + at * 4));
            let bit = (VALIDITY_AT + at / 8, 1 << (at % 8));
            assert_eq!((loc.validity_group, (loc.validity_byte, loc.validity_mask)), (0, bit));
        }
        assert!(plan.digest_steps.iter().map(|step| usize::from(step.feature)).eq(0..500), "digests use schema order");
    }

    #[test]
    fn per_feature_data_is_in_schema_order_for_any_column_order() {
        use FeatureType::*;
        let mut all = group(&[String, Int8, Binary, Float32, Json, Int64], &[KeyType::String]);
        all.features[4].default = Some(b"{}".to_vec());
        all.features[1].default = Some(vec![7]);
        all.features[3].dropped = true;
        let plan = LayoutPlan::new(&all, COLUMN_GROUP_BYTES_MAX, &[5, 4, 3, 2, 1, 0]);
        check(&plan, 6);
        assert!(plan.features.iter().zip(&all.features).all(|(loc, feature)| loc.ty == feature.ty));
        let numbers: Vec<_> = plan.variable.iter().map(|loc| (loc.ty, loc.dictionary)).collect();
        assert_eq!(numbers, [(String, 0), (Binary, 1), (Json, 2)]);
        let defaults: Vec<u16> = plan.defaults.iter().map(|(feature, _)| *feature).collect();
        assert_eq!((defaults, plan.dropped.as_slice()), (vec![1, 4], &[3][..]));
        let column_groups: Vec<usize> = plan.features.iter().map(|loc| loc.offset).collect();
        assert!(column_groups.is_sorted_by(|one, next| one > next), "the last feature lies first: {column_groups:?}");
    }

    fn any_feature() -> impl Strategy<Value = (FeatureType, usize)> {
        use FeatureType::*;
        let types = [
            Bool,
            Int8,
            Int16,
            Int32,
            Int64,
            Float32,
            Float64,
            Decimal128 { scale: 2 },
            Date,
            Timestamp,
            String,
            Binary,
            Json,
            FixedArray { items: 3 },
            FixedArray { items: 16 },
            FixedArray { items: 17 },
        ];
        (prop::sample::select(types.to_vec()), 0..4_usize)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]
        #[test]
        fn a_plan_in_any_order_is_valid_and_has_its_own_fingerprint(
            features in prop::collection::vec(any_feature(), 2..60),
            seeds in prop::collection::vec(any::<u64>(), 60),
            column_group_bytes_max in prop::sample::select(vec![8, 64, 256, 512]),
            appended in 0..8_usize,
        ) {
            let types: Vec<FeatureType> = features.iter().map(|(ty, _)| *ty).collect();
            let mut all = group(&types, &[KeyType::Int64]);
            for (feature, (ty, kind)) in all.features.iter_mut().zip(&features) {
                let storage = [None, None, Some(Storage::Float16), Some(Storage::Int8Scaled)][*kind];
                feature.storage = storage.filter(|storage| storage.check_type(*ty).is_ok());
                if let (1, Width::Fixed(width)) = (*kind, ty.width()) {
                    feature.default = Some(vec![0; width]);
                }
            }
            let mut first = all.clone();
            first.features.truncate((features.len() - appended.min(features.len() - 2)).max(2));
            let count = first.features.len();
            let mut order: Vec<usize> = (0..count).collect();
            order.sort_by_key(|feature| seeds[*feature]);
            let plan = LayoutPlan::new(&first, column_group_bytes_max, &order);
            check(&plan, count);
            let shared: Vec<_> = order.iter().map(|feature| &plan.features[*feature]).collect();
            let values: Vec<_> = shared
                .iter()
                .filter(|loc| loc.width <= SHARED_VALUE_BYTES_MAX)
                .map(|loc| (loc.column_group, loc.offset))
                .collect();
            prop_assert!(values.is_sorted(), "values lie in the order");
            let bits: Vec<_> = shared.iter().map(|loc| (loc.validity_byte, loc.validity_mask)).collect();
            prop_assert!(bits.is_sorted(), "and so do their validity bits");
            let mut other = order.clone();
            other.swap(0, count - 1);
            let turned = LayoutPlan::new(&first, column_group_bytes_max, &other);
            prop_assert_ne!(turned.fingerprint, plan.fingerprint, "readers share what has one fingerprint");
            let extended = plan.extended(&all);
            check(&extended, all.features.len());
            prop_assert_eq!(&extended.features[..count], &plan.features[..], "what stands stays where it is");
        }
    }

    #[test]
    fn the_narrowest_and_the_widest_group_have_a_plan() {
        check(&in_schema_order(&group(&[FeatureType::Bool], &[KeyType::Bool]), COLUMN_GROUP_BYTES_MAX), 1);
        check(
            &in_schema_order(&group(&[FeatureType::Bool; 4_096], &[KeyType::Int64; 8]), COLUMN_GROUP_BYTES_MAX),
            4_096,
        );
        check(
            &in_schema_order(&group(&[FeatureType::String; 4_096], &[KeyType::Binary]), COLUMN_GROUP_BYTES_MAX),
            4_096,
        );
    }
}
