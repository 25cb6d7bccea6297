//! The replicas that serve, in one table: a read takes one lock, however many partitions it is spread over. The table may be a pulse
//! behind, so each entry is asked whether it still holds; a read that lacks one looks for the replica itself.

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use stoa_protocol::PartitionId;
use stoa_protocol::map::find_partition;
use stoa_store::PartitionReader;

use super::hosted::HostedReplica;

pub(crate) struct Serving {
    table: RwLock<Table>,
    /// Those before it that reads still have, for a stay at the most: a read is not to free the rows of a replica that has gone.
    replaced: Mutex<Vec<Table>>,
}

/// Ascending.
pub(crate) struct Table(Arc<[(PartitionId, Served)]>);

pub(crate) struct Served {
    pub hosted: Arc<HostedReplica>,
    pub reader: PartitionReader,
    /// Its place in the table.
    pub number: usize,
}

impl Serving {
    pub fn new() -> Self {
        Self { table: RwLock::new(Table(Arc::new([]))), replaced: Mutex::default() }
    }

    pub fn table(&self) -> Table {
        Table(self.table.read().unwrap_or_else(PoisonError::into_inner).0.clone())
    }

    /// Makes it that of these replicas, which ascend.
    pub fn renew(&self, all: &[Arc<HostedReplica>]) {
        let serving = all.iter().filter(|hosted| hosted.replica.is_caught_up() && !hosted.replica.is_out());
        let (old, mut replaced) = (self.table(), self.replaced.lock().unwrap_or_else(PoisonError::into_inner));
        let known = old.0.iter().map(|(_, served)| served.reader.is_current().then_some(Arc::as_ptr(&served.hosted)));
        if !known.eq(serving.clone().map(|hosted| Some(Arc::as_ptr(hosted)))) {
            let new = serving.enumerate().map(|(number, hosted)| {
                (hosted.replica.partition(), Served { hosted: hosted.clone(), reader: hosted.view.reader(), number })
            });
            *self.table.write().unwrap_or_else(PoisonError::into_inner) = Table(new.collect());
            replaced.push(old);
        }
        replaced.retain(|table| Arc::strong_count(&table.0) > 1);
    }
}

impl Table {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn get(&self, partition: PartitionId) -> Option<&Served> {
        find_partition(&self.0, partition).filter(|served| {
            served.reader.is_current() && !served.hosted.replica.is_out() && served.hosted.is_open(&served.reader)
        })
    }
}
