//! Column layouts, and the baseline for read cost: copying random rows from plain arrays, without an index, validity
//! bits or reader synchronization.

#![allow(clippy::disallowed_methods)] // benchmarks use the real clock

use std::hint::black_box;
use std::time::Instant;

use memmap2::{MmapMut, MmapOptions};

use crate::data::rows::RandomIds;
use crate::store::{FEATURES, READ_ROWS};

/// The size of a cache line.
const LINE_BYTES: usize = 64;
/// The size of a Float32.
const VALUE_BYTES: usize = 4;

/// A way to arrange a row's columns in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    /// The name in the output.
    pub name: &'static str,
    /// The contiguous bytes of a row in a plain array.
    bare_bytes: usize,
    /// The column group width in the store, which is a multiple of the word size.
    pub lane_bytes: usize,
}

/// The layouts that are compared. The last is the store's default.
pub const LAYOUTS: [Layout; 3] = [
    Layout { name: "columns", bare_bytes: VALUE_BYTES, lane_bytes: 8 },
    Layout { name: "tiles", bare_bytes: LINE_BYTES, lane_bytes: LINE_BYTES },
    Layout { name: "rows", bare_bytes: FEATURES * VALUE_BYTES, lane_bytes: 256 },
];

/// How the cache lines of a read's rows are prefetched before the first row is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Prefetch {
    /// Load one byte of each line, which brings it into L1.
    Touched,
    /// Issue an L2 prefetch instruction, as the store does. Targets other than x86_64 load a byte instead.
    Hinted,
}

impl Prefetch {
    /// Prefetches all cache lines of a row.
    #[inline(always)]
    fn row(self, row: &[u8]) -> u8 {
        let lines = row.iter().step_by(LINE_BYTES);
        let last = row.last().expect("a row has bytes");
        match self {
            Self::Touched => lines.fold(*last, |sum, byte| sum.wrapping_add(*byte)),
            Self::Hinted => {
                lines.for_each(prefetch_line);
                prefetch_line(last);
                0
            }
        }
    }
}

/// Prefetches the cache line of a byte into L2. The standard library has no safe prefetch.
#[inline(always)]
#[allow(unsafe_code)]
fn prefetch_line(byte: &u8) {
    #[cfg(target_arch = "x86_64")]
    {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        // SAFETY: A prefetch does not access memory, and every x86_64 processor supports SSE.
        unsafe { _mm_prefetch::<_MM_HINT_T1>(std::ptr::from_ref(byte).cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    black_box(*byte);
}

/// Allocates memory as the store does: populated, and in huge pages where available. Other memory would slow the copy
/// for a reason unrelated to the comparison.
fn memory(bytes: usize) -> std::io::Result<MmapMut> {
    let mut map = MmapOptions::new().len(bytes.max(1)).map_anon()?;
    #[cfg(target_os = "linux")]
    // Huge pages are best-effort, as in the store.
    let _ = map.advise(memmap2::Advice::HugePage);
    map.fill(1);
    Ok(map)
}

impl Layout {
    /// A row-major layout for this many features.
    pub fn of_rows(features: usize) -> Self {
        let bytes = features * VALUE_BYTES;
        Self { name: "rows", bare_bytes: bytes, lane_bytes: bytes }
    }

    /// Allocates plain arrays for `rows` rows and the first `columns` columns.
    pub fn plain(&self, rows: u64, columns: usize) -> std::io::Result<PlainArrays> {
        let count = (columns * VALUE_BYTES).div_ceil(self.bare_bytes);
        let arrays: Result<Vec<_>, _> = (0..count).map(|_| memory(rows as usize * self.bare_bytes)).collect();
        Ok(PlainArrays { arrays: arrays?, rows, row_bytes: self.bare_bytes })
    }
}

/// Column data without an index, validity bits or reader synchronization.
pub struct PlainArrays {
    arrays: Vec<MmapMut>,
    rows: u64,
    /// The bytes per row in each array.
    row_bytes: usize,
}

impl PlainArrays {
    /// Touches every page, as [`touch_pages`](super::touch_pages) does for a partition.
    pub fn touch_pages(&self) {
        let page = rustix::param::page_size();
        let sum = |array: &MmapMut| array.iter().step_by(page).fold(0_u8, |sum, byte| sum.wrapping_add(*byte));
        black_box(self.arrays.iter().map(sum).fold(0, u8::wrapping_add));
    }

    /// Returns the nanoseconds per row of `reads` copies of the first `columns` columns of 100 random rows. All rows of
    /// a read are prefetched before the first is copied, so that their cache misses overlap.
    pub fn time(&self, columns: usize, prefetch: Prefetch, reads: u64, seed: u64) -> f64 {
        let row_bytes = self.row_bytes;
        // The bytes per row to copy from each array.
        let bytes = |array: usize| (columns * VALUE_BYTES - array * row_bytes).min(row_bytes);
        let arrays: Vec<(&[u8], usize)> =
            (0..(columns * VALUE_BYTES).div_ceil(row_bytes)).map(|at| (&self.arrays[at][..], bytes(at))).collect();
        let mut out = vec![0_u8; READ_ROWS * columns * VALUE_BYTES];
        let random_ids = RandomIds::new(seed, self.rows).take(reads as usize * READ_ROWS);
        let places: Vec<usize> = random_ids.map(|row| row as usize * row_bytes).collect();
        let start = Instant::now();
        for read in places.chunks(READ_ROWS) {
            for &(array, bytes) in &arrays {
                let touched =
                    read.iter().fold(0_u8, |sum, &from| sum.wrapping_add(prefetch.row(&array[from..][..bytes])));
                black_box(touched);
            }
            for (to, &from) in out.chunks_exact_mut(columns * VALUE_BYTES).zip(read) {
                let mut end = 0;
                for &(array, bytes) in &arrays {
                    to[end..end + bytes].copy_from_slice(&array[from..from + bytes]);
                    end += bytes;
                }
            }
            black_box(&mut out);
        }
        start.elapsed().as_nanos() as f64 / places.len() as f64
    }
}
