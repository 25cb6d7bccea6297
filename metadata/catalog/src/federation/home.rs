//! Commands of the home cluster: members, project locations and promotions.

use stoa_protocol::about::DefinitionId;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::federation::{
    CLUSTERS_MAX, ClusterInfo, Contact, Location, LocationDefinition, Promotion, Step, Steps,
};
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion};

use super::failover::next_term;
use super::{Federation, ask_home, standalone};
use crate::context::Around;
use crate::error::{bad, named, refuse};
use crate::state::catalog::Catalog;

impl Catalog {
    /// Returns whether anything changed. Feature groups with an ID of at least `first_new_id` were created by this
    /// command.
    pub(crate) fn define_location(
        &mut self,
        wanted: &LocationDefinition,
        first_new_id: u64,
        around: &mut Around<'_>,
    ) -> Result<bool, ErrorBody> {
        let LocationDefinition { project, cluster, .. } = wanted;
        if self.locations.get(project).is_some_and(|known| known.definition == *wanted) {
            return Ok(false);
        }
        wanted.check().or_else(bad)?;
        self.need_project(project)?;
        let in_project = |error: ErrorBody| refuse(error.code, format!("project {project}: {}", error.message));
        wanted.clusters().try_for_each(|name| self.need_cluster(name).map(drop)).or_else(in_project)?;
        self.need_no_promotion(project)?;
        let Location { definition: known, mut term, .. } = self.location(project);
        if known.cluster != *cluster {
            if self.groups_of_project(project).any(|group| group.id.0 < first_new_id) {
                let message = format!(
                    "project {project} has its rows in cluster {0}; set `cluster: {0}`. To move them, add {cluster} to \
                     `mirrors` and run `stoa federation promote {project} --to {cluster}`",
                    known.cluster
                );
                return refuse(ErrorCode::Conflict, message);
            }
            term = next_term(term, around.issue_id());
        }
        self.put_location(Location { definition: wanted.clone(), term, promotion: None });
        Ok(true)
    }

    pub(super) fn create_federation(&mut self, id: u128, home: &ClusterInfo) -> Result<(), ErrorBody> {
        if self.federation.is_some() {
            return self.need_home().map(drop);
        }
        let mut federation = Federation { id, name: home.name.clone(), home: home.name.clone(), ..Default::default() };
        federation.put_cluster(home)?;
        self.federation = Some(federation.into());
        Ok(())
    }

    pub(super) fn import(
        &mut self,
        steps: &Steps,
        extensions: &ExtensionMap,
        around: &mut Around<'_>,
    ) -> Result<(), ErrorBody> {
        self.need_home()?;
        for step in &steps.steps {
            let is_new = match step {
                Step::Put(definitions) => definitions.all.iter().all(|new| self.definition(&new.id()).is_none()),
                Step::PutKey(key) => self.key(&key.prefix).is_none(),
                _ => return bad("an import can only add definitions and API keys"),
            };
            if !is_new {
                return refuse(ErrorCode::Conflict, format!("cannot {step}: it was created during the join"));
            }
            self.apply_step(step, steps.revision, extensions, around)?;
        }
        Ok(())
    }

    pub(super) fn add_cluster(&mut self, cluster: &ClusterInfo) -> Result<(), ErrorBody> {
        let federation = self.need_home()?;
        let is_replaced = federation.cluster(&cluster.name).is_some_and(|known| known.id != cluster.id);
        if is_replaced && cluster.name == federation.home {
            return refuse(ErrorCode::Conflict, format!("{} is the name of the home cluster", cluster.name));
        }
        if let Some(other) = federation.clusters.iter().find(|of| of.id == cluster.id && of.name != cluster.name) {
            return refuse(ErrorCode::Conflict, format!("cluster {} has the same cluster ID", other.name));
        }
        let federation = self.federation_mut()?;
        federation.deletions.retain(|deletion| !is_replaced || deletion.cluster != cluster.name);
        federation.put_cluster(cluster)?;
        match federation.clusters.len() <= CLUSTERS_MAX {
            true => Ok(()),
            false => refuse(ErrorCode::TooLarge, format!("a federation can have at most {CLUSTERS_MAX} clusters")),
        }
    }

    pub(super) fn remove_cluster(&mut self, name: &str) -> Result<(), ErrorBody> {
        if self.need_home()?.home == name {
            return bad("the home cluster cannot leave its federation");
        }
        // An interrupted join can leave projects whose cluster was never added.
        if !self.locations().any(|location| location.definition.cluster == name) {
            self.need_cluster(name)?;
        }
        let locations = self.locations().map(|location| &location.definition);
        let mirrored = locations.filter(|of| !of.mirrors.is_empty() && self.hosts(name, &of.project));
        let granted = self.grants().filter(|grant| self.hosts(name, &grant.project) != self.hosts(name, &grant.to));
        let shared: Vec<String> = mirrored
            .map(|of| format!("`mirrors` of project {}", of.project))
            .chain(granted.map(|grant| DefinitionId::Grant(grant.clone()).to_string()))
            .collect();
        if !shared.is_empty() {
            let shared = named(shared.iter().map(String::as_str));
            let message = format!("cluster {name} shares rows with other clusters; first remove: {shared}");
            return refuse(ErrorCode::Conflict, message);
        }
        self.fenced_groups()
            .filter(|of| self.primary(&of.project) == name)
            .try_for_each(|of| self.check_unfenced(of))?;
        self.remove_projects(|catalog, project| catalog.primary(project) == name);
        let federation = self.federation_mut()?;
        federation.clusters.retain(|cluster| cluster.name != name);
        federation.deletions.retain(|deletion| deletion.cluster != name);
        Ok(())
    }

    pub(super) fn acknowledge(&mut self, name: &str, contact: &Contact, revision: MapVersion) -> Result<(), ErrorBody> {
        let cluster = ClusterInfo { contact: contact.clone(), ..self.need_cluster(name)?.clone() };
        let federation = self.federation_mut()?;
        federation.deletions.retain(|deletion| deletion.cluster != name || deletion.revision > revision);
        federation.put_cluster(&cluster)
    }

    pub(super) fn promote(&mut self, project: &str, to: &String, around: &mut Around<'_>) -> Result<u64, ErrorBody> {
        self.need_cluster(to)?;
        self.need_project(project)?;
        if let Some(promotion) = self.promotion(project).filter(|promotion| promotion.to == *to) {
            return Ok(promotion.id);
        }
        self.need_no_promotion(project)?;
        let location = self.location(project);
        if !location.definition.mirrors.contains(to) {
            return refuse(ErrorCode::Conflict, format!("cluster {to} is not in `mirrors` of project {project}"));
        }
        let id = around.issue_id();
        self.put_location(Location { promotion: Some(Promotion { id, to: to.clone() }), ..location });
        Ok(id)
    }

    /// The old primary becomes a mirror, so that its readers keep getting new values.
    pub(super) fn finish_promotion(&mut self, project: &str, id: u64) -> Result<(), ErrorBody> {
        self.need_home()?;
        let Location { mut definition, promotion, term } = self.location(project);
        let Some(Promotion { to, .. }) = promotion.filter(|promotion| promotion.id == id) else {
            return refuse(ErrorCode::Conflict, format!("the promotion of project {project} has ended"));
        };
        definition.mirrors.retain(|mirror| *mirror != to);
        definition.mirrors.push(std::mem::replace(&mut definition.cluster, to));
        definition.mirrors.sort();
        self.put_location(Location { definition, term: next_term(term, id), promotion: None });
        Ok(())
    }

    pub(super) fn abort_promotion(&mut self, project: &str, id: u64) -> Result<(), ErrorBody> {
        self.need_home()?;
        if self.promotion(project).is_some_and(|promotion| promotion.id == id) {
            self.put_location(Location { promotion: None, ..self.location(project) });
        }
        Ok(())
    }

    pub(super) fn need_no_promotion(&self, project: &str) -> Result<(), ErrorBody> {
        self.promotion(project).map_or(Ok(()), |Promotion { to, .. }| {
            refuse(
                ErrorCode::Conflict,
                format!("project {project} is being moved to cluster {to}; try again afterwards"),
            )
        })
    }

    fn need_home(&self) -> Result<&Federation, ErrorBody> {
        let federation = self.federation().ok_or_else(standalone)?;
        if federation.is_home() { Ok(federation) } else { ask_home(federation) }
    }

    fn need_cluster(&self, name: &str) -> Result<&ClusterInfo, ErrorBody> {
        let federation = self.need_home()?;
        federation.cluster(name).ok_or_else(|| {
            let known = named(federation.clusters.iter().map(|cluster| cluster.name.as_str()));
            ErrorBody::new(ErrorCode::NotFound, format!("there is no cluster {name}; the federation has: {known}"))
        })
    }
}
