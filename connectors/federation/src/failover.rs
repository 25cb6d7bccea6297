//! Settles which cluster is a project's primary after a member and its home have been apart.

use stoa_catalog::Catalog;
use stoa_client::AdminError;
use stoa_env::Transport;
use stoa_protocol::failover::{FailoverCommand, Takeover};
use stoa_protocol::federation::{Location, Step};
use stoa_protocol::versions::GENERATIONS_VERSION;

use crate::{Agent, Client};

impl<T: Transport> Agent<T> {
    /// Fences the projects that this member has lost, and reports those that it has taken over. This must precede the
    /// steps toward `share`, which could otherwise overwrite or delete rows that only this cluster has.
    pub(crate) async fn exchange_terms(
        &self,
        home: &Client<T>,
        local: &Catalog,
        share: &Catalog,
    ) -> anyhow::Result<()> {
        let Some((ours, theirs)) = local.federation().zip(share.federation()) else { return Ok(()) };
        if (ours.id, &ours.name) != (theirs.id, &theirs.name) || self.state().cluster_version < GENERATIONS_VERSION {
            return Ok(());
        }
        for own in local.locations().filter(|location| location.definition.cluster == ours.name) {
            let project = &own.definition.project;
            if local.groups_of_project(project).next().is_none() {
                continue;
            }
            let at_home = match share.project(project) {
                Some(_) => share.location(project),
                // The member may have been removed from the project's mirrors while it was away.
                None => match home.project_copy(project).await {
                    Err(AdminError::Rejected { .. }) => continue,
                    found => found?.location,
                },
            };
            // A project that was dropped and defined again starts with a low term.
            let may_be_new = theirs.deletions.iter().any(|of| !of.is_copy && of.group.project == *project);
            if local.is_deposed_by(&at_home) {
                self.control.failover(&take_over(&at_home)).await?;
                tracing::warn!(
                    project,
                    primary = at_home.definition.cluster,
                    "a project was taken over, and is fenced here"
                );
            } else if own.term > at_home.term && !may_be_new && share.hosts(&ours.name, project) {
                match home.failover(&take_over(own)).await {
                    // The steps report the disagreement, and revocations must not wait for it.
                    Err(AdminError::Rejected { .. }) => {}
                    reported => reported?,
                }
            }
        }
        Ok(())
    }
}

/// Removes the steps that would make this member a primary although it has no record of the move, as after a rollback of
/// its volumes. Newer mirrors would follow its old rows. Returns a problem for each.
pub(crate) fn withhold_forgotten_moves(local: &Catalog, steps: &mut Vec<Step>) -> Vec<String> {
    let (name, mut problems) = (local.federation().map_or("", |federation| &federation.name), Vec::new());
    steps.retain(|step| {
        let Step::Locate(Location { definition, term, .. }) = step else { return true };
        let (project, best) = (&definition.project, definition.mirrors.first().unwrap_or(&definition.cluster));
        let is_forgotten = definition.cluster == name
            && *term > local.location(project).term
            && !local.is_primary(project)
            && local.promotion(project).is_none_or(|promotion| promotion.to != name)
            && local.groups_of_project(project).next().is_some();
        problems.extend(is_forgotten.then(|| {
            format!(
                "project {project} was moved to cluster {name}, whose rows are from before the move. Choose the copy to \
                 keep at home: `stoa federation promote {project} --to-cluster {best} --force`"
            )
        }));
        !is_forgotten
    });
    problems
}

fn take_over(Location { definition, term, .. }: &Location) -> FailoverCommand {
    FailoverCommand::TakeOver(Takeover::new(&definition.project, &definition.cluster, *term))
}
