//! The encoding of read responses.
//!
//! A block holds rows with the features of one projection, in a layout that suits the store. The node builds each row
//! from a few contiguous copies, and the client reads values in place. A response has its blocks, followed by one
//! result per sub-request that locates its rows in a block.
//!
//! ```text
//! response u32 block count, the blocks, u32 sub-request count, the result of each sub-request
//!
//! block    0  u32 rows
//!          4  u32 bytes of a row
//!          8  u32 bytes of the heap
//!         12  u16 columns
//!         14  u16 bytes of validity bits of a row
//!         16  for each column: 3 bytes type, u32 offset in the row, u16 validity bit
//!             the rows
//!             the heap
//!
//! row      0  i64 event time, microseconds since 1970-01-01T00:00:00Z; 0 where there is no row
//!          8  u8 status
//!          9  validity bits: bit n is 1 << (n % 8) in byte n / 8, and is set if the value is not null
//!             values; a variable-width value is a u32 offset in the heap and a u32 length
//! ```
//!
//! The sender chooses the offset and validity bit of each column, and two columns may share both. Nothing is aligned.
//! The bytes of a null are zero.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use crate::rows::read::{
    PROGRESS_BYTES, ReplicaProgress, RowStatus, SubResponse, SubResponseHeader, get_result, put_results_short,
};
use crate::rows::read_counts::RowCounts;
use crate::values::types::{FeatureType, Width};
use crate::wire::codec::{DecodeError, Reader, Wire, put_list};
use crate::wire::error::ErrorBody;
use crate::wire::frame::FramedBody;
use crate::wire::limits::{GROUP_FEATURES_MAX, READ_SUB_REQUESTS_MAX};

/// The offset of the status in a row.
pub const STATUS_AT: usize = 8;
/// The offset of the validity bits in a row.
pub const VALIDITY_AT: usize = 9;
/// The size of a variable-width value in its row, where it is a start offset and a length in the heap.
pub const REFERENCE_BYTES: usize = 8;

const BLOCK_HEADER_BYTES: usize = 16;
const COLUMN_BYTES: usize = 9;
/// The encoded size of a successful result: its tag and its header.
const RESULT_BYTES: usize = 36;

/// The size of a value in its row.
pub fn bytes_in_row(ty: FeatureType) -> usize {
    match ty.width() {
        Width::Fixed(width) => width,
        Width::Variable => REFERENCE_BYTES,
    }
}

/// The location of a column's value and validity bit in each row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlockColumn {
    /// The feature's type.
    pub ty: FeatureType,
    /// The offset of the value.
    pub offset: u32,
    /// The validity bit.
    pub bit: u16,
}
crate::wire_struct!(BlockColumn { ty, offset, bit });

impl BlockColumn {
    /// The value of a variable-width column in a row of a response with this heap, or `None` if it is null.
    #[inline]
    pub fn variable_value<'a>(self, row: &[u8], heap: &'a [u8]) -> Option<&'a [u8]> {
        let (start, length) = is_present(row, self.bit).then(|| reference(row, self.offset as usize))?;
        Some(&heap[start as usize..][..length as usize])
    }
}

/// The row layout of a block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockLayout {
    columns: Vec<BlockColumn>,
    validity_bytes: usize,
    stride: usize,
    /// The encoded columns. They are cached, because one layout is used for many blocks.
    encoded: Vec<u8>,
}

impl BlockLayout {
    /// A layout with these columns, in projection order. Each row has `stride` bytes, of which `validity_bytes` hold
    /// validity bits.
    pub fn new(columns: Vec<BlockColumn>, validity_bytes: usize, stride: usize) -> Self {
        let mut encoded = Vec::with_capacity(columns.len() * COLUMN_BYTES);
        columns.iter().for_each(|column| column.put(&mut encoded));
        Self { columns, validity_bytes, stride, encoded }
    }

    /// A layout that stores columns of these types contiguously.
    pub fn packed(types: impl Iterator<Item = FeatureType>) -> Self {
        let types: Vec<_> = types.collect();
        let validity_bytes = types.len().div_ceil(8);
        let mut stride = VALIDITY_AT + validity_bytes;
        let column = |(bit, ty)| {
            let offset = stride as u32;
            stride += bytes_in_row(ty);
            BlockColumn { ty, offset, bit: bit as u16 }
        };
        let columns = types.into_iter().enumerate().map(column).collect();
        Self::new(columns, validity_bytes, stride)
    }

    /// The columns, in projection order.
    pub fn columns(&self) -> &[BlockColumn] {
        &self.columns
    }

    /// The size of a row.
    pub fn stride(&self) -> usize {
        self.stride
    }

    /// The size of a block with this many rows, excluding its heap.
    pub fn block_bytes(&self, rows: usize) -> usize {
        BLOCK_HEADER_BYTES + self.encoded.len() + rows * self.stride
    }
}

/// The response encoding that the client supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// The encoding that every client supports.
    Full,
    /// Short headers and [no checksum](FramedBody::unchecked). Clients that connect over TCP support it.
    Short,
}

/// Encodes a read response, block by block.
#[derive(Debug)]
pub struct AnswerWriter {
    out: FramedBody,
    /// The offset of the response in `out`.
    start: usize,
    blocks: u16,
    /// Where the first block begins whose rows have not been counted.
    uncounted: usize,
    /// The size of the results, assuming that none is an error.
    result_bytes: usize,
}

/// A writer that reserves no space for results in advance.
impl Default for AnswerWriter {
    fn default() -> Self {
        Self::new(0)
    }
}

impl AnswerWriter {
    /// A writer that reserves space for the results of this many sub-requests.
    pub fn new(sub_requests: usize) -> Self {
        let mut out = FramedBody::with_capacity(size_of::<u32>());
        let start = out.out().len();
        0u32.put(out.out());
        Self { out, start, blocks: 0, uncounted: start + 4, result_bytes: 4 + sub_requests * RESULT_BYTES }
    }

    /// Also reserves space for this many [`ReplicaProgress`] entries.
    #[must_use]
    pub fn with_progress_capacity(self, partitions: usize) -> Self {
        Self { result_bytes: self.result_bytes + partitions * (PROGRESS_BYTES + 4), ..self }
    }

    /// Starts a block whose rows are all initially not found, and returns its index. The previous block must be
    /// finished.
    pub fn block<'a>(&'a mut self, layout: &'a BlockLayout, rows: usize) -> (u16, BlockWriter<'a>) {
        let number = self.blocks;
        self.blocks = number.checked_add(1).expect("a request has fewer sections than there are numbers of blocks");
        self.out.out().reserve(layout.block_bytes(rows) + self.result_bytes);
        (number, BlockWriter::begin(layout, rows, self.out.out()))
    }

    /// The size of the blocks so far.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.out.len()
    }

    /// Counts the rows of the next finished block by status. Returns `None` once all blocks have been counted.
    #[inline]
    pub fn count_block(&mut self) -> Option<RowCounts> {
        let (head, rest) = self.out.out().get(self.uncounted..)?.split_first_chunk::<BLOCK_HEADER_BYTES>()?;
        let field = |at: usize| u32::from_le_bytes(head.as_chunks().0[at]) as usize;
        let (rows, stride, heap, columns) = (field(0), field(1), field(2), (field(3) & 0xffff) * COLUMN_BYTES);
        self.uncounted += BLOCK_HEADER_BYTES + columns + rows * stride + heap;
        let sum = sum_statuses(&rest[columns..columns + rows * stride], stride);
        let (missing, expired) = (sum & u64::from(u32::MAX), sum >> 32);
        Some([rows as u64 - missing - expired, missing, expired].into())
    }

    /// Completes the response with the results of the sub-requests.
    pub fn finish(self, results: &[SubResponse]) -> FramedBody {
        self.finish_as(Form::Full, results)
    }

    /// Like [`Self::finish`], in either form.
    pub fn finish_as(self, form: Form, results: &[SubResponse]) -> FramedBody {
        let Self { mut out, start, blocks, .. } = self;
        out.out()[start..start + 4].copy_from_slice(&u32::from(blocks).to_le_bytes());
        if form == Form::Short {
            put_results_short(results, out.out());
            return out.unchecked();
        }
        put_list(results, out.out());
        out
    }
}

/// The missing rows in the lower 32 bits, and the expired ones in the upper. Every read pays for this loop, so it is
/// unrolled and has no branch per row.
#[inline]
fn sum_statuses(rows: &[u8], stride: usize) -> u64 {
    static WEIGHTS: [u64; 256] = {
        let mut weights = [0; 256];
        (weights[RowStatus::NotFound as usize], weights[RowStatus::Expired as usize]) = (1, 1 << 32);
        weights
    };
    assert!(stride > STATUS_AT, "every row has a status");
    let weight = |rows: &[u8], row: usize| WEIGHTS[usize::from(rows[row * stride + STATUS_AT])];
    let eights = rows.chunks_exact(8 * stride);
    let rest: u64 = eights.remainder().chunks_exact(stride).map(|row| weight(row, 0)).sum();
    rest + eights.map(|eight| (0..8).map(|row| weight(eight, row)).sum::<u64>()).sum::<u64>()
}

/// Fills the rows of one block.
#[derive(Debug)]
pub struct BlockWriter<'a> {
    layout: &'a BlockLayout,
    out: &'a mut Vec<u8>,
    start: usize,
    rows: usize,
    rows_at: usize,
    heap_at: usize,
}

impl<'a> BlockWriter<'a> {
    fn begin(layout: &'a BlockLayout, rows: usize, out: &'a mut Vec<u8>) -> Self {
        let start = out.len();
        (rows as u32).put(out);
        (layout.stride as u32).put(out);
        0u32.put(out);
        (layout.columns.len() as u16).put(out);
        (layout.validity_bytes as u16).put(out);
        out.extend_from_slice(&layout.encoded);
        let rows_at = out.len();
        let heap_at = rows_at + rows * layout.stride;
        out.resize(heap_at, 0);
        out[rows_at..].chunks_exact_mut(layout.stride).for_each(|row| row[STATUS_AT] = RowStatus::NotFound as u8);
        Self { layout, out, start, rows, rows_at, heap_at }
    }

    /// Number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// The bytes of a row.
    #[inline]
    pub fn row_mut(&mut self, row: usize) -> &mut [u8] {
        let at = self.rows_at + row * self.layout.stride;
        &mut self.out[at..at + self.layout.stride]
    }

    /// The contiguous bytes of a range of rows.
    pub fn rows_mut(&mut self, rows: std::ops::Range<usize>) -> &mut [u8] {
        let stride = self.layout.stride;
        &mut self.out[self.rows_at + rows.start * stride..self.rows_at + rows.end * stride]
    }

    /// Sets the status and event time of a row.
    pub fn set_status(&mut self, row: usize, status: RowStatus, event_time: i64) {
        let row = self.row_mut(row);
        row[..8].copy_from_slice(&event_time.to_le_bytes());
        row[STATUS_AT] = status as u8;
    }

    /// Sets a variable-width value, which `append` adds to the end of the heap. This does not set the validity bit.
    pub fn set_variable(&mut self, row: usize, offset: usize, append: impl FnOnce(&mut Vec<u8>)) {
        let start = self.out.len();
        append(self.out);
        let length = (self.out.len() - start) as u32;
        let reference = u64::from((start - self.heap_at) as u32) | u64::from(length) << 32;
        self.row_mut(row)[offset..offset + REFERENCE_BYTES].copy_from_slice(&reference.to_le_bytes());
    }

    /// Sets a value of any type and marks it as valid. For a fixed-width type, `bytes` must have that width.
    pub fn set_value(&mut self, row: usize, column: usize, bytes: &[u8]) {
        let BlockColumn { ty, offset, bit } = self.layout.columns[column];
        let offset = offset as usize;
        match ty.width() {
            Width::Fixed(width) => self.row_mut(row)[offset..offset + width].copy_from_slice(bytes),
            Width::Variable => self.set_variable(row, offset, |heap| heap.extend_from_slice(bytes)),
        }
        self.row_mut(row)[VALIDITY_AT + usize::from(bit) / 8] |= 1 << (bit % 8);
    }

    /// Copies a row from another block, which has the same columns at different offsets. The target row must still be
    /// unset.
    pub fn copy_row(&mut self, row: usize, (other, of): (&BlockWriter<'_>, usize)) {
        let is_set = |row: &[u8], bit: u16| row[VALIDITY_AT + usize::from(bit) / 8] & 1 << (bit % 8) != 0;
        let from = &other.out[other.rows_at + of * other.layout.stride..][..other.layout.stride];
        self.row_mut(row)[..VALIDITY_AT].copy_from_slice(&from[..VALIDITY_AT]);
        for (at, (own, column)) in self.layout.columns.iter().zip(&other.layout.columns).enumerate() {
            // Columns that share an offset are copied only once.
            if !is_set(from, column.bit) || is_set(self.row_mut(row), own.bit) {
                continue;
            }
            let mut value = &from[column.offset as usize..][..bytes_in_row(column.ty)];
            if column.ty.width() == Width::Variable {
                let reference = u64::from_le_bytes(value.try_into().expect("it has these bytes"));
                value = &other.out[other.heap_at + reference as u32 as usize..][..(reference >> 32) as usize];
            }
            self.set_value(row, at, value);
        }
    }

    /// The size of the response so far, including earlier blocks.
    #[inline]
    pub fn response_bytes(&self) -> usize {
        self.out.len()
    }

    /// The current size of the heap.
    pub fn heap_bytes(&self) -> usize {
        self.out.len() - self.heap_at
    }

    /// Resets rows to not found, and truncates the heap to `heap_bytes`.
    pub fn clear_rows(&mut self, rows: std::ops::Range<usize>, heap_bytes: usize) {
        self.out.truncate(self.heap_at + heap_bytes);
        let stride = self.layout.stride;
        for row in self.rows_mut(rows).chunks_exact_mut(stride) {
            row.fill(0);
            row[STATUS_AT] = RowStatus::NotFound as u8;
        }
    }

    /// Completes the block by writing the size of its heap.
    pub fn finish(self) {
        let heap = self.heap_bytes() as u32;
        self.out[self.start + 8..self.start + 12].copy_from_slice(&heap.to_le_bytes());
    }
}

/// The validated columns of a received block.
#[derive(Debug)]
struct Columns {
    /// The input that was validated: the encoded columns, the row size and the number of validity bytes.
    input: (Box<[u8]>, usize, usize),
    all: Vec<BlockColumn>,
    /// The concatenated encodings of the column types.
    types: Vec<u8>,
    /// The variable-width columns.
    variable: Vec<BlockColumn>,
}

/// The number of column lists that each thread caches. It is enough for the feature groups of a few views.
const COLUMN_CACHE_MAX: usize = 32;

thread_local! {
    /// Successive responses repeat the same columns, and validating them costs more than reading a row. The newest
    /// entry is last.
    static COLUMN_CACHE: RefCell<VecDeque<Arc<Columns>>> = const { RefCell::new(VecDeque::new()) };
}

impl Columns {
    fn cached_or_validated(bytes: &[u8], stride: usize, validity_bytes: usize) -> Result<Arc<Self>, DecodeError> {
        COLUMN_CACHE.with_borrow_mut(|cache| {
            let is_match = |cached: &&Arc<Self>| {
                (cached.input.1, cached.input.2, &*cached.input.0) == (stride, validity_bytes, bytes)
            };
            if let Some(cached) = cache.iter().rfind(is_match) {
                return Ok(cached.clone());
            }
            let columns = Arc::new(Self::validate(bytes, stride, validity_bytes)?);
            cache.drain(..cache.len().saturating_sub(COLUMN_CACHE_MAX - 1));
            cache.push_back(columns.clone());
            Ok(columns)
        })
    }

    fn validate(bytes: &[u8], stride: usize, validity_bytes: usize) -> Result<Self, DecodeError> {
        let all = bytes.chunks(COLUMN_BYTES).map(BlockColumn::from_bytes).collect::<Result<Vec<_>, _>>()?;
        let values_at = VALIDITY_AT + validity_bytes;
        for column in &all {
            let offset = column.offset as usize;
            let inside = offset >= values_at && offset.saturating_add(bytes_in_row(column.ty)) <= stride;
            if !inside || usize::from(column.bit) / 8 >= validity_bytes {
                return Err(DecodeError::invalid(
                    "a column's offset",
                    format!("{column:?}"),
                    "an offset within the row",
                ));
            }
        }
        if stride < values_at {
            return Err(DecodeError::invalid("the row size in bytes", stride, format!("at least {values_at}")));
        }
        let variable = all.iter().copied().filter(|column| column.ty.width() == Width::Variable).collect();
        let mut types = Vec::new();
        all.iter().for_each(|column| column.ty.put(&mut types));
        Ok(Self { input: (bytes.into(), stride, validity_bytes), all, types, variable })
    }
}

/// A received block.
#[derive(Debug)]
struct Block {
    body: Bytes,
    columns: Arc<Columns>,
    stride: usize,
    rows: usize,
    rows_at: usize,
    heap_at: usize,
}

impl Block {
    /// Validates every offset in the block, so that looking up a value cannot fail later.
    fn parse(input: &mut Reader<'_>, body: &Bytes) -> Result<Self, DecodeError> {
        let rows = u32::get(input)? as usize;
        let stride = u32::get(input)? as usize;
        let heap_bytes = u32::get(input)? as usize;
        let count = usize::from(u16::get(input)?);
        let validity_bytes = usize::from(u16::get(input)?);
        if count > GROUP_FEATURES_MAX {
            return Err(DecodeError::invalid("a block's column count", count, format!("up to {GROUP_FEATURES_MAX}")));
        }
        let columns =
            Columns::cached_or_validated(input.take(count * COLUMN_BYTES, "columns")?, stride, validity_bytes)?;
        let rows_at = input.position();
        let all = input.take(rows.saturating_mul(stride), "rows")?;
        let heap_at = input.position();
        input.take(heap_bytes, "the heap of a block")?;
        for row in all.chunks_exact(stride) {
            RowStatus::from_number(row[STATUS_AT])?;
            for column in &columns.variable {
                let (start, length) = reference(row, column.offset as usize);
                if is_present(row, column.bit) && start as usize + length as usize > heap_bytes {
                    return Err(DecodeError::invalid("a value's offset", start, "an offset within the heap"));
                }
            }
        }
        Ok(Self { body: body.clone(), columns, stride, rows, rows_at, heap_at })
    }

    #[inline]
    fn row(&self, row: usize) -> &[u8] {
        let at = self.rows_at + row * self.stride;
        &self.body[at..at + self.stride]
    }
}

#[inline]
fn is_present(row: &[u8], bit: u16) -> bool {
    row[VALIDITY_AT + usize::from(bit) / 8] >> (bit % 8) & 1 == 1
}

#[inline]
fn reference(row: &[u8], offset: usize) -> (u32, u32) {
    let (start, length) = row[offset..offset + REFERENCE_BYTES].split_at(4);
    let number = |bytes: &[u8]| u32::from_le_bytes(bytes.try_into().expect("four bytes"));
    (number(start), number(length))
}

#[inline]
fn first<const N: usize>(bytes: &[u8]) -> [u8; N] {
    *bytes.first_chunk().expect("a column lies within its row")
}

/// Converts an encoded value to `f32`, or to NaN if its type is not numeric. Panics if the value is too short for its
/// type.
#[inline(never)]
pub fn number(ty: FeatureType, value: &[u8]) -> f32 {
    match ty {
        FeatureType::Float32 => f32::from_le_bytes(first(value)),
        FeatureType::Float64 => f64::from_le_bytes(first(value)) as f32,
        FeatureType::Bool | FeatureType::Int8 => i8::from_le_bytes(first(value)).into(),
        FeatureType::Int16 => i16::from_le_bytes(first(value)).into(),
        FeatureType::Int32 => i32::from_le_bytes(first(value)) as f32,
        FeatureType::Int64 => i64::from_le_bytes(first(value)) as f32,
        _ => f32::NAN,
    }
}

/// The rows that answer one sub-request. Clones share the underlying bytes.
#[derive(Debug, Clone)]
pub struct SubResponseRows {
    /// The header that describes all of the rows.
    pub head: SubResponseHeader,
    block: Arc<Block>,
    /// The byte range of the [`ReplicaProgress`] entries in the response, for a multi-partition sub-request.
    progress: std::ops::Range<u32>,
}

/// Decodes a read response into the rows or the error of each sub-request.
pub fn parse_answer(body: Bytes) -> Result<Vec<Result<SubResponseRows, ErrorBody>>, DecodeError> {
    let mut input = Reader::new(&body);
    let count = input.count(BLOCK_HEADER_BYTES, "blocks")?;
    if count > READ_SUB_REQUESTS_MAX {
        return Err(DecodeError::invalid("the block count", count, format!("up to {READ_SUB_REQUESTS_MAX}")));
    }
    // Most responses have a single block, which then needs no `Vec`.
    let mut blocks = (0..count).map(|_| Block::parse(&mut input, &body).map(Arc::new));
    let (first, more) = (blocks.next().transpose()?, blocks.collect::<Result<Vec<_>, _>>()?);
    let to_rows = |result: Result<(SubResponseHeader, _), _>| match result {
        Err(error) => Ok(Err(error)),
        Ok((head, progress)) => {
            let end = head.first_row.checked_add(head.rows).map(|end| end as usize);
            let block = usize::from(head.block).checked_sub(1).map_or(first.as_ref(), |at| more.get(at));
            match block.filter(|block| end.is_some_and(|end| end <= block.rows)) {
                Some(block) => Ok(Ok(SubResponseRows { head, block: block.clone(), progress })),
                None => {
                    Err(DecodeError::invalid("a sub-response's row range", format!("{head:?}"), "rows within a block"))
                }
            }
        }
    };
    let count = input.count(1, "sections")?;
    let mut results = Vec::with_capacity(count.min(READ_SUB_REQUESTS_MAX));
    let mut previous = None;
    for _ in 0..count {
        results.push(to_rows(get_result(&mut input, &mut previous)?)?);
    }
    input.finish()?;
    Ok(results)
}

/// Accessors panic if a row or column is out of bounds.
impl SubResponseRows {
    /// Number of rows.
    pub fn rows(&self) -> usize {
        self.head.rows as usize
    }

    /// The types of the columns.
    pub fn types(&self) -> impl ExactSizeIterator<Item = FeatureType> {
        self.block.columns.all.iter().map(|column| column.ty)
    }

    /// Whether its [types](Self::types) equal these, each encoded by [`Wire::put`]. This checks all columns in one
    /// comparison.
    pub fn has_types(&self, types: &[u8]) -> bool {
        self.block.columns.types == types
    }

    /// The progress of each partition of a multi-partition sub-request, in no particular order. Empty for other
    /// sub-requests.
    pub fn progress(&self) -> impl ExactSizeIterator<Item = ReplicaProgress> {
        let bytes = &self.block.body[self.progress.start as usize..self.progress.end as usize];
        bytes.as_chunks().0.iter().map(ReplicaProgress::of_bytes)
    }

    /// The status of a row.
    #[inline]
    pub fn status(&self, row: usize) -> RowStatus {
        match self.row(row)[STATUS_AT] {
            0 => RowStatus::Found,
            1 => RowStatus::NotFound,
            _ => RowStatus::Expired,
        }
    }

    /// The event time of a row in microseconds since 1970-01-01T00:00:00Z, or 0 if it was not found.
    pub fn event_time(&self, row: usize) -> i64 {
        i64::from_le_bytes(*self.row(row).first_chunk().expect("a row begins with it"))
    }

    /// The little-endian bytes of a value, or `None` if it is null.
    #[inline]
    pub fn value(&self, column: usize, row: usize) -> Option<&[u8]> {
        let BlockColumn { ty, offset, bit } = self.block.columns.all[column];
        let (row, offset) = (self.row(row), offset as usize);
        if !is_present(row, bit) {
            return None;
        }
        match ty.width() {
            Width::Fixed(width) => Some(&row[offset..offset + width]),
            Width::Variable => {
                let (start, length) = reference(row, offset);
                let at = self.block.heap_at + start as usize;
                Some(&self.block.body[at..at + length as usize])
            }
        }
    }

    /// For each `(column, target)` pair whose value in this row is not null, calls `put` with the target and the value
    /// as an `f32`.
    #[inline]
    pub fn numbers(&self, row: usize, columns: &[(usize, usize)], mut put: impl FnMut(usize, f32)) {
        let (row, all) = (self.row(row), &self.block.columns.all[..]);
        for &(column, target) in columns {
            let BlockColumn { ty, offset, bit } = &all[column];
            if !is_present(row, *bit) {
                continue;
            }
            let value = &row[*offset as usize..];
            match ty {
                FeatureType::Float32 => put(target, f32::from_le_bytes(first(value))),
                other => put(target, number(*other, value)),
            }
        }
    }

    /// The location of each column within a [`row`](Self::row).
    #[inline]
    pub fn columns(&self) -> &[BlockColumn] {
        &self.block.columns.all
    }

    /// The bytes that the variable-width values of the rows [refer to](BlockColumn::variable_value).
    #[inline]
    pub fn heap(&self) -> &[u8] {
        &self.block.body[self.block.heap_at..]
    }

    /// The contiguous bytes of all rows, and the size of one row.
    #[inline]
    pub fn bytes(&self) -> (&[u8], usize) {
        let stride = self.block.stride;
        let start = self.block.rows_at + self.head.first_row as usize * stride;
        (&self.block.body[start..start + self.rows() * stride], stride)
    }

    /// The bytes of a row.
    #[inline]
    pub fn row(&self, row: usize) -> &[u8] {
        assert!(row < self.rows(), "row {row} of {}", self.rows());
        self.block.row(self.head.first_row as usize + row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::error::ErrorCode;
    use crate::wire::ids::LogIndex;

    const TYPES: [FeatureType; 4] =
        [FeatureType::Int32, FeatureType::String, FeatureType::Bool, FeatureType::FixedArray { items: 2 }];

    fn head(block: u16, first_row: u32, rows: u32) -> SubResponseHeader {
        SubResponseHeader {
            schema_version: 3,
            applied: LogIndex(9),
            incarnation: 1,
            age: None,
            stale: false,
            block,
            first_row,
            rows,
        }
    }

    fn failed() -> ErrorBody {
        ErrorBody::new(ErrorCode::NotReady, "replaying")
    }

    fn progress() -> [ReplicaProgress; 2] {
        [(2, None), (70_000, Some(std::time::Duration::from_secs(4_000)))].map(|(partition, age)| {
            ReplicaProgress::new(crate::wire::ids::PartitionId(partition), LogIndex(partition << 40), age).unwrap()
        })
    }

    #[test]
    fn replica_progress_keeps_its_values_or_rejects_those_out_of_range() {
        let decoded =
            progress().map(|entry| (entry.partition().0, entry.applied().0, entry.age().map(|age| age.as_secs())));
        assert_eq!(decoded, [(2, 2 << 40, None), (70_000, 70_000 << 40, Some(4_000))]);
        let aged = |us| {
            ReplicaProgress::new(
                crate::wire::ids::PartitionId(2),
                LogIndex(1),
                Some(std::time::Duration::from_micros(us)),
            )
        };
        assert_eq!((aged(u32::MAX.into()), aged(1 << 32)), (None, None));
        assert_eq!(ReplicaProgress::new(crate::wire::ids::PartitionId(1 << 32), LogIndex(1), None), None);
    }

    /// A response with two blocks. The first has 5 rows for two sub-requests, and the second is empty.
    fn sample() -> Vec<u8> {
        let layout = BlockLayout::packed(TYPES.into_iter());
        let mut answer = AnswerWriter::new(4);
        let (first, mut block) = answer.block(&layout, 5);
        block.set_status(0, RowStatus::Found, 7);
        block.set_value(0, 0, &5i32.to_le_bytes());
        block.set_value(0, 1, b"ab");
        block.set_status(1, RowStatus::Expired, -1);
        block.set_value(1, 1, b"");
        block.set_value(1, 3, &[1; 8]);
        block.set_status(3, RowStatus::Found, 8);
        block.set_value(3, 1, b"thrown away");
        let kept = 2;
        block.clear_rows(3..4, kept);
        block.set_status(4, RowStatus::Found, i64::MAX);
        block.set_value(4, 1, b"c");
        block.set_value(4, 2, &[1]);
        block.finish();
        let (second, block) = answer.block(&layout, 0);
        block.finish();
        let rows = |head| SubResponse::Rows(head);
        answer
            .finish(&[
                rows(head(first, 3, 2)),
                SubResponse::Failed(failed()),
                SubResponse::Mixed(head(first, 0, 3), progress().to_vec()),
                rows(head(second, 0, 0)),
            ])
            .into_body()
    }

    #[test]
    fn a_sub_response_reads_the_block_that_it_refers_to() {
        let layout = BlockLayout::packed(TYPES.into_iter());
        let event_time_in = |named| {
            let mut answer = AnswerWriter::new(1);
            for event_time in [10, 11, 12] {
                let (_, mut block) = answer.block(&layout, 1);
                block.set_status(0, RowStatus::Found, event_time);
                block.finish();
            }
            let results = parse_answer(answer.finish(&[SubResponse::Rows(head(named, 0, 1))]).into_body().into());
            results.ok().map(|results| results[0].as_ref().unwrap().event_time(0))
        };
        assert_eq!([0, 1, 2, 3].map(event_time_in), [Some(10), Some(11), Some(12), None]);
    }

    #[test]
    fn rows_round_trip_at_the_location_in_their_header() {
        let results = parse_answer(sample().into()).unwrap();
        let [Ok(last), Err(error), Ok(first), Ok(none)] = &results[..] else { panic!("{results:?}") };
        assert_eq!(*error, failed());
        assert_eq!((none.rows(), first.rows(), last.rows()), (0, 3, 2));
        assert!(none.types().eq(TYPES));
        assert!(first.progress().eq(progress()) && last.progress().len() == 0);
        let statuses: Vec<_> = (0..3).map(|row| (first.status(row), first.event_time(row))).collect();
        assert_eq!(statuses, [(RowStatus::Found, 7), (RowStatus::Expired, -1), (RowStatus::NotFound, 0)]);
        assert_eq!((last.status(0), last.status(1)), (RowStatus::NotFound, RowStatus::Found));
        let all = |rows: &SubResponseRows, row| {
            (0..4).map(|column| rows.value(column, row).map(<[u8]>::to_vec)).collect::<Vec<_>>()
        };
        let some = |bytes: &[u8]| Some(bytes.to_vec());
        assert_eq!(all(first, 0), [some(&[5, 0, 0, 0]), some(b"ab"), None, None]);
        assert_eq!(all(first, 1), [None, some(b""), None, some(&[1; 8])]);
        assert_eq!(all(first, 2), [None, None, None, None]);
        assert_eq!(all(last, 0), [None, None, None, None]);
        assert_eq!(all(last, 1), [None, some(b"c"), some(&[1]), None]);
    }

    /// Accesses every value in a response. Returns whether it could be parsed.
    fn walk(bytes: Vec<u8>) -> bool {
        let Ok(results) = parse_answer(bytes.into()) else { return false };
        for rows in results.iter().flatten() {
            rows.progress().for_each(|entry| assert!(entry.age() < Some(std::time::Duration::from_secs(4_295))));
            for row in 0..rows.rows() {
                let _ = (rows.status(row), rows.event_time(row));
                (0..rows.types().len()).for_each(|column| drop(rows.value(column, row).map(<[u8]>::to_vec)));
            }
        }
        true
    }

    #[test]
    fn no_access_to_a_corrupt_response_panics() {
        let bytes = sample();
        assert!(walk(bytes.clone()));
        (0..bytes.len()).for_each(|cut| assert!(!walk(bytes[..cut].to_vec()), "cut at {cut}"));
        let mut still_good = 0;
        for bit in 0..bytes.len() * 8 {
            let mut copy = bytes.clone();
            copy[bit / 8] ^= 1 << (bit % 8);
            still_good += usize::from(walk(copy));
        }
        assert!(still_good > 100, "most values may be anything");
    }
}
