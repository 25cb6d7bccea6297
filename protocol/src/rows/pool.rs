//! A pool of reusable byte buffers.
//!
//! For a buffer of a few hundred kilobytes, faulting in fresh pages costs more than filling them. Code that produces
//! many such buffers in sequence reuses those that are no longer referenced.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// A shared pool of free buffers.
#[derive(Debug, Clone)]
pub struct Pool(Arc<Mutex<FreeList>>);

#[derive(Debug)]
struct FreeList {
    buffers: Vec<Vec<u8>>,
    /// The total capacity of `buffers`.
    bytes: usize,
    bytes_max: usize,
}

impl Pool {
    /// An empty pool that keeps at most `bytes_max` bytes.
    pub fn new(bytes_max: usize) -> Self {
        Self(Arc::new(Mutex::new(FreeList { buffers: Vec::new(), bytes: 0, bytes_max })))
    }

    /// Takes a free buffer, preferring one with a capacity of at least `bytes`. It still has its previous contents. If
    /// the pool is empty, the buffer is new.
    pub fn take_buffer(&self, bytes: usize) -> Vec<u8> {
        let mut free = self.free();
        let fits = free.buffers.iter().rposition(|buffer| buffer.capacity() >= bytes);
        let Some(at) = fits.or(free.buffers.len().checked_sub(1)) else { return Vec::new() };
        let buffer = free.buffers.swap_remove(at);
        free.bytes -= buffer.capacity();
        buffer
    }

    /// Wraps a buffer in `Bytes`. The buffer returns to the pool when the last reference is dropped.
    pub fn lend(&self, buffer: Vec<u8>) -> Bytes {
        Bytes::from_owner(PooledBuffer { buffer, pool: self.clone() })
    }

    fn free(&self) -> MutexGuard<'_, FreeList> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct PooledBuffer {
    buffer: Vec<u8>,
    pool: Pool,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let (buffer, mut free) = (std::mem::take(&mut self.buffer), self.pool.free());
        if free.bytes + buffer.capacity() <= free.bytes_max {
            free.bytes += buffer.capacity();
            free.buffers.push(buffer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreferenced_buffers_return_to_the_pool_up_to_its_limit() {
        let pool = Pool::new(3_000);
        let first = pool.lend(vec![7; 1_000]);
        let (at, slice) = (first.as_ptr(), first.slice(10..20));
        drop(first);
        assert!(pool.take_buffer(0).is_empty(), "a slice still refers to it");
        assert_eq!(slice[..], [7; 10]);
        drop(slice);
        drop([100, 2_500, 500].map(|bytes| pool.lend(vec![1; bytes])));
        let buffer = pool.take_buffer(600);
        assert_eq!((buffer.as_ptr(), buffer.len()), (at, 1_000));
        let mut rest = [pool.take_buffer(600).len(), pool.take_buffer(600).len(), pool.take_buffer(600).len()];
        rest.sort_unstable();
        assert_eq!(rest, [0, 100, 500], "2,500 would have been too many");
    }
}
