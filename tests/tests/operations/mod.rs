//! Planned changes of a cluster, and repairs after a loss of data.

mod emptied_node;
mod new_addresses;
mod pools;
mod rebuilt_replica;
mod recovery;
mod rolling_restart;

mod slow {
    mod grow_and_shrink;
}
