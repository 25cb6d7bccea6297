//! The reads and writes that benchmarks send to a Stoa cluster, and their verification. This module does not
//! decide whether a performance target is met.
//!
//! Start with this file, which defines row shapes, key distributions and [`Reads`]. [`dataset`] loads the rows, and
//! [`writes`] overwrites them.

pub mod dataset;
pub mod isolation;
pub mod phases;
pub mod preload;
pub mod ranking;
pub mod writes;
pub mod ycsb;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::ValueEnum;
use stoa_client::{
    Client, Group, GroupWriter, ReadOptions, Rows, RowsError, View, ViewAnswer, WriteRow, WriterOptions,
};
use stoa_env::Transport;
use stoa_protocol::catalog::{
    Definition, Entity, Feature, GroupDefinition, KeyColumn, ProjectDefinition, ViewDefinition, ViewFeatureDefinition,
};
use stoa_protocol::{FeatureType, KeyType, Value};

use crate::data::expressions::{self, INPUT, INPUT_VALUE};
use crate::data::rows::{RandomIds, Zipf, key_value, value};
use crate::harness::fixture::BenchTransport;
use crate::loadgen::{Outcome, Service};

/// The project of all benchmarks.
pub const PROJECT: &str = "shop";
/// The default name of its entity, feature group and view.
pub const NAME: &str = "bench_rows";
/// The name of the key column.
pub const KEY: &str = "id";
/// The version and event time of the loaded rows. Later writes use higher versions.
pub const VERSION: i64 = 1;
/// The timeout for applying definitions.
const APPLY_LIMIT: Duration = Duration::from_secs(60);
/// One response in this many is verified value by value. The others are checked only for completeness.
const CHECK_EVERY: u64 = 16;

/// What a request reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// 100 rows of 48 Float32.
    Vectors,
    /// One row of 48 Float32.
    Point,
    /// 100 rows of 500 Float32.
    Wide,
    /// `--batch` rows of 48 Float32.
    Batch,
    /// 100 rows with an array of 128 Float32.
    Embeddings,
}

/// The sizes of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    /// Rows per request.
    pub rows: usize,
    /// Float32 values per row.
    pub floats: u16,
    /// Whether the values form one array instead of separate features.
    pub array: bool,
}

impl Workload {
    /// `batch` is the number of rows for [`Workload::Batch`], and is otherwise ignored.
    pub fn shape(self, batch: usize) -> Shape {
        let (rows, floats) = match self {
            Self::Vectors => (100, 48),
            Self::Point => (1, 48),
            Self::Wide => (100, 500),
            Self::Batch => (batch, 48),
            Self::Embeddings => (100, 128),
        };
        Shape { rows, floats, array: self == Self::Embeddings }
    }
}

impl Shape {
    fn features(&self) -> Vec<Feature> {
        let feature = |name: String, ty| Feature::new(&name, ty);
        match self.array {
            true => vec![feature("embedding".into(), FeatureType::FixedArray { items: self.floats })],
            false => (0..self.floats).map(|at| feature(format!("f{at}"), FeatureType::Float32)).collect(),
        }
    }

    fn floats_of(&self, id: u64, version: i64) -> impl Iterator<Item = f32> {
        (0..self.floats).map(move |at| value(id, at, version))
    }

    /// The first `rows` loaded rows as a JSON list of `[key, [floats]]`, for loading into a baseline.
    pub fn json(&self, rows: u64) -> String {
        let row = |id| {
            serde_json::json!([crate::data::rows::mix(id) as i64, self.floats_of(id, VERSION).collect::<Vec<_>>()])
        };
        serde_json::Value::from_iter((0..rows).map(row)).to_string()
    }

    /// The values of row `id` in a version.
    pub fn values(&self, id: u64, version: i64) -> Vec<Value> {
        match self.array {
            true => vec![Value::FixedArray(self.floats_of(id, version).collect())],
            false => self.floats_of(id, version).map(Value::Float32).collect(),
        }
    }

    /// These rows in a version, for [`Self::writer`].
    pub fn write_rows(&self, ids: impl IntoIterator<Item = u64>, version: i64) -> Vec<WriteRow> {
        let values = |id| Some(self.values(id, version));
        let row = |id| WriteRow { key: vec![key_value(id)], event_time: version, sequence: 0, values: values(id) };
        ids.into_iter().map(row).collect()
    }

    /// A writer of all features of the group.
    pub async fn writer<T: Transport>(client: &Client<T>, options: WriterOptions) -> anyhow::Result<GroupWriter<T>> {
        let group = Self::group(client).await?;
        let features = Vec::from_iter(group.definition().features.iter().map(|feature| feature.name.as_str()));
        Ok(group.writer(&features, options)?)
    }

    /// Opens the benchmark's feature group.
    pub async fn group<T: Transport>(client: &Client<T>) -> anyhow::Result<Group<T>> {
        Ok(client.group(&format!("{PROJECT}/{NAME}@1")).await?)
    }

    /// Defines the group and the view.
    pub async fn define<T: Transport>(&self, client: &Client<T>) -> anyhow::Result<()> {
        self.define_as(client, NAME).await
    }

    /// Defines them under another name.
    pub async fn define_as<T: Transport>(&self, client: &Client<T>, name: &str) -> anyhow::Result<()> {
        let features = self.features();
        let in_view = |feature: &Feature| ViewFeatureDefinition {
            project: PROJECT.into(),
            group: name.into(),
            version: 1,
            feature: feature.name.clone(),
            of: None,
            alias: None,
        };
        let view = ViewDefinition {
            project: PROJECT.into(),
            name: name.into(),
            version: 1,
            entities: vec![name.into()],
            features: features.iter().map(in_view).collect(),
            description: String::new(),
        };
        let group = GroupDefinition {
            project: PROJECT.into(),
            name: name.into(),
            version: 1,
            entity: name.into(),
            event_time: None,
            event_time_unit: None,
            ttl: None,
            late_horizon_us: stoa_protocol::limits::LATE_HORIZON_US_DEFAULT,
            features,
            description: String::new(),
        };
        let keys = vec![KeyColumn { name: KEY.into(), ty: KeyType::Int64 }];
        let entity = Entity { name: name.into(), keys, partition_by: 1, description: String::new() };
        let project = ProjectDefinition { name: PROJECT.into(), description: String::new() };
        let definitions = vec![
            Definition::Project(project),
            Definition::Entity(entity),
            Definition::Group(group),
            Definition::View(view),
        ];
        client.apply(definitions, APPLY_LIMIT).await?;
        Ok(())
    }

    /// Verifies every value of a response, and describes the first mismatch. Each row's expected version is its event
    /// time, so a row that mixes two versions is detected.
    pub fn compare(&self, ids: &[u64], answer: &ViewAnswer) -> Result<(), String> {
        if answer.rows() != ids.len() {
            return Err(format!("{} rows instead of {}", answer.rows(), ids.len()));
        }
        let columns: Vec<_> = answer.columns().filter(|column| column.group() == 0).collect();
        let matrix = answer.matrix(&columns, f32::NAN).unwrap_or_default();
        for (row, &id) in ids.iter().enumerate() {
            let version = answer.event_time(row, 0).filter(|version| *version >= VERSION);
            let version = version.ok_or_else(|| format!("row {id} is not there, or has no event time"))?;
            let floats = usize::from(self.floats);
            if matrix
                .get(row * floats..(row + 1) * floats)
                .is_some_and(|got| got.iter().copied().eq(self.floats_of(id, version)))
            {
                continue;
            }
            let got: Vec<Option<f32>> = match self.array {
                true => columns[0].f32_array(row).map(|items| items.map(Some).collect()).unwrap_or_default(),
                false => columns.iter().map(|column| column.f32(row)).collect(),
            };
            compare_row(id, &got, self.floats_of(id, version))?;
        }
        Ok(())
    }
}

fn compare_row(id: u64, got: &[Option<f32>], wanted: impl Iterator<Item = f32>) -> Result<(), String> {
    let wanted: Vec<f32> = wanted.collect();
    if got.len() != wanted.len() {
        return Err(format!("row {id}: {} values instead of {}", got.len(), wanted.len()));
    }
    match got.iter().zip(&wanted).position(|(got, wanted)| *got != Some(*wanted)) {
        Some(at) => Err(format!("row {id}, value {at}: {:?} instead of {}", got[at], wanted[at])),
        None => Ok(()),
    }
}

/// Reads through the public client, as a model server does.
pub struct Reads<T: Transport> {
    pub view: View<T>,
    shape: Shape,
    keys: Keys,
    options: ReadOptions,
    is_decoded: bool,
    reads: AtomicU64,
    requests: AtomicU64,
}

/// Distributes reads over several clients.
pub struct RoundRobin(pub Vec<Reads<BenchTransport>>);

impl Service for RoundRobin {
    async fn call(&self, n: u64) -> Outcome {
        self.0[n as usize % self.0.len()].call(n).await
    }
}

/// The keys of these rows.
pub fn rows_of(ids: &[u64]) -> Result<Rows, RowsError> {
    let mut rows = Rows::with_capacity(&[KEY], ids.len());
    ids.iter().try_for_each(|id| rows.push(&[key_value(*id)]))?;
    Ok(rows)
}

/// The distribution of row IDs.
#[derive(Debug, Clone, Copy)]
pub enum Keys {
    /// Uniform over this many rows.
    Uniform(u64),
    Zipf(Zipf),
}

impl Keys {
    /// The row IDs of the write with this version. They are independent of those of reads and of other writes.
    pub fn written(&self, version: u64, count: usize) -> Vec<u64> {
        self.of(crate::data::rows::mix(version) >> 16, count)
    }

    /// The row IDs of request `n`, which are the same in every run.
    fn of(&self, n: u64, count: usize) -> Vec<u64> {
        match self {
            Self::Uniform(rows) => RandomIds::new(n.wrapping_mul(count as u64), *rows).take(count).collect(),
            Self::Zipf(zipf) => (0..count as u64).map(|at| zipf.pick(n.wrapping_mul(count as u64) + at)).collect(),
        }
    }
}

impl<T: Transport> Reads<T> {
    /// Reads of the default view. A read that exceeds the deadline in `options` counts as failed.
    pub async fn new(client: &Client<T>, shape: Shape, keys: Keys, options: ReadOptions) -> anyhow::Result<Self> {
        Self::of(client, NAME, shape, keys, options).await
    }

    /// Reads of a view from [`Shape::define_as`].
    pub async fn of(
        client: &Client<T>,
        name: &str,
        shape: Shape,
        keys: Keys,
        options: ReadOptions,
    ) -> anyhow::Result<Self> {
        let view = client.view(&format!("{PROJECT}/{name}@1")).await?;
        Ok(Self { view, shape, keys, options, is_decoded: false, reads: 0.into(), requests: 0.into() })
    }

    /// Also copies every response into a matrix, as the input of a model.
    pub fn decoded(self) -> Self {
        Self { is_decoded: true, ..self }
    }

    /// The mean number of requests to nodes so far.
    pub fn requests_per_read(&self) -> f64 {
        self.requests.load(Ordering::Relaxed) as f64 / self.reads.load(Ordering::Relaxed) as f64
    }

    /// Also computes [ten on-demand features](expressions::ten).
    pub async fn with_expressions(self, client: &Client<T>) -> anyhow::Result<Self> {
        let view = client.view_with(&self.view.fetch_definition().await?, Some(&expressions::ten()))?;
        Ok(Self { view, ..self })
    }

    /// Reads these rows.
    pub async fn get(&self, ids: &[u64]) -> Result<ViewAnswer, Box<dyn std::error::Error + Send + Sync>> {
        let mut rows = rows_of(ids)?;
        if self.view.on_demand().is_some() {
            rows.set_input(INPUT, [INPUT_VALUE]);
        }
        Ok(self.view.get(&rows, &self.options).await?)
    }

    async fn read(&self, n: u64) -> Result<Outcome, Box<dyn std::error::Error + Send + Sync>> {
        let ids = self.keys.of(n, self.shape.rows);
        let answer = self.get(&ids).await?;
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.requests.fetch_add(answer.stats().requests.into(), Ordering::Relaxed);
        if self.is_decoded {
            std::hint::black_box(answer.matrix(&Vec::from_iter(answer.columns()), f32::NAN).ok());
        }
        if !answer.is_complete() {
            return Ok(Outcome::Failed(format!(
                "the answer is not complete: {:?}, {:?}",
                answer.failure(),
                answer.stats()
            )));
        }
        if answer.is_stale() {
            return Ok(Outcome::Failed("the answer is stale".into()));
        }
        let checked = n.is_multiple_of(CHECK_EVERY);
        Ok(match checked.then(|| self.shape.compare(&ids, &answer)) {
            Some(Err(what)) => Outcome::Wrong(format!("request {n}: {what}")),
            _ => Outcome::Answered { checked },
        })
    }
}

impl<T: Transport> Service for Reads<T> {
    async fn call(&self, n: u64) -> Outcome {
        self.read(n).await.unwrap_or_else(|error| Outcome::Failed(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_and_missing_values_are_reported_with_their_positions() {
        let shape = Workload::Vectors.shape(0);
        let mut got: Vec<Option<f32>> = shape.floats_of(7, VERSION).map(Some).collect();
        assert_eq!(compare_row(7, &got, shape.floats_of(7, VERSION)), Ok(()));
        got[47] = got[47].map(|right| right + 1.0);
        assert!(
            compare_row(7, &got, shape.floats_of(7, VERSION)).is_err_and(|what| what.starts_with("row 7, value 47: "))
        );
        got[3] = None;
        assert!(
            compare_row(7, &got, shape.floats_of(7, VERSION)).is_err_and(|what| what.contains("value 3: None instead"))
        );
        assert!(compare_row(7, &got[..9], shape.floats_of(7, VERSION)).is_err());
    }

    #[test]
    fn requests_ask_for_rows_that_exist_and_not_always_the_same() {
        for keys in [Keys::Uniform(1_000), Keys::Zipf(Zipf::new(1_000, 0.99))] {
            let first = keys.of(1, 100);
            assert_eq!(first, keys.of(1, 100));
            assert_ne!(first, keys.of(2, 100));
            assert!(first.iter().all(|id| *id < 1_000));
        }
    }
}
