//! A cached list of the serving replicas, so that a read takes one lock however many partitions it spans. It can be one
//! heartbeat out of date, so each entry is validated on use, and a read that finds none falls back to the replica
//! table.

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use stoa_protocol::PartitionId;
use stoa_protocol::map::find_partition;
use stoa_store::PartitionReader;

use super::hosted::HostedReplica;
use crate::context::lock;

#[derive(Default)]
pub(crate) struct Serving {
    table: RwLock<Table>,
    /// Earlier lists that reads still hold for one cache window. They are dropped here, so that a read never has to
    /// free the rows of a removed replica.
    replaced: Mutex<Vec<Table>>,
}

/// Sorted by partition ID.
#[derive(Default)]
pub(crate) struct Table(Arc<[(PartitionId, Served)]>);

pub(crate) struct Served {
    pub hosted: Arc<HostedReplica>,
    pub reader: PartitionReader,
    /// Its index in the table.
    pub number: usize,
}

impl Serving {
    pub fn table(&self) -> Table {
        Table(self.table.read().unwrap_or_else(PoisonError::into_inner).0.clone())
    }

    /// Updates the list. `all` must be sorted by partition ID.
    pub fn renew(&self, all: &[Arc<HostedReplica>]) {
        let serving = all.iter().filter(|hosted| hosted.replica.is_caught_up() && !hosted.replica.is_halted());
        let (old, mut replaced) = (self.table(), lock(&self.replaced));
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
            served.reader.is_current() && !served.hosted.replica.is_halted() && served.hosted.is_open(&served.reader)
        })
    }
}
