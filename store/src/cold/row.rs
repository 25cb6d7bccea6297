//! One row of a chunk: where its parts lie.

use stoa_protocol::limits::VALUE_BYTES_MAX;
use stoa_protocol::widen::narrowest;
use stoa_protocol::{DecodeError, FeatureGroupId, Reader, Wire};

use crate::arena::ArenaRef;
use crate::digest;
use crate::lane_plan::LanePlan;
use crate::row::RowBuffer;
use crate::times::visit_times;
use xxhash_rust::xxh3::xxh3_128;

/// What a row is, in the byte behind its sequence.
pub(crate) const WITHOUT_TIMES: u8 = 0;
pub(crate) const TOMBSTONE: u8 = 1;
/// A row, before whose values stands when they were written.
pub(crate) const WITH_TIMES: u8 = 2;
/// In a delta: the key has no row, whatever older runs say.
pub(crate) const REMOVED: u8 = 3;

/// One row; the layout is that of docs/internals/snapshots.md.
#[derive(Clone, Copy)]
pub(crate) struct ColdRow<'a> {
    payload: &'a [u8],
    /// Behind the key.
    at: usize,
    features: usize,
    /// Its canonical key.
    pub key: &'a [u8],
}

/// What every row has.
struct Head<'a> {
    event_time: i64,
    sequence: u64,
    /// The partition time of the deletion, of a tombstone.
    tombstone: Option<i64>,
    /// When its values were written, and where that begins in the payload; empty if that is one time.
    times: (usize, &'a [u8]),
}

impl<'a> ColdRow<'a> {
    /// The row that begins at a byte of a payload.
    pub fn new(payload: &'a [u8], at: usize, features: usize) -> Result<Self, DecodeError> {
        let mut input = Reader::new(payload.get(at..).unwrap_or_default());
        let length = usize::from(u16::get(&mut input)?);
        let key = input.take(length, "a key")?;
        Ok(Self { payload, at: at + 2 + length, features, key })
    }

    /// The bytes of a value that [`ColdRow::lay_out`] gave a reference to.
    pub fn value(&self, reference: ArenaRef) -> &'a [u8] {
        let at = reference.0 as u32 as usize;
        self.payload.get(at..at + reference.len()).unwrap_or_default()
    }

    /// Whether it is a tombstone.
    pub fn is_tombstone(&self) -> bool {
        self.payload.get(self.at + 16) == Some(&TOMBSTONE)
    }

    /// Whether it says that the key has no row; then it says nothing else.
    pub fn is_removed(&self) -> bool {
        self.payload.get(self.at + 16) == Some(&REMOVED)
    }

    /// Whether it says when its values were written.
    pub fn has_times(&self) -> bool {
        self.payload.get(self.at + 16) == Some(&WITH_TIMES)
    }

    /// When its values were written; nothing if that is one time, or if the row breaks off.
    pub fn times(&self) -> &'a [u8] {
        let mut input = Reader::new(self.payload.get(self.at..).unwrap_or_default());
        self.head(&mut input).map_or(&[], |head| head.times.1)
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

    /// Goes through the values that are present, and the nulls that were written and hide a default: place, where they begin in
    /// the payload, bytes. The plan is that of the definition which the row was written under.
    fn walk(
        &self,
        plan: &LanePlan,
        begin: impl FnOnce(&Head<'a>),
        mut visit: impl FnMut(usize, usize, Option<&'a [u8]>),
    ) -> Result<(), DecodeError> {
        let rest = self.payload.get(self.at..).unwrap_or_default();
        let mut input = Reader::new(rest);
        let head = self.head(&mut input)?;
        begin(&head);
        if head.tombstone.is_some() {
            return Ok(());
        }
        let validity = input.take(self.features.div_ceil(8), "validity")?;
        let nulls = input.take(plan.defaults.len().div_ceil(8), "the null bitmap")?;
        let mut null_bits = (0..).map(|bit: usize| nulls[bit / 8] >> (bit % 8) & 1 == 1);
        for (feature, place) in plan.features[..self.features].iter().enumerate() {
            let null = place.null.is_some() && null_bits.next() == Some(true);
            if validity[feature / 8] >> (feature % 8) & 1 == 0 {
                if null {
                    visit(feature, self.at + rest.len() - input.left(), None);
                }
                continue;
            }
            if null {
                return Err(DecodeError::invalid("a field marked as null", "non-null", "null"));
            }
            let bytes = match place.variable {
                false => place.width,
                true => input.count(1, "a value")?,
            };
            if place.variable && bytes > VALUE_BYTES_MAX {
                return Err(DecodeError::invalid("a value's length", bytes, VALUE_BYTES_MAX));
            }
            let at = self.at + rest.len() - input.left();
            visit(feature, at, Some(input.take(bytes, "a value")?));
        }
        Ok(())
    }

    /// Makes `out` this row, but for its key. Values of variable width are references whose length is right and whose lower half
    /// says where they begin: [`ColdRow::value`] knows what to make of one, the arena does not.
    pub fn lay_out(&self, plan: &LanePlan, out: &mut RowBuffer) -> Result<(), DecodeError> {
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
            let place = plan.times.as_ref();
            let place = place.ok_or_else(|| {
                DecodeError::invalid(
                    "the per-value timestamp section",
                    "present",
                    "none, according to the snapshot table",
                )
            })?;
            out.put(plan, place, Some(&reference_to(times.0, times.1)));
        }
        Ok(())
    }

    /// The same the short way, if it has all values and no times; says whether it has. If not, `out` is a row of nulls.
    pub fn lay_out_full(&self, plan: &LanePlan, out: &mut RowBuffer) -> bool {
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

    /// The digest of the row, as [`row_digest`](crate::digest::row_digest) has it of the same row in its lanes; and the bytes of
    /// its values of variable width.
    pub fn digest(
        &self,
        group: FeatureGroupId,
        plan: &LanePlan,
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
            let (place, mut out) = (&plan.features[feature], out.borrow_mut());
            let Some(bytes) = bytes else { return digest::put_null(feature, &mut out) };
            variable += if place.variable { bytes.len() } else { 0 };
            match plan.earlier(feature).and_then(|earlier| narrowest(place.ty, earlier.types.iter().copied(), bytes)) {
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

/// What stands for a value of variable width in a row that was laid out.
fn reference_to(at: usize, bytes: &[u8]) -> [u8; 8] {
    if bytes.is_empty() { [0; 8] } else { ((bytes.len() as u64) << 32 | at as u64).to_le_bytes() }
}
