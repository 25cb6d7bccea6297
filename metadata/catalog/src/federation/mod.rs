//! A cluster's role in a federation, and which rows it holds. This module has only state and rules: it does no I/O.
//!
//! One *home* cluster owns all definitions, and each *member* copies its *share* of them. A project's rows are written
//! in its *primary* cluster, and other clusters can hold read-only *mirrors*. Start reading at [`Federation`].
//!
//! - `home.rs`: members, project locations and promotions.
//! - `share.rs`: a member's share, and the steps that synchronize it.
//! - `member.rs`: joining, leaving and applying those steps.
//! - `replacement.rs`: mirrors whose source has replaced its schema.
//! - `reconcile.rs`: updates deletions, mirrors and fences after a change.
//! - `join_plan.rs`: the imports and conflicts of a join.
//! - `relocations.rs`: the project moves that joining clusters learn from each other.
//! - `failover.rs`: forced promotions and fenced copies.

mod failover;
mod home;
mod join_plan;
mod member;
mod reconcile;
mod relocations;
mod replacement;
mod share;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use stoa_protocol::about::ABOUT_TEXT_BYTES_MAX;
use stoa_protocol::access::PRINCIPALS_MAX;
use stoa_protocol::codec::{DecodeError, Reader, Wire, get_list};
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::federation::{
    ClusterInfo, FeatureSet, FederationCommand, FederationOutcome, Location, LocationDefinition, Promotion,
};
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};

pub use self::join_plan::{JoinPlan, JoinSide};
pub use self::relocations::Relocations;
pub use self::replacement::{Replacements, can_become, extends};
use crate::access::permissions::{ADMINISTRATOR, Principal};
use crate::context::ApplyContext;
use crate::error::{bad_request, reject};
use crate::state::Catalog;
pub use crate::state::{Federation, Mirror};

/// The retry delay while a project is being moved or a mirror is being filled.
const RETRY_MS: u32 = 50;

impl Federation {
    /// Whether this cluster is the home.
    pub fn is_home(&self) -> bool {
        self.name == self.home
    }

    /// A cluster by its name.
    pub fn cluster(&self, name: &str) -> Option<&ClusterInfo> {
        self.clusters.iter().find(|cluster| cluster.name == name)
    }

    /// The mirror of a feature group, if it has started.
    pub fn mirror(&self, group: FeatureGroupId) -> Option<&Mirror> {
        self.mirrors.iter().find(|mirror| mirror.group == group)
    }

    /// Whether this cluster rejects a caller.
    pub fn denies(&self, principal: &Principal) -> bool {
        match principal {
            _ if self.denied.is_empty() => false,
            Principal::Certificate(name) => self.denied.contains(name),
            Principal::Token(names) => names.iter().any(|name| self.denied.contains(name)),
            Principal::Key { name, project, .. } => self.denied.contains(&format!("key:{project}/{name}")),
            Principal::Cluster(name) => self.denied.contains(&format!("cluster:{name}")),
            Principal::Node => false,
        }
    }

    fn put_cluster(&mut self, cluster: &ClusterInfo) -> Result<(), ErrorBody> {
        cluster.check()?;
        match self.clusters.iter_mut().find(|known| known.name == cluster.name) {
            Some(known) => known.clone_from(cluster),
            None => self.clusters.push(cluster.clone()),
        }
        Ok(())
    }
}

impl Catalog {
    /// The federation, unless this is a standalone cluster.
    #[inline]
    pub fn federation(&self) -> Option<&Federation> {
        self.federation.as_deref()
    }

    /// The locations that were assigned.
    pub fn locations(&self) -> impl Iterator<Item = &Location> {
        self.locations.values().map(Arc::as_ref)
    }

    /// The name of a project's primary. Empty in a standalone cluster.
    pub fn primary(&self, project: &str) -> &str {
        let assigned = self.locations.get(project).map(|location| &location.definition.cluster);
        assigned.or(self.federation().map(|federation| &federation.home)).map_or("", String::as_str)
    }

    /// Whether this cluster is a project's primary, as a standalone cluster always is.
    #[inline]
    pub fn is_primary(&self, project: &str) -> bool {
        self.federation().is_none_or(|federation| federation.name == self.primary(project))
    }

    /// A project's promotion, while it is in progress.
    pub fn promotion(&self, project: &str) -> Option<&Promotion> {
        self.locations.get(project)?.promotion.as_ref()
    }

    /// Whether the caller is the cluster that a project is being moved to.
    pub fn is_moving_to(&self, principal: &Principal, project: &str) -> bool {
        matches!((principal, self.promotion(project)), (Principal::Cluster(name), Some(promotion)) if promotion.to == *name)
    }

    /// Whether a cluster has a whole project, as its primary or as a mirror.
    pub fn hosts(&self, cluster: &str, project: &str) -> bool {
        match self.locations.get(project) {
            Some(location) => location.definition.clusters().any(|name| name == cluster),
            None => self.primary(project) == cluster,
        }
    }

    /// The features that a cluster may hold: all if it hosts the project, or those granted to the projects it hosts.
    pub fn features_at(&self, cluster: &str, group: &FeatureGroup) -> FeatureSet {
        if self.hosts(cluster, &group.project) {
            return FeatureSet::ALL;
        }
        let places = std::cell::LazyCell::new(|| group.places());
        let granted = self.grants_of(group).filter(|grant| self.hosts(cluster, &grant.to));
        let granted = granted.flat_map(|grant| &grant.features).filter_map(|name| places.get(name.as_str()).copied());
        FeatureSet { all: false, positions: BTreeSet::from_iter(granted).into_iter().collect() }
    }

    /// The feature groups of other clusters that this one may mirror.
    pub fn mirrored(&self) -> impl Iterator<Item = (&FeatureGroup, FeatureSet)> {
        self.federation().into_iter().flat_map(move |federation| {
            let foreign = self.groups().map(|known| &known.group).filter(|group| !self.is_primary(&group.project));
            let foreign = foreign.filter(|group| !self.is_fenced(group.id));
            foreign.map(|group| (group, self.features_at(&federation.name, group))).filter(|(_, of)| !of.is_empty())
        })
    }

    /// Whether a mirror should run. A grant alone must not fill another team's cluster, so it waits for a view.
    pub fn wants_mirror(&self, group: &FeatureGroup) -> bool {
        self.federation().filter(|_| !self.is_fenced(group.id)).is_some_and(|federation| {
            let is_here = |project: &str| self.hosts(&federation.name, project);
            federation.mirror(group.id).is_some()
                || is_here(&group.project)
                || self.readers(group.id).any(|known| is_here(&known.view.project))
        })
    }

    /// Checks that this cluster has the values of these features.
    ///
    /// # Errors
    /// [`ErrorCode::WrongCluster`], or [`ErrorCode::NotReady`] while a mirror is being filled.
    pub fn check_readable(&self, id: FeatureGroupId, features: &[u16]) -> Result<(), ErrorBody> {
        let Some(federation) = self.federation() else { return Ok(()) };
        let Some(group) = self.stored_group(id).map(|known| &known.group) else { return Ok(()) };
        let covers = |set: &FeatureSet| !set.is_empty() && features.iter().all(|at| set.contains(*at));
        if self.is_primary(&group.project) || federation.mirror(id).is_some_and(|mirror| covers(&mirror.readable)) {
            return Ok(());
        }
        if covers(&self.features_at(&federation.name, group)) && self.wants_mirror(group) {
            let (name, source) = (group.full_name(), self.primary(&group.project));
            return not_ready(format!("feature group {name} is still being copied from cluster {source}"));
        }
        self.check_primary(&group.project)
    }

    /// Checks that this cluster is a project's primary.
    ///
    /// # Errors
    /// [`ErrorCode::WrongCluster`], which names the primary.
    pub fn check_primary(&self, project: &str) -> Result<(), ErrorBody> {
        let Some(federation) = self.federation().filter(|_| !self.is_primary(project)) else { return Ok(()) };
        let primary = self.primary(project);
        let seeds = federation.cluster(primary).map_or("not joined".to_owned(), |cluster| cluster.seeds.join(","));
        reject(
            ErrorCode::WrongCluster,
            format!("project {project} is in cluster {primary} ({seeds}), but this is cluster {}", federation.name),
        )
    }

    /// Whether a caller has a role in a project or, unless it is an API key, a grant on one of its feature groups.
    pub fn uses_project(&self, principal: &Principal, project: &str) -> bool {
        let is_granted = || self.groups_of_project(project).any(|group| !self.readable(principal, group.id).is_empty());
        principal.is_administrator()
            || self.role(principal, project).is_some()
            || (!matches!(principal, Principal::Key { .. }) && is_granted())
    }

    /// Whether a caller's credential may be sent to a cluster. A cluster could reuse an API key or token elsewhere.
    pub fn may_present(&self, principal: &Principal, cluster: &str) -> bool {
        let mut hosted = self.locations().map(|of| &of.definition.project).filter(|of| self.hosts(cluster, of));
        match principal {
            _ if self.federation().is_none_or(|of| cluster == of.home || cluster == of.name) => true,
            Principal::Key { project, .. } => self.hosts(cluster, project),
            Principal::Token(_) => {
                self.may_operate(principal).is_ok() || hosted.any(|project| self.uses_project(principal, project))
            }
            _ => true,
        }
    }

    /// Checks that a feature group accepts rows. `epoch` is given by the writer of a mirror.
    ///
    /// # Errors
    /// As [`Self::check_primary`]; [`ErrorCode::NotReady`] during a move; [`ErrorCode::Conflict`] for an old epoch.
    pub fn check_writable(&self, group: &FeatureGroup, epoch: Option<u64>) -> Result<(), ErrorBody> {
        if let Some(epoch) = epoch {
            return self.check_epoch(group.id, epoch);
        }
        self.check_accepts_writes(&group.project)
    }

    /// Checks that this cluster is a project's primary, and is not handing it over.
    ///
    /// # Errors
    /// As [`Self::check_primary`]; [`ErrorCode::NotReady`] during a move.
    pub fn check_accepts_writes(&self, project: &str) -> Result<(), ErrorBody> {
        self.check_primary(project)?;
        self.promotion(project).map_or(Ok(()), |promotion| {
            not_ready(format!("project {project} is being moved to cluster {}", promotion.to))
        })
    }

    /// Checks that this is the current epoch of a mirror's writer.
    ///
    /// # Errors
    /// [`ErrorCode::Conflict`].
    pub fn check_epoch(&self, group: FeatureGroupId, epoch: u64) -> Result<(), ErrorBody> {
        match self.federation().and_then(|federation| federation.mirror(group)) {
            Some(mirror) if mirror.epoch == epoch => Ok(()),
            _ => reject(ErrorCode::Conflict, "the mirror has ended, or has a newer writer"),
        }
    }

    /// Applies a federation command. Discard the catalog after an error, and call [`Self::reconcile`] otherwise.
    ///
    /// # Errors
    /// If the command is not valid in this cluster's state.
    pub fn federate(
        &mut self,
        command: &FederationCommand,
        extensions: &ExtensionMap,
        context: &mut ApplyContext<'_>,
    ) -> Result<FederationOutcome, ErrorBody> {
        use FederationCommand as C;
        let mut outcome = FederationOutcome::default();
        match command {
            C::Create((id, home)) => self.create_federation(*id, home)?,
            C::Import(steps) => self.import(steps, extensions, context)?,
            C::AddCluster(cluster) => self.add_cluster(cluster)?,
            C::RemoveCluster(name) => self.remove_cluster(name)?,
            C::Acknowledge((name, (contact, revision))) => self.acknowledge(name, contact, *revision)?,
            C::Promote((project, to)) => outcome.id = self.promote(project, to, context)?,
            C::FinishPromotion((project, id)) => self.finish_promotion(project, *id)?,
            C::AbortPromotion((project, id)) => self.abort_promotion(project, *id)?,
            C::Join(membership) => self.join(membership)?,
            C::Leave => self.leave()?,
            C::Sync(steps) => outcome.failures = self.sync(steps, extensions, context)?,
            C::Diverge(revision) => {
                let federation = self.federation_mut()?;
                federation.has_diverged |= *revision < federation.revision;
            }
            C::Deny(name) => self.deny(name)?,
            C::Allow(name) => self.federation_mut()?.denied.retain(|denied| denied != name),
            C::Claim(group) => outcome.id = self.claim(*group, context)?,
            C::Ready(((group, epoch), features)) => {
                self.check_epoch(*group, *epoch)?;
                let mirrors = self.federation_mut()?.mirrors.iter_mut();
                mirrors.filter(|mirror| mirror.group == *group).for_each(|mirror| mirror.readable = features.clone());
            }
        }
        Ok(outcome)
    }

    /// The encoding of the federation and the locations, which [`Self::chunks`] omits.
    pub fn federation_chunks(self) -> impl Iterator<Item = Vec<u8>> + Send {
        let locations = crate::state::chunks(self.locations.into_iter().map(|(_, item)| item));
        std::iter::once(self.federation.unwrap_or_default().to_bytes()).chain(locations)
    }

    /// Adds the contents of [`Self::federation_chunks`].
    ///
    /// # Errors
    /// If the input is malformed.
    pub fn read_federation(&mut self, input: &mut Reader<'_>) -> Result<(), DecodeError> {
        self.federation = Some(Wire::get(input)?);
        get_list(input, "locations")?.into_iter().for_each(|item: Location| self.put_location(item));
        Ok(())
    }

    pub(crate) fn put_location(&mut self, location: impl Into<Arc<Location>>) {
        let location: Arc<Location> = location.into();
        self.locations.insert(location.definition.project.clone(), location);
    }

    /// A project's location. Without an assigned one, that is the home cluster.
    pub fn location(&self, project: &str) -> Location {
        let at_home = || LocationDefinition::new(project, self.primary(project)).into();
        self.locations.get(project).map_or_else(at_home, |known| Location::clone(known))
    }

    fn deny(&mut self, name: &String) -> Result<(), ErrorBody> {
        if name == ADMINISTRATOR || !(1..=ABOUT_TEXT_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control)
        {
            return bad_request(format!(
                "specify a principal other than {ADMINISTRATOR}, of up to {ABOUT_TEXT_BYTES_MAX} bytes"
            ));
        }
        if let Some(key) = name.strip_prefix("key:")
            && !key.split_once('/').is_some_and(|(project, key)| self.keys_of(project).any(|known| known.name == key))
        {
            return reject(ErrorCode::NotFound, format!("there is no API key {key}; specify it as key:PROJECT/NAME"));
        }
        let denied = &mut self.federation_mut()?.denied;
        if let Err(at) = denied.binary_search(name) {
            denied.insert(at, name.clone());
        }
        match denied.len() <= PRINCIPALS_MAX {
            true => Ok(()),
            false => reject(ErrorCode::TooLarge, format!("a cluster can deny at most {PRINCIPALS_MAX} principals")),
        }
    }

    fn claim(&mut self, group: FeatureGroupId, context: &mut ApplyContext<'_>) -> Result<u64, ErrorBody> {
        let current = self.generations(group).map_or(group, |of| of.current.id);
        if !self.mirrored().any(|(mirrored, _)| mirrored.id == current) {
            return reject(ErrorCode::Conflict, "the mirror has ended");
        }
        // Discard any other staged generation, so that an earlier writer cannot switch to it.
        if let Some(staged) = self.generations(group).and_then(|of| of.staged.as_ref()).filter(|of| of.id != group) {
            self.discard(staged.id);
        }
        let (epoch, mirrors) = (context.issue_id(), &mut self.federation_mut()?.mirrors);
        match mirrors.iter_mut().find(|mirror| mirror.group == group) {
            Some(mirror) => mirror.epoch = epoch,
            None => mirrors.push(Mirror { group, epoch, readable: FeatureSet::default() }),
        }
        Ok(epoch)
    }

    fn federation_mut(&mut self) -> Result<&mut Federation, ErrorBody> {
        self.federation.as_mut().map(Arc::make_mut).ok_or_else(standalone)
    }

    /// Removes a feature group with everything that refers to it.
    fn remove_group_and_dependents(&mut self, group: &FeatureGroup) {
        let before = self.clone();
        before.readers(group.id).for_each(|known| _ = self.remove_view(known.view.id));
        before.sources_of(group.id).for_each(|source| self.remove_source(&source.definition.full_name()));
        before.grants_of(group).for_each(|grant| self.remove_grant(grant));
        self.remove_group(group.id);
    }

    /// Removes projects with their contents and everything that refers to them.
    fn remove_projects(&mut self, is_removed: impl Fn(&Self, &str) -> bool) {
        let before = self.clone();
        let is_removed = |project: &str| is_removed(&before, project);
        for known in before.groups().filter(|known| is_removed(&known.group.project)) {
            self.remove_group_and_dependents(&known.group);
        }
        before.views().filter(|of| is_removed(&of.view.project)).for_each(|of| _ = self.remove_view(of.view.id));
        before.grants().filter(|grant| is_removed(&grant.to)).for_each(|grant| self.remove_grant(grant));
        before.projects().filter(|of| is_removed(&of.name)).for_each(|of| self.remove_project(&of.name));
    }
}

fn standalone() -> ErrorBody {
    ErrorBody::new(ErrorCode::Conflict, "this cluster is not part of a federation; see `stoa federation join`")
}

fn not_ready(message: String) -> Result<(), ErrorBody> {
    Err(ErrorBody { retry_after_ms: RETRY_MS, ..ErrorBody::new(ErrorCode::NotReady, message) })
}

/// The error for a change that only the home cluster may make.
fn not_home_error<T>(federation: &Federation) -> Result<T, ErrorBody> {
    let Federation { name, home, .. } = federation;
    let seeds = federation.cluster(home).map(|cluster| cluster.seeds.join(",")).unwrap_or_default();
    let message = format!(
        "cluster {name} is a member of a federation; make this change in cluster {home} ({seeds}). To block a caller \
         while that cluster is down, use `stoa federation deny`"
    );
    reject(ErrorCode::WrongCluster, message)
}
