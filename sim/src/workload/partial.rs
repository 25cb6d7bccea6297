//! The `partial` workload writes subsets of a row's features, like jobs that each compute a few.

use stoa_client::{Group, GroupWriter, WriterOptions};
use stoa_protocol::FeatureType;

use crate::environment::net::SimTransport;
use crate::model::rows::{FEATURES, Features};
use crate::plan::Plan;
use crate::rng::Rng;

/// The number of subsets per client. Each has its own writer, and its own session if the client uses sessions.
const SUBSETS: usize = 3;

/// A writer, and its features in the order of its values.
pub(super) struct FeatureWriter {
    pub features: Features,
    pub order: Vec<usize>,
    /// The types of those features in the schema with which the writer was opened.
    pub types: Vec<FeatureType>,
    pub writer: GroupWriter<SimTransport>,
}

/// One client's writers of partial rows.
pub(super) struct Partial {
    rng: Rng,
    per_million: u64,
    writers: Vec<FeatureWriter>,
}

impl FeatureWriter {
    /// Opens a writer for the features with these indexes, in this order.
    pub(super) fn open(group: &Group<SimTransport>, order: Vec<usize>, options: WriterOptions) -> Result<Self, String> {
        let names: Vec<&str> = order.iter().map(|feature| FEATURES[*feature]).collect();
        let writer = group.writer(&names, options).map_err(|e| e.to_string())?;
        let features = Features::of_bits(order.iter().map(|feature| 1 << feature).sum());
        let types = order.iter().map(|feature| group.definition().features[*feature].ty).collect();
        Ok(Self { features, order, types, writer })
    }
}

impl Partial {
    /// Opens a client's writers, using a separate random stream. Their features need not be in schema order.
    pub(super) fn open(
        group: &Group<SimTransport>,
        plan: &Plan,
        client: usize,
        options: WriterOptions,
    ) -> Result<Self, String> {
        let rng = Rng::new(plan.seed, &format!("partial rows {client}"));
        let mut writers = Vec::new();
        for _ in 0..SUBSETS {
            let mut order: Vec<usize> = Features::of_bits(rng.bits()).places().collect();
            let first = rng.below(order.len() as u64) as usize;
            order.rotate_left(first);
            let session = options.session.map(|_| u128::from(rng.bits()) + 1);
            writers.push(FeatureWriter::open(group, order, WriterOptions { session, ..options })?);
        }
        Ok(Self { rng, per_million: plan.work.partial_per_million, writers })
    }

    /// The writer for the next call, or `None` if it should write a full row.
    pub(super) fn draw(&self) -> Option<&FeatureWriter> {
        self.rng.bernoulli_ppm(self.per_million).then(|| self.rng.pick(&self.writers))
    }
}
