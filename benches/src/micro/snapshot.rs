//! Creates the chunks of a snapshot, and restores a partition from them. A restore hydrates all rows and recomputes
//! their digest.

use std::hint::black_box;

use bytes::Bytes;
use stoa_store::Partition;

use super::case::{Case, Repeat, Work};
use super::table::{FEATURES, SMALL_ROWS, Table, options};

pub fn cases() -> Vec<Case> {
    vec![
        Case::new("snapshot/make", SMALL_ROWS, |_| make()),
        // A restored partition takes about 1 MiB.
        Case::new("snapshot/restore", SMALL_ROWS, |_| Restore::boxed()).prepare_at_most(32),
    ]
}

fn make() -> Box<dyn Work> {
    let table = Table::filled(FEATURES, SMALL_ROWS);
    Box::new(Repeat(move || {
        for part in table.partition.snapshot() {
            let _made = black_box(part);
        }
    }))
}

struct Restore {
    chunks: Vec<Bytes>,
    restored: Vec<Partition>,
}

impl Restore {
    fn boxed() -> Box<dyn Work> {
        let table = Table::filled(FEATURES, SMALL_ROWS);
        let parts = table.partition.snapshot();
        let chunks = parts.map(|part| part.expect("nothing is cold").into_chunk().expect("there is no base"));
        Box::new(Self { chunks: chunks.collect(), restored: Vec::new() })
    }
}

impl Work for Restore {
    /// Drops the restored partitions.
    fn prepare(&mut self, _count: u64) {
        self.restored.clear();
    }

    fn run(&mut self, count: u64) {
        for _ in 0..count {
            let (mut partition, _reader) =
                Partition::restore(options(), black_box(self.chunks.clone())).expect("the snapshot was just made");
            assert!(!partition.hydrate(usize::MAX).expect("the snapshot was just made"), "all rows are in memory");
            self.restored.push(partition);
        }
    }
}
