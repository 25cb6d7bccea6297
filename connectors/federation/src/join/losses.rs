//! The rows and checkpoints that a join deletes. It is refused if some of them exist nowhere else.

use std::collections::{BTreeMap, BTreeSet};

use stoa_catalog::Catalog;
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::failover::FailoverCommand;
use stoa_protocol::federation::{ClusterInfo, Step};
use stoa_protocol::versions::LOADS_VERSION;
use stoa_protocol::{FeatureGroup, FeatureGroupId};

use super::{Join, JoiningCluster, has_version};
use crate::promotion::DEADLINE;
use crate::schema_conflicts::schema_conflicts;
use crate::{Client, compare};

/// The destructive effects of a join.
#[derive(Debug, Default)]
pub struct Losses {
    /// What is deleted or overwritten.
    pub deletions: Vec<Loss>,
    /// Why rows would be lost for good, each with a remedy. The join is refused unless this is empty.
    pub objections: BTreeSet<String>,
    /// Other effects on rows.
    pub warnings: BTreeSet<String>,
    /// The clusters and projects whose fenced copies will have nothing that the primary lacks.
    redundant: Vec<(String, String)>,
    /// The member's feature groups that start empty, with home's definition, with their names and row counts.
    pub(super) recreated: BTreeMap<FeatureGroupId, (String, u64)>,
    /// The mirrors that lose rows to their new source.
    overwritten: Vec<(ClusterInfo, FeatureGroupId)>,
}

/// What one cluster loses of a feature group or source.
#[derive(Debug)]
pub struct Loss {
    /// The cluster.
    pub cluster: String,
    /// The feature group or source.
    pub name: String,
    /// The number of rows.
    pub rows: u64,
    /// The number of Kafka checkpoints.
    pub checkpoints: u64,
    /// Why they are deleted.
    pub reason: String,
}

impl Losses {
    fn add(&mut self, cluster: &str, group: &FeatureGroup, rows: u64, reason: String) {
        let loss = Loss { cluster: cluster.to_owned(), name: group.full_name(), rows, checkpoints: 0, reason };
        self.deletions.extend((rows > 0).then_some(loss));
    }
}

impl Join {
    pub(super) async fn find_losses(&self) -> anyhow::Result<Losses> {
        let mut losses = Losses::default();
        self.check_schemas(&mut losses).await?;
        for side in [&self.home, &self.member] {
            self.check_mirrors(side, &mut losses).await;
            self.check_fenced(side, &mut losses).await?;
            self.count_checkpoints(side, &mut losses).await?;
        }
        self.check_other_members(&mut losses).await;
        self.check_own_groups(&mut losses).await?;
        self.warn_of_empty_groups(&mut losses);
        if self.member.has_lost_revision(&self.home) {
            losses.warnings.insert(format!(
                "cluster {} has lost changes, and cluster {} knows only the revocations in its own and mirrored \
                 projects. Revoke other access again",
                self.home.info.name, self.member.info.name
            ));
        }
        Ok(losses)
    }

    /// The digests of the redundant aggregates that a backup still has. Logs cannot be read once they are fenced.
    pub(super) async fn restored_aggregates(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let mut digests = BTreeMap::new();
        for (cluster, project) in &self.losses.redundant {
            let side = if *cluster == self.home.info.name { &self.home } else { &self.member };
            for group in side.share.catalog.groups_of_project(project).filter(|group| group.has_aggregates()) {
                let digest = compare(&group.full_name(), &side.client, None).await?.digest;
                if side.check_only_restored(group).await.is_ok() {
                    digests.insert(group.full_name(), digest);
                }
            }
        }
        Ok(digests)
    }

    /// Compares again, because the copies accepted writes until they were fenced.
    pub(super) async fn discard_redundant(&self, restored: &BTreeMap<String, u64>) -> anyhow::Result<()> {
        for (cluster, project) in &self.losses.redundant {
            let side = if *cluster == self.home.info.name { &self.home } else { &self.member };
            let (primary, mut unique) = (self.rows_of(project).await, 0);
            for group in side.client.project_copy(project).await?.groups.iter().filter(|group| group.is_fenced) {
                let name = group.name.to_string();
                let found = compare(&name, &side.client, primary.as_ref()).await?;
                let in_backup = if restored.get(&name) == Some(&found.digest) { found.overtaken } else { 0 };
                unique += found.unique.saturating_sub(in_backup);
            }
            if unique == 0 {
                side.client.failover(&FailoverCommand::Discard(project.clone())).await?;
            }
        }
        Ok(())
    }

    /// The operator has given their rows up, so they must not stop to protect them.
    pub(super) async fn release_mirrors(&self) -> anyhow::Result<()> {
        for (cluster, group) in &self.losses.overwritten {
            let client = match [&self.home, &self.member].into_iter().find(|side| side.info.name == cluster.name) {
                Some(side) => side.client.clone(),
                None => self.home.client.for_cluster(cluster).await?,
            };
            if has_version(&client, LOADS_VERSION).await {
                client.failover(&FailoverCommand::Overwrite(*group)).await?;
            }
        }
        Ok(())
    }

    /// The member's feature groups that cannot take home's definition.
    async fn check_schemas(&self, losses: &mut Losses) -> anyhow::Result<()> {
        let (JoiningCluster { client, info, share, .. }, home) = (&self.member, &self.home.share.catalog);
        // Otherwise home is not authoritative, and the difference is a conflict.
        if home.federation().and_then(|federation| federation.cluster(&info.name)).is_none() {
            return Ok(());
        }
        let was_member = share.catalog.federation().is_some_and(|federation| !federation.is_home());
        for conflict in schema_conflicts(&share.catalog, home) {
            let (group, name, cluster) = (conflict.group, conflict.group.full_name(), &info.name);
            if self.primary(&group.project) != cluster || self.is_dropped(group) {
                continue;
            }
            if conflict.is_ahead && was_member {
                losses.warnings.insert(conflict.problem());
                continue;
            }
            let rows = compare(&name, client, None).await?.rows;
            losses.recreated.insert(group.id, (name.clone(), rows));
            let reason = "they do not fit the definition at home, so the feature group is recreated".to_owned();
            losses.deletions.push(Loss { cluster: cluster.clone(), name: name.clone(), rows, checkpoints: 0, reason });
            let other = if conflict.is_ahead { ", or apply their schema at home" } else { "" };
            losses.objections.extend((rows > 0).then(|| {
                format!(
                    "cluster {cluster} has {rows} rows of {name} that do not fit its definition at home. In cluster \
                 {cluster}, first save them with `stoa dump {name} rows.parquet`{other}"
                )
            }));
        }
        Ok(())
    }

    /// Mirrors that are removed, or that will follow another cluster than before.
    async fn check_mirrors(&self, side: &JoiningCluster, losses: &mut Losses) {
        let (catalog, name) = (&side.share.catalog, &side.info.name);
        let is_started = |group: &&FeatureGroup| catalog.federation().is_some_and(|of| of.mirror(group.id).is_some());
        let mut promotable = BTreeSet::new();
        for group in catalog.mirrored().map(|(group, _)| group).filter(is_started) {
            let (project, primary, group_name) = (&group.project, self.primary(&group.project), group.full_name());
            let is_member = *name == self.member.info.name;
            let is_dropped = is_member && self.is_dropped(group);
            let is_removed = is_dropped || (is_member && self.removes(Subject::Group(name_of(group))));
            let source = self.member.share.catalog.group_named(project, &group.name, group.version);
            let is_emptied = source.is_some_and(|known| losses.recreated.contains_key(&known.group.id));
            if !is_removed && !is_emptied && (primary == name || !self.has_new_source(catalog, project)) {
                continue;
            }
            let source = self.rows_of(project).await.filter(|_| !is_emptied);
            let found = match compare(&group_name, &side.client, source.as_ref()).await {
                Ok(found) => found,
                Err(error) => {
                    losses
                        .objections
                        .insert(format!("cannot check the mirror of {group_name} in cluster {name}: {error:#}"));
                    continue;
                }
            };
            match is_removed {
                true => losses.add(name, group, found.rows, "the mirror ends".to_owned()),
                false => losses.add(name, group, found.unique, format!("missing or older in cluster {primary}")),
            }
            if found.unique > 0 && !is_dropped {
                losses.overwritten.extend((!is_removed).then(|| (side.info.clone(), group.id)));
                let remedy = if catalog.hosts(name, project) {
                    promotable.insert(project);
                    format!("run `stoa federation promote {project} --to-cluster {name} --force`")
                } else {
                    format!("save them with `stoa dump {group_name} mirror.parquet --mirror`")
                };
                losses.objections.insert(format!(
                    "the mirror of {group_name} in cluster {name} has {} rows that are missing or older in cluster \
                     {primary}. In cluster {name}, first {remedy}",
                    found.unique
                ));
            }
        }
        for project in promotable {
            self.warn_of_promotion(side, project, losses).await;
        }
    }

    /// Both copies of a project can have rows that the other lacks. Promoting the mirror then has a cost too.
    async fn warn_of_promotion(&self, mirror: &JoiningCluster, project: &str, losses: &mut Losses) {
        let Some(source) = self.rows_of(project).await else { return };
        let (primary, name) = (self.primary(project), &mirror.info.name);
        let side = if primary == self.member.info.name { &self.member } else { &self.home };
        for group in side.share.catalog.groups_of_project(project).map(FeatureGroup::full_name) {
            losses.warnings.extend(match compare(&group, &source, Some(&mirror.client)).await {
                Ok(found) if found.unique == 0 => None,
                Ok(found) => Some(format!(
                    "cluster {primary} has {} rows of {group} that are missing or older in the mirror in cluster \
                     {name}. If you promote the mirror, they are no longer served",
                    found.unique
                )),
                Err(error) => Some(format!(
                    "cannot check whether cluster {primary} has rows of {group} that are missing or older in the mirror \
                     in cluster {name}: {error:#}"
                )),
            });
        }
    }

    async fn check_other_members(&self, losses: &mut Losses) {
        let catalog = &self.home.share.catalog;
        let members = catalog.federation().into_iter().flat_map(|federation| federation.clusters.iter().skip(1));
        for cluster in members.filter(|cluster| cluster.name != self.member.info.name) {
            let name = &cluster.name;
            let mut shared =
                catalog.groups().map(|of| &of.group).filter(|of| !catalog.features_at(name, of).is_empty());
            if !shared.any(|group| self.has_new_source(catalog, &group.project)) {
                continue;
            }
            let read =
                async { JoiningCluster::read(self.home.client.for_cluster(cluster).await?, name, Vec::new()).await };
            match read.await {
                Ok(other) => self.check_mirrors(&other, losses).await,
                Err(error) => {
                    _ = losses.objections.insert(format!("cannot check the mirrors in cluster {name}: {error:#}"))
                }
            }
        }
    }

    /// Projects of which a cluster stops being the primary.
    async fn check_fenced(&self, side: &JoiningCluster, losses: &mut Losses) -> anyhow::Result<()> {
        let name = &side.info.name;
        for project in side.ceded() {
            let (primary, client, mut counts) = (self.primary(project), self.rows_of(project).await, Vec::new());
            for group in side.share.catalog.groups_of_project(project) {
                let mut found = compare(&group.full_name(), &side.client, client.as_ref()).await?;
                if found.overtaken > 0 {
                    match side.check_only_restored(group).await {
                        Ok(()) => found.unique = found.unique.saturating_sub(found.overtaken),
                        Err(why) => {
                            losses.warnings.insert(format!(
                                "cluster {name} may have events in {} rows of {} that the newer aggregates in cluster \
                                 {primary} lack: {why:#}. Write any such events to cluster {primary} again",
                                found.overtaken,
                                group.full_name()
                            ));
                        }
                    }
                }
                counts.push((group, found));
            }
            let unique: u64 = counts.iter().map(|(_, found)| found.unique).sum();
            if unique > 0 {
                losses.warnings.insert(format!(
                    "cluster {name} keeps a fenced copy of project {project}, because {unique} of its rows may be missing \
                     or older in cluster {primary}; see `stoa federation status` afterwards"
                ));
                continue;
            }
            losses.redundant.push((name.clone(), project.clone()));
            for (group, found) in counts {
                losses.add(name, group, found.rows, format!("cluster {primary} has the same or newer rows"));
            }
        }
        Ok(())
    }

    async fn count_checkpoints(&self, side: &JoiningCluster, losses: &mut Losses) -> anyhow::Result<()> {
        let (catalog, mut reasons) = (&side.share.catalog, BTreeMap::new());
        for source in catalog.sources() {
            let (name, ours) = (source.definition.full_name(), &source.definition);
            let theirs = self.home.share.catalog.source(&name).map(|known| &known.definition);
            let is_ended = losses.recreated.contains_key(&source.group)
                || self.removes(Subject::Source(name.clone()))
                || theirs.is_some_and(|theirs| (&theirs.topic, &theirs.group) != (&ours.topic, &ours.group))
                || catalog.group(source.group).is_some_and(|known| self.is_dropped(&known.group));
            if side.ceded().any(|project| *project == ours.project) {
                reasons.insert(name, "the project has moved");
            } else if is_ended && side.info.name == self.member.info.name {
                reasons.insert(name, "the source was dropped or changed at home");
            }
        }
        if reasons.is_empty() {
            return Ok(());
        }
        for source in side.client.sources(None, DEADLINE).await?.sources {
            let (name, checkpoints) = (source.definition.full_name(), source.partitions.len() as u64);
            if let Some(reason) = reasons.get(&name).filter(|_| checkpoints > 0) {
                let (cluster, reason) = (side.info.name.clone(), (*reason).to_owned());
                losses.deletions.push(Loss { cluster, name, rows: 0, checkpoints, reason });
            }
        }
        Ok(())
    }

    /// The member's feature groups that home has dropped or given a shorter TTL.
    async fn check_own_groups(&self, losses: &mut Losses) -> anyhow::Result<()> {
        let JoiningCluster { client, info, share, .. } = &self.member;
        let changed = self.plan.changes.iter().flat_map(Step::definitions);
        let ttls = BTreeMap::from_iter(changed.filter_map(|definition| match definition {
            Definition::Group(group) => Some(((&group.project, &group.name, group.version), group.ttl?)),
            _ => None,
        }));
        let is_own =
            |group: &&FeatureGroup| share.catalog.is_primary(&group.project) || share.catalog.is_fenced(group.id);
        for group in share.catalog.groups().map(|known| &known.group).filter(is_own) {
            let (name, ttl) = (group.full_name(), ttls.get(&(&group.project, &group.name, group.version)));
            if self.is_dropped(group) {
                losses.add(&info.name, group, compare(&name, client, None).await?.rows, "dropped at home".to_owned());
            } else if let Some(ttl) = ttl.filter(|ttl| group.ttl.is_none_or(|own| ttl.after_us < own.after_us)) {
                let (rows, bound) = match client.group(&name).await?.count_rows(Some(ttl.after_us)).await {
                    Ok(rows) => (rows, ""),
                    Err(_) => (compare(&name, client, None).await?.rows, "at most; "),
                };
                losses.add(&info.name, group, rows, format!("{bound}the TTL is shorter at home"));
            }
        }
        Ok(())
    }

    fn warn_of_empty_groups(&self, losses: &mut Losses) {
        let sides = [&self.home, &self.member];
        for group in sides.iter().flat_map(|side| side.share.catalog.groups()).map(|known| &known.group) {
            let primary = self.primary(&group.project);
            let Some(side) = sides.iter().find(|side| side.info.name == primary) else { continue };
            let catalog = &side.share.catalog;
            let has_rows = catalog.group_named(&group.project, &group.name, group.version).is_some_and(|known| {
                catalog.is_primary(&group.project)
                    || catalog.federation().is_some_and(|of| of.mirror(known.group.id).is_some())
            });
            if !has_rows {
                losses
                    .warnings
                    .insert(format!("{} belongs to cluster {primary}, which has no rows of it", group.full_name()));
            }
        }
    }

    /// A project's primary after the join.
    fn primary(&self, project: &str) -> &str {
        match self.plan.locations.iter().find(|location| location.project == project) {
            Some(location) => &location.cluster,
            None if self.home.share.catalog.is_primary(project) => &self.home.info.name,
            None => self.home.share.catalog.primary(project),
        }
    }

    /// A client of that primary, if it is reachable and has the rows.
    async fn rows_of(&self, project: &str) -> Option<Client> {
        let primary = self.primary(project);
        match [&self.home, &self.member].into_iter().find(|side| side.info.name == primary) {
            Some(side) => side.share.catalog.is_primary(project).then(|| side.client.clone()),
            None => self.home.client.for_cluster(self.home.share.catalog.federation()?.cluster(primary)?).await.ok(),
        }
    }

    /// Whether the mirrors in a catalog will follow a cluster that has replaced their source.
    fn has_new_source(&self, catalog: &Catalog, project: &str) -> bool {
        let (primary, federation) = (self.primary(project), catalog.federation());
        let known = federation.and_then(|of| of.cluster(catalog.primary(project))).map(|cluster| cluster.id);
        match [&self.home, &self.member].into_iter().find(|side| side.info.name == primary) {
            // A replacement can have the ID of the lost cluster, but not that of its federation.
            Some(side) => {
                known != Some(side.info.id)
                    || !side.share.catalog.is_primary(project)
                    || side.share.catalog.federation().map(|of| of.id) != federation.map(|of| of.id)
            }
            None => self
                .home
                .share
                .catalog
                .federation()
                .and_then(|of| of.cluster(primary))
                .is_some_and(|of| known != Some(of.id)),
        }
    }

    fn removes(&self, subject: Subject) -> bool {
        self.plan.changes.contains(&Step::Remove(DefinitionId::Of(subject)))
    }

    /// Whether the member will receive the deletion of a feature group.
    fn is_dropped(&self, group: &FeatureGroup) -> bool {
        let member = &self.member.info;
        self.home.share.catalog.federation().is_some_and(|home| {
            home.cluster(&member.name).is_some_and(|known| known.id == member.id)
                && home
                    .deletions
                    .iter()
                    .any(|of| of.cluster == member.name && !of.is_copy && of.group == name_of(group))
        })
    }
}

fn name_of(group: &FeatureGroup) -> FullName {
    FullName { project: group.project.clone(), name: group.name.clone(), version: group.version }
}
