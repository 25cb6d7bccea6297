//! Decodes a row from the payload of a chunk.

use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::widen::narrowest;
use stoa_protocol::{DecodeError, FeatureGroupId, Reader, Wire};

use crate::layout::digest;
use crate::layout::plan::LayoutPlan;
use crate::layout::row::RowBuffer;
use crate::layout::times::visit_times;
use crate::memory::arena::ArenaRef;
use xxhash_rust::xxh3::xxh3_128;

/// Values of the flags byte, which follows the row's event time and sequence number.
pub(crate) const WITHOUT_TIMES: u8 = 0;
pub(crate) const TOMBSTONE: u8 = 1;
/// The row's values are preceded by their per-value event times.
pub(crate) const WITH_TIMES: u8 = 2;
/// A removal marker in a delta: the key has no row, even if the base or an older delta contains one.
pub(crate) const REMOVED: u8 = 3;

/// A row in the encoding described in docs/internals/snapshots.md.
#[derive(Clone, Copy)]
pub(crate) struct EncodedRow<'a> {
    payload: &'a [u8],
    /// The offset of the first byte after the key.
    at: usize,
    features: usize,
    /// Its canonical key.
    pub key: &'a [u8],
}

/// The fields that precede a row's values.
struct Head<'a> {
    event_time: i64,
    sequence: u64,
    /// For a tombstone, the partition time of the delete.
    tombstone: Option<i64>,
    /// The payload offset and bytes of the per-value event times. Empty if the row has none.
    times: (usize, &'a [u8]),
}

impl<'a> EncodedRow<'a> {
    /// Parses the key of the row that starts at offset `at` of `payload`.
    pub fn new(payload: &'a [u8], at: usize, features: usize) -> Result<Self, DecodeError> {
        let mut input = Reader::new(payload.get(at..).unwrap_or_default());
        let length = usize::from(u16::get(&mut input)?);
        let key = input.take(length, "a key")?;
        Ok(Self { payload, at: at + 2 + length, features, key })
    }

    /// Resolves a reference that [`EncodedRow::lay_out`] produced.
    pub fn value(&self, reference: ArenaRef) -> &'a [u8] {
        let at = reference.0 as u32 as usize;
        self.payload.get(at..at + reference.len()).unwrap_or_default()
    }

    pub fn is_tombstone(&self) -> bool {
        self.payload.get(self.at + 16) == Some(&TOMBSTONE)
    }

    /// Whether this is a removal marker, which carries only a key.
    pub fn is_removed(&self) -> bool {
        self.payload.get(self.at + 16) == Some(&REMOVED)
    }

    pub fn has_times(&self) -> bool {
        self.payload.get(self.at + 16) == Some(&WITH_TIMES)
    }

    /// The encoded per-value event times. Empty if the row has none or is truncated.
    pub fn times(&self) -> &'a [u8] {
        let mut input = Reader::new(self.payload.get(self.at..).unwrap_or_default());
        self.head(&mut input).map_or(&[], |head| head.times.1)
    }

    /// Checks a row of format 1, which has no per-value event times and no index of rows, and returns its end offset.
    pub fn end_in_format_1(&self, plan: &LayoutPlan) -> Result<usize, DecodeError> {
        match self.payload.get(self.at + 16) {
            Some(flags @ WITH_TIMES..) => Err(DecodeError::invalid("a row's flags field", flags, "0 or 1")),
            _ => Ok(self.payload.len() - self.walk(plan, |_| {}, |_, _, _| {})?),
        }
    }

    fn head(&self, input: &mut Reader<'a>) -> Result<Head<'a>, DecodeError> {
        let (event_time, sequence) = (i64::get(input)?, u64::get(input)?);
        let mut head = Head { event_time, sequence, tombstone: None, times: (0, &[]) };
        match u8::get(input)? {
            WITHOUT_TIMES => {}
            TOMBSTONE => head.tombstone = Some(i64::get(input)?),
            WITH_TIMES => {
                let length = input.count(1, "the per-value timestamp section")?;
                if length > VALUE_BYTES_MAX {
                    return Err(DecodeError::invalid("the size of a row's timestamps", length, "up to 64 KiB"));
                }
                let at = self.payload.len() - input.left();
                head.times = (at, input.take(length, "the per-value timestamp section")?);
                visit_times(head.times.1, self.features, |_, _| {})?;
            }
            other => return Err(DecodeError::invalid("a row's flags field", other, "0 to 2")),
        }
        Ok(head)
    }

    /// Visits each present value, and each explicit null that overrides a default, with its feature number, payload
    /// offset and bytes. `plan` must be for the schema that the row was written with. Returns the number of payload
    /// bytes after the row.
    fn walk(
        &self,
        plan: &LayoutPlan,
        begin: impl FnOnce(&Head<'a>),
        mut visit: impl FnMut(usize, usize, Option<&'a [u8]>),
    ) -> Result<usize, DecodeError> {
        let rest = self.payload.get(self.at..).unwrap_or_default();
        let mut input = Reader::new(rest);
        let head = self.head(&mut input)?;
        begin(&head);
        if head.tombstone.is_some() {
            return Ok(input.left());
        }
        let validity = input.take(self.features.div_ceil(8), "validity")?;
        let nulls = input.take(plan.defaults.len().div_ceil(8), "the null bitmap")?;
        let mut null_bits = (0..).map(|bit: usize| nulls[bit / 8] >> (bit % 8) & 1 == 1);
        for (feature, loc) in plan.features[..self.features].iter().enumerate() {
            let null = loc.null.is_some() && null_bits.next() == Some(true);
            if validity[feature / 8] >> (feature % 8) & 1 == 0 {
                if null {
                    visit(feature, self.at + rest.len() - input.left(), None);
                }
                continue;
            }
            if null {
                return Err(DecodeError::invalid("a field marked as null", "non-null", "null"));
            }
            let bytes = match loc.variable {
                false => loc.width,
                true => input.count(1, "a value")?,
            };
            if loc.variable && bytes > VALUE_BYTES_MAX {
                return Err(DecodeError::invalid("a value's length", bytes, VALUE_BYTES_MAX));
            }
            let at = self.at + rest.len() - input.left();
            visit(feature, at, Some(input.take(bytes, "a value")?));
        }
        Ok(input.left())
    }

    /// Decodes the row into `out`, except for its key. A variable-width value becomes a reference with the correct
    /// length and the payload offset in its lower half. Resolve it with [`EncodedRow::value`], never with the arena.
    pub fn lay_out(&self, plan: &LayoutPlan, out: &mut RowBuffer) -> Result<(), DecodeError> {
        if self.lay_out_full(plan, out) {
            return Ok(());
        }
        let (mut event, mut stamp_us, mut times) = ((0, 0), None, (0, &[][..]));
        let begin = |head: &Head<'a>| {
            (event, stamp_us, times) = ((head.event_time, head.sequence), head.tombstone, head.times);
        };
        self.walk(plan, begin, |feature, at, bytes| match bytes {
            Some(bytes) if plan.features[feature].variable => {
                out.set_value(plan, feature, Some(&reference_to(at, bytes)));
            }
            fixed_or_null => out.set_value(plan, feature, fixed_or_null),
        })?;
        out.set_event(event.0, event.1);
        if let Some(stamp_us) = stamp_us {
            out.set_tombstone(plan, stamp_us);
        }
        if !times.1.is_empty() {
            let loc = plan.times.as_ref();
            let loc = loc.ok_or_else(|| {
                DecodeError::invalid(
                    "the per-value timestamp section",
                    "present",
                    "none, according to the snapshot table",
                )
            })?;
            out.put(plan, loc, Some(&reference_to(times.0, times.1)));
        }
        Ok(())
    }

    /// The fast path of [`Self::lay_out`], for a row with no nulls and no per-value times. For any other row, it
    /// returns false and leaves `out` all null.
    pub fn lay_out_full(&self, plan: &LayoutPlan, out: &mut RowBuffer) -> bool {
        out.clear(plan);
        let rest = self.payload.get(self.at..).and_then(<[u8]>::split_first_chunk::<16>);
        let (Some(full), Some((event, [WITHOUT_TIMES, values @ ..]))) = (&plan.full, rest) else { return false };
        let is_full = self.features == plan.features.len() && full.get(values, out);
        if is_full {
            let event = u128::from_le_bytes(*event);
            out.set_event(event as i64, (event >> 64) as u64);
        }
        is_full
    }

    /// Returns the row's digest and the total size of its variable-width values. The digest equals the
    /// [`row_digest`](crate::layout::digest::row_digest) of the same row in memory.
    pub fn digest(
        &self,
        group: FeatureGroupId,
        plan: &LayoutPlan,
        scratch: &mut Vec<u8>,
    ) -> Result<(u128, usize), DecodeError> {
        let (mut variable, out) = (0, std::cell::RefCell::new(scratch));
        let mut times = &[][..];
        let begin = |head: &Head<'a>| {
            times = head.times.1;
            let event = (head.event_time, head.sequence);
            digest::put_head(group, self.key, event, head.tombstone, &mut out.borrow_mut());
        };
        self.walk(plan, begin, |feature, _, bytes| {
            let (loc, mut out) = (&plan.features[feature], out.borrow_mut());
            let Some(bytes) = bytes else { return digest::put_null(feature, &mut out) };
            variable += if loc.variable { bytes.len() } else { 0 };
            match plan.earlier(feature).and_then(|earlier| narrowest(loc.ty, earlier.types.iter().copied(), bytes)) {
                Some(narrow) => digest::put_value(feature, &narrow, &mut out),
                None => digest::put_value(feature, bytes, &mut out),
            }
        })?;
        if !times.is_empty() {
            variable += times.len();
            digest::put_times(times, &mut out.borrow_mut());
        }
        Ok((xxh3_128(&out.borrow()), variable))
    }
}

/// Encodes the reference to a variable-width value at payload offset `at`.
fn reference_to(at: usize, bytes: &[u8]) -> [u8; 8] {
    if bytes.is_empty() { [0; 8] } else { ((bytes.len() as u64) << 32 | at as u64).to_le_bytes() }
}
