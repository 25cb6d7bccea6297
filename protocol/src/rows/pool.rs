//! A pool of reusable byte buffers.
//!
//! For a buffer of a few hundred kilobytes, faulting in fresh pages costs more than filling them. Code that produces
//! many such buffers in sequence reuses those that are no longer referenced.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// A shared pool of free buffers.
#[derive(Debug, Clone)]
pub struct Pool(Arc<Mutex<Free>>);

#[derive(Debug)]
struct Free {
    pieces: Vec<Vec<u8>>,
    /// The total capacity of `buffers`.
    bytes: usize,
    bytes_max: usize,
}

impl Pool {
    /// An empty pool that keeps at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Free { pieces: Vec::new(), bytes: 0, bytes_max })))
    }

    /// Takes a free buffer, preferring one with a capacity of at least `bytes`. It still has its previous contents. If
    /// the pool is empty, the buffer is new.
    pub fn piece(&self, bytes: usize) -> Vec<u8> {
        let mut free = self.free();
        let fits = free.pieces.iter().rposition(|piece| piece.capacity() >= bytes);
        let Some(at) = fits.or(free.pieces.len().checked_sub(1)) else { return Vec::new() };
        let piece = free.pieces.swap_remove(at);
        free.bytes -= piece.capacity();
        piece
    }

    /// Wraps a buffer in `Bytes`. The buffer returns to the pool when the last reference is dropped.
    pub fn lend(&self, piece: Vec<u8>) -> Bytes {
        Bytes::from_owner(Lent { piece, pool: self.clone() })
    }

    fn free(&self) -> MutexGuard<'_, Free> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Lent {
    piece: Vec<u8>,
    pool: Pool,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.piece
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        let (piece, mut free) = (std::mem::take(&mut self.piece), self.pool.free());
        if free.bytes + piece.capacity() <= free.bytes_max {
            free.bytes += piece.capacity();
            free.pieces.push(piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_comes_back_when_nobody_has_it_and_no_more_is_kept_than_allowed() {
        let pool = Pool::new(3_000);
        let first = pool.lend(vec![7; 1_000]);
        let (at, slice) = (first.as_ptr(), first.slice(10..20));
        drop(first);
        assert!(pool.piece(0).is_empty(), "somebody has a part of it");
        assert_eq!(slice[..], [7; 10]);
        drop(slice);
        drop([100, 2_500, 500].map(|bytes| pool.lend(vec![1; bytes])));
        let piece = pool.piece(600);
        assert_eq!((piece.as_ptr(), piece.len()), (at, 1_000));
        let mut rest = [pool.piece(600).len(), pool.piece(600).len(), pool.piece(600).len()];
        rest.sort_unstable();
        assert_eq!(rest, [0, 100, 500], "2,500 would have been too many");
    }
}
