//! Compacts the memory of partitions that are not being written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::JoinSet;
use stoa_protocol::{LogIndex, PartitionId};

use super::GarbageCollector;
use crate::context::join_each;

/// How long one step of a replica's compaction may take before the loop continues without it.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Compacts the memory of partitions that have applied nothing since the last scan. Busy partitions do that as they
/// apply commands.
pub(crate) async fn compact_memory(gc: Arc<GarbageCollector>) {
    let mut applied_before: BTreeMap<PartitionId, LogIndex> = BTreeMap::new();
    loop {
        let mut compactions = JoinSet::new();
        let mut applied_now = BTreeMap::new();
        for hosted in gc.table.all_hosted() {
            let reader = hosted.view.reader();
            let (partition, applied) = (hosted.replica.partition(), reader.applied());
            if reader.needs_compaction() && applied_before.get(&partition) == Some(&applied) {
                compactions.spawn(async move {
                    stoa_env::timeout(COMPACTION_TIMEOUT, hosted.replica.compact_memory()).await.is_ok()
                });
            }
            applied_now.insert(partition, applied);
        }
        applied_before = applied_now;
        let pause = gc.table.scan_interval();
        let (is_compact, idle_sleep) = (compactions.is_empty(), gc.ctx.scan_sleep(pause));
        join_each(compactions, drop).await;
        if is_compact { idle_sleep.await } else { stoa_env::sleep(pause).await }
    }
}
