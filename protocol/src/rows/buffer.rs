//! An append-only byte buffer that reuses its memory.

use std::ops::Deref;

/// Like a `Vec<u8>`, but growing into previously used memory does not zero it first.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReusableBuffer {
    memory: Vec<u8>,
    len: usize,
}

impl ReusableBuffer {
    /// An empty buffer that reuses this memory.
    pub fn reusing(memory: Vec<u8>) -> Self {
        Self { memory, len: 0 }
    }

    /// Grows by `by` bytes and returns them for writing. They may contain stale data.
    #[inline]
    pub fn grow(&mut self, by: usize) -> &mut [u8] {
        let end = self.len + by;
        if end > self.memory.len() {
            self.memory.resize(end, 0);
        }
        &mut self.memory[std::mem::replace(&mut self.len, end)..end]
    }

    /// Appends bytes.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        if self.len == self.memory.len() {
            self.memory.extend_from_slice(bytes);
            self.len = self.memory.len();
        } else {
            self.grow(bytes.len()).copy_from_slice(bytes);
        }
    }

    /// Runs a function that appends to a `Vec`.
    pub fn append<V>(&mut self, append: impl FnOnce(&mut Vec<u8>) -> V) -> V {
        self.memory.truncate(self.len);
        let outcome = append(&mut self.memory);
        self.len = self.memory.len();
        outcome
    }

    /// Appends fixed-width values.
    pub fn extend_from_numbers<const N: usize>(&mut self, numbers: impl ExactSizeIterator<Item = [u8; N]>) {
        let slots = self.grow(numbers.len() * N).as_chunks_mut::<N>().0;
        slots.iter_mut().zip(numbers).for_each(|(slot, number)| *slot = number);
    }

    /// Appends zeros up to the next multiple of eight.
    pub fn pad(&mut self) {
        let by = self.len.next_multiple_of(8) - self.len;
        self.grow(by).fill(0);
    }

    /// Reserves capacity for `bytes` in total.
    pub fn reserve(&mut self, bytes: usize) {
        self.memory.reserve(bytes.saturating_sub(self.memory.len()));
    }

    /// Keeps only the first `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Empties the buffer, and keeps its memory.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Returns the contents, without any stale data.
    pub fn into_vec(mut self) -> Vec<u8> {
        self.memory.truncate(self.len);
        self.memory
    }
}

impl Deref for ReusableBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_contents_are_not_visible() {
        let mut buffer = ReusableBuffer::reusing(vec![7; 20]);
        buffer.extend_from_slice(&[1, 2, 3]);
        buffer.pad();
        assert_eq!(buffer[..], [1, 2, 3, 0, 0, 0, 0, 0]);
        buffer.extend_from_numbers([[4, 4], [5, 5]].into_iter());
        buffer.truncate(10);
        assert_eq!(buffer.clone().into_vec(), [1, 2, 3, 0, 0, 0, 0, 0, 4, 4]);
        buffer.clear();
        assert!(buffer.is_empty());
        assert_eq!(buffer.grow(30).len(), 30, "more than there was");
    }
}
