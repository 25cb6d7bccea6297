//! Forced changes of a project's primary, without a handover, and the fenced copies that they leave.
//!
//! The higher term wins. The losing primary may have writes that no other cluster has, so it keeps its rows, unchanged
//! and unreadable, until an operator discards them.

use stoa_protocol::failover::{Assignment, FailoverCommand, Takeover};
use stoa_protocol::federation::{FeatureSet, Location};
use stoa_protocol::source_status::SourceAction;
use stoa_protocol::{ErrorBody, ErrorCode, FeatureGroup, FeatureGroupId};

use super::{Federation, Mirror, standalone};
use crate::context::ApplyContext;
use crate::error::{bad_request, reject};
use crate::state::Catalog;

/// The writer epoch of a fenced copy. It is never issued.
const FENCED: u64 = u64::MAX;

const CHECKPOINTS_LOST: &str = "a forced promotion left the checkpoints in the old cluster; rewind the source to a time \
    before the failure. Resuming it starts over, which can skip records or revive deleted rows";

impl Mirror {
    /// Whether these are the rows of a primary that was replaced without a handover.
    pub fn is_fenced(&self) -> bool {
        self.epoch == FENCED
    }
}

impl Catalog {
    /// Applies a failover command. Discard the catalog after an error, and call [`Self::reconcile`] otherwise.
    ///
    /// # Errors
    /// If the command is not valid in this cluster's state.
    pub fn failover(&mut self, command: &FailoverCommand, context: &mut ApplyContext<'_>) -> Result<(), ErrorBody> {
        match command {
            FailoverCommand::TakeOver(takeover) => self.take_over(takeover, context),
            FailoverCommand::Assign(assignment) => self.assign(assignment),
            FailoverCommand::Discard(project) => self.discard_fenced(project),
            FailoverCommand::Overwrite(group) => self.claim(*group, context).map(drop),
            FailoverCommand::Recreate(group) => self.recreate(*group),
            _ => bad_request("unknown failover command"),
        }
    }

    /// Whether this cluster has a fenced copy of a feature group.
    pub fn is_fenced(&self, group: FeatureGroupId) -> bool {
        self.federation().and_then(|federation| federation.mirror(group)).is_some_and(Mirror::is_fenced)
    }

    /// The feature groups of which this cluster has a fenced copy.
    pub fn fenced_groups(&self) -> impl Iterator<Item = &FeatureGroup> {
        let mirrors = self.federation().into_iter().flat_map(|federation| &federation.mirrors);
        mirrors.filter(|mirror| mirror.is_fenced()).filter_map(|mirror| Some(&self.group(mirror.group)?.group))
    }

    /// Checks that a feature group's rows may be replaced or removed.
    ///
    /// # Errors
    /// [`ErrorCode::Conflict`], with the remedy.
    pub fn check_unfenced(&self, group: &FeatureGroup) -> Result<(), ErrorBody> {
        let Some(federation) = self.federation().filter(|_| self.is_fenced(group.id)) else { return Ok(()) };
        let (project, name, primary) = (&group.project, &federation.name, self.primary(&group.project));
        let message = format!(
            "cluster {name} has a fenced copy of project {project}, which may have writes that cluster {primary} lacks. \
             In cluster {name}, back it up with --mirror if you need them, then run `stoa federation discard {project}`"
        );
        reject(ErrorCode::Conflict, message)
    }

    /// Whether this cluster is a project's primary, and `location` replaces it other than by its pending promotion.
    pub fn is_deposed_by(&self, location: &Location) -> bool {
        let project = &location.definition.project;
        let known = self.location(project);
        let is_handed_over = known.promotion.as_ref().is_some_and(|promotion| {
            promotion.to == location.definition.cluster && location.term == next_term(known.term, promotion.id)
        });
        self.is_primary(project)
            && location.definition.cluster != known.definition.cluster
            && location.term > known.term
            && !is_handed_over
    }

    /// Applies [`FailoverCommand::Assign`].
    ///
    /// # Errors
    /// If a location is invalid or outdated.
    pub fn assign(&mut self, assignment: &Assignment) -> Result<(), ErrorBody> {
        let (name, known) = (&assignment.cluster.name, self.federation().cloned());
        if known.as_ref().is_none_or(|known| known.clusters.len() == 1) {
            for project in self.locations.clone().keys() {
                self.put_location(self.location_as(name, project));
            }
            let known = known.unwrap_or(Federation { id: assignment.federation, ..Federation::default() });
            let mut alone = Federation { name: name.clone(), home: name.clone(), clusters: Vec::new(), ..known };
            alone.put_cluster(&assignment.cluster)?;
            self.federation = Some(alone.into());
        }
        for location in &assignment.locations {
            let project = &location.definition.project;
            if location.term < self.location(project).term {
                return reject(ErrorCode::Conflict, format!("project {project} has moved meanwhile; try again"));
            }
            self.force_location(Location { promotion: None, ..location.clone() })?;
        }
        Ok(())
    }

    /// A project's location if this cluster were called `name`.
    pub(super) fn location_as(&self, name: &str, project: &str) -> Location {
        let (mut location, own) = (self.location(project), self.federation().map_or("", |of| &of.name));
        let definition = &mut location.definition;
        let clusters = definition.mirrors.iter_mut().chain([&mut definition.cluster]);
        clusters.filter(|cluster| *cluster == own).for_each(|cluster| name.clone_into(cluster));
        definition.mirrors.retain(|mirror| *mirror != definition.cluster);
        definition.mirrors.sort();
        definition.mirrors.dedup();
        location
    }

    fn take_over(&mut self, takeover: &Takeover, context: &mut ApplyContext<'_>) -> Result<(), ErrorBody> {
        let Takeover { project, cluster, .. } = takeover;
        let federation = self.federation().ok_or_else(standalone)?;
        self.require_project(project)?;
        let (Location { mut definition, term, .. }, was_primary) = (self.location(project), self.is_primary(project));
        if takeover.term <= term {
            return Ok(());
        }
        let old = std::mem::replace(&mut definition.cluster, cluster.clone());
        definition.mirrors.extend(federation.cluster(&old).map(|known| known.name.clone()));
        definition.mirrors.retain(|mirror| mirror != cluster);
        definition.mirrors.sort();
        self.force_location(Location { definition, term: takeover.term, promotion: None })?;
        if self.is_primary(project) && !was_primary {
            for source in self.clone().sources().filter(|source| source.definition.project == *project) {
                let name = source.definition.full_name();
                let epoch = self.control_source(&name, SourceAction::Rewind(source.start), context)?;
                self.stop_source(epoch, CHECKPOINTS_LOST);
            }
        }
        Ok(())
    }

    fn force_location(&mut self, location: Location) -> Result<(), ErrorBody> {
        let project = location.definition.project.clone();
        stoa_protocol::codec::check_name("the name of a project", &project)?;
        location.definition.check()?;
        let was_primary = self.is_primary(&project);
        self.put_location(location);
        if was_primary && !self.is_primary(&project) {
            self.fence(&project);
            let copy = |of: &FeatureGroup| Mirror { group: of.id, epoch: FENCED, readable: FeatureSet::default() };
            let copies: Vec<Mirror> = self.groups_of_project(&project).map(copy).collect();
            self.federation_mut()?.mirrors.extend(copies);
        }
        Ok(())
    }

    /// Turns a project's fenced copies into mirrors, which are unreadable until their first scan has replaced every
    /// row.
    fn discard_fenced(&mut self, project: &str) -> Result<(), ErrorBody> {
        let groups = Vec::from_iter(self.fenced_groups().filter(|of| of.project == project).map(|of| of.id));
        let mirrors = self.federation_mut()?.mirrors.iter_mut();
        mirrors.filter(|mirror| groups.contains(&mirror.group)).for_each(|mirror| mirror.epoch = 0);
        Ok(())
    }
}

/// The term after a move with this ID. Terms from forced promotions and earlier homes can exceed this home's IDs.
pub(super) fn next_term(term: u64, id: u64) -> u64 {
    id.max(term.saturating_add(1))
}
