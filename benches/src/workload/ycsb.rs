//! YCSB workloads A, B and C (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB", SoCC 2010).
//!
//! Each request reads or overwrites one 1,000-byte row from a Zipf distribution. Rows have 250 Float32 instead of ten
//! strings.

use std::sync::Arc;

use crate::data::rows::mix;
use crate::harness::fixture::BenchTransport;
use crate::loadgen::{Outcome, Service};
use crate::workload::writes::Writes;
use crate::workload::{Reads, Shape};

pub const SHAPE: Shape = Shape { rows: 1, floats: 250, array: false };
/// The Zipf exponent.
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
        // Invert `n`, so that this choice is independent of the choice of row.
        match mix(!n) % 100 < self.read_percent {
            true => self.reads.call(n).await,
            false => self.writes.call(n).await,
        }
    }
}
