//! A feature group: its definition, writes and deletes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use stoa_client::{OnLostAnswer, WriteRow, WriterOptions};
use stoa_env::RealTransport;
use stoa_protocol::MapVersion;

use crate::definition::GroupDefinition;
use crate::engine::{Engine, ProcessLocal};
use crate::error::{exception, invalid, of_admin, of_load, of_write};
use crate::frame::with_frame;
use crate::keys::{KeyReader, Keys};
use crate::load::{self, Outcome};
use crate::values::value;

/// Long enough to outlast an election or a busy machine.
const WRITE_DEADLINE: Duration = Duration::from_secs(30);

/// The event time, the sequence, and the values (`None` for a delete).
type Event<'py> = (i64, u64, Option<Vec<Bound<'py, PyAny>>>);

#[pyclass(frozen)]
pub struct Group {
    pub group: ProcessLocal<stoa_client::Group<RealTransport>>,
    pub engine: ProcessLocal<Arc<Engine>>,
    /// The definition is at least as new as this version of the catalog.
    pub opened_at: MapVersion,
    /// The warning, if it was deprecated then.
    pub deprecation: Option<String>,
}

#[pymethods]
impl Group {
    /// As of when the group was opened.
    fn definition(&self) -> GroupDefinition {
        GroupDefinition::of(self.group.definition())
    }

    fn deprecation(&self) -> Option<&str> {
        self.deprecation.as_deref()
    }

    fn keys(&self) -> Vec<(&str, String)> {
        self.group.definition().entity.keys.iter().map(|key| (key.name.as_str(), key.ty.to_string())).collect()
    }

    fn features(&self) -> Vec<(&str, String)> {
        self.group.definition().live_features().map(|(_, of)| (of.name.as_str(), of.ty.to_string())).collect()
    }

    fn aliases(&self) -> Vec<(&str, String)> {
        let features = self.group.definition().live_features();
        features.flat_map(|(_, of)| of.aliases.iter().map(|alias| (alias.as_str(), of.ty.to_string()))).collect()
    }

    /// Each alias with the name of its feature.
    fn aliased_features(&self) -> Vec<(&str, &str)> {
        let features = self.group.definition().live_features();
        features.flat_map(|(_, of)| of.aliases.iter().map(|alias| (alias.as_str(), of.name.as_str()))).collect()
    }

    fn personal_features(&self, py: Python<'_>) -> PyResult<Vec<&str>> {
        let group = self.group.definition();
        let about = self.engine.wait(py, self.group.client().group_statistics(group))?.map_err(of_admin)?.about;
        let positions = about.iter().flat_map(|about| about.personal_features(group));
        Ok(positions.map(|at| group.features[usize::from(at)].name.as_str()).collect())
    }

    fn entity(&self) -> &str {
        &self.group.definition().entity.name
    }

    fn event_time(&self) -> Option<&str> {
        self.group.definition().event_time.as_deref()
    }

    fn ttl_us(&self) -> Option<i64> {
        self.group.definition().ttl.map(|ttl| ttl.after_us)
    }

    /// The rows whose keys are null, empty, too long or of the wrong type.
    fn invalid_keys(&self, keys: Keys<'_>) -> Vec<usize> {
        let (mut reader, mut key) = (KeyReader::new(&self.group.definition().entity.keys, &keys), Vec::new());
        let is_invalid = |row: &usize| {
            key.clear();
            reader.put(*row, &mut key).is_err() || self.group.key(&key).is_err()
        };
        (0..keys.first().map_or(0, |list| list.len())).filter(is_invalid).collect()
    }

    /// The names of the Kafka sources that write it.
    fn sources(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        let all = self.engine.wait(py, self.group.client().sources(None, WRITE_DEADLINE))?.map_err(of_admin)?.sources;
        Ok(all.iter().filter(|of| of.group == self.group.definition().id).map(|of| of.definition.full_name()).collect())
    }

    fn checks_fingerprint(&self) -> u64 {
        self.group.checker().checks().fingerprint()
    }

    fn has_event_id(&self) -> bool {
        self.group.definition().has_event_id()
    }

    fn has_aggregates(&self) -> bool {
        self.group.definition().has_aggregates()
    }

    fn description(&self) -> &str {
        &self.group.definition().description
    }

    /// False once any response shows that the catalog has changed since the group was opened.
    fn is_current(&self) -> bool {
        self.group.client().catalog_version() == self.opened_at
    }

    fn has_definition_of(&self, other: &Self) -> bool {
        self.group.definition() == other.group.definition()
            && self.group.checker().checks() == other.group.checker().checks()
            && self.group.client().is_outdated() == other.group.client().is_outdated()
            && self.group.client().map().cluster == other.group.client().map().cluster
    }

    /// The time for a delete.
    fn now_us(&self, py: Python<'_>) -> PyResult<i64> {
        self.engine.wait(py, self.group.delete_time_us())
    }

    fn write(
        &self,
        batch: &Bound<'_, PyAny>,
        options: &Bound<'_, PyAny>,
        watch: &Bound<'_, PyAny>,
    ) -> PyResult<Outcome> {
        let options = load::Options::of(options)?;
        with_frame(batch, |frame| load::write(&self.engine, &self.group, frame, &options, watch))
    }

    /// Raises `Unaccepted` if a part of a large input has events that would count twice.
    fn check_overlap(&self, batch: &Bound<'_, PyAny>, options: &Bound<'_, PyAny>) -> PyResult<()> {
        let options = load::Options::of(options)?;
        let (request, job) = (options.request()?, options.job());
        with_frame(batch, |frame| {
            let check = stoa_load::check_frame_overlap(&self.group, frame, &request, &job);
            self.engine.wait(batch.py(), check)?.map_err(of_load)
        })
    }

    /// Says how many rows were older than what stands.
    fn put(&self, py: Python<'_>, features: Vec<String>, keys: Keys<'_>, events: Vec<Event<'_>>) -> PyResult<usize> {
        let names: Vec<&str> = features.iter().map(String::as_str).collect();
        Ok(self.send(py, &names, &keys, events)?.len())
    }

    /// Deletes rows as of now. Raises `Conflict` if one of them stays.
    fn delete_now(&self, py: Python<'_>, keys: Keys<'_>) -> PyResult<()> {
        let values = self.key_values(&keys)?;
        let canonical = values.iter().map(|key| self.group.key(key)).collect::<Result<Vec<_>, _>>().map_err(invalid)?;
        let stored = self.engine.wait(py, self.group.stored_rows(&canonical, WRITE_DEADLINE))?;
        let time_us = self.now_us(py)?;
        let older = self.send(py, &[], &keys, vec![(time_us, 0, None); values.len()])?;
        match stored.kept_rows(time_us, &older) {
            Some(kept) => Err(exception("Conflict", None, format!("{}: {kept}", self.group.definition().full_name()))),
            None => Ok(()),
        }
    }
}

impl Group {
    /// The values of each key.
    pub fn key_values(&self, keys: &Keys<'_>) -> PyResult<Vec<Vec<stoa_protocol::KeyValue>>> {
        let mut reader = KeyReader::new(&self.group.definition().entity.keys, keys);
        let mut rows = vec![Vec::new(); keys.first().map_or(0, |list| list.len())];
        rows.iter_mut().enumerate().try_for_each(|(row, key)| reader.put(row, key))?;
        Ok(rows)
    }

    /// Returns the indexes of the rows that were older than what stands.
    fn send(
        &self,
        py: Python<'_>,
        names: &[&str],
        keys: &Keys<'_>,
        events: Vec<Event<'_>>,
    ) -> PyResult<BTreeSet<usize>> {
        // No session: partitions keep only a few, and loads need them.
        // Resending is safe because rows carry their event times and cannot overwrite newer values.
        let options = WriterOptions { deadline: WRITE_DEADLINE, session: None, on_lost_answer: OnLostAnswer::Resend };
        let writer = self.group.writer(names, options).map_err(of_write)?;
        let rows = self.rows(names, keys, events)?;
        let group = &*self.group;
        let write = async {
            // Leaders would reject only their own batches. They still decide if this handle's checks are outdated.
            if let Err(error) = writer.check_rows(&rows).await
                && group.reopen().await?.checker().checks() == group.checker().checks()
            {
                return Err(error);
            }
            writer.write_rows(&rows).await
        };
        let mut older = BTreeSet::new();
        for batch in self.engine.wait(py, write)?.map_err(of_write)? {
            let answer = batch.result.map_err(of_write)?;
            older.extend(answer.older.iter().filter_map(|at| batch.rows.get(*at as usize)).map(|row| *row as usize));
        }
        Ok(older)
    }

    fn rows(&self, names: &[&str], keys: &Keys<'_>, events: Vec<Event<'_>>) -> PyResult<Vec<WriteRow>> {
        let (group, mut rows) = (self.group.definition(), Vec::with_capacity(events.len()));
        let places = group.places();
        let features: Vec<_> = names.iter().map(|name| (name, group.features[usize::from(places[name])].ty)).collect();
        let mut reader = KeyReader::new(&group.entity.keys, keys);
        for (row, (event_time, sequence, values)) in events.into_iter().enumerate() {
            let mut key = Vec::new();
            reader.put(row, &mut key)?;
            let convert = |(given, &(name, ty))| {
                value(ty, &given)
                    .ok_or_else(|| invalid(format!("row {row}, feature {name}: {given:?} is not a valid {ty}")))
            };
            let values = values.map(|values| values.into_iter().zip(&features).map(convert).collect()).transpose()?;
            rows.push(WriteRow { key, event_time, sequence, values });
        }
        Ok(rows)
    }
}
