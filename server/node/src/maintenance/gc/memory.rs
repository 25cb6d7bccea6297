//! Compacts the memory of partitions that are not being written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use stoa_env::JoinSet;
use stoa_protocol::{LogIndex, PartitionId};

use super::GarbageCollector;
use crate::context::tasks::each;

/// How long one replica may take for a part of its tidying before the others go on without it.
const TIDY_LIMIT: Duration = Duration::from_secs(1);

/// Partitions to which no command comes give memory back that has come out of use; where commands come, they do that.
pub(crate) async fn tidy_up(gc: Arc<GarbageCollector>) {
    let mut seen: BTreeMap<PartitionId, LogIndex> = BTreeMap::new();
    loop {
        let mut tidied = JoinSet::new();
        let mut now = BTreeMap::new();
        for hosted in gc.table.all_hosted() {
            let reader = hosted.view.reader();
            let (partition, applied) = (hosted.replica.partition(), reader.applied());
            if reader.is_untidy() && seen.get(&partition) == Some(&applied) {
                tidied.spawn(async move { stoa_env::timeout(TIDY_LIMIT, hosted.replica.tidy()).await.is_ok() });
            }
            now.insert(partition, applied);
        }
        seen = now;
        let pause = gc.table.long_pause();
        let (is_tidy, lull) = (tidied.is_empty(), gc.ctx.lull_of_scan(pause));
        each(tidied, drop).await;
        if is_tidy { lull.await } else { stoa_env::sleep(pause).await }
    }
}
