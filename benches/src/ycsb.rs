//! The shapes of YCSB's workloads A, B and C (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", SoCC 2010): single
//! rows of 1,000 bytes by a Zipf distribution, read or written again. Rows here are 250 Float32 instead of ten strings.

use std::sync::Arc;

use crate::fixture::BenchTransport;
use crate::load::{Outcome, Service};
use crate::rows::mix;
use crate::workload::{Reads, Shape};
use crate::writes::Writes;

/// A row.
pub const SHAPE: Shape = Shape { rows: 1, floats: 250, array: false };
/// The exponent of the distribution.
pub const THETA: f64 = 0.99;

/// Reads and writes of single rows.
pub struct Ycsb {
    pub reads: Reads<BenchTransport>,
    pub writes: Arc<Writes>,
    /// 50 in workload A, 95 in B, 100 in C.
    pub read_percent: u64,
}

impl Service for Ycsb {
    async fn call(&self, n: u64) -> Outcome {
        // Other bits than those that choose the row.
        match mix(!n) % 100 < self.read_percent {
            true => self.reads.call(n).await,
            false => self.writes.call(n).await,
        }
    }
}
