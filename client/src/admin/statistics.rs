//! Collects the statistics of a feature group or view: row statistics from one replica of each partition, and readers
//! from all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use stoa_env::Transport;
use stoa_protocol::about::{About, FullName, Subject};
use stoa_protocol::key::{KeyBlock, decode_key};
use stoa_protocol::map::PartitionInfo;
use stoa_protocol::message::Kind;
use stoa_protocol::statistics::{
    ExamplesRequest, ReaderStatistics, RowStatistics, StatisticsAnswer, StatisticsRequest,
};
use stoa_protocol::{FeatureGroup, KeyValue, NodeId, PartitionId};

use crate::cluster::client::{Client, OPEN_DEADLINE};
use crate::error::{AdminError, admin_error};

/// The timeout for each node.
pub(super) const NODE_LIMIT: Duration = Duration::from_secs(2);

/// The current statistics of a feature group or view.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Statistics {
    /// Its descriptive metadata.
    pub about: Option<About>,
    /// The row statistics of a feature group.
    pub rows: RowStatistics,
    /// Its readers, busiest first.
    pub readers: Vec<ReaderStatistics>,
    /// Partitions whose rows are not counted, because no replica reported them.
    pub partitions_missing: BTreeSet<PartitionId>,
    /// Nodes whose readers are not counted, because they did not respond.
    pub nodes_missing: BTreeSet<NodeId>,
}

impl<T: Transport> Client<T> {
    /// The row statistics and readers of a feature group.
    ///
    /// # Errors
    /// [`AdminError`] if no node responds. Nodes of earlier releases reject the request.
    pub async fn group_statistics(&self, group: &FeatureGroup) -> Result<Statistics, AdminError> {
        let name = FullName { project: group.project.clone(), name: group.name.clone(), version: group.version };
        let map = self.map();
        self.statistics(&Subject::Group(name), map.set(group.set).map_or(&[], |set| &set.partitions)).await
    }

    /// The readers of a view.
    ///
    /// # Errors
    /// As [`group_statistics`](Self::group_statistics).
    pub async fn view_statistics(&self, view: FullName) -> Result<Statistics, AdminError> {
        self.statistics(&Subject::View(view), &[]).await
    }

    /// A few keys that have rows in a feature group, for trying a read. It is empty if the nearest node with a replica
    /// has no rows.
    ///
    /// # Errors
    /// [`AdminError`]: rejected unless the caller has a role in the group's project and may read all of its features.
    pub async fn examples(&self, group: &FeatureGroup) -> Result<Vec<Vec<KeyValue>>, AdminError> {
        let answer = self.fetch_no_sync(Kind::Examples, &ExamplesRequest { group: group.id }).await;
        let keys: KeyBlock =
            answer.map_err(|error| admin_error("request for example keys", error, OPEN_DEADLINE, 1))?;
        Ok(keys.iter().filter_map(|key| decode_key(&group.entity.key_types(), key).ok()).collect())
    }

    async fn statistics(&self, of: &Subject, partitions: &[PartitionInfo]) -> Result<Statistics, AdminError> {
        let nodes: BTreeSet<NodeId> = self.map().nodes.iter().map(|node| node.id).collect();
        let partitions_missing = partitions.iter().map(|partition| partition.id).collect();
        let mut statistics = Statistics { partitions_missing, nodes_missing: nodes.clone(), ..Statistics::default() };
        let mut by_node: BTreeMap<NodeId, Vec<PartitionId>> = nodes.iter().map(|node| (*node, Vec::new())).collect();
        let mut failed = BTreeMap::new();
        // The first round asks all nodes. Later rounds ask the next replica of each partition that is still missing.
        for round in 0..partitions.iter().map(|partition| partition.replicas.len()).max().unwrap_or(1) {
            for partition in partitions.iter().filter(|partition| statistics.partitions_missing.contains(&partition.id))
            {
                if let Some(replica) =
                    partition.replicas.get(round).filter(|replica| !failed.contains_key(&replica.node))
                {
                    by_node.entry(replica.node).or_default().push(partition.id);
                }
            }
            let ask = |(node, partitions)| async move {
                (node, self.statistics_at(node, &StatisticsRequest { of: of.clone(), partitions }).await)
            };
            for (node, answer) in join_all(std::mem::take(&mut by_node).into_iter().map(ask)).await {
                match answer {
                    Ok(answer) => statistics.take(node, answer),
                    Err(error) => _ = failed.insert(node, error),
                }
            }
        }
        match failed.pop_first() {
            Some((_, error)) if statistics.nodes_missing == nodes => Err(error),
            _ => Ok(Statistics { readers: ReaderStatistics::merged(statistics.readers), ..statistics }),
        }
    }

    async fn statistics_at(&self, node: NodeId, request: &StatisticsRequest) -> Result<StatisticsAnswer, AdminError> {
        self.ask("statistics request", self.peer(node)?, Kind::Facts, request, NODE_LIMIT).await
    }
}

impl Statistics {
    fn take(&mut self, node: NodeId, answer: StatisticsAnswer) {
        self.about = answer.about;
        self.rows.add(answer.rows);
        answer.partitions.iter().for_each(|partition| _ = self.partitions_missing.remove(partition));
        if self.nodes_missing.remove(&node) {
            self.readers.extend(answer.readers);
        }
    }
}
