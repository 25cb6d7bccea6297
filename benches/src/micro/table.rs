//! In-memory partitions for the microbenchmarks, filled with generated rows.

use std::sync::Arc;

use stoa_protocol::LogIndex;
use stoa_store::{ColumnOrders, Command, Outcome, Partition, PartitionReader, StoreOptions};

use crate::data::rows::FloatGroup;
pub use crate::store::BATCH_ROWS;
use crate::store::fill;

/// Features per row.
pub const FEATURES: usize = 48;
/// The rows of a table that fits in the CPU caches, so that code dominates the cost: about 1 MiB with 48 features.
pub const SMALL_ROWS: u64 = 4_096;

/// A partition with one feature group.
pub struct Table {
    pub floats: FloatGroup,
    pub partition: Partition,
    pub reader: PartitionReader,
}

impl Table {
    pub fn empty(features: usize) -> Self {
        Self::with(options(), features)
    }

    /// An empty table with custom store options.
    fn with(options: StoreOptions, features: usize) -> Self {
        let floats = FloatGroup::new(features);
        let (mut partition, reader) = Partition::new(options);
        partition.apply(LogIndex(1), &Command::Define(floats.group.clone()));
        Self { floats, partition, reader }
    }

    /// A table with the rows `0..rows` in version 0.
    pub fn filled(features: usize, rows: u64) -> Self {
        Self::empty(features).fill(rows)
    }

    /// Like [`Self::filled`], with the columns ordered for views that read these features.
    pub fn filled_for(views: &[Vec<u16>], features: usize, rows: u64) -> Self {
        let group = FloatGroup::new(features).group.id;
        let column_orders = Arc::new(ColumnOrders::by_views(views.iter().map(|view| (group, view.clone()))));
        Self::with(StoreOptions { column_orders, ..options() }, features).fill(rows)
    }

    fn fill(mut self, rows: u64) -> Self {
        fill(&self.floats, &mut self.partition, 0..rows, 0);
        self
    }

    /// A command that writes these rows.
    pub fn write(&self, ids: impl Iterator<Item = u64>, version: i64) -> Command {
        Command::Write { stamp_us: version, step: None, batch: self.floats.batch(ids, version) }
    }
}

/// Applies a command at the next log index.
pub fn apply(partition: &mut Partition, command: &Command) -> Outcome {
    partition.apply(LogIndex(partition.applied().0 + 1), command)
}

/// Store options with a fixed index seed, so that runs are repeatable.
pub fn options() -> StoreOptions {
    StoreOptions { index_seed: 7, ..StoreOptions::default() }
}
