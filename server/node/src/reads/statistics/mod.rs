//! Statistics of a feature group or view on this node. A caller that can see a feature group gets its row count and
//! freshness, one that may read a feature gets its share of nulls, and owners also see who reads it.

pub(crate) mod measures;
mod row_count;
mod sample;

use std::collections::BTreeSet;

use stoa_catalog::{Catalog, Principal};
use stoa_protocol::about::{FullName, Subject};
use stoa_protocol::key::KeyBlock;
use stoa_protocol::message::{GroupRequest, ViewRequest};
use stoa_protocol::statistics::{EXAMPLES_MAX, ReaderStatistics, RowStatistics, StatisticsAnswer, StatisticsRequest};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId, PartitionId};
use stoa_raft::metadata::ClusterMetadata;

use super::Reads;

/// The rows that are sampled for nulls over all partitions. Shares are then within 2 percentage points, with 99%
/// confidence.
const SAMPLE_ROWS: usize = 4_096;
/// The values that are examined before reads get a turn: about a millisecond of work.
const VALUES_PER_YIELD: usize = 1 << 17;
/// The most readers in a response, busiest first.
const READERS_LISTED_MAX: usize = 1_000;

impl Reads {
    pub(crate) async fn statistics(
        &self,
        request: &StatisticsRequest,
        who: &Principal,
        state: &ClusterMetadata,
    ) -> Result<StatisticsAnswer, ErrorBody> {
        let catalog = &state.catalog;
        let mut about = catalog.about(&request.of).cloned();
        match request.of.clone() {
            Subject::Group(FullName { project, name, version }) => {
                let group = catalog.open_group(who, &GroupRequest { project, name, version })?;
                if let Some(about) = &mut about {
                    let seen = group.places();
                    about.features.retain(|feature| seen.contains_key(feature.name.as_str()));
                }
                let is_here = |features: &[u16]| catalog.check_readable(group.id, features).is_ok();
                let wanted = if is_here(&[]) { &request.partitions[..] } else { &[] };
                let (partitions, mut rows) = self.row_statistics(&group, wanted, state).await;
                let mut readable = catalog.readable(who, group.id);
                readable.retain(|at| is_here(&[*at]));
                (0..)
                    .zip(&mut rows.nulls)
                    .filter(|(at, _)| !readable.contains(at))
                    .for_each(|(_, nulls)| *nulls = None);
                let name = group.full_name();
                let readers =
                    self.access.gate.readers.statistics(|reader| reader.groups.contains(&name), self.ctx.now());
                Ok(StatisticsAnswer {
                    about,
                    partitions,
                    rows,
                    readers: visible_readers(readers, catalog, who, &group.project),
                })
            }
            Subject::View(FullName { project, name, version }) => {
                let view = catalog.open_view(who, &ViewRequest { project, name, version })?.view;
                let name = view.full_name();
                let readers = self.access.gate.readers.statistics(|reader| reader.view == name, self.ctx.now());
                let readers = visible_readers(readers, catalog, who, &view.project);
                Ok(StatisticsAnswer { about, partitions: Vec::new(), rows: RowStatistics::default(), readers })
            }
            other => Err(ErrorBody::new(
                ErrorCode::BadRequest,
                format!("{other} has no statistics; only feature groups and views do"),
            )),
        }
    }

    /// Samples keys of a feature group. Keys reveal who has a row, so the caller needs a role in the project and
    /// permission to read all features.
    pub(crate) fn example_keys(
        &self,
        id: FeatureGroupId,
        who: &Principal,
        state: &ClusterMetadata,
    ) -> Result<KeyBlock, ErrorBody> {
        let catalog = &state.catalog;
        let Some(group) =
            catalog.group(id).map(|known| &known.group).filter(|group| catalog.role(who, &group.project).is_some())
        else {
            return Err(ErrorBody::new(
                ErrorCode::Forbidden,
                format!("listing a feature group's keys requires a role in its project, where {who} has no role"),
            ));
        };
        catalog.may_read(who, id, &group.live_features().map(|(at, _)| at).collect::<Vec<_>>())?;
        catalog.check_readable(id, &[])?;
        let partitions = state.map.set(group.set).into_iter().flat_map(|set| &set.partitions);
        let hosted: Vec<_> = partitions.filter_map(|partition| self.table.hosted(partition.id)).collect();
        if hosted.is_empty() {
            return Err(ErrorBody::new(
                ErrorCode::NotHere,
                format!("node {} has no rows of {}", self.ctx.info.id, group.full_name()),
            ));
        }
        let mut keys = KeyBlock::new();
        for hosted in hosted {
            hosted.view.reader().sample_keys(id, EXAMPLES_MAX - keys.len(), &mut keys);
        }
        Ok(keys)
    }

    async fn row_statistics(
        &self,
        group: &FeatureGroup,
        request: &[PartitionId],
        state: &ClusterMetadata,
    ) -> (Vec<PartitionId>, RowStatistics) {
        let of_set = state.map.set(group.set).map_or(1, |set| set.partitions.len());
        let sample = SAMPLE_ROWS.div_ceil(of_set).min(VALUES_PER_YIELD / group.features.len().max(1));
        let (mut partitions, mut rows) = (Vec::new(), RowStatistics::default());
        for partition in request.iter().take(of_set).collect::<BTreeSet<_>>() {
            let Some(hosted) = self.table.hosted(*partition) else { continue };
            let reader = hosted.view.reader();
            if hosted.replica.is_caught_up() && hosted.replica.halt_reason().is_none() && !reader.is_hydrating(group.id)
            {
                rows.add(self.ctx.background().run_unpaced(|| reader.statistics(group.id, sample)));
                partitions.push(*partition);
                tokio::task::yield_now().await;
            }
        }
        (partitions, rows)
    }
}

fn visible_readers(
    mut readers: Vec<ReaderStatistics>,
    catalog: &Catalog,
    who: &Principal,
    project: &str,
) -> Vec<ReaderStatistics> {
    for reader in &mut readers {
        if !catalog.may_see_reader(who, project, reader.view.split_once('/').map(|(by, _)| by)) {
            (reader.who, reader.view) = Default::default();
        }
    }
    ReaderStatistics::merged(readers).into_iter().take(READERS_LISTED_MAX).collect()
}
