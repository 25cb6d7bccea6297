//! The `catalog` workload changes the catalog under faults, with the call that `stoa apply` makes. It appends, widens,
//! drops and aliases features of the shared feature group, adds feature groups and views, repeats existing definitions,
//! and submits invalid ones.
//!
//! It retries each request until the outcome is known before it makes the next one. The expected catalog is therefore
//! known, and at the end every node must have exactly that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use stoa_client::{AdminError, ReadOptions, Rows, WriteRow, WriterOptions};
use stoa_protocol::catalog::{Definition, Feature, GroupDefinition, ViewDefinition};
use stoa_protocol::position::PartitionPosition;
use stoa_protocol::widen::widen;
use stoa_protocol::{ErrorClass, ErrorCode, FeatureType, ItemType, MapVersion, Position, Storage, Value};
use stoa_raft::metadata::ClusterMetadata;

use super::{CATALOG, NAME, Shared};
use crate::checkers::{Violation, atomic_changes};
use crate::cluster::world::SimClient;
use crate::environment::clock::{WALL_BASE_US, now};
use crate::rng::Rng;

const CALL_LIMIT: Duration = Duration::from_secs(2);
/// The pause between two attempts of a request.
const PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of features that a run appends to the shared feature group.
const APPENDED_MAX: usize = 8;
/// The maximum number of aliases of one feature.
const ALIASES_MAX: usize = 2;
const TYPES: [FeatureType; 8] = [
    FeatureType::Int8,
    FeatureType::Int32,
    FeatureType::String,
    FeatureType::Float32,
    FeatureType::Float64,
    FeatureType::Bool,
    FeatureType::Array(ItemType::Int64),
    FeatureType::FixedArray { items: 3 },
];
/// The start of the key range for rows with appended features. No other workload uses it.
const FIRST_KEY: i64 = 2_000_000;
const CHECKER: &str = "the catalog is what was defined";

/// The expected outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    Accepted,
    Rejected,
}

struct Request {
    text: String,
    definitions: Vec<Definition>,
    expected: Expected,
    /// Whether an attempt whose response was lost may have applied it.
    may_be_applied: bool,
}

/// The client of the catalog workload.
pub struct CatalogEditor {
    client: SimClient,
    shared: Shared,
    rng: Rng,
    pause: Duration,
    /// The last acknowledged definitions, by kind and full name.
    acknowledged: BTreeMap<String, Definition>,
    /// How often the shared feature group has changed.
    changes: u32,
    groups: u32,
    views: u32,
    version: MapVersion,
    pending: Option<Request>,
}

impl CatalogEditor {
    /// Creates the workload, which starts from the run's initial catalog.
    pub fn new(client: SimClient, shared: Shared, seed: u64) -> Self {
        let rng = Rng::new(seed, "definer");
        let pause = rng.between(Duration::from_millis(500), Duration::from_secs(5));
        let mut acknowledged = BTreeMap::new();
        parse(CATALOG).into_iter().for_each(|definition| {
            acknowledged.insert(name_of(&definition), definition);
        });
        let (changes, groups, views, version, pending) = (0, 0, 0, MapVersion(0), None);
        Self { client, shared, rng, pause, acknowledged, changes, groups, views, version, pending }
    }

    /// Runs until `stop` is set. One request may still be pending then.
    pub async fn work(mut self, stop: Arc<AtomicBool>) -> Self {
        loop {
            let end = now() + self.rng.between(Duration::from_millis(100), self.pause);
            while now() < end && !stop.load(Ordering::Relaxed) {
                tokio::time::sleep(PAUSE).await;
            }
            if stop.load(Ordering::Relaxed) {
                return self;
            }
            if self.pending.is_none() {
                self.pending = Some(self.draw());
            }
            while self.pending.is_some() && !stop.load(Ordering::Relaxed) {
                self.attempt().await;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Completes the pending request in a healed cluster.
    ///
    /// # Errors
    /// If its outcome is still unknown after `limit`.
    pub async fn finish(&mut self, limit: Duration) -> Result<(), String> {
        let end = now() + limit;
        while let Some(pending) = &self.pending {
            if now() > end {
                return Err(format!("{limit:?} after all was healed, a definition is not settled: {}", pending.text));
            }
            self.attempt().await;
        }
        Ok(())
    }

    /// Checks a node's catalog at the end of the run.
    pub fn check(&self, node: u64, state: &ClusterMetadata) -> Option<String> {
        let projects = state.catalog.projects().cloned().map(Definition::Project);
        let entities = state.catalog.entities().cloned().map(Definition::Entity);
        let groups = state.catalog.groups().map(|known| Definition::Group(known.definition.clone()));
        let views = state.catalog.views().map(|known| Definition::View(known.definition.clone()));
        let grants = state.catalog.grants().cloned().map(Definition::Grant);
        let all = projects.chain(entities).chain(groups).chain(views).chain(grants);
        // Ignore the definitions of other workloads.
        let mut actual: BTreeMap<String, Definition> =
            all.map(|definition| (name_of(&definition), definition)).collect();
        actual.retain(|name, _| !name.ends_with(super::ttl::GROUP) && !name.contains(atomic_changes::PROJECT));
        actual.retain(|name, _| !name.ends_with(super::ingester::GROUP) && !name.contains(super::eraser::ENTITY));
        if let Some(name) = actual.keys().find(|name| !self.acknowledged.contains_key(*name)) {
            return Some(format!("node {node} has {name}, and nobody was told that it was taken"));
        }
        if let Some((name, _)) =
            self.acknowledged.iter().find(|(name, definition)| actual.get(*name) != Some(*definition))
        {
            return Some(format!(
                "node {node} has {:?}, and acknowledged was {:?}",
                actual.get(name),
                self.acknowledged[name]
            ));
        }
        let of_group = |group: &stoa_protocol::FeatureGroup| group.full_name() == NAME;
        let grown = state.catalog.groups().find(|known| of_group(&known.group)).map(|known| known.group.schema_version);
        let wanted = 1 + self.changes;
        (grown != Some(wanted)).then(|| format!("node {node} has schema {grown:?} of {NAME}, and it came to {wanted}"))
    }

    /// In a healed cluster, writes rows with the appended features and reads them through a view. A row that omits the
    /// features must return their defaults.
    ///
    /// # Errors
    /// If a call fails or returns wrong values.
    pub async fn use_appended(&self, client: &SimClient, at: usize) -> Result<(), String> {
        let Some(view) = self.acknowledged.get(&format!("view shop/more@{}", self.views)) else { return Ok(()) };
        let Definition::View(view) = view else { unreachable!("it is one") };
        let names: Vec<&str> = view.features.iter().map(|feature| feature.feature.as_str()).collect();
        let describe = |error: &dyn std::fmt::Display| format!("what was appended cannot be used: {error}");
        let group = client.group(NAME).await.map_err(|e| describe(&e))?;
        let definition = group.definition();
        let feature = |name: &&str| definition.feature(name).map(|at| &definition.features[usize::from(at)]);
        let features: Option<Vec<&Feature>> = names.iter().map(feature).collect();
        let features = features.ok_or_else(|| format!("a feature of {names:?} is not there: {definition:?}"))?;
        let given: Vec<Value> = features.iter().map(|feature| some_value(feature.ty)).collect();
        let kept: Vec<Value> = given.iter().zip(&features).map(|(value, feature)| as_read(value, feature)).collect();
        let never: Vec<Value> = features.iter().map(|feature| default_of(feature)).collect();
        let key = FIRST_KEY + 2 * at as i64;
        for (key, names, values, wanted) in
            [(key, &names[..], given.clone(), kept.clone()), (key + 1, &names[..1], vec![given[0].clone()], never)]
        {
            let event_time = WALL_BASE_US + (now() - self.shared.start).as_micros() as i64;
            let row = WriteRow { key: vec![key.into()], event_time, sequence: 0, values: Some(values) };
            let writer = group.writer(names, WriterOptions::default()).map_err(|e| describe(&e))?;
            let result =
                writer.write_rows(&[row]).await.map_err(|e| describe(&e))?.pop().ok_or("no batch was written")?;
            let answer = result.result.map_err(|e| describe(&e))?;
            let mut position = Position::new();
            position.raise(PartitionPosition {
                set: definition.set,
                incarnation: answer.incarnation,
                partition: result.partition,
                index: answer.index,
            });
            let opened = client.view(&format!("shop/more@{}", self.views)).await.map_err(|e| describe(&e))?;
            let mut rows = Rows::new(&["id"]);
            rows.push(&[key.into()]).expect("one key column, one value");
            let options = ReadOptions { at_least: Some(position), deadline: CALL_LIMIT, ..ReadOptions::default() };
            let answer = opened.get(&rows, &options).await.map_err(|e| describe(&e))?;
            let read: Vec<Value> = answer.columns().map(|column| column.to_value(0)).collect();
            let first = kept[0].clone();
            let wanted: Vec<Value> = std::iter::once(first).chain(wanted.into_iter().skip(1)).collect();
            if read != wanted {
                return Err(format!("{names:?} of key {key} should be {wanted:?}, and read were {read:?}"));
            }
        }
        Ok(())
    }

    fn draw(&mut self) -> Request {
        let text = match self.rng.below(10) {
            0..=3 => {
                let (group, expected) = self.changed();
                if group.features.len() > self.row_group().features.len() {
                    self.shared.lock().history.note_added_feature();
                }
                let text = format!("{group:?}");
                return Request { text, definitions: vec![Definition::Group(group)], expected, may_be_applied: false };
            }
            4 => extra_group(self.groups + 1, "Int64"),
            5..=6 => self.view(self.views + 1),
            7 => {
                let names: Vec<&String> = self.acknowledged.keys().collect();
                let acknowledged = self.acknowledged[*self.rng.pick(&names)].clone();
                let text = format!("{acknowledged:?}");
                return Request {
                    text,
                    definitions: vec![acknowledged],
                    expected: Expected::Accepted,
                    may_be_applied: false,
                };
            }
            _ => {
                let text = self.invalid_definitions();
                return Request {
                    definitions: parse(&text),
                    text,
                    expected: Expected::Rejected,
                    may_be_applied: false,
                };
            }
        };
        Request { definitions: parse(&text), text, expected: Expected::Accepted, may_be_applied: false }
    }

    /// The current definition of the shared feature group.
    fn row_group(&self) -> &GroupDefinition {
        match &self.acknowledged["group shop/row@1"] {
            Definition::Group(group) => group,
            other => unreachable!("{other:?} is no group"),
        }
    }

    /// Whether a view reads the feature with this index.
    fn is_read(&self, at: usize) -> bool {
        let feature = &self.row_group().features[at];
        let reads = |view: &ViewDefinition| view.features.iter().any(|read| feature.is_called(&read.feature));
        self.acknowledged.values().any(|definition| matches!(definition, Definition::View(view) if reads(view)))
    }

    /// The shared feature group with one random change, and the expected outcome of that request.
    fn changed(&self) -> (GroupDefinition, Expected) {
        let mut group = self.row_group().clone();
        let first = crate::model::rows::FEATURES.len();
        let appended = group.features.len() - first;
        let at = self.rng.below(group.features.len() as u64) as usize;
        let feature = &mut group.features[at];
        match self.rng.below(6) {
            0 | 1 if appended < APPENDED_MAX => {
                let ty = *self.rng.pick(&TYPES);
                let mut feature = Feature::new(&format!("more_{}", appended + 1), ty);
                let storages = [Storage::Float16, Storage::Int8Scaled].into_iter();
                let fitting = storages.filter(|storage| storage.check_type(ty).is_ok()).map(Some);
                feature.storage = *self.rng.pick(&fitting.chain([None]).collect::<Vec<_>>());
                if self.rng.bernoulli_ppm(500_000) {
                    feature.default = Some(bytes_of(&another_value(ty), ty));
                }
                group.features.push(feature);
            }
            2 => feature.dropped = true,
            3 if feature.aliases.len() < ALIASES_MAX => {
                let alias = format!("{}_{}", feature.name, feature.aliases.len() + 1);
                feature.aliases.push(alias);
            }
            _ => {
                // Widen a feature, if any can be widened.
                let wider = |ty| match ty {
                    FeatureType::Int8 => Some(FeatureType::Int32),
                    FeatureType::Int32 => Some(FeatureType::Int64),
                    FeatureType::Float32 => Some(FeatureType::Float64),
                    _ => None,
                };
                let can =
                    |feature: &Feature| !feature.dropped && feature.storage.is_none() && wider(feature.ty).is_some();
                let narrow: Vec<usize> = (0..group.features.len()).filter(|at| can(&group.features[*at])).collect();
                if !narrow.is_empty() {
                    let feature = &mut group.features[*self.rng.pick(&narrow)];
                    let ty = wider(feature.ty).expect("it was chosen for that");
                    feature.default = feature.default.as_ref().map(|bytes| widen(feature.ty, ty, bytes).to_vec());
                    feature.ty = ty;
                }
            }
        }
        let goes =
            |at: usize| group.features[at].dropped && self.row_group().features.get(at).is_some_and(|f| !f.dropped);
        match (0..group.features.len()).any(|at| goes(at) && self.is_read(at)) {
            true => (group, Expected::Rejected),
            false => (group, Expected::Accepted),
        }
    }

    /// The definition of a view with the first feature and some appended ones, each under any of its names.
    fn view(&self, version: u32) -> String {
        let head = "kind: feature_view\nproject: shop\nname: more\nentities: [item]";
        let mut text = format!("{head}\nversion: {version}\nfeatures:\n  - {{group: {NAME}, feature: number}}\n");
        let appended = self.row_group().features.iter().skip(crate::model::rows::FEATURES.len());
        for feature in appended.filter(|feature| !feature.dropped && self.rng.bernoulli_ppm(700_000)) {
            let names: Vec<&str> = feature.names().collect();
            text.push_str(&format!("  - {{group: {NAME}, feature: {}}}\n", self.rng.pick(&names)));
        }
        text
    }

    /// Definitions that the catalog must reject. Some follow a valid definition in the same request.
    fn invalid_definitions(&self) -> String {
        let next = extra_group(self.groups + 1, "Int64");
        let nowhere = "kind: feature_view\nproject: shop\nname: nowhere\nversion: 1\nentities: [item]\nfeatures:\n";
        match self.rng.below(6) {
            // An incompatible type or storage for an existing feature.
            0 => first_group().replace("type: Bool", "type: Int8"),
            4 => first_group().replace("4>'}", "4>', storage: float16}"),
            // A missing feature.
            1 => first_group().replace("  - {name: vector, type: 'FixedArray<Float32, 4>'}\n", ""),
            // Requests are atomic, so the valid feature group must not be created either.
            2 => format!("{next}---\n{nowhere}  - {{group: {NAME}, feature: no_such_feature}}\n"),
            3 => next.replace("entity: item", "entity: nothing"),
            // Different features for an existing view.
            _ => {
                let other = "kind: feature_view\nproject: shop\nname: row\nversion: 1\nentities: [item]\nfeatures:\n";
                format!("{other}  - {{group: {NAME}, feature: text}}\n")
            }
        }
    }

    /// Makes one attempt at the pending request.
    async fn attempt(&mut self) {
        let Some(Request { text, definitions, expected, may_be_applied }) = self.pending.take() else { return };
        self.shared.trace.note(format_args!("define {text:?}"));
        let answer = self.client.accepting(stoa_client::Accepted::ALL).apply(definitions.clone(), CALL_LIMIT).await;
        self.shared.trace.note(format_args!("defined {answer:?}"));
        match answer {
            Ok(answer) => {
                if expected == Expected::Rejected {
                    return self.report_violation(format!("it was taken, and contradicts what stands: {text}"));
                }
                let new = definitions
                    .iter()
                    .any(|definition| self.acknowledged.get(&name_of(definition)) != Some(definition));
                let counted = (answer.created + answer.unchanged) as usize == definitions.len();
                // If an attempt with a lost response has applied the request, the next one reports it as unchanged.
                let is_consistent = new || answer.created == 0;
                if !counted
                    || !is_consistent
                    || answer.version < self.version
                    || (new && answer.version == self.version)
                {
                    let before = self.version;
                    self.report_violation(format!("{answer:?} at version {before:?}, new: {new}, for {text}"));
                }
                self.version = answer.version;
                self.take(definitions, new);
            }
            // Some node runs an older release that could not decode the request, so drop it.
            Err(error) if is_too_early(&error) && !may_be_applied => {}
            Err(error) if is_too_early(&error) => {
                self.pending = Some(Request { text, definitions, expected, may_be_applied })
            }
            Err(error) if error.class() == ErrorClass::Reject => {
                if expected == Expected::Accepted {
                    self.report_violation(format!("it was refused, and fits what stands: {error}: {text}"));
                }
                self.shared.lock().extra.refused_definitions += 1;
            }
            Err(_) => self.pending = Some(Request { text, definitions, expected, may_be_applied: true }),
        }
    }

    fn take(&mut self, definitions: Vec<Definition>, new: bool) {
        self.shared.lock().extra.definitions += u64::from(new);
        for definition in definitions {
            match &definition {
                Definition::Group(group) if group.name == "row" => self.changes += u32::from(group != self.row_group()),
                Definition::Group(group) => self.groups = self.groups.max(group.version),
                Definition::View(view) if view.name == "more" => self.views = self.views.max(view.version),
                _ => {}
            }
            self.acknowledged.insert(name_of(&definition), definition);
        }
    }

    fn report_violation(&self, message: String) {
        self.shared.lock().violations.push(Violation { checker: CHECKER, message });
    }
}

/// The initial definition of the shared feature group.
fn first_group() -> String {
    let documents = CATALOG.split("---\n").find(|document| document.contains("kind: feature_group"));
    documents.expect("the catalog has the group").to_owned()
}

/// Whether the request was rejected because the cluster version is too low.
pub(super) fn is_too_early(error: &AdminError) -> bool {
    let AdminError::Rejected { error, .. } = error else { return false };
    error.refusal().is_some_and(|refusal| refusal.code == ErrorCode::WrongVersion)
}

fn extra_group(version: u32, ty: &str) -> String {
    let head = "kind: feature_group\nproject: shop\nname: extra\nentity: item\nevent_time: event_time";
    format!("{head}\nversion: {version}\nfeatures: [{{name: a, type: {ty}}}, {{name: b, type: String}}]\n")
}

fn parse(text: &str) -> Vec<Definition> {
    stoa_definitions::parse_definitions("catalog", text).expect("definitions of our own are well formed")
}

/// The kind and full name of a definition.
fn name_of(definition: &Definition) -> String {
    match definition {
        Definition::Project(project) => format!("project {}", project.name),
        Definition::Entity(entity) => format!("entity {}", entity.name),
        Definition::Group(group) => format!("group {}/{}@{}", group.project, group.name, group.version),
        Definition::Grant(grant) => format!("grant {grant:?}"),
        Definition::OnDemandView(_) => definition.id().to_string(),
        Definition::View(view) => format!("view {}/{}@{}", view.project, view.name, view.version),
        Definition::Source(source) => format!("source {}", source.full_name()),
        Definition::About(about) => format!("what is said of {}", about.subject),
        Definition::Location(location) => format!("location of {}", location.project),
        Definition::History(history) => format!("history of {}", history.group),
    }
}

fn some_value(ty: FeatureType) -> Value {
    match ty {
        FeatureType::Int8 | FeatureType::Int32 | FeatureType::Int64 => Value::Int(-41),
        FeatureType::String => Value::String("appended".into()),
        FeatureType::Float32 => Value::Float32(-0.3),
        FeatureType::Float64 => Value::Float64(-0.25),
        FeatureType::Bool => Value::Bool(true),
        FeatureType::FixedArray { items } => Value::FixedArray((0..items).map(|at| 0.7 - f32::from(at)).collect()),
        _ => Value::Array(vec![Value::Int(1), Value::Int(2)]),
    }
}

/// The value to use as a feature's default.
fn another_value(ty: FeatureType) -> Value {
    match ty {
        FeatureType::Int8 | FeatureType::Int32 | FeatureType::Int64 => Value::Int(-7),
        FeatureType::String => Value::String("nothing yet".into()),
        FeatureType::Float32 => Value::Float32(-1.5),
        FeatureType::Float64 => Value::Float64(-1.5),
        FeatureType::Bool => Value::Bool(false),
        FeatureType::FixedArray { items } => Value::FixedArray((0..items).map(|at| f32::from(at) + 0.1).collect()),
        _ => Value::Array(Vec::new()),
    }
}

fn bytes_of(value: &Value, ty: FeatureType) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(ty, &mut bytes).expect("it is made for the type");
    bytes
}

/// The value that is read from a row that was written without the feature.
fn default_of(feature: &Feature) -> Value {
    let bytes = feature.default_as_read();
    bytes.map_or(Value::Null, |bytes| Value::decode(feature.ty, &bytes).expect("the catalog checks defaults"))
}

/// The value that is read back after the feature's storage has reduced its precision.
fn as_read(value: &Value, feature: &Feature) -> Value {
    let Some(storage) = feature.storage else { return value.clone() };
    let bytes = storage.as_read(&bytes_of(value, feature.ty));
    Value::decode(feature.ty, &bytes).expect("what is read is of the type")
}
