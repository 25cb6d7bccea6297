//! The replicas that serve, in one table: a read takes one lock, however many partitions it is spread over. The table may be a pulse
//! behind, so each entry is asked whether it still holds; a read that lacks one goes the long way.

use std::sync::{Arc, PoisonError, RwLock};

use stoa_env::Disk;
use stoa_protocol::PartitionId;
use stoa_protocol::map::find_partition;
use stoa_store::PartitionReader;

use super::Hosted;

pub(super) struct Serving<D: Disk>(RwLock<Table<D>>);

/// Ascending.
pub(super) struct Table<D: Disk>(Arc<[(PartitionId, Served<D>)]>);

pub(super) struct Served<D: Disk> {
    pub hosted: Arc<Hosted<D>>,
    pub reader: PartitionReader,
    /// Its place in the table.
    pub number: usize,
}

impl<D: Disk> Serving<D> {
    pub fn new() -> Self {
        Self(RwLock::new(Table(Arc::new([]))))
    }

    pub fn table(&self) -> Table<D> {
        Table(self.0.read().unwrap_or_else(PoisonError::into_inner).0.clone())
    }

    /// Makes it that of these replicas, which ascend.
    pub fn renew(&self, all: &[Arc<Hosted<D>>]) {
        let serving = all.iter().filter(|hosted| hosted.replica.is_caught_up() && !hosted.replica.is_out());
        // Kept to the end, so that rows which it alone still has are not freed under the lock.
        let old = self.table();
        let known = old.0.iter().map(|(_, served)| served.reader.is_current().then_some(Arc::as_ptr(&served.hosted)));
        if !known.eq(serving.clone().map(|hosted| Some(Arc::as_ptr(hosted)))) {
            let new = serving.enumerate().map(|(number, hosted)| {
                (hosted.replica.partition(), Served { hosted: hosted.clone(), reader: hosted.view.reader(), number })
            });
            *self.0.write().unwrap_or_else(PoisonError::into_inner) = Table(new.collect());
        }
    }
}

impl<D: Disk> Table<D> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, partition: PartitionId) -> Option<&Served<D>> {
        find_partition(&self.0, partition)
            .filter(|served| served.reader.is_current() && !served.hosted.replica.is_out())
    }
}
