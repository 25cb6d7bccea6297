//! The pending erasures of history tables, for `stoa/offline/_erasure/sweep.py`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use stoa_client::Client;
use stoa_env::RealTransport;
use stoa_protocol::about::FullName;
use stoa_protocol::catalog::Definition;
use stoa_protocol::erasure::ErasureScope;
use stoa_protocol::erasure_status::{ErasureUpdate, HistoryWork, TableUpdate};
use stoa_protocol::erasure_work::TableQuery;
use stoa_protocol::{Entity, KeyColumn, KeyType, KeyValue};

use crate::connection::Connection;
use crate::engine::{Engine, ProcessLocal};
use crate::error::{invalid, of_admin, of_chain};
use crate::group::Group;

const MEMBER_LIMIT: Duration = Duration::from_secs(5);
/// The most columns of a log that are sure to fit in an [`ErasureUpdate`].
const FOUND_COLUMNS_MAX: usize = 128;

/// The work of one cluster.
#[pyclass]
pub struct Sweep {
    client: ProcessLocal<Client<RealTransport>>,
    engine: ProcessLocal<Arc<Engine>>,
    work: HistoryWork,
    lists: Option<stoa_erasure::Sweep>,
}

#[derive(IntoPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
struct Table {
    location: String,
    archiver: Option<String>,
    is_due: bool,
    is_confirmed: bool,
}

#[pymethods]
impl Sweep {
    /// It has no work until `refresh`.
    #[new]
    fn new(connection: &Connection) -> Self {
        Self::of((*connection.client).clone(), &connection.engine)
    }

    /// Those of the reachable members, if this is a home cluster.
    fn members(&self, py: Python<'_>) -> PyResult<Vec<Self>> {
        let federation = self.engine.wait(py, self.client.federation())?.map_err(of_admin)?;
        let is_member = |name: &str| federation.is_home() && name != federation.name;
        let members = self.client.ask_clusters(&federation, is_member, MEMBER_LIMIT, |client| async { Ok(client) });
        Ok(self
            .engine
            .wait(py, members)?
            .into_iter()
            .filter_map(|of| Some(Self::of(of.1.ok()?, &self.engine)))
            .collect())
    }

    /// The ID of this cluster, followed by those of the others in its federation.
    fn clusters(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        let (own, all) =
            (self.client.map().cluster, self.engine.wait(py, self.client.federation())?.map_err(of_admin)?);
        let others = all.clusters.iter().map(|cluster| cluster.id).filter(|id| *id != own);
        Ok([own].into_iter().chain(others).map(|id| id.to_string()).collect())
    }

    /// Fetches the work, and returns its ticket.
    fn refresh(&mut self, py: Python<'_>) -> PyResult<u64> {
        (self.work, self.lists) = (self.engine.wait(py, self.client.history_work())?.map_err(of_admin)?, None);
        Ok(self.work.ticket)
    }

    fn unsearched(&self) -> Vec<String> {
        self.work.unsearched.clone()
    }

    fn tables(&self) -> Vec<Table> {
        Vec::from_iter(self.work.tables.iter().cloned().map(|of| Table {
            location: of.location,
            archiver: of.archiver,
            is_due: of.is_due,
            is_confirmed: of.is_confirmed,
        }))
    }

    /// For a table that `tables` lacks because the caller may not write it: the ticket of its pending erasures, whether
    /// they have named its entity, and why its last rewrite failed. With `awaited`, it requests the rewrite.
    fn pending(
        &self,
        py: Python<'_>,
        group: &str,
        location: String,
        awaited: Option<u64>,
    ) -> PyResult<Option<(u64, bool, String)>> {
        let mut query = TableQuery::new(FullName::parse("", group).map_err(invalid)?, location);
        query.awaited = awaited;
        let found = self.engine.wait(py, self.client.table_erasures(&query))?.map_err(of_admin)?;
        Ok(found.map(|of| (of.ticket, of.is_confirmed, of.failure)))
    }

    fn keys(&mut self, py: Python<'_>, location: &str) -> PyResult<Vec<PendingKeys>> {
        let table = self.work.tables.iter().find(|table| table.location == location).cloned();
        let table = table.ok_or_else(|| invalid(format!("{location} has no pending erasures")))?;
        Ok(self.lists(py)?.keys(&table).map_err(of_chain)?.into_iter().map(PendingKeys).collect())
    }

    /// All listed keys that a feature group can have, whether pending or not.
    fn listed_keys(&self, py: Python<'_>, group: &Group) -> PyResult<Vec<PendingKeys>> {
        let listed = stoa_erasure::PendingKeys::listed(&*self.client, group.group.definition());
        Ok(self.engine.wait(py, listed)?.map_err(of_admin)?.into_iter().map(PendingKeys).collect())
    }

    fn record(&mut self, py: Python<'_>, files: Vec<(String, PyBackedBytes)>) -> PyResult<Vec<(String, Vec<u8>)>> {
        let files = files.into_iter().map(|(path, content)| (path, content.to_vec())).collect();
        let engine = Arc::clone(&self.engine);
        engine.wait(py, self.lists(py)?.record(files))?.map_err(of_chain)
    }

    fn found(
        &self,
        py: Python<'_>,
        location: String,
        project: String,
        entity: String,
        keys: Vec<(String, String)>,
    ) -> PyResult<()> {
        let mut entity = entity_of(entity, keys)?;
        if entity.keys.len() > FOUND_COLUMNS_MAX {
            // Of a wide log, report the columns that have an alias or the name of an entity's key.
            let definitions = self.engine.wait(py, self.client.definitions(&[]))?.map_err(of_admin)?;
            let keys =
                definitions.iter().flat_map(|of| if let Definition::Entity(of) = of { &of.keys[..] } else { &[] });
            let names = BTreeSet::from_iter(keys.map(|key| &key.name));
            let mut has_alias = entity.keys.clone().into_iter().skip(1).map(|next| next.name.contains('.'));
            entity
                .keys
                .retain(|of| has_alias.next() == Some(true) || of.name.contains('.') || names.contains(&of.name));
        }
        self.report(py, location, TableUpdate::Found(Arc::new((project, entity))))
    }

    fn searched(&self, py: Python<'_>, destination: String) -> PyResult<()> {
        self.report(py, destination, TableUpdate::Searched)
    }

    fn erased(&self, py: Python<'_>, location: String) -> PyResult<()> {
        self.report(py, location, TableUpdate::Erased(self.work.ticket))
    }

    fn failed(&self, py: Python<'_>, location: String, reason: String) -> PyResult<()> {
        self.report(py, location, TableUpdate::Failed(reason))
    }
}

impl Sweep {
    fn of(client: Client<RealTransport>, engine: &Arc<Engine>) -> Self {
        Self { client: client.into(), engine: Arc::clone(engine).into(), work: HistoryWork::default(), lists: None }
    }

    fn lists(&mut self, py: Python<'_>) -> PyResult<&stoa_erasure::Sweep> {
        let lists = match self.lists.take() {
            Some(lists) => lists,
            None => self.engine.wait(py, stoa_erasure::Sweep::new(&*self.client, &self.work))?.map_err(of_admin)?,
        };
        Ok(self.lists.insert(lists))
    }

    fn report(&self, py: Python<'_>, location: String, update: TableUpdate) -> PyResult<()> {
        let update = self.client.update_erasures(ErasureUpdate::Table((location, update)));
        self.engine.wait(py, update)?.map(drop).map_err(of_admin)
    }
}

/// The keys of a scope in the erasable columns of a table: for each, its entity and the positions of its columns.
#[pyfunction]
pub fn held_keys(
    entity: String,
    columns: Vec<(String, String)>,
    scope: Vec<(String, String)>,
    excluded: Vec<String>,
) -> PyResult<Vec<(String, Vec<usize>)>> {
    let scope = ErasureScope { columns: key_columns(scope)?, excluded };
    Ok(scope.held_keys(&entity_of(entity, columns)?).into_iter().map(|key| (key.entity, key.positions)).collect())
}

fn entity_of(name: String, keys: Vec<(String, String)>) -> PyResult<Entity> {
    Ok(Entity { name, keys: key_columns(keys)?, partition_by: 1, description: String::new() })
}

fn key_columns(columns: Vec<(String, String)>) -> PyResult<Vec<KeyColumn>> {
    let columns = columns.into_iter().map(|(name, ty)| KeyType::parse(&ty).map(|ty| KeyColumn { name, ty }));
    columns.collect::<Result<_, _>>().map_err(invalid)
}

#[pyclass(frozen)]
pub struct PendingKeys(stoa_erasure::PendingKeys);

#[pymethods]
impl PendingKeys {
    fn columns(&self) -> Vec<(String, String)> {
        self.0.columns().iter().map(|column| (column.name.clone(), column.ty.to_string())).collect()
    }

    fn excluded(&self) -> Vec<String> {
        self.0.excluded().to_vec()
    }

    /// Takes a list for each column, with dates and times as integers. Returns the position, cutoff and erasure time of
    /// each pending key, unless `entity` is excluded from its erasure.
    fn find(
        &self,
        py: Python<'_>,
        columns: Vec<Vec<Bound<'_, PyAny>>>,
        has_event_time: bool,
        entity: &str,
    ) -> PyResult<Vec<(usize, i64, i64)>> {
        let mut keys = vec![Vec::new(); columns.first().map_or(0, Vec::len)];
        for (column, values) in self.0.columns().iter().zip(&columns) {
            for (key, value) in keys.iter_mut().zip(values) {
                key.push(match column.ty {
                    KeyType::Bool => KeyValue::Bool(value.extract()?),
                    KeyType::Int8 | KeyType::Int16 | KeyType::Int32 | KeyType::Int64 => KeyValue::Int(value.extract()?),
                    KeyType::String => KeyValue::String(value.extract()?),
                    KeyType::Date => KeyValue::Date(value.extract()?),
                    KeyType::Timestamp => KeyValue::Timestamp(value.extract()?),
                    KeyType::Binary => KeyValue::Binary(value.extract()?),
                });
            }
        }
        let found = py.detach(|| self.0.find(keys.into_iter()));
        let found = found.into_iter().filter(|(_, of)| !self.0.is_excluded(entity, *of));
        Ok(found.map(|(row, of)| (row, of.cutoff_us(has_event_time), of.erased_us)).collect())
    }
}
