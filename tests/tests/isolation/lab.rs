//! The project `lab`, whose definitions and rows are as large as the limits allow. The seed chooses their shapes.

use anyhow::{Context, anyhow, ensure};
use serde_json::{Value as Json, json};
use stoa::local_cluster::LocalCluster;
use stoa_client::Client;
use stoa_env::{Clock, QuicTransport, RealClock};
use stoa_protocol::about::FullName;
use stoa_protocol::expression::{EXPRESSION_BYTES_MAX, FILTER_BYTES_MAX, OPERATIONS_MAX, STRING_COMPARISON_OPERATIONS};
use stoa_protocol::limits::{
    BATCH_ROWS_MAX, DESCRIPTION_BYTES_MAX, GROUP_FEATURES_MAX, NAME_BYTES_MAX, ROW_FIXED_BYTES_MAX, VALUE_BYTES_MAX,
};
use stoa_protocol::message::{GroupRequest, WriteRequest};
use stoa_protocol::on_demand::ON_DEMAND_FEATURES_MAX;
use stoa_protocol::operations::of;
use stoa_protocol::sample::mix;
use stoa_protocol::tagged::Tagged;
use stoa_protocol::{FeatureGroup, FeatureType, PartitionId, RowBatchBuilder, Value, Wire};
use stoa_tests::command::run;
use stoa_tests::items::key;
use stoa_tests::wait::{LIMIT, until};

use super::native::{control, data, erase};
use super::sender::{Outcome, Request, Sender};

/// The keys from 0 to this one have rows in every feature group.
pub const STORED_KEYS: usize = 12;
/// The most definitions in one file.
pub const DOCUMENTS_MAX: usize = 4_096;
/// Every aggregate has a filter of its own.
const AGGREGATES_MAX: usize = 128;
/// As many of the longest checks as fit in the options of a definition.
const CHECKS: usize = 15;

/// The project, its feature groups, and the callers.
pub struct Lab {
    pub seed: Seed,
    /// Has a quota, which is generous except for memory.
    pub owner: Sender,
    /// Owns another project, which has no quota.
    pub outsider: Sender,
    pub partition: PartitionId,
    pub incarnation: u32,
    /// A counter and embeddings that fill a row.
    pub vectors: FeatureGroup,
    /// The longest string and the longest array.
    pub texts: FeatureGroup,
    /// The most features, with the longest names and descriptions.
    pub wide: FeatureGroup,
    /// Two numbers with the longest checks.
    pub checked: FeatureGroup,
    /// An ID and a number with the most aggregates.
    pub events: FeatureGroup,
}

impl Lab {
    pub async fn define(cluster: &LocalCluster, client: &Client<QuicTransport>, seed: Seed) -> anyhow::Result<Self> {
        // One change cannot hold more than the widest feature group.
        for definitions in [definitions(seed), vec![wide_group(seed, "wide", GROUP_FEATURES_MAX)], views(seed)] {
            std::fs::write(cluster.dir().join("lab.yaml"), yaml(&definitions))?;
            run(cluster, &["apply", "lab.yaml"]).await?.succeeded()?;
        }
        let map = client.map();
        let owner = Sender::new(cluster, map.cluster, "lab").await?;
        let outsider = Sender::new(cluster, map.cluster, "outside").await?.following(&owner);
        let group = async |name: &str| {
            let request = control::<of::Group>(GroupRequest { project: "lab".into(), name: name.into(), version: 1 });
            anyhow::Ok(Tagged::<FeatureGroup>::from_bytes(&serve(&owner, &request).await?)?.message)
        };
        let vectors = group("vectors").await?;
        let set = map.set(vectors.set).context("the map has the group's set")?;
        let lab = Self {
            seed,
            partition: set.partitions[0].id,
            incarnation: set.incarnation,
            vectors,
            texts: group("texts").await?,
            wide: group("wide").await?,
            checked: group("checked").await?,
            events: group("events").await?,
            owner,
            outsider,
        };
        for group in [&lab.vectors, &lab.texts, &lab.wide, &lab.checked, &lab.events] {
            let features = if group.has_aggregates() { 2 } else { group.features.len() };
            serve(&lab.owner, &lab.write(group, features, STORED_KEYS, STORED_KEYS)?).await?;
        }
        serve(&lab.owner, &erase(&lab, 1)).await?;
        Ok(lab)
    }

    /// A write of [`Self::batch`].
    pub fn write(&self, group: &FeatureGroup, features: usize, rows: usize, keys: usize) -> anyhow::Result<Request> {
        let batch = self.batch(group, features, rows, keys)?;
        Ok(data::<of::Write>(WriteRequest { partition: self.partition, step: None, batch }))
    }

    /// The largest values of a group's first features, for as many of the rows as fit in a batch.
    pub fn batch(&self, group: &FeatureGroup, features: usize, rows: usize, keys: usize) -> anyhow::Result<Vec<u8>> {
        let mut builder = RowBatchBuilder::new(group, &Vec::from_iter(0..features as u16));
        let now_us = RealClock.wall().0;
        for row in 0..rows.min(BATCH_ROWS_MAX) {
            let values = Vec::from_iter(group.features[..features].iter().map(|of| largest_value(of.ty, row)));
            if builder.is_full(if group.id == self.texts.id { 3 * VALUE_BYTES_MAX } else { 64 }) {
                break;
            }
            let added = builder.upsert(&key(group, (row % keys) as i64)?, now_us, 0, &values);
            added.map_err(|(feature, error)| anyhow!("feature {feature}: {error}"))?;
        }
        Ok(builder.finish().context("the batch has a row")?.bytes().to_vec())
    }
}

/// Makes the choices of one run.
#[derive(Clone, Copy)]
pub struct Seed(pub u64);

impl Seed {
    /// A pseudorandom number for each name.
    pub fn number(self, name: &str) -> u64 {
        name.bytes().fold(self.0, |hash, byte| mix(hash ^ u64::from(byte)))
    }

    /// Consecutive seeds choose consecutive options, so that a few seeds cover all of them.
    pub fn choose<V: Copy>(self, options: &[V]) -> V {
        options[self.0 as usize % options.len()]
    }
}

pub fn full_name(name: &str) -> FullName {
    FullName { project: "lab".into(), name: name.into(), version: 1 }
}

pub fn yaml(definitions: &[Json]) -> String {
    Vec::from_iter(definitions.iter().map(Json::to_string)).join("\n---\n")
}

/// Its descriptions consist of words that rarely repeat.
pub fn wide_group(seed: Seed, name: &str, features: usize) -> Json {
    let (ty, first) = (seed.choose(&["Float64", "Timestamp", "Int64"]), seed.number(name));
    let feature = |at: usize| {
        let words =
            (0..DESCRIPTION_BYTES_MAX / 17).map(|word| format!("{:016x}", mix(first ^ (at << 8 | word) as u64)));
        json!({"name": long_name(at), "type": ty, "description": Vec::from_iter(words).join(" ")})
    };
    group(name, json!({"features": Json::from_iter((0..features).map(feature))}))
}

/// The smallest valid views.
pub fn small_views(name: &str, count: usize) -> Vec<Json> {
    (0..count).map(|at| view(&format!("{name}{at}"), "checked", ["a".to_owned()], json!({}))).collect()
}

/// The names of the embeddings of `vectors`.
pub fn vector_names(seed: Seed) -> impl Iterator<Item = String> {
    (1..ROW_FIXED_BYTES_MAX / 4 / vector_items(seed)).map(|at| format!("v{at}"))
}

fn vector_items(seed: Seed) -> usize {
    seed.choose(&[4_096, 512, 2_048])
}

fn long_name(at: usize) -> String {
    format!("f{at:_<0$}", NAME_BYTES_MAX - 1)
}

fn definitions(seed: Seed) -> Vec<Json> {
    // An eighth of the memory quota is allowed for definitions, which holds two of the widest feature groups.
    let quota = json!({"memory_mib": 72, "requests_per_s": 100_000, "rows_per_s": 100_000_000, "mib_per_s": 10_000});
    let feature = |name: &str, ty: &str| json!({"name": name, "type": ty});
    let vectors =
        vector_names(seed).map(|name| feature(&name, &format!("FixedArray<Float32, {}>", vector_items(seed))));
    let check = |at| json!({"name": format!("c{at}"), "expression": repeat("a<=b", " OR ", EXPRESSION_BYTES_MAX)});
    let aggregate = |at| {
        let filter = format!("a = -{at} OR {}", repeat("a>=0", " OR ", FILTER_BYTES_MAX - 16));
        json!({"name": format!("n{at}"), "function": "count", "window": "1h", "hop": "5m", "filter": filter})
    };
    let number = seed.choose(&["Int64", "Float64"]);
    vec![
        json!({"kind": "project", "name": "lab", "access": {"owners": ["lea"]}, "quota": quota}),
        json!({"kind": "project", "name": "outside", "access": {"owners": ["otto"]}}),
        json!({"kind": "entity", "name": "sample", "keys": [{"name": "id", "type": "Int64"}]}),
        group("vectors", json!({"features": Json::from_iter([feature("n", "Int64")].into_iter().chain(vectors))})),
        group("texts", json!({"features": [feature("text", "String"), feature("list", "Array<Int8>")]})),
        group(
            "checked",
            json!({"features": [feature("a", number), feature("b", number)],
                "checks": Json::from_iter((0..CHECKS).map(check))}),
        ),
        group(
            "events",
            json!({"features": [feature("event", "Int64"), feature("a", number)], "event_time": "at",
                "event_id": "event", "aggregates": Json::from_iter((0..AGGREGATES_MAX).map(aggregate))}),
        ),
        json!({"kind": "source", "project": "lab", "name": "feed", "topic": "feed", "format": "json",
            "group": "lab/checked@1"}),
    ]
}

fn views(seed: Seed) -> Vec<Json> {
    let computed = |count: usize, expression: &str| {
        Json::from_iter((0..count).map(|at| json!({"name": format!("o{at}"), "expression": expression})))
    };
    let hidden =
        |group: &str, name: String| json!({"group": format!("lab/{group}@1"), "feature": name, "hidden": true});
    let scan =
        seed.choose(&["length(trim(text, text))", "length(split_part(text, '', -1))", "strpos(text, right(text, 9))"]);
    let scans = computed(OPERATIONS_MAX / (2 * STRING_COMPARISON_OPERATIONS + 4), scan);
    let sums = computed(ON_DEMAND_FEATURES_MAX, &["n"; OPERATIONS_MAX / ON_DEMAND_FEATURES_MAX].join(" + "));
    let norms = Vec::from_iter(vector_names(seed).map(|name| format!("dot({name}, {name})"))).join(" + ");
    let embeddings = Json::from_iter(vector_names(seed).map(|name| hidden("vectors", name)));
    vec![
        view("wide", "wide", (0..GROUP_FEATURES_MAX).map(long_name), json!({})),
        view("vectors", "vectors", vector_names(seed), json!({})),
        view("text", "texts", ["text".to_owned()], json!({})),
        view("list", "texts", ["list".to_owned()], json!({"logging": true})),
        view("events", "events", (0..AGGREGATES_MAX).map(|at| format!("n{at}")), json!({})),
        view("sums", "vectors", ["n".to_owned()], json!({"on_demand": sums})),
        view("scans", "texts", [], json!({"features": [hidden("texts", "text".into())], "on_demand": scans})),
        view("hidden", "vectors", [], json!({"features": embeddings, "on_demand": computed(1, &norms)})),
    ]
}

fn group(name: &str, fields: Json) -> Json {
    let base = json!({"kind": "feature_group", "project": "lab", "name": name, "version": 1, "entity": "sample",
        "event_time": "none"});
    merge(base, fields)
}

fn view(name: &str, group: &str, features: impl IntoIterator<Item = String>, fields: Json) -> Json {
    let features = features.into_iter().map(|name| json!({"group": format!("lab/{group}@1"), "feature": name}));
    let base = json!({"kind": "feature_view", "project": "lab", "name": name, "version": 1, "entities": ["sample"],
        "features": Json::from_iter(features)});
    merge(base, fields)
}

fn merge(mut base: Json, fields: Json) -> Json {
    fields.as_object().into_iter().flatten().for_each(|(name, value)| base[name] = value.clone());
    base
}

fn repeat(term: &str, separator: &str, bytes_max: usize) -> String {
    vec![term; bytes_max / (term.len() + separator.len())].join(separator)
}

/// A value that is large in memory, and larger as JSON.
fn largest_value(ty: FeatureType, row: usize) -> Value {
    match ty {
        FeatureType::String => Value::String("\u{1}".repeat(VALUE_BYTES_MAX)),
        FeatureType::Array(_) => Value::Array(vec![Value::Int(i8::MIN.into()); VALUE_BYTES_MAX]),
        FeatureType::FixedArray { items } => Value::FixedArray(vec![-1.234_567_8e-30; items.into()]),
        FeatureType::Float64 => Value::Float64(row as f64 / 7.0),
        FeatureType::Timestamp => Value::Timestamp(row as i64 + 1),
        _ => Value::Int(row as i64),
    }
}

/// Sends a request until it is served. A new key or definition takes a moment to reach every node.
async fn serve(sender: &Sender, request: &Request) -> anyhow::Result<bytes::Bytes> {
    until(&request.name(), async || {
        let response = sender.with_deadline(LIMIT).send(request).await?;
        ensure!(response.outcome == Outcome::Served, "{:?}", response.outcome);
        Ok(response.body)
    })
    .await
}
