//! Follows a source that has replaced its rows or its schema: the mirror fills a staged generation, and switches.
//!
//! A staged generation has its own epoch, checkpoint and readable features, so the switch has nothing to hand over.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use stoa_catalog::federation::extends;
use stoa_client::{AdminError, Scan};
use stoa_env::{Transport, planted};
use stoa_protocol::backup::CatalogEntry;
use stoa_protocol::catalog::Definition;
use stoa_protocol::federation::ProgressRequest;
use stoa_protocol::generation::{Activation, Cause, EVICT_AT_PERCENT, Fill, GenerationCommand};
use stoa_protocol::key::partition_hash;
use stoa_protocol::memory_quota::mentions_refusal;
use stoa_protocol::versions::GENERATIONS_VERSION;
use stoa_protocol::{FeatureGroup, FeatureGroupId, PartitionSetId, Wire};
use tokio::sync::Semaphore;

use super::Job;
use super::stream::Stream;
use crate::{Agent, Client, PAUSE};

/// A node that takes longer to report its memory is asked again in the next round.
const ROOM_LIMIT: Duration = Duration::from_secs(1);

/// Checks that both definitions have the same feature at each position. Either may be some schema changes ahead.
pub(super) fn check_schema(ours: &FeatureGroup, theirs: &FeatureGroup) -> anyhow::Result<()> {
    let is_related = extends(&ours.features, &theirs.features) || extends(&theirs.features, &ours.features);
    ensure!(is_related && ours.entity == theirs.entity, "the source has a different definition");
    Ok(())
}

impl<T: Transport> Agent<T> {
    /// The mirrors that were not filled from the source generation that each is paired with.
    pub(crate) async fn outdated_mirrors(
        &self,
        mirrors: Vec<(FeatureGroupId, FeatureGroupId)>,
    ) -> anyhow::Result<Vec<FeatureGroupId>> {
        let mut outdated = Vec::new();
        for (ours, theirs) in mirrors {
            let saved = self.control.agent_progress(&ProgressRequest::Load(ours)).await?;
            outdated.extend(saved.filter(|saved| saved.position.group != theirs).map(|_| ours));
        }
        Ok(outdated)
    }

    /// The generation to write the rows of `scan` to. It is staged if necessary.
    pub(super) async fn choose_generation(
        &self,
        job: &Job,
        source: &Client<T>,
        scan: &Scan<T>,
    ) -> anyhow::Result<FeatureGroup> {
        let state = self.state();
        let current = &state.catalog.group(job.id).context("the mirror has ended")?.group;
        let definition = job.replacement.as_ref().unwrap_or(&job.definition);
        check_schema(&FeatureGroup { features: definition.features.clone(), ..current.clone() }, scan.definition())?;
        let mirror = state.catalog.federation().and_then(|federation| federation.mirror(job.id));
        let can_stage = state.cluster_version >= GENERATIONS_VERSION && !planted!(MirrorMixesGenerations);
        if job.replacement.is_none() && !(can_stage && mirror.is_some() && self.has_switched(job, source, scan).await?)
        {
            return Ok(current.clone());
        }
        let definition = Definition::Group(definition.clone());
        let entry = CatalogEntry { definition, group: None, about: None, grants: Vec::new(), keys: Vec::new() };
        let input = partition_hash(&(scan.position().cluster, scan.position().group).to_bytes());
        // Each attempt gets here, which must not fill the audit log.
        if let Some(staged) = state.catalog.generations(job.id).and_then(|of| of.staged.as_ref())
            && staged.fill.is_some_and(|fill| fill.input == input)
            && let Some(known) = state.catalog.stored_group(staged.id)
            && matches!(&entry.definition, Definition::Group(wanted) if *wanted == known.definition)
        {
            return Ok(known.group.clone());
        }
        Ok(self.data.stage(&entry, Fill::new(Cause::Mirror, input, self.now_us())).await?)
    }

    /// Whether the local rows may be of another generation than those of `scan`.
    async fn has_switched(&self, job: &Job, source: &Client<T>, scan: &Scan<T>) -> anyhow::Result<bool> {
        let saved = self.data.agent_progress(&ProgressRequest::Load(job.id)).await?.map(|saved| saved.position);
        if let Some(saved) = saved.as_ref().filter(|saved| saved.cluster == scan.position().cluster) {
            return Ok(saved.group != scan.position().group);
        }
        // The project has moved. Its old primary has no checkpoint, and cannot have missed a switch before the move.
        match source.generations(&job.name).await {
            // An older release has no generations.
            Err(AdminError::Rejected { .. }) => Ok(false),
            found => Ok(found?.switches.last().is_some_and(|last| saved.is_some() || last.fill.cause != Cause::Mirror)),
        }
    }

    /// Returns once a node of the partition set is short of memory, and has no previous generation or drop to discard.
    async fn memory_shortage(&self, set: PartitionSetId) {
        loop {
            stoa_env::sleep(PAUSE).await;
            let state = self.state();
            let can_evict = state.catalog.all_generations().any(|of| {
                of.previous.is_some() && state.catalog.group(of.current.id).is_some_and(|known| known.group.set == set)
            }) || state.catalog.kept_groups().any(|dropped| dropped.known.group.set == set);
            let partitions = state.map.set(set).map_or(&[][..], |set| &set.partitions);
            let nodes = BTreeSet::from_iter(partitions.iter().flat_map(|of| &of.replicas).map(|replica| replica.node));
            let rooms = join_all(nodes.into_iter().map(|node| self.control.memory_usage(node, ROOM_LIMIT))).await;
            if !can_evict && rooms.iter().flatten().any(|of| of.max > 0 && of.used >= of.max / 100 * EVICT_AT_PERCENT) {
                return;
            }
        }
    }
}

impl<T: Transport> Stream<'_, T> {
    /// Without memory for both generations, it switches early. The new one is then unreadable until it is complete.
    pub async fn fill_and_switch(&mut self, scans: &Semaphore) -> anyhow::Result<Infallible> {
        // The old rows must not be given up for a source that refuses to serve the new ones.
        self.source.scan_stored(&self.job.name).await?.next().await?;
        let (agent, set, mut start) = (self.agent, self.group.set, None);
        let is_filled = tokio::select! {
            biased;
            filled = self.fill(scans) => match filled {
                Err(error) if mentions_refusal(&format!("{error:#}")) => false,
                filled => filled.map(|()| true)?,
            },
            () = agent.memory_shortage(set) => false,
        };
        if is_filled {
            self.make_readable().await?;
            start = Some(agent.data.seal(&self.group).await?.position);
        } else {
            tracing::warn!(
                group = self.job.name,
                "a mirror has no memory for two generations, and is refilled in place"
            );
        }
        let mut activation = Activation::default();
        activation.generations.push((self.group.id, start));
        agent.data.change_generation(&GenerationCommand::Switch(activation)).await?;
        // The job of the new generation takes the place of this one.
        std::future::pending().await
    }
}
