//! Compiles a projection for one layout plan: the layout of a response row, and the byte ranges to copy into it.

use std::cell::RefCell;
use std::rc::Rc;

use stoa_protocol::read::RowStatus;
use stoa_protocol::row_block::{BlockColumn, BlockLayout, STATUS_AT, VALIDITY_AT, bytes_in_row};
use stoa_protocol::types::Width;
use stoa_protocol::{FeatureType, Storage};

use super::expiry::ExpiringValue;
use crate::layout::plan::{
    BitLocation, FLAGS_AT as HEAD_AT, FeatureLocation, LayoutPlan, VALIDITY_AT as STORED_VALIDITY_AT,
};
use crate::memory::arena::ArenaRef;
use crate::memory::copy::{CopyList, CopyRange, SingleCopy};

/// A byte range to copy from a column group into a response row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Piece {
    pub column_group: usize,
    /// The offset in the column group.
    pub from: usize,
    pub bytes: usize,
    /// The offset in the response row.
    pub to: usize,
}

/// A value that is stored with reduced precision and is widened into the response row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NarrowValue {
    pub storage: Storage,
    pub column_group: usize,
    /// The offset in the column group.
    pub from: usize,
    /// The stored size.
    pub bytes: usize,
    /// The offset in the response row.
    pub to: usize,
    /// The size in the response row.
    pub wide_bytes: usize,
}

/// The fallbacks for a value that is absent from its current location: earlier locations, then the default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Patch {
    /// The type in the response.
    pub ty: FeatureType,
    /// The offset in the response row.
    pub to: usize,
    /// The offset and mask of the validity bit in the response row.
    pub validity: (usize, u8),
    /// The locations at which older rows may store the value, in narrower types.
    pub earlier: Vec<FeatureLocation>,
    /// The explicit-null bit, and the default for a value that was never written.
    pub default: Option<(BitLocation, Vec<u8>)>,
}

/// Writes a feature's default at the start of `to`. For a variable-width type, it writes a placeholder.
pub(crate) fn put_default(ty: FeatureType, value: &[u8], to: &mut [u8]) {
    match ty.width() {
        Width::Fixed(width) => to[..width].copy_from_slice(value),
        Width::Variable if value.is_empty() => {}
        Width::Variable => to[..8].copy_from_slice(&ArenaRef::DEFAULT.0.to_le_bytes()),
    }
}

/// An inclusive range of words in a column group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PrefetchRange {
    pub column_group: usize,
    pub first: usize,
    pub last: usize,
}

/// Converts a stored row's header word into the response row's status and first validity bits. That word is the third
/// of the first column group, and holds the flags byte and the first validity bytes. Status 0 means found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub shift: u32,
    /// The requested validity bits.
    pub mask: u64,
}

/// A compiled projection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Projector {
    /// The layout of the response rows.
    pub layout: BlockLayout,
    /// The validity bytes and values to copy, with adjacent ranges merged.
    pub pieces: Vec<Piece>,
    /// Produces the first validity bits.
    pub head: Head,
    /// The remaining pieces, by column group.
    pub copies: Vec<(usize, CopyList)>,
    /// Whether copying is enough: nothing is widened or patched, and the validity bytes outside `head` need no masking.
    pub is_copied: bool,
    /// The requested validity bits. The copied bytes also contain those of other features.
    pub mask: Vec<u8>,
    /// The values to widen, in storage order.
    pub narrow: Vec<NarrowValue>,
    /// The offsets of the references to variable-width values in the response row.
    pub references: Vec<usize>,
    /// The fallbacks of features whose type was widened by a schema change, or that have a default.
    pub patches: Vec<Patch>,
    /// The values that can expire before their row, sorted by feature. Empty if the plan has no per-value times.
    pub expiring: Vec<ExpiringValue>,
    /// The parts of each row to prefetch.
    pub prefetch: Vec<PrefetchRange>,
    /// The columns that are computed from the state, each with the number of its aggregate.
    pub aggregates: Vec<(usize, BlockColumn)>,
}

/// The number of projectors cached per thread. One with 4,096 features takes about 400 KiB, so a thread holds at most 7
/// MiB. A node that cycles through more views recompiles them.
const CACHED_MAX: usize = 16;

thread_local! {
    static CACHE: RefCell<ProjectorCache> = const { RefCell::new(ProjectorCache { all: Vec::new(), oldest: 0 }) };
}

/// A thread's recently compiled projectors. They are keyed by all their inputs, so none can be stale. Partitions
/// usually have the same plan for a feature group, and then share a projector.
struct ProjectorCache {
    all: Vec<CacheEntry>,
    /// The entry to evict next once the cache is full.
    oldest: usize,
}

struct CacheEntry {
    fingerprint: u128,
    features: Vec<u16>,
    projector: Rc<Projector>,
}

/// Returns the projector for these features from the thread's cache, or compiles it. The plan must have all of them.
pub(crate) fn compiled(plan: &LayoutPlan, features: &[u16]) -> Rc<Projector> {
    CACHE.with_borrow_mut(|cache| cache.compiled(plan, features))
}

impl ProjectorCache {
    fn compiled(&mut self, plan: &LayoutPlan, features: &[u16]) -> Rc<Projector> {
        let fingerprint = plan.fingerprint;
        let matches = |entry: &&CacheEntry| entry.fingerprint == fingerprint && entry.features == features;
        if let Some(entry) = self.all.iter().find(matches) {
            return entry.projector.clone();
        }
        let projector = Rc::new(Projector::new(plan, features));
        let entry = CacheEntry { fingerprint, features: features.to_vec(), projector: projector.clone() };
        if self.all.len() < CACHED_MAX {
            self.all.push(entry);
        } else {
            self.all[self.oldest] = entry;
            self.oldest = (self.oldest + 1) % CACHED_MAX;
        }
        projector
    }
}

/// The 8-byte words in a cache line.
const LINE_WORDS: usize = 8;
/// The most bytes prefetched of a contiguous range. After those, the hardware prefetcher recognizes the pattern.
const PREFETCH_BYTES_MAX: usize = 256;

impl Projector {
    /// Compiles a projection of features that the plan has. Values are laid out in storage order rather than request
    /// order, so that adjacent ones are copied together. A feature that is requested twice is copied once.
    pub fn new(plan: &LayoutPlan, features: &[u16]) -> Self {
        let loc = |feature: &u16| &plan.features[usize::from(*feature)];
        let mut bytes: Vec<_> = features.iter().map(loc).map(|loc| (loc.validity_group, loc.validity_byte)).collect();
        bytes.sort_unstable();
        bytes.dedup();
        let mut pieces = Vec::new();
        for (at, &(column_group, byte)) in bytes.iter().enumerate() {
            push(&mut pieces, Piece { column_group, from: byte, bytes: 1, to: VALIDITY_AT + at });
        }
        let values_at = VALIDITY_AT + bytes.len();
        let mut values: Vec<(&FeatureLocation, u16)> =
            features.iter().map(|feature| (loc(feature), *feature)).collect();
        values.sort_unstable_by_key(|(loc, _)| (loc.column_group, loc.offset));
        values.dedup();
        let mut stride = values_at;
        let mut offsets = Vec::with_capacity(values.len());
        let (mut narrow, mut references, mut patches) = (Vec::new(), Vec::new(), Vec::new());
        let mut expiring = Vec::new();
        for &(loc, feature) in &values {
            if ExpiringValue::is_in(plan) {
                let byte = bytes.binary_search(&(loc.validity_group, loc.validity_byte)).expect("it is among them");
                expiring.push(ExpiringValue::new(feature, loc, stride, VALIDITY_AT + byte));
            }
            offsets.push(stride);
            references.extend(loc.variable.then_some(stride));
            if !loc.is_plain() {
                let byte = bytes.binary_search(&(loc.validity_group, loc.validity_byte)).expect("it is among them");
                patches.push(Patch {
                    ty: loc.ty,
                    to: stride,
                    validity: (VALIDITY_AT + byte, loc.validity_mask),
                    earlier: plan.earlier(feature.into()).map_or_else(Vec::new, |earlier| earlier.locations.clone()),
                    default: loc.null.zip(plan.default_value(feature.into()).map(<[u8]>::to_vec)),
                });
            }
            let wide_bytes = bytes_in_row(loc.ty);
            let (column_group, from, bytes, to) = (loc.column_group, loc.offset, loc.width, stride);
            match loc.storage {
                Some(storage) => narrow.push(NarrowValue { storage, column_group, from, bytes, to, wide_bytes }),
                None => {
                    debug_assert_eq!(bytes, wide_bytes);
                    push(&mut pieces, Piece { column_group, from, bytes, to });
                }
            }
            stride += wide_bytes;
        }
        let mut mask = vec![0; bytes.len()];
        let column = |loc: &FeatureLocation| {
            let of_value = |(value, _): &(&FeatureLocation, u16)| {
                (value.column_group, value.offset).cmp(&(loc.column_group, loc.offset))
            };
            let value = values.binary_search_by(of_value).expect("it is among them");
            let byte = bytes.binary_search(&(loc.validity_group, loc.validity_byte)).expect("it is among them");
            mask[byte] |= loc.validity_mask;
            let bit = byte as u32 * 8 + loc.validity_mask.trailing_zeros();
            BlockColumn { ty: loc.ty, offset: offsets[value] as u32, bit: bit as u16 }
        };
        let columns = features.iter().map(loc).map(column).collect();
        let layout = BlockLayout::new(columns, bytes.len(), stride);
        // Drop the patches that have no fallback, so that they cost nothing. The others can touch any column group, and
        // are prefetched too.
        patches.retain(|patch| !patch.earlier.is_empty() || patch.default.is_some());
        let prefetch = prefetch_ranges(plan, &pieces, &narrow, &patches);
        let (head, bytes_in_head) = Head::of(&bytes, &mask);
        let is_copied =
            narrow.is_empty() && patches.is_empty() && mask[bytes_in_head..].iter().all(|mask| *mask == u8::MAX);
        let copies = copies(plan, stride, &pieces, VALIDITY_AT + bytes_in_head);
        expiring.sort_unstable_by_key(|value| value.feature);
        let aggregate = |(feature, column): (&u16, &BlockColumn)| {
            Some((usize::from(*feature).checked_sub(plan.writable)?, *column))
        };
        let aggregates = features.iter().zip(layout.columns()).filter_map(aggregate).collect();
        Self {
            layout,
            pieces,
            head,
            copies,
            is_copied,
            mask,
            narrow,
            references,
            patches,
            expiring,
            prefetch,
            aggregates,
        }
    }

    /// Returns the only copy needed after the header, if that is a single range of column group 0.
    #[inline]
    pub fn single(&self) -> Option<SingleCopy> {
        match &self.copies[..] {
            [(0, copies)] if self.is_copied => copies.single(),
            _ => None,
        }
    }

    /// The default of the value at this offset of the response row.
    pub fn default_at(&self, to: usize) -> &[u8] {
        let patch = self.patches.iter().find(|patch| patch.to == to);
        patch.and_then(|patch| patch.default.as_ref()).map_or(&[], |(_, value)| value)
    }
}

impl Head {
    /// `bytes` lists the requested validity bytes by column group and offset. Covers the leading ones that are adjacent
    /// within the header word, and returns their number.
    fn of(bytes: &[(usize, usize)], mask: &[u8]) -> (Self, usize) {
        const { assert!(RowStatus::Found as u8 == 0 && STORED_VALIDITY_AT == HEAD_AT + 1 && VALIDITY_AT == STATUS_AT + 1) };
        let first = bytes.first().map_or(STORED_VALIDITY_AT, |(_, byte)| *byte);
        let side_by_side = |&(at, &(column_group, byte)): &(usize, &(usize, usize))| {
            column_group == 0 && byte == first + at && byte < HEAD_AT + size_of::<u64>()
        };
        let count = bytes.iter().enumerate().take_while(side_by_side).count();
        let mut visible = [0; size_of::<u64>()];
        visible[1..=count].copy_from_slice(&mask[..count]);
        let shift = if count > 0 { (first - STORED_VALIDITY_AT) as u32 * 8 } else { 0 };
        (Self { shift, mask: u64::from_le_bytes(visible) }, count)
    }
}

/// Groups the pieces by column group, for response rows of `stride` bytes. The first `done` bytes of the row are left
/// out.
fn copies(plan: &LayoutPlan, stride: usize, pieces: &[Piece], done: usize) -> Vec<(usize, CopyList)> {
    let left = |piece: &Piece| {
        let skipped = done.saturating_sub(piece.to).min(piece.bytes);
        let (from, to) = ((piece.from + skipped) as u32, (piece.to + skipped) as u32);
        (piece.column_group, CopyRange { from, bytes: (piece.bytes - skipped) as u32, to })
    };
    let mut left: Vec<_> = pieces.iter().map(left).filter(|(_, copied)| copied.bytes > 0).collect();
    left.sort_by_key(|(column_group, _)| *column_group);
    let of_column_group = |ranges: &[(usize, CopyRange)]| {
        let column_group = ranges[0].0;
        (column_group, CopyList::new(plan.strides[column_group], stride, ranges.iter().map(|(_, copied)| *copied)))
    };
    left.chunk_by(|one, next| one.0 == next.0).map(of_column_group).collect()
}

/// The words to prefetch: the pieces, the values to widen, the locations that patches read, and the key, which is
/// always compared.
fn prefetch_ranges(
    plan: &LayoutPlan,
    pieces: &[Piece],
    narrow: &[NarrowValue],
    patches: &[Patch],
) -> Vec<PrefetchRange> {
    let mut ranges: Vec<_> =
        pieces.iter().map(|piece| (piece.column_group, piece.from, piece.from + piece.bytes)).collect();
    ranges.extend(narrow.iter().map(|value| (value.column_group, value.from, value.from + value.bytes)));
    for patch in patches {
        for loc in &patch.earlier {
            ranges.push((loc.column_group, loc.offset, loc.offset + loc.width));
            ranges.push((loc.validity_group, loc.validity_byte, loc.validity_byte + 1));
        }
        ranges.extend(patch.default.iter().map(|(null, _)| (null.column_group, null.byte, null.byte + 1)));
    }
    ranges.push((0, 0, plan.key.offset + plan.key.width));
    ranges.sort_unstable();
    let mut merged: Vec<(usize, usize, usize)> = Vec::new();
    for (column_group, from, to) in ranges {
        match merged.last_mut() {
            Some(last) if last.0 == column_group && from < last.2 + LINE_WORDS * 8 => last.2 = last.2.max(to),
            _ => merged.push((column_group, from, to)),
        }
    }
    let words = |(column_group, from, to): (usize, usize, usize)| PrefetchRange {
        column_group,
        first: from / 8,
        last: (to.min(from + PREFETCH_BYTES_MAX) - 1) / 8,
    };
    merged.into_iter().map(words).collect()
}

/// Appends a piece, merging it with the previous one if they are adjacent in both source and destination.
fn push(pieces: &mut Vec<Piece>, piece: Piece) {
    match pieces.last_mut() {
        Some(last)
            if last.column_group == piece.column_group
                && last.from + last.bytes == piece.from
                && last.to + last.bytes == piece.to =>
        {
            last.bytes += piece.bytes;
        }
        _ => pieces.push(piece),
    }
}

#[cfg(test)]
mod tests {
    use stoa_protocol::{FeatureGroup, KeyType};

    use super::*;
    use crate::layout::column_order::ColumnOrders;
    use crate::layout::plan::{COLUMN_GROUP_BYTES_MAX, in_schema_order};

    fn plan(types: &[FeatureType]) -> LayoutPlan {
        let names: Vec<String> = (0..types.len()).map(|at| format!("f{at}")).collect();
        let features: Vec<_> = names.iter().map(String::as_str).zip(types.iter().copied()).collect();
        in_schema_order(&FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features), COLUMN_GROUP_BYTES_MAX)
    }

    #[test]
    fn a_full_row_in_one_column_group_is_two_pieces_in_any_request_order() {
        let plan = plan(&[FeatureType::Float32; 48]);
        let all: Vec<u16> = (0..48).collect();
        let projector = Projector::new(&plan, &all);
        let values = plan.features[0].offset;
        assert_eq!(
            projector.pieces,
            [
                Piece { column_group: 0, from: 17, bytes: 6, to: 9 },
                Piece { column_group: 0, from: values, bytes: 192, to: 15 }
            ]
        );
        assert_eq!((projector.layout.stride(), &projector.mask, projector.is_copied), (207, &vec![0xff; 6], true));
        assert_eq!(projector.prefetch, [PrefetchRange { column_group: 0, first: 0, last: 27 }]);
        let back: Vec<u16> = all.into_iter().rev().collect();
        let turned = Projector::new(&plan, &back);
        assert_eq!(turned.pieces, projector.pieces);
        assert!(turned.layout.columns().iter().eq(projector.layout.columns().iter().rev()));
    }

    #[test]
    fn ordering_columns_by_view_minimizes_the_pieces_of_a_wide_table() {
        let names: Vec<String> = (0..500).map(|at| format!("f{at}")).collect();
        let features: Vec<_> = names.iter().map(|name| (name.as_str(), FeatureType::Float32)).collect();
        let group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
        let view: Vec<u16> = (0..500).step_by(25).collect();
        let spread = Projector::new(&in_schema_order(&group, COLUMN_GROUP_BYTES_MAX), &view);
        assert_eq!((spread.pieces.len(), spread.layout.stride()), (40, VALIDITY_AT + 20 + 80));
        let orders = ColumnOrders::by_views([(group.id, view.clone())]);
        let plan = LayoutPlan::new(&group, COLUMN_GROUP_BYTES_MAX, &orders.of(group.id, 500));
        let together = Projector::new(&plan, &view);
        let values = Piece { column_group: 0, from: plan.stamp_at, bytes: 80, to: VALIDITY_AT + 3 };
        assert_eq!(together.pieces, [Piece { column_group: 0, from: 17, bytes: 3, to: VALIDITY_AT }, values]);
        assert_eq!(together.layout.stride(), VALIDITY_AT + 3 + 80);
        assert_eq!(together.prefetch, [PrefetchRange { column_group: 0, first: 0, last: (plan.stamp_at + 79) / 8 }]);
    }

    #[test]
    fn the_projector_cache_is_keyed_by_plan_and_features_and_is_bounded() {
        use FeatureType::*;
        let plans = [plan(&[Int32, Float64, Int16]), plan(&[Float64, Int32, Int16])];
        let mut cache = ProjectorCache { all: Vec::new(), oldest: 0 };
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        let asked: Vec<_> = plans.iter().flat_map(|plan| orders.iter().map(move |order| (plan, &order[..]))).collect();
        let asked: Vec<_> =
            asked.iter().copied().chain(asked.iter().map(|(plan, order)| (*plan, &order[..2]))).collect();
        for (plan, features) in asked.iter().chain(&asked) {
            let projector = cache.compiled(plan, features);
            assert_eq!(*projector, Projector::new(plan, features));
            assert!(Rc::ptr_eq(&projector, &cache.compiled(plan, features)));
            assert!(cache.all.len() <= CACHED_MAX);
        }
        assert_eq!(cache.all.len(), CACHED_MAX);
    }

    #[test]
    fn reduced_precision_values_are_not_copied_as_pieces() {
        use FeatureType::*;
        let features = [("a", Float32), ("b", Float32), ("c", FixedArray { items: 64 }), ("d", Float32)];
        let mut group = FeatureGroup::simple(1, "g", &[("id", KeyType::Int64)], &features);
        group.features[1].storage = Some(Storage::Float16);
        group.features[2].storage = Some(Storage::Int8Scaled);
        let plan = in_schema_order(&group, COLUMN_GROUP_BYTES_MAX);
        let projector = Projector::new(&plan, &[0, 1, 2, 3]);
        assert_eq!(projector.pieces.len(), 3, "validity, a and d: {:?}", projector.pieces);
        let widths: Vec<_> = projector.narrow.iter().map(|value| (value.bytes, value.wide_bytes)).collect();
        assert_eq!(widths, [(2, 4), (68, 256)]);
        assert_eq!(projector.layout.stride(), VALIDITY_AT + 1 + 3 * 4 + 256);
        assert!(
            projector.prefetch.iter().any(|range| range.column_group == plan.features[2].column_group),
            "{:?}",
            projector.prefetch
        );
    }

    #[test]
    fn unrequested_features_are_not_copied_and_their_validity_is_masked() {
        use FeatureType::*;
        let plan = plan(&[Int8, String, Float64, FixedArray { items: 128 }, Bool, Binary, Int32, Int16, Int8, Int8]);
        let projector = Projector::new(&plan, &[3, 0, 1, 9, 1]);
        let wanted: usize = [512, 1, 8, 1].iter().sum();
        let copied: usize = projector.pieces.iter().map(|piece| piece.bytes).sum();
        assert_eq!(copied, wanted + 2);
        assert_eq!((&projector.mask[..], projector.is_copied), (&[0b1011, 0b10][..], true));
        assert_eq!(projector.layout.stride(), VALIDITY_AT + 2 + wanted);
        assert_eq!(projector.layout.columns()[2], projector.layout.columns()[4]);
        assert_eq!(projector.references, [projector.layout.columns()[2].offset as usize]);
        assert!(
            projector.prefetch.iter().any(|range| range.column_group == plan.features[3].column_group),
            "{:?}",
            projector.prefetch
        );
        let bits: Vec<_> = projector.layout.columns().iter().map(|column| column.bit).collect();
        assert_eq!(bits, [3, 0, 1, 9, 1]);
    }
}
