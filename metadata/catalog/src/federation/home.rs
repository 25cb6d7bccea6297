//! Commands of the home cluster: members, project locations and promotions.

use stoa_protocol::about::DefinitionId;
use stoa_protocol::extension::ExtensionMap;
use stoa_protocol::federation::{
    CLUSTERS_MAX, ClusterInfo, Contact, Location, LocationDefinition, Promotion, Step, Steps,
};
use stoa_protocol::{ErrorBody, ErrorCode, MapVersion};

use super::failover::next_term;
use super::{Federation, not_home_error, standalone};
use crate::context::ApplyContext;
use crate::error::{bad_request, name_list, reject};
use crate::state::Catalog;

impl Catalog {
    /// Returns whether anything changed. Feature groups with an ID of at least `first_new_id` were created by this
    /// command.
    pub(crate) fn define_location(
        &mut self,
        wanted: &LocationDefinition,
        first_new_id: u64,
        context: &mut ApplyContext<'_>,
    ) -> Result<bool, ErrorBody> {
        let LocationDefinition { project, cluster, .. } = wanted;
        if self.locations.get(project).is_some_and(|known| known.definition == *wanted) {
            return Ok(false);
        }
        wanted.check().or_else(bad_request)?;
        self.require_project(project)?;
        let in_project = |error: ErrorBody| reject(error.code, format!("project {project}: {}", error.message));
        wanted.clusters().try_for_each(|name| self.require_cluster(name).map(drop)).or_else(in_project)?;
        self.check_no_promotion(project)?;
        let Location { definition: known, mut term, .. } = self.location(project);
        if known.cluster != *cluster {
            if self.groups_of_project(project).any(|group| group.id.0 < first_new_id) {
                let message = format!(
                    "project {project} has its rows in cluster {0}; set `cluster: {0}`. To move them, add {cluster} to \
                     `mirrors` and run `stoa federation promote {project} --to-cluster {cluster}`",
                    known.cluster
                );
                return reject(ErrorCode::Conflict, message);
            }
            term = next_term(term, context.issue_id());
        }
        self.put_location(Location { definition: wanted.clone(), term, promotion: None });
        Ok(true)
    }

    pub(super) fn create_federation(&mut self, id: u128, home: &ClusterInfo) -> Result<(), ErrorBody> {
        if self.federation.is_some() {
            return self.require_home().map(drop);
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
        context: &mut ApplyContext<'_>,
    ) -> Result<(), ErrorBody> {
        self.require_home()?;
        for step in &steps.steps {
            let is_new = match step {
                Step::Put(definitions) => definitions.all.iter().all(|new| self.definition(&new.id()).is_none()),
                Step::PutKey(key) => self.key(&key.prefix).is_none(),
                _ => return bad_request("an import can only add definitions and API keys"),
            };
            if !is_new {
                return reject(ErrorCode::Conflict, format!("cannot {step}: it was created during the join"));
            }
            self.apply_step(step, steps.revision, extensions, context)?;
        }
        Ok(())
    }

    pub(super) fn add_cluster(&mut self, cluster: &ClusterInfo) -> Result<(), ErrorBody> {
        let federation = self.require_home()?;
        let is_replaced = federation.cluster(&cluster.name).is_some_and(|known| known.id != cluster.id);
        if is_replaced && cluster.name == federation.home {
            return reject(ErrorCode::Conflict, format!("{} is the name of the home cluster", cluster.name));
        }
        if let Some(other) = federation.clusters.iter().find(|of| of.id == cluster.id && of.name != cluster.name) {
            return reject(ErrorCode::Conflict, format!("cluster {} has the same cluster ID", other.name));
        }
        let federation = self.federation_mut()?;
        federation.deletions.retain(|deletion| !is_replaced || deletion.cluster != cluster.name);
        federation.put_cluster(cluster)?;
        match federation.clusters.len() <= CLUSTERS_MAX {
            true => Ok(()),
            false => reject(ErrorCode::TooLarge, format!("a federation can have at most {CLUSTERS_MAX} clusters")),
        }
    }

    pub(super) fn remove_cluster(&mut self, name: &str) -> Result<(), ErrorBody> {
        if self.require_home()?.home == name {
            return bad_request("the home cluster cannot leave its federation");
        }
        // An interrupted join can leave projects whose cluster was never added.
        if !self.locations().any(|location| location.definition.cluster == name) {
            self.require_cluster(name)?;
        }
        let locations = self.locations().map(|location| &location.definition);
        let mirrored = locations.filter(|of| !of.mirrors.is_empty() && self.hosts(name, &of.project));
        let granted = self.grants().filter(|grant| self.hosts(name, &grant.project) != self.hosts(name, &grant.to));
        let shared: Vec<String> = mirrored
            .map(|of| format!("`mirrors` of project {}", of.project))
            .chain(granted.map(|grant| DefinitionId::Grant(grant.clone()).to_string()))
            .collect();
        if !shared.is_empty() {
            let shared = name_list(shared.iter().map(String::as_str));
            let message = format!("cluster {name} shares rows with other clusters; first remove: {shared}");
            return reject(ErrorCode::Conflict, message);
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
        let cluster = ClusterInfo { contact: contact.clone(), ..self.require_cluster(name)?.clone() };
        let federation = self.federation_mut()?;
        federation.deletions.retain(|deletion| deletion.cluster != name || deletion.revision > revision);
        federation.put_cluster(&cluster)
    }

    pub(super) fn promote(
        &mut self,
        project: &str,
        to: &String,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, ErrorBody> {
        self.require_cluster(to)?;
        self.require_project(project)?;
        if let Some(promotion) = self.promotion(project).filter(|promotion| promotion.to == *to) {
            return Ok(promotion.id);
        }
        self.check_no_promotion(project)?;
        let location = self.location(project);
        if !location.definition.mirrors.contains(to) {
            return reject(ErrorCode::Conflict, format!("cluster {to} is not in `mirrors` of project {project}"));
        }
        let id = context.issue_id();
        self.put_location(Location { promotion: Some(Promotion { id, to: to.clone() }), ..location });
        Ok(id)
    }

    /// The old primary becomes a mirror, so that its readers keep getting new values.
    pub(super) fn finish_promotion(&mut self, project: &str, id: u64) -> Result<(), ErrorBody> {
        self.require_home()?;
        let Location { mut definition, promotion, term } = self.location(project);
        let Some(Promotion { to, .. }) = promotion.filter(|promotion| promotion.id == id) else {
            return reject(ErrorCode::Conflict, format!("the promotion of project {project} has ended"));
        };
        definition.mirrors.retain(|mirror| *mirror != to);
        definition.mirrors.push(std::mem::replace(&mut definition.cluster, to));
        definition.mirrors.sort();
        self.put_location(Location { definition, term: next_term(term, id), promotion: None });
        Ok(())
    }

    pub(super) fn abort_promotion(&mut self, project: &str, id: u64) -> Result<(), ErrorBody> {
        self.require_home()?;
        if self.promotion(project).is_some_and(|promotion| promotion.id == id) {
            self.put_location(Location { promotion: None, ..self.location(project) });
        }
        Ok(())
    }

    pub(super) fn check_no_promotion(&self, project: &str) -> Result<(), ErrorBody> {
        self.promotion(project).map_or(Ok(()), |Promotion { to, .. }| {
            reject(
                ErrorCode::Conflict,
                format!("project {project} is being moved to cluster {to}; try again afterwards"),
            )
        })
    }

    fn require_home(&self) -> Result<&Federation, ErrorBody> {
        let federation = self.federation().ok_or_else(standalone)?;
        if federation.is_home() { Ok(federation) } else { not_home_error(federation) }
    }

    fn require_cluster(&self, name: &str) -> Result<&ClusterInfo, ErrorBody> {
        let federation = self.require_home()?;
        federation.cluster(name).ok_or_else(|| {
            let known = name_list(federation.clusters.iter().map(|cluster| cluster.name.as_str()));
            ErrorBody::new(ErrorCode::NotFound, format!("there is no cluster {name}; the federation has: {known}"))
        })
    }
}
