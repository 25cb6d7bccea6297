//! The steps of a rebuild, for `stoa/offline/_repair/rebuild.py`.

use pyo3::prelude::*;
use stoa_env::RealTransport;
use stoa_protocol::backup::RestoreSource;
use stoa_protocol::consequence::Accepted;
use stoa_protocol::generation::GenerationCommand;
use stoa_protocol::rebuild::{RebuildCommand, Redefinition};
use stoa_protocol::source_status::SourceStatus;
use stoa_protocol::{FeatureGroup, Wire};
use tokio::sync::oneshot;

use crate::connection::decode;
use crate::engine::ProcessLocal;
use crate::error::{accepted, invalid, of_admin, of_load};
use crate::group::Group;
use crate::records::RECORD_DEADLINE;

type Staged = stoa_load::Rebuild<RealTransport>;

/// Raises unless this many keys fit into memory beside the current rows. Returns a note for the user.
#[pyfunction]
#[pyo3(signature = (group, keys, value_bytes = 0))]
pub fn check_room(py: Python<'_>, group: &Group, keys: u64, value_bytes: u64) -> PyResult<Option<String>> {
    group.engine.wait(py, Staged::check_memory_with_values(&group.group, keys, value_bytes))?.map_err(of_load)
}

#[pyclass]
pub struct Rebuild {
    group: Py<Group>,
    change: Redefinition,
    accepted: Accepted,
    /// The sender keeps the connection driven, which renews the lease.
    staged: ProcessLocal<Option<(Staged, oneshot::Sender<()>)>>,
}

#[pymethods]
impl Rebuild {
    /// Changes nothing yet. An empty `change` keeps the definitions.
    #[new]
    fn new(group: Py<Group>, change: &[u8], accept: Vec<String>) -> PyResult<Self> {
        let change = if change.is_empty() { Redefinition::default() } else { decode("change", change)? };
        Ok(Self { group, change, accepted: accepted(&accept)?, staged: None.into() })
    }

    /// The feature group with its new features, also encoded. It is only for decoding, not for writes.
    fn preview(&self) -> PyResult<(Group, Vec<u8>)> {
        let mut group = self.group.get().group.definition().clone();
        if let Some(new) = self.change.group() {
            (group.features, group.ttl, group.event_time_unit) = (new.features.clone(), new.ttl, new.event_time_unit);
        }
        group.check().map_err(invalid)?;
        Ok((self.open(&group), group.to_bytes()))
    }

    /// The only step for an offline-only feature group.
    fn redefine(&self, py: Python<'_>) -> PyResult<()> {
        let Group { group, engine, .. } = self.group.get();
        let step = (group.definition().id, RebuildCommand::Redefine(self.change.clone()));
        let client = group.client().accepting(self.accepted);
        engine.wait(py, client.change_generation(&GenerationCommand::Rebuild(step.into())))?.map_err(of_admin)
    }

    /// Returns the generation to fill.
    fn stage(&mut self, py: Python<'_>) -> PyResult<Group> {
        let (Group { group, engine, .. }, (running, ended)) = (self.group.get(), oneshot::channel());
        engine.spawn(async { _ = ended.await });
        let group = group.client().accepting(self.accepted).group_of(group.definition().clone());
        let staged = engine.wait(py, Staged::begin(&group, self.change.clone()))?.map_err(of_load)?;
        let target = self.open(staged.staged().definition());
        *self.staged = Some((staged, running));
        Ok(target)
    }

    /// Reports that the records of sources up to this event time were not decoded again.
    fn keep_archived(&self, py: Python<'_>, newest_us: i64) -> PyResult<()> {
        let staged = self.running()?.staged();
        let kept = staged.client().keep_archived(staged.definition().id, newest_us);
        self.group.get().engine.wait(py, kept)?.map_err(of_admin)
    }

    fn pause(&self, py: Python<'_>, duration_us: i64) -> PyResult<()> {
        self.group.get().engine.wait(py, self.running()?.pause(duration_us))?.map_err(of_load)
    }

    /// The encoded checkpoints that the sources have now, or `None` if one of them is stopped.
    fn checkpoints(&self, py: Python<'_>) -> PyResult<Option<Vec<Vec<u8>>>> {
        let Group { group, engine, .. } = self.group.get();
        let listed = engine.wait(py, group.client().sources(None, RECORD_DEADLINE))?.map_err(of_admin)?;
        let encode = |source: &SourceStatus| {
            let checkpoints = source.partitions.iter().map(|partition| partition.progress.checkpoint).collect();
            let (name, start) = (source.definition.full_name(), source.start);
            let position = RestoreSource { name, start, paused: source.paused, taken_us: listed.now_us, checkpoints };
            source.stopped.is_none().then(|| position.to_bytes())
        };
        Ok(listed.sources.iter().filter(|source| source.group == group.definition().id).map(encode).collect())
    }

    /// Takes the encoded checkpoints of each source, and returns notes.
    fn switch(&self, py: Python<'_>, sources: Vec<Vec<u8>>) -> PyResult<Vec<String>> {
        let sources = sources.iter().map(|source| decode("checkpoints", source)).collect::<PyResult<_>>()?;
        self.group.get().engine.wait(py, self.running()?.switch(sources))?.map_err(of_load)
    }

    /// Discards the generation unless it has become current.
    fn close(&mut self, py: Python<'_>) -> PyResult<()> {
        self.staged.take().map_or(Ok(()), |(staged, _running)| self.group.get().engine.wait(py, staged.end()))
    }
}

impl Rebuild {
    fn running(&self) -> PyResult<&Staged> {
        self.staged.as_ref().map(|(staged, _)| staged).ok_or_else(|| invalid("the rebuild is not staged"))
    }

    fn open(&self, definition: &FeatureGroup) -> Group {
        let Group { group, engine, opened_at, .. } = self.group.get();
        let group = group.client().group_of(definition.clone());
        Group { group: group.into(), engine: (**engine).clone().into(), opened_at: *opened_at, deprecation: None }
    }
}
