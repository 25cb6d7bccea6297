//! The read path: multi-gets, statistics and change streams.
//!
//! This layer owns the batches of ReadIndex requests and what is known of the lag of mirrors. Its loops refresh the
//! staleness of replicas that are being read, and copy unarchived rows from other replicas. It writes no rows to a
//! partition, and must not know maintenance or placement.
//!
//! Start at `Reads::handle_read` in `admission.rs`, then `multi_get.rs`. Most reads take `fast_path.rs` and `multi_partition.rs`.

mod admission;
mod cold;
mod fast_path;
mod key_status;
pub(crate) mod mirror_lag;
mod multi_get;
pub(crate) mod multi_partition;
mod read_index;
mod refresh;
mod sampling;
pub(crate) mod statistics;
pub(crate) mod stopped_mirrors;
pub(crate) mod streams;
mod unwritten;

use std::sync::Arc;

pub(crate) use self::admission::{LARGE_READ_REQUEST_BYTES, RESPONSE_MEMORY_MAX};
use self::mirror_lag::MirrorLag;
use self::read_index::ReadIndexBatcher;
use self::stopped_mirrors::StoppedMirrors;
pub(crate) use self::streams::ChangeStreams;
use self::unwritten::EmptyPartition;
use crate::access::Access;
use crate::context::NodeContext;
use crate::replicas::{ClusterTime, ReplicaTable, Replicas};

/// Serves multi-gets at the requested consistency level, and samples of the stored rows.
pub(crate) struct Reads {
    ctx: Arc<NodeContext>,
    pub access: Arc<Access>,
    table: Arc<ReplicaTable>,
    clock: Arc<ClusterTime>,
    replicas: Arc<Replicas>,
    pub(crate) streams: Arc<ChangeStreams>,
    rounds: ReadIndexBatcher,
    unwritten: EmptyPartition,
    pub(crate) mirror_lag: Arc<MirrorLag>,
    pub(crate) stopped_mirrors: StoppedMirrors,
}

impl Reads {
    pub(crate) fn new(access: &Arc<Access>, replicas: &Arc<Replicas>, streams: &Arc<ChangeStreams>) -> Arc<Self> {
        let ctx = &replicas.ctx;
        Arc::new(Self {
            ctx: replicas.ctx.clone(),
            access: access.clone(),
            table: replicas.table.clone(),
            clock: replicas.clock.clone(),
            replicas: replicas.clone(),
            streams: streams.clone(),
            rounds: ReadIndexBatcher::new(&ctx.env.context.bounds),
            unwritten: EmptyPartition::new(ctx.options.versions.1, ctx.env.context.clock.clone()),
            mirror_lag: MirrorLag::new(ctx, &replicas.table),
            stopped_mirrors: StoppedMirrors::default(),
        })
    }

    pub(crate) fn start(self: &Arc<Self>) {
        self.ctx.spawn_critical("refresh staleness", refresh::refresh_staleness(self.clone()));
        self.streams.start();
    }
}
