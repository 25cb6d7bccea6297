//! Plans, applies and drops definitions. Each call also returns the warnings for the user.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use pyo3::prelude::*;
use serde_json::json;
use stoa_client::{ConsequenceKind, Droppable};
use stoa_definitions::{
    Applied, ConsequenceJson, Delete, Input, KeptDropJson, REVIEW_DEADLINE, confirm_clusters, confirm_nodes,
    load_inputs, rebuilds_before_apply,
};
use stoa_protocol::about::{DefinitionId, FullName, Subject};
use stoa_protocol::catalog::Definition;
use stoa_protocol::encoders::PERSONAL;
use stoa_protocol::extension::Extended;

use crate::connection::Connection;
use crate::error::{accepted, invalid, of_admin, of_chain, of_read};
use crate::fit_source::fit_source;

/// Long enough to outlast an election.
const DROP_DEADLINE: Duration = Duration::from_secs(10);

/// The stack size of a main thread, for deeply nested YAML.
const PARSER_STACK_BYTES: usize = 8 << 20;

#[pyclass(frozen)]
pub struct Catalog(Py<Connection>);

#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive", from_item_all)]
struct Request {
    inputs: Vec<Source>,
    delete: bool,
    /// The interpreter for .py files, and its environment.
    python: PathBuf,
    environment: BTreeMap<OsString, OsString>,
}

#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive")]
enum Source {
    /// A name for messages, and YAML.
    Text(String, String),
    Path(PathBuf),
}

#[derive(FromPyObject)]
#[pyo3(crate = "crate::fork_safe::derive", from_item_all)]
struct DropRequest {
    kind: String,
    name: String,
    to: Option<String>,
    if_unused: bool,
    dry_run: bool,
    accept: Vec<String>,
}

/// The fields of `Applied`, with the losses and consequences as JSON.
type Summary = (usize, usize, usize, u64, Vec<String>, String);

#[pymethods]
impl Catalog {
    #[new]
    fn new(connection: Py<Connection>) -> Self {
        Self(connection)
    }

    /// Returns the changes as JSON.
    fn plan(&self, py: Python<'_>, request: Request) -> PyResult<(String, Vec<String>)> {
        let (Connection { client, engine }, (wanted, delete)) = (self.0.get(), request.load(py, self.0.get())?);
        let planned = engine.wait(py, Box::pin(stoa_definitions::plan(client, wanted, delete)))?.map_err(of_chain)?;
        Ok((json!(planned.changes.list()).to_string(), planned.warnings))
    }

    /// First calls `rebuild` with the JSON job of each rebuild that the definitions need.
    fn apply(
        &self,
        py: Python<'_>,
        request: Request,
        accept: Vec<String>,
        rebuild: &Bound<'_, PyAny>,
    ) -> PyResult<(Summary, Vec<String>)> {
        let (Connection { client, engine }, (wanted, delete)) = (self.0.get(), request.load(py, self.0.get())?);
        let accepted = accepted(&accept)?;
        let rebuilds = Box::pin(rebuilds_before_apply(client, &wanted, delete, accepted));
        for job in engine.wait(py, rebuilds)?.map_err(of_chain)? {
            rebuild.call1((job.to_string(),))?;
        }
        let client = client.accepting(accepted);
        let Applied { defined, unchanged, deleted, losses, consequences, version, mut warnings, .. } =
            engine.wait(py, Box::pin(stoa_definitions::apply(&client, wanted, delete)))?.map_err(of_chain)?;
        let clusters = self.confirm(py, &mut warnings)?;
        let effects = json!([losses, ConsequenceJson::all(&consequences)]).to_string();
        Ok(((defined, unchanged, deleted, version.0, clusters, effects), warnings))
    }

    /// Returns what a fit needs to know about a view, as JSON.
    fn fit_source(&self, py: Python<'_>, name: &str) -> PyResult<String> {
        let Connection { client, engine } = self.0.get();
        let opened = engine.wait(py, Box::pin(client.view_definition(name)))?.map_err(of_read)?;
        let subject = Subject::View(FullName::parse("a view", name).map_err(invalid)?);
        let ids = [DefinitionId::Of(subject.clone()), DefinitionId::About(subject)];
        let found = engine.wait(py, Box::pin(client.definitions(&ids)))?.map_err(of_admin)?;
        let view = client.view_from(&opened).map_err(of_read)?;
        let definition =
            found.iter().find_map(Definition::view).ok_or_else(|| invalid(format!("{name} was dropped")))?;
        let personal = opened.fields.value(PERSONAL).map_err(invalid)?;
        let mut source =
            fit_source(definition, view.plan_with_hidden(), view.on_demand(), personal).map_err(invalid)?;
        let owner = found.iter().find_map(|of| if let Definition::About(of) = of { Some(&of.owner) } else { None });
        source["owner"] = owner.cloned().into();
        Ok(source.to_string())
    }

    /// Returns a project's kept drops as JSON.
    fn kept_drops(&self, py: Python<'_>, project: &str) -> PyResult<String> {
        let Connection { client, engine } = self.0.get();
        let list = async { client.for_project(project).await?.kept_drops(Some(project), DROP_DEADLINE).await };
        let all = engine.wait(py, Box::pin(list))?.map_err(of_admin)?;
        Ok(json!(Vec::from_iter(all.iter().map(KeptDropJson::from))).to_string())
    }

    /// Returns the consequences as JSON.
    fn drop(&self, py: Python<'_>, request: DropRequest) -> PyResult<(String, Vec<String>)> {
        let DropRequest { kind, name, to, if_unused, dry_run, accept } = request;
        let what = match (kind.as_str(), to) {
            ("group", None) => Droppable::Group(name),
            ("view", None) => Droppable::View(name),
            ("source", None) => Droppable::Source(name),
            ("grant", Some(to)) => Droppable::Grant { group: name, to },
            ("grant", None) => return Err(invalid("to drop a grant, pass the project that holds it as to=")),
            ("group" | "view" | "source", Some(_)) => return Err(invalid("to= applies only to a grant")),
            _ => return Err(invalid(format!(r#"kind is {kind:?}; expected "group", "view", "source" or "grant""#))),
        };
        let Connection { client, engine } = self.0.get();
        if if_unused && !matches!(what, Droppable::View(_) | Droppable::Group(_)) {
            return Err(invalid("if_unused= applies only to a view or feature group"));
        }
        let named = accepted(&accept)?;
        let client = client.accepting(if if_unused { named.and(ConsequenceKind::DeleteRows) } else { named });
        let assessment = engine.wait(py, Box::pin(client.assess_drop(&what, REVIEW_DEADLINE)))?.map_err(of_admin)?;
        let mut warnings = assessment.review.warnings.clone();
        if dry_run {
            assessment.failure.clone().map_or(Ok(()), Err).map_err(of_admin)?;
        } else {
            assessment.check().map_err(of_admin)?;
            engine.wait(py, Box::pin(stoa_client::Client::drop(&client, &what, DROP_DEADLINE)))?.map_err(of_admin)?;
            self.confirm(py, &mut warnings)?;
        }
        Ok((json!(ConsequenceJson::all(assessment.consequences())).to_string(), warnings))
    }
}

impl Catalog {
    /// Waits for all nodes and members, warns about those that have not confirmed, and returns such members. The change
    /// stands either way, so a failed check is not an error.
    fn confirm(&self, py: Python<'_>, warnings: &mut Vec<String>) -> PyResult<Vec<String>> {
        let Connection { client, engine } = self.0.get();
        warnings.extend(engine.wait(py, confirm_nodes(client))?.into_iter().map(|(node, reason)| {
            format!(
                "node {node} has not confirmed the change and may use the previous definitions and permissions until it \
                 catches up ({reason})"
            )
        }));
        let clusters = engine.wait(py, confirm_clusters(client))?.unwrap_or_else(|error| {
            warnings.push(format!("cannot check for member clusters that lack the change: {error}"));
            Vec::new()
        });
        warnings.extend(clusters.iter().map(ToString::to_string));
        Ok(clusters.into_iter().map(|of| of.cluster).collect())
    }
}

impl Request {
    fn load(self, py: Python<'_>, connection: &Connection) -> PyResult<(Extended<Vec<Definition>>, Delete)> {
        let inputs = self.inputs.into_iter().map(|source| match source {
            Source::Text(name, yaml) => Input::Text { name, yaml },
            Source::Path(path) => Input::Path(path),
        });
        let python = move || {
            let mut command = Command::new(&self.python);
            command.env_clear().envs(&self.environment);
            command
        };
        // On another thread, so that a signal can interrupt the wait.
        let (send, loaded) = tokio::sync::oneshot::channel();
        let loader = std::thread::Builder::new().stack_size(PARSER_STACK_BYTES);
        loader.spawn(move || drop(send.send(load_inputs(inputs.collect(), &python))))?;
        let loaded = connection.engine.wait(py, loaded)?.map_err(invalid)?;
        // Nothing is applied after a Ctrl-C that arrived while a file was running.
        py.check_signals()?;
        Ok((loaded.map_err(of_chain)?, if self.delete { Delete::Some } else { Delete::Nothing }))
    }
}
