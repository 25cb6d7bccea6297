//! Completes the move of a project to this cluster.
//!
//! 1. The home cluster records the promotion. The primary stops accepting writes when it receives that.
//! 2. Each mirror fences its source's partitions, and follows the change stream up to the fence.
//! 3. Histories are flushed. The Kafka checkpoints, erasure lists and training records are copied.
//! 4. The home cluster makes this cluster the primary, unless it has cancelled the promotion meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use stoa_catalog::Catalog;
use stoa_env::{BootTime, Transport};
use stoa_protocol::MapVersion;
use stoa_protocol::backup::{BackupCommand, RestoreSource};
use stoa_protocol::erasure::ListId;
use stoa_protocol::federation::{FederationCommand, Promotion};

use crate::records::{copy_training_records, flush_histories};
use crate::{Agent, Client, PAUSE};

/// A promotion blocks writes, so the home cluster cancels one that takes longer than this.
const PROMOTION_LIMIT: Duration = Duration::from_secs(60);
pub(crate) const POLL_PAUSE: Duration = Duration::from_millis(20);
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

impl<T: Transport> Agent<T> {
    pub(crate) async fn finish_promotions(&self) {
        let (mut states, mut finished) = (self.states.clone(), BTreeMap::new());
        while states.wait_for(|state| promotions(&state.catalog).next().is_some()).await.is_ok() {
            let state = self.state();
            for (project, promotion) in promotions(&state.catalog) {
                if finished.get(project) == Some(&promotion.id)
                    || !self.has_everything(&state.catalog, project, promotion)
                {
                    continue;
                }
                match self.finish(&state.catalog, project, promotion.id).await {
                    Ok(()) => _ = finished.insert(project.clone(), promotion.id),
                    Err(error) => {
                        tracing::warn!(project, "cannot complete a promotion: {error:#}");
                        stoa_env::sleep(PAUSE).await;
                    }
                }
            }
            stoa_env::sleep(POLL_PAUSE).await;
        }
    }

    pub(crate) async fn expire_promotions(&self) {
        let mut since = BTreeMap::<u64, BootTime>::new();
        loop {
            let (state, now) = (self.state(), self.clock.boot());
            since.retain(|id, _| promotions(&state.catalog).any(|(_, promotion)| promotion.id == *id));
            for (project, Promotion { id, .. }) in promotions(&state.catalog) {
                if now.since(*since.entry(*id).or_insert(now)) > PROMOTION_LIMIT {
                    let outcome =
                        self.control.federate(&FederationCommand::AbortPromotion((project.clone(), *id))).await;
                    tracing::warn!(project, cancelled = outcome.is_ok(), "a promotion has timed out");
                }
            }
            stoa_env::sleep(5 * PAUSE).await;
        }
    }

    /// Whether this cluster is the target, and has all of the project's definitions and rows.
    fn has_everything(&self, catalog: &Catalog, project: &str, promotion: &Promotion) -> bool {
        let Some(federation) = catalog.federation().filter(|federation| federation.name == promotion.to) else {
            return false;
        };
        let report = self.report();
        let is_defined = federation.is_home() || report.complete >= federation.revision.max(MapVersion(1));
        let is_drained = |id| report.mirrors.get(&id).is_some_and(|mirror| mirror.drained == Some(promotion.id));
        let views = catalog.views().filter(|known| known.view.project == project);
        is_defined
            && catalog.groups_of_project(project).all(|group| is_drained(group.id))
            && views
                .flat_map(|known| &known.view.features)
                .all(|of| catalog.check_readable(of.group, &[of.feature]).is_ok())
    }

    async fn finish(&self, catalog: &Catalog, project: &str, id: u64) -> anyhow::Result<()> {
        self.with_cluster(&self.control, catalog.primary(project), |old| self.copy_records(old, catalog, project))
            .await?;
        let home = &catalog.federation().context("the cluster has left its federation")?.home;
        let command = FederationCommand::FinishPromotion((project.to_owned(), id));
        self.with_cluster(&self.control, home, |home| async move { Ok(home.federate(&command).await.map(drop)?) }).await
    }

    async fn copy_records(&self, old: Client<T>, catalog: &Catalog, project: &str) -> anyhow::Result<()> {
        if catalog.histories().any(|history| history.definition.group.project == project) {
            Box::pin(flush_histories(project, &old)).await;
        }
        let listed = old.sources(None, DEADLINE).await?;
        for source in listed.sources.iter().filter(|source| source.definition.project == project) {
            let saved = RestoreSource {
                name: source.definition.full_name(),
                start: source.start,
                paused: source.paused || source.stopped.is_some(),
                taken_us: listed.now_us.saturating_sub(source.delay_us(listed.now_us)),
                checkpoints: source.partitions.iter().map(|partition| partition.progress.checkpoint).collect(),
            };
            self.control.backup_command(&BackupCommand::RestoreSource(saved)).await?;
        }
        copy_training_records(project, [&old, &self.control]).await?;
        let applies = |list: &ListId| catalog.groups_of_project(project).any(|group| list.scope.covers(group));
        for erasures in old.export_erasures(applies).await? {
            self.control.change_erasures(&erasures).await?;
        }
        Ok(())
    }
}

fn promotions(catalog: &Catalog) -> impl Iterator<Item = (&String, &Promotion)> {
    catalog.locations().filter_map(|location| Some((&location.definition.project, location.promotion.as_ref()?)))
}
