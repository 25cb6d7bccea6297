//! The schema of a run's JSON file. Reports are rendered from this data alone, so they do not depend on when or where
//! they are rendered.
//!
//! Field names are the JSON format and must not change. In them, `bar` is a performance target, `holds` means that it
//! is met, `ours` is Stoa, `peer` is the baseline, and a `void` result is invalid.

use serde::{Deserialize, Serialize};

/// The results of one run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The kind of run, such as `writes` or `against`. It is `bars` for `stoa-bench targets`.
    pub run: String,
    /// The machine, kernel and commit, from [`machine::describe`](crate::host::machine::describe).
    pub machine: serde_json::Value,
    /// The options of the run.
    pub options: serde_json::Value,
    /// The date of the run, such as `2026-11-27`.
    pub day: String,
    /// The duration of the run, in seconds.
    pub took_s: f64,
    /// One row per performance target, in order of ID.
    pub rows: Vec<Row>,
    /// Latency against throughput.
    pub curves: Vec<Curve>,
    /// Request outcomes over time.
    pub timelines: Vec<Timeline>,
    /// Read latency for each pair of client zone and replica zone.
    pub zones: Vec<ZoneRow>,
    /// Measurements that have no target.
    pub runs: Vec<Run>,
}

/// The result for one performance target.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// `P1` to `P13`, or `IDLE`.
    pub id: String,
    /// A description of the measurement.
    pub title: String,
    /// The value of the worst part, or `None` if nothing was measured.
    pub value: Option<f64>,
    /// The unit of `value`: `x` for a ratio.
    pub unit: String,
    /// The target of the worst part as text, such as `<= 1.1 x a QUIC echo of the same bytes`.
    pub bar: String,
    /// Whether all parts meet their targets. `None` if the row is void or cannot be measured.
    pub holds: Option<bool>,
    /// The reason why the result is invalid, if it is.
    pub void: Option<String>,
    /// The missing prerequisite, if the target could not be measured.
    pub not_measurable: Option<String>,
    /// The numerator, if the value is a ratio.
    pub ours: Option<Side>,
    /// The denominator, or baseline, if the value is a ratio.
    pub peer: Option<Side>,
    /// The individual measurements of this target.
    pub parts: Vec<Part>,
    /// The command that reproduces the result.
    pub repeat: String,
    /// For a missed target, the top functions of a CPU profile.
    pub bound_by: Vec<String>,
    /// Context that is needed to interpret the result.
    pub notes: Vec<String>,
}

/// The numerator or denominator of a ratio.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Side {
    /// The measured system or variant, such as `Stoa` or `Redis MGET`.
    pub name: String,
    /// The median of the repetitions.
    pub value: f64,
    pub unit: String,
    /// (maximum - minimum) / median. It is 0 for a single measurement.
    pub spread: f64,
}

/// One measurement of a target, with its own limit.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Part {
    pub name: String,
    pub value: f64,
    /// The unit of `value`: `x` for a ratio.
    pub unit: String,
    /// The target as text, starting with its comparison operator.
    pub bar: String,
    /// The numeric limit of the target.
    pub limit: f64,
    /// Whether the target is met. `None` if the part is void.
    pub holds: Option<bool>,
    /// The reason why the value is invalid, if it is.
    pub void: Option<String>,
    /// The numerator, if the value is a ratio.
    pub ours: Option<Side>,
    /// The denominator, or baseline, if the value is a ratio.
    pub peer: Option<Side>,
}

/// Latency against throughput for one system.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Curve {
    pub name: String,
    /// In ascending order of offered rate.
    pub points: Vec<CurvePoint>,
}

/// The result at one offered rate. Latencies count from each request's scheduled send time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CurvePoint {
    /// Offered requests per second.
    pub rate: f64,
    /// Complete responses per second.
    pub answered: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
}

/// Request outcomes over time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Timeline {
    pub name: String,
    /// Faults and other interventions, in chronological order.
    pub events: Vec<Event>,
    /// Consecutive intervals, in chronological order.
    pub slots: Vec<Slot>,
}

/// An intervention during a run, such as killing a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// Seconds since the start of the run.
    pub at_s: f64,
    /// The label in the chart.
    pub what: String,
}

/// The requests that were scheduled in one interval. Latencies count from each request's scheduled send time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Slot {
    /// The start of the interval, in seconds since the start of the run.
    pub at_s: f64,
    /// Requests with a complete response.
    pub answered: u64,
    /// Requests without a complete response.
    pub failed: u64,
    /// Requests that failed or took more than 10 ms.
    pub late: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

/// Read latency from a client in one zone to a replica in the same or another zone.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ZoneRow {
    /// The client's zone.
    pub client: String,
    /// The replica's zone.
    pub replica: String,
    /// The median round trip of a small request, in microseconds.
    pub round_trip_us: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
}

/// The measurement of one workload.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Run {
    /// The workload and the measured system.
    pub name: String,
    /// Complete responses per second.
    pub rate: f64,
    /// Rows read or written per second.
    pub rows_per_s: f64,
    /// The percentiles are `None` for a closed loop, whose latencies suffer from coordinated omission.
    pub p50_us: Option<f64>,
    pub p99_us: Option<f64>,
    pub p999_us: Option<f64>,
    /// Requests with a complete response.
    pub answered: u64,
    /// Responses whose values were verified.
    pub checked: u64,
    /// Requests without a complete response.
    pub failed: u64,
    /// The reason why the result is invalid, if it is.
    pub void: Option<String>,
    /// Additional metrics by name, such as CPU time per request.
    pub more: std::collections::BTreeMap<String, f64>,
}

impl Run {
    /// An empty result with this name.
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }
}
