//! Deferred reclamation: retired objects wait here until no reader can access them.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;

use stoa_protocol::FeatureGroupId;

use super::arena::ArenaRef;
use super::epochs::Epochs;
use super::segment_addr::SegmentAddr;

/// A retired object.
pub(crate) enum Garbage {
    /// A row number of a table.
    Row(FeatureGroupId, u32),
    /// A value or key in the arena.
    Value(ArenaRef),
    /// A segment of a table's index.
    Segment(FeatureGroupId, SegmentAddr),
    /// A heap object: an index directory or a table list.
    Memory(Box<RetiredMemory>),
}

pub(crate) struct RetiredMemory {
    pub memory: Arc<dyn Any + Send + Sync>,
    /// The bytes freed by dropping it, or 0 if they are counted elsewhere.
    pub bytes: usize,
}

/// The writer's side of the [`Epochs`]: retired objects with their epochs, oldest first.
pub(crate) struct GarbageQueue {
    epochs: Arc<Epochs>,
    queue: VecDeque<(u64, Garbage)>,
    /// The size of the queued [`RetiredMemory`], including its boxes.
    memory_bytes: usize,
}

/// The capacity up to which the queue is never shrunk.
const QUEUE_KEPT: usize = 4_096;

impl GarbageQueue {
    pub(super) fn new(epochs: Arc<Epochs>) -> Self {
        Self { epochs, queue: VecDeque::new(), memory_bytes: 0 }
    }

    /// Retires an object that new readers can no longer reach.
    pub fn push(&mut self, item: Garbage) {
        self.memory_bytes += item.memory_bytes();
        self.queue.push_back((self.epochs.current(), item));
    }

    /// Passes everything that no reader can still access to `reuse`. It scans all reader slots, so call it once per
    /// command.
    pub fn collect(&mut self, mut reuse: impl FnMut(Garbage)) {
        if self.queue.is_empty() {
            return;
        }
        let held = self.epochs.advance();
        while self.queue.front().is_some_and(|(epoch, _)| *epoch < held) {
            let (_, item) = self.queue.pop_front().expect("the front was there");
            self.memory_bytes -= item.memory_bytes();
            reuse(item);
        }
        // A long snapshot makes the queue grow temporarily.
        if self.queue.capacity() > QUEUE_KEPT && self.queue.len() < self.queue.capacity() / 4 {
            self.queue.shrink_to(self.queue.len() * 2);
        }
    }

    /// The size of the queued heap objects in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// The size of the queue itself in bytes.
    pub fn list_bytes(&self) -> usize {
        self.queue.capacity() * size_of::<(u64, Garbage)>()
    }

    /// The queued objects, for accounting and checks.
    pub fn iter(&self) -> impl Iterator<Item = &Garbage> {
        self.queue.iter().map(|(_, item)| item)
    }
}

impl Garbage {
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Memory(retired) => retired.bytes + size_of::<RetiredMemory>(),
            Self::Row(..) | Self::Value(_) | Self::Segment(..) => 0,
        }
    }
}

impl Drop for GarbageQueue {
    /// Readers can outlive the writer, so the epochs take over the memory that they may still access.
    fn drop(&mut self) {
        let memory = self.queue.drain(..).filter_map(|(_, item)| match item {
            Garbage::Memory(retired) => Some(retired.memory),
            Garbage::Row(..) | Garbage::Value(_) | Garbage::Segment(..) => None,
        });
        self.epochs.adopt_orphans(memory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_defers_only_objects_retired_in_or_after_its_epoch() {
        let (epochs, mut garbage) = Epochs::new();
        let row = |row| Garbage::Row(FeatureGroupId(1), row);
        let collect = |garbage: &mut GarbageQueue| {
            let mut rows = Vec::new();
            garbage.collect(|item| {
                if let Garbage::Row(_, row) = item {
                    rows.push(row);
                }
            });
            rows
        };
        garbage.push(row(1));
        let reader = epochs.pin(0);
        assert_eq!(collect(&mut garbage), [] as [u32; 0], "retired before the reader came, in the same epoch");
        let late = epochs.pin(0);
        garbage.push(row(2));
        drop(reader);
        assert_eq!(collect(&mut garbage), [1], "the late reader came after row 1 was out of reach");
        drop(late);
        assert_eq!(collect(&mut garbage), [2]);
    }
}
