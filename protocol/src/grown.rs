//! Bytes that grow at their end, in memory that is used again and again.

use std::ops::Deref;

/// As a `Vec`, but that room for more is not filled with zeros before it is written to, where something has been before.
#[derive(Debug, Clone, Default)]
pub(crate) struct Grown {
    memory: Vec<u8>,
    len: usize,
}

impl Grown {
    /// Nothing yet, in the memory of something else.
    pub fn over(memory: Vec<u8>) -> Self {
        Self { memory, len: 0 }
    }

    /// So many bytes more, to be written to: what is in them is of an earlier time.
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

    /// Lets somebody append who needs a `Vec` for that.
    pub fn append<V>(&mut self, append: impl FnOnce(&mut Vec<u8>) -> V) -> V {
        self.memory.truncate(self.len);
        let outcome = append(&mut self.memory);
        self.len = self.memory.len();
        outcome
    }

    /// Appends values of one width.
    pub fn extend_from_numbers<const N: usize>(&mut self, numbers: impl ExactSizeIterator<Item = [u8; N]>) {
        let room = self.grow(numbers.len() * N).as_chunks_mut::<N>().0;
        room.iter_mut().zip(numbers).for_each(|(room, number)| *room = number);
    }

    /// Appends zeros up to the next multiple of eight.
    pub fn pad(&mut self) {
        let by = self.len.next_multiple_of(8) - self.len;
        self.grow(by).fill(0);
    }

    /// Has room for so many bytes in all.
    pub fn reserve(&mut self, bytes: usize) {
        self.memory.reserve(bytes.saturating_sub(self.memory.len()));
    }

    /// Keeps the first bytes alone.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    /// Keeps the memory alone.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// What there is, and nothing of earlier times.
    pub fn into_vec(mut self) -> Vec<u8> {
        self.memory.truncate(self.len);
        self.memory
    }
}

impl Deref for Grown {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[..self.len]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_there_before_is_not_seen() {
        let mut grown = Grown::over(vec![7; 20]);
        grown.extend_from_slice(&[1, 2, 3]);
        grown.pad();
        assert_eq!(grown[..], [1, 2, 3, 0, 0, 0, 0, 0]);
        grown.extend_from_numbers([[4, 4], [5, 5]].into_iter());
        grown.truncate(10);
        assert_eq!(grown.clone().into_vec(), [1, 2, 3, 0, 0, 0, 0, 0, 4, 4]);
        grown.clear();
        assert!(grown.is_empty());
        assert_eq!(grown.grow(30).len(), 30, "more than there was");
    }
}
