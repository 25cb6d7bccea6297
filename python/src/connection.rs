//! A client connection, which opens feature groups and views.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use stoa_client::{AdminError, After, Client};
use stoa_env::{Address, RealTransport};
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::{Definition, KeyGiven, ViewFeature, ViewRole};
use stoa_protocol::history::HistoryStatus;
use stoa_protocol::limits::VIEW_FEATURES_MAX;
use stoa_protocol::message::ViewAnswer as ViewDefinition;
use stoa_protocol::restore_step::RestoreStep;
use stoa_protocol::{ErrorCode, FeatureGroup, FeatureGroupId, FeatureView, KeyColumn, ViewId, Wire};

use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_admin, of_changes, of_connect, of_history, of_read, of_scan, of_write};
use crate::generations::Generations;
use crate::group::Group;
use crate::history::HistoryReader;
use crate::records::{Export, History, NewSet, RECORD_DEADLINE, Report, SavedSet, view_name};
use crate::streams::{Changes, Scan};
use crate::view::View;

/// For registering a consumer and acknowledging its changes. Long enough to outlast an election.
const CONSUMER_DEADLINE: Duration = Duration::from_secs(10);

#[pyclass(frozen)]
pub struct Connection {
    pub client: ProcessLocal<Client<RealTransport>>,
    pub engine: ProcessLocal<Arc<Engine>>,
}

#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct Settings {
    seeds: Vec<String>,
    certs: PathBuf,
    principal: String,
    zone: String,
    project: String,
    api_key: Option<String>,
    token: Option<String>,
}

#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
enum Start {
    Named(String),
    Position(Vec<u8>),
}

#[pymethods]
impl Connection {
    #[new]
    fn new(py: Python<'_>, settings: Settings) -> PyResult<Self> {
        let Settings { seeds, certs, principal, zone, project, api_key, token } = settings;
        let seeds = seeds.iter().map(|seed| seed.parse().map_err(|why| invalid(format!("the seed {seed:?}: {why}"))));
        let seeds: Vec<Address> = seeds.collect::<PyResult<_>>()?;
        let has_secret = api_key.is_some() || token.is_some();
        let load = if has_secret { stoa_client::credentials_or_ca } else { stoa_client::credentials };
        let me = load(certs, &principal).map_err(invalid)?;
        if api_key.as_ref().is_some_and(|key| !key.starts_with(stoa_protocol::access::KEY_MARK)) {
            return Err(invalid("api_key is not a valid API key; create one with `stoa key create`"));
        }
        let engine = Engine::start()?;
        let client = engine.wait(py, async {
            match (&api_key, &token) {
                (Some(key), _) => Client::connect_with_key(seeds, &zone, &project, me, key).await,
                (None, Some(token)) if me.identity().is_anonymous() => {
                    Client::connect_with_token(seeds, &zone, &project, me, token).await
                }
                (None, _) => Client::connect_to(seeds, &zone, &project, me).await,
            }
        })?;
        let client = client.map_err(of_connect)?;
        token.inspect(|token| client.set_token(token));
        Ok(Self { client: client.into(), engine: engine.into() })
    }

    fn zone_warning(&self) -> Option<String> {
        self.client.zone_warning()
    }

    fn set_token(&self, token: &str) {
        self.client.set_token(token);
    }

    /// The connection to the cluster that has a project, or the project of `project/name`.
    fn for_project(&self, py: Python<'_>, name: &str) -> PyResult<Self> {
        let client = self.engine.wait(py, self.client.for_project(name))?.map_err(of_admin)?;
        Ok(Self { client: client.into(), engine: self.engine.clone().into() })
    }

    fn for_project_or_mirror(&self, py: Python<'_>, name: &str) -> PyResult<Self> {
        let client = self.engine.wait(py, self.client.for_project_or_mirror(name))?.map_err(of_admin)?;
        Ok(Self { client: client.into(), engine: self.engine.clone().into() })
    }

    fn view(&self, py: Python<'_>, name: &str) -> PyResult<View> {
        let view = self.engine.wait(py, self.client.view(name))?.map_err(of_read)?;
        Ok(View { view: view.into(), engine: self.engine.clone().into() })
    }

    /// Some stored features of a view, hidden or not, read directly by the key columns of their one feature group.
    fn view_part(&self, py: Python<'_>, whole: &View, features: Vec<String>) -> PyResult<View> {
        let mut part = self.engine.wait(py, whole.view.fetch_definition())?.map_err(of_read)?;
        part.view.features.retain(|feature| features.contains(&feature.name));
        part.groups.retain(|group| part.view.features.iter().any(|feature| feature.group == group.id));
        if part.groups.len() != 1 || part.view.features.len() != features.len() {
            return Err(invalid(format!("view {} was redefined; open it again", part.view.full_name())));
        }
        part.view.keys.clone_from(&part.groups[0].entity.keys);
        part.view.roles.clear();
        let view = self.engine.wait(py, async { self.client.view_of(&part) })?.map_err(of_read)?;
        Ok(View { view: view.into(), engine: self.engine.clone().into() })
    }

    fn group(&self, py: Python<'_>, name: &str) -> PyResult<Group> {
        let opened_at = self.client.catalog_version();
        let group = self.engine.wait(py, self.client.group(name))?.map_err(of_write)?;
        let deprecation = group.deprecation().map(|notice| format!("group {name} is {notice}"));
        // The Python handle follows the name itself, and converts its input again.
        let group = self.client.group_of(group.definition().clone()).with_checks(group.checker().checks());
        Ok(Group { group: group.into(), engine: self.engine.clone().into(), opened_at, deprecation })
    }

    /// The `sources` of a feature group. Empty for a caller who has no role in its project.
    fn group_sources(&self, py: Python<'_>, name: &str) -> PyResult<Vec<String>> {
        let name = FullName::parse("a feature group", name).map_err(|error| invalid(error.to_string()))?;
        let only = [DefinitionId::About(Subject::Group(name))];
        match self.engine.wait(py, self.client.definitions(&only))?.map_err(of_admin)?.pop() {
            Some(Definition::About(about)) => Ok(about.sources),
            _ => Ok(Vec::new()),
        }
    }

    fn scan(&self, py: Python<'_>, group: &str, cursor: Option<&[u8]>) -> PyResult<Scan> {
        let scan = match cursor {
            Some(cursor) => self.engine.wait(py, self.client.resume_scan(group, decode("cursor", cursor)?))?,
            None => self.engine.wait(py, self.client.scan(group))?,
        };
        Ok(Scan::new(scan.map_err(of_scan)?, self.engine.clone()))
    }

    fn changes(&self, py: Python<'_>, group: &str, after: Start) -> PyResult<Changes> {
        let after = match after {
            Start::Position(bytes) => After::Position(decode("position", &bytes)?),
            Start::Named(name) if name == "now" => After::Now,
            Start::Named(name) if name == "start" => After::Start,
            Start::Named(name) if name == "snapshot" => After::Snapshot,
            Start::Named(name) => {
                return Err(invalid(format!(
                    r#"after is {name:?}; expected "now", "start", "snapshot" or a position"#
                )));
            }
        };
        let changes = self.engine.wait(py, self.client.changes(group, after))?.map_err(of_changes)?;
        Ok(Changes::new(changes, self.engine.clone()))
    }

    fn history_reader(
        &self,
        py: Python<'_>,
        group: &str,
        position: Option<&[u8]>,
        first_order: i64,
    ) -> PyResult<HistoryReader> {
        let position = position.map(|bytes| decode("position", bytes)).transpose()?;
        let reader = self.engine.wait(py, self.client.history_reader(group, position, first_order))?;
        Ok(HistoryReader { reader: reader.map_err(of_history)?.into(), engine: self.engine.clone().into() })
    }

    fn position_after_move(&self, py: Python<'_>, group: &str, archived: &[u8]) -> PyResult<Option<Vec<u8>>> {
        let archived = decode("position", archived)?;
        let found = self.engine.wait(py, self.client.position_after_move(group, &archived))?;
        Ok(found.map_err(of_history)?.map(|position| position.to_bytes()))
    }

    fn position_after_recovery(
        &self,
        py: Python<'_>,
        group: &str,
        archived: &[u8],
        archived_us: i64,
    ) -> PyResult<Option<Vec<u8>>> {
        let archived = decode("position", archived)?;
        let found = self.engine.wait(py, self.client.position_after_recovery(group, &archived, archived_us))?;
        Ok(found.map_err(of_changes)?.map(|position| position.to_bytes()))
    }

    fn generations(&self, py: Python<'_>, group: &str) -> PyResult<Generations> {
        match self.engine.wait(py, self.client.generations(group))? {
            Err(AdminError::Rejected { error, .. }) if error.to_body().code == ErrorCode::WrongVersion => {
                Ok(Generations::default())
            }
            found => Ok(found.map_err(of_admin)?.into()),
        }
    }

    fn for_generation(&self, id: u64) -> Self {
        Self { client: self.client.for_generation(FeatureGroupId(id)).into(), engine: self.engine.clone().into() }
    }

    fn fence_generation(&self, py: Python<'_>, group: &str, id: u64) -> PyResult<()> {
        self.engine.wait(py, self.client.fence_generation(group, FeatureGroupId(id)))?.map(drop).map_err(of_admin)
    }

    /// By feature group ID, the largest fraction of any node's retention limit that its archiver has not acknowledged.
    fn history_backlog(&self, py: Python<'_>) -> PyResult<BTreeMap<u64, f64>> {
        let mut fractions = BTreeMap::new();
        for backlog in self.engine.wait(py, self.client.history_backlogs())? {
            let largest: &mut f64 = fractions.entry(backlog.group.0).or_default();
            *largest = largest.max(backlog.bytes as f64 / backlog.bytes_max as f64);
        }
        Ok(fractions)
    }

    fn cluster_id(&self) -> String {
        self.client.map().cluster.to_string()
    }

    fn now_us(&self, py: Python<'_>) -> PyResult<i64> {
        self.engine.wait(py, self.client.cluster_time_us())
    }

    fn register_consumer(&self, py: Python<'_>, group: &str, name: &str, retain_bytes: u64) -> PyResult<()> {
        let call = self.client.register_consumer(group, name, retain_bytes, CONSUMER_DEADLINE);
        self.engine.wait(py, call)?.map_err(of_admin)
    }

    fn remove_consumer(&self, py: Python<'_>, group: &str, name: &str) -> PyResult<()> {
        self.engine.wait(py, self.client.remove_consumer(group, name, CONSUMER_DEADLINE))?.map_err(of_admin)
    }

    fn acknowledge(&self, py: Python<'_>, name: &str, position: &[u8]) -> PyResult<()> {
        let position = decode("position", position)?;
        self.engine.wait(py, self.client.acknowledge_changes(name, &position, CONSUMER_DEADLINE))?.map_err(of_admin)
    }

    fn histories(&self, py: Python<'_>) -> PyResult<Vec<History>> {
        let call = self.client.histories_with_takeovers(RECORD_DEADLINE);
        let (histories, takeovers) = self.engine.wait(py, call)?.map_err(of_admin)?;
        let takeovers = BTreeMap::from_iter(takeovers.iter().map(|takeover| (&takeover.group, takeover)));
        let history = |status: HistoryStatus| {
            let takeover = takeovers.get(&status.group).copied();
            History::new(status, takeover)
        };
        Ok(histories.into_iter().map(history).collect())
    }

    fn end_takeover(&self, py: Python<'_>, group: &str, confirmed_us: i64) -> PyResult<()> {
        let name = FullName::parse("a feature group", group).map_err(invalid)?;
        let call = self.client.restore_step(RestoreStep::EndTakeover((name, Some(confirmed_us))));
        self.engine.wait(py, call)?.map_err(of_admin)
    }

    fn skip_rebuild(&self, py: Python<'_>, group: &str, confirmed_us: i64) -> PyResult<()> {
        let name = FullName::parse("a feature group", group).map_err(invalid)?;
        let call = self.client.restore_step(RestoreStep::SkipRebuild((name, confirmed_us)));
        self.engine.wait(py, call)?.map_err(of_admin)
    }

    fn node_addresses(&self) -> Vec<String> {
        self.client.map().nodes.iter().map(|node| node.addr.to_string()).collect()
    }

    fn report_history(&self, py: Python<'_>, group_id: u64, report: Report) -> PyResult<()> {
        let call = self.client.report_history(FeatureGroupId(group_id), report.into(), RECORD_DEADLINE);
        self.engine.wait(py, call)?.map_err(of_admin)
    }

    fn request_history_flush(&self, py: Python<'_>, group_id: u64) -> PyResult<u64> {
        let call = self.client.request_history_flush(FeatureGroupId(group_id), RECORD_DEADLINE);
        self.engine.wait(py, call)?.map_err(of_admin)
    }

    fn save_training_set(&self, py: Python<'_>, record: NewSet) -> PyResult<()> {
        self.engine.wait(py, self.client.save_training_set(record.try_into()?, RECORD_DEADLINE))?.map_err(of_admin)
    }

    fn training_sets(&self, py: Python<'_>, view: Option<&str>) -> PyResult<Vec<SavedSet>> {
        let view = view.map(view_name).transpose()?;
        let sets = self.engine.wait(py, self.client.training_sets(view.as_ref(), RECORD_DEADLINE))?;
        Ok(sets.map_err(of_admin)?.into_iter().map(SavedSet::from).collect())
    }

    /// Those of this cluster and its members, and a warning for each member that did not respond.
    fn all_training_sets(&self, py: Python<'_>) -> PyResult<(Vec<SavedSet>, Vec<String>)> {
        let all = self.engine.wait(py, self.client.all_training_sets(None, &[], RECORD_DEADLINE))?.map_err(of_admin)?;
        let warnings = all.missing.iter().map(|(cluster, why)| format!("cluster {cluster} is not included: {why}"));
        Ok((all.found.into_iter().map(SavedSet::from).collect(), warnings.collect()))
    }

    fn training_profile(&self, py: Python<'_>, name: &str) -> PyResult<String> {
        Ok(self.engine.wait(py, self.client.training_set(name, RECORD_DEADLINE))?.map_err(of_admin)?.profile)
    }

    fn drop_training_set(&self, py: Python<'_>, name: &str) -> PyResult<()> {
        self.engine.wait(py, self.client.drop_training_set(name, RECORD_DEADLINE))?.map_err(of_admin)
    }

    fn record_export(&self, py: Python<'_>, view: &str, path: String, training_set: Option<String>) -> PyResult<()> {
        let call = self.client.record_export(view_name(view)?, path, training_set, RECORD_DEADLINE);
        self.engine.wait(py, call)?.map_err(of_admin)
    }

    fn training_exports(&self, py: Python<'_>) -> PyResult<Vec<Export>> {
        let found = self.engine.wait(py, self.client.training_exports(RECORD_DEADLINE))?.map_err(of_admin)?;
        Ok(found.exports.into_iter().map(Export::from).collect())
    }

    /// A view that no catalog has, so that rights are checked by its features. Keys and features of part N are called `N.NAME`.
    fn join(&self, parts: Vec<(Py<Group>, Vec<String>)>) -> PyResult<View> {
        let count: usize = parts.iter().map(|(_, features)| features.len()).sum();
        if !(1..=VIEW_FEATURES_MAX).contains(&count) {
            return Err(invalid(format!("{count} features requested; a read must have 1 to {VIEW_FEATURES_MAX}")));
        }
        let groups: Vec<FeatureGroup> = parts.iter().map(|(of, _)| of.get().group.definition().clone()).collect();
        let client = parts[0].0.get().group.client();
        if let Some(at) = parts.iter().position(|(of, _)| of.get().group.client().map().cluster != client.map().cluster)
        {
            let (one, other) = (groups[0].full_name(), groups[at].full_name());
            return Err(invalid(format!("{one} and {other} are in different clusters; read them separately")));
        }
        let mut view = FeatureView {
            id: ViewId(0),
            project: groups[0].project.clone(),
            name: groups.iter().map(|group| group.name.as_str()).collect::<Vec<_>>().join("+"),
            version: 1,
            keys: Vec::new(),
            features: Vec::new(),
            description: String::new(),
            roles: Vec::new(),
        };
        groups.iter().zip(&parts).try_for_each(|(group, (_, features))| add_part(&mut view, group, features))?;
        let view = client.view_of(&ViewDefinition { view, groups }).map_err(of_read)?;
        Ok(View { view: view.into(), engine: self.engine.clone().into() })
    }
}

pub fn decode<T: Wire>(what: &str, bytes: &[u8]) -> PyResult<T> {
    T::from_bytes(bytes).map_err(|error| invalid(format!("invalid {what}: {error}")))
}

fn add_part(view: &mut FeatureView, group: &FeatureGroup, features: &[String]) -> PyResult<()> {
    let (part, places) = (view.roles.len(), group.places());
    let mut role = ViewRole { name: part.to_string(), keys: Vec::new(), features: Vec::new() };
    for key in &group.entity.keys {
        let given = format!("{part}.{}", key.name);
        view.keys.push(KeyColumn { name: given.clone(), ty: key.ty });
        role.keys.push(KeyGiven { key: key.name.clone(), given });
    }
    for name in features {
        let unknown = || invalid(format!("{} has no feature {name}", group.full_name()));
        let feature = *places.get(name.as_str()).ok_or_else(unknown)?;
        role.features.push(view.features.len() as u16);
        view.features.push(ViewFeature { name: format!("{part}.{name}"), group: group.id, feature });
    }
    view.roles.push(role);
    Ok(())
}
