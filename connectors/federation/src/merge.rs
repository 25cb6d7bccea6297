//! Merges the revocations and erasures of two clusters before they join. Either may have been restored from a backup.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use stoa_catalog::Catalog;
use stoa_env::Transport;
use stoa_protocol::erasure::{ErasureChange, ErasureScope};
use stoa_protocol::revocation::{Effect, Revocation};
use stoa_protocol::versions::{ISOLATION_VERSION, RECOVERY_VERSION};

use crate::Client;
use crate::join::has_version;
use crate::sync::Share;

/// How long another member may take to respond.
const CONNECT_LIMIT: Duration = Duration::from_secs(8);

/// What the clusters of a join learn from each other.
pub struct Merge {
    /// The home cluster and the member.
    sides: [Side; 2],
    /// Scopes that only one cluster has, and that cover several entities with the same key, with those entities.
    ambiguous: Vec<(ErasureScope, BTreeSet<String>)>,
}

/// One cluster, and what it gets from the other.
struct Side {
    name: String,
    client: Client,
    catalog: Catalog,
    /// Revocations that change its catalog.
    applied: Vec<Revocation>,
    /// What happens to the views that lose a grant by them.
    view_changes: Vec<String>,
    /// Revocations that it only stores.
    recorded: Vec<Revocation>,
    erasures: Vec<ErasureChange>,
}

impl Merge {
    /// Takes the home cluster and the member. Applies the revocations to the copies of their catalogs.
    pub(crate) async fn plan([home, member]: [(&str, &Client, &mut Catalog); 2]) -> anyhow::Result<Self> {
        let (at_home, at_member) = (home.2.clone(), member.2.clone());
        // A standalone cluster may once have had an unrelated project with the name of one at home.
        let is_shared = |record: &Revocation| {
            at_member.federation().is_some()
                || record.rule.subject.project().is_some_and(|of| at_member.project(of).is_some())
        };
        let (from_home, from_member) = ((home.1, &at_home), (member.1, &at_member));
        // An older member gets the revocations by synchronization alone.
        let has_list = member.1.revocations(None).await?.is_some();
        let mut sides =
            [Side::plan(home, from_member, is_shared).await?, Side::plan(member, from_home, |_| has_list).await?];
        // Synchronization gives the member the records of its share.
        sides[1].recorded.clear();
        let mut ambiguous = Vec::new();
        for scope in sides.iter().flat_map(|side| &side.erasures).map(|change| &change.list.scope) {
            let groups = sides.iter().flat_map(|side| side.catalog.groups_in(scope));
            let held = groups.flat_map(|group| scope.held_keys(&group.erasable_columns()));
            let names = BTreeSet::from_iter(held.filter(|key| key.is_whole).map(|key| key.entity));
            if names.len() > 1 && !sides.iter().all(|side| side.erasures.iter().any(|of| of.list.scope == *scope)) {
                ambiguous.push((scope.clone(), names));
            }
        }
        Ok(Self { sides, ambiguous })
    }

    /// Why erasures may hit something other than the people who were erased.
    pub fn ambiguities(&self) -> impl Iterator<Item = String> {
        self.ambiguous.iter().map(|(scope, entities)| {
            let entities = Vec::from_iter(entities.iter().map(String::as_str)).join(", ");
            format!("one cluster has erased keys by {}, which is the key of entities {entities}", columns(scope))
        })
    }

    /// Leaves the erasures of [`Self::ambiguities`] in the cluster that has them.
    pub fn skip_ambiguous(&mut self) {
        for side in &mut self.sides {
            side.erasures.retain(|change| self.ambiguous.iter().all(|(scope, _)| *scope != change.list.scope));
        }
    }

    /// A line for each change.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for Side { name, catalog, applied, view_changes, erasures, .. } in &self.sides {
            lines.extend(applied.iter().map(|record| format!("cluster {name}: {record}")));
            lines.extend(view_changes.iter().map(|change| format!("cluster {name}: {change}")));
            for ErasureChange { list, erased, .. } in erasures {
                let groups = Vec::from_iter(catalog.groups_in(&list.scope).map(|group| group.full_name())).join(", ");
                let groups = if groups.is_empty() { "future feature groups" } else { &groups };
                let keys = erased.iter().filter(|(hash, of)| !hash.is_exclusion(of)).count();
                let columns = columns(&list.scope);
                lines.push(format!("cluster {name}: apply the erasures by {columns} (keys: {keys}) to {groups}"));
            }
        }
        lines
    }

    /// Changes both clusters, and passes the member's erasures on to the other members. Returns their failures.
    ///
    /// # Errors
    /// If one of the two clusters fails. Repeating the join is safe.
    pub async fn apply(&self) -> anyhow::Result<Vec<String>> {
        for Side { name, client, catalog, applied, recorded, erasures, .. } in &self.sides {
            let merge = async {
                client.merge_revocations(applied, Effect::Apply).await?;
                client.merge_revocations(recorded, Effect::Record).await?;
                erase(client, catalog, erasures).await
            };
            merge.await.with_context(|| format!("merging revocations and erasures into cluster {name}"))?;
        }
        let ([home, member], mut failures) = (&self.sides, Vec::new());
        let clusters = home.catalog.federation().filter(|_| !home.erasures.is_empty()).map(|of| &of.clusters);
        for cluster in clusters.into_iter().flatten().filter(|of| of.name != home.name && of.name != member.name) {
            let pass_on = async {
                let client = stoa_env::timeout(CONNECT_LIMIT, home.client.for_cluster(cluster)).await;
                let (client, mut share) = (client.ok().context("it did not respond")??, Share::default());
                share.update(&client, None).await?;
                erase(&client, &share.catalog, &home.erasures).await
            };
            failures.extend(pass_on.await.err().map(|error| {
                let (other, member) = (&cluster.name, &member.name);
                format!("cluster {other} may lack erasures of {member} ({error:#}); join it again when it is reachable")
            }));
        }
        Ok(failures)
    }
}

impl Side {
    async fn plan(
        (name, client, catalog): (&str, &Client, &mut Catalog),
        (other_client, other): (&Client, &Catalog),
        is_shared: impl Fn(&Revocation) -> bool,
    ) -> anyhow::Result<Self> {
        let (before, mut applied) = (catalog.clone(), other.revocations_missing_in(catalog));
        applied.retain(&is_shared);
        let keeps_views = has_version(client, RECOVERY_VERSION).await;
        catalog.merge_revocations(
            &applied,
            Effect::Apply,
            if keeps_views { RECOVERY_VERSION } else { ISOLATION_VERSION },
        )?;
        let view_changes = before.views().map(|known| &known.view).filter_map(|view| match catalog.view(view.id) {
            None => Some(format!("drop view {}, which loses a grant", view.full_name())),
            Some(_) => (before.check_granted(view).is_ok() && catalog.check_granted(view).is_err())
                .then(|| format!("view {} loses a grant, and cannot be read until it gets it back", view.full_name())),
        });
        let view_changes = view_changes.collect();
        let has_list = client.revocations(None).await?.is_some();
        let recorded = other.revocations_since(catalog).filter(|of| has_list && of.is_in_force() && is_shared(of));
        Ok(Self {
            name: name.to_owned(),
            client: client.clone(),
            catalog: catalog.clone(),
            applied,
            view_changes,
            recorded: recorded.cloned().collect(),
            erasures: other_client.export_erasures(|_| true).await?,
        })
    }
}

/// Rows are deleted even if the cluster has the lists, because an earlier join may have stopped in between.
pub(crate) async fn erase(
    client: &Client<impl Transport>,
    catalog: &Catalog,
    erasures: &[ErasureChange],
) -> anyhow::Result<()> {
    for change in erasures {
        let known = client.export_erasures(|list| *list == change.list).await?.pop().map_or(Vec::new(), |of| of.erased);
        let erased_us = |hash| known.binary_search_by_key(hash, |of| of.0).ok().map(|at| known[at].1.erased_us);
        let erased = change.erased.iter().filter(|(hash, of)| erased_us(hash) < Some(of.erased_us)).copied().collect();
        let mut missed = ErasureChange { list: change.list.clone(), erased, lifted: Vec::new() };
        // A node that has just started may have returned an old list, but the leader's count is exact.
        if client.change_erasures(change).await? == 0 {
            missed.erased.clear();
        }
        client.confirm_erasures(change.list.salt).await?;
        for group in catalog.groups_in(&change.list.scope).map(|group| group.full_name()) {
            client.purge_missed(&missed, &group).await.with_context(|| format!("erasing rows of {group}"))?;
        }
    }
    Ok(())
}

fn columns(scope: &ErasureScope) -> String {
    Vec::from_iter(scope.columns.iter().map(|column| column.name.as_str())).join(", ")
}
