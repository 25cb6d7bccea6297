//! The ten on-demand features that benchmarks add to a view of Float32 features.

use stoa_protocol::on_demand::{OnDemand, OnDemandFeature, RequestInput};
use stoa_protocol::{FeatureType, Value};

/// The name of the request input.
pub const INPUT: &str = "budget";
/// Its value for all rows.
pub const INPUT_VALUE: Value = Value::Float64(25.0);

const EXPRESSIONS: [&str; 10] = [
    "f0 / f1",
    "f2 - f3",
    "f0 / budget",
    "f0 <= budget",
    "(f4 - f5) / f6",
    "f2 / (f7 + 1)",
    "coalesce(f8, 0)",
    "least(f9, 1000)",
    "ln(f7)",
    "CASE WHEN f2 > f3 THEN f4 ELSE f5 END",
];

/// The features `e0` to `e9`, over the stored features `f0` to `f9` and [`INPUT`].
pub fn ten() -> OnDemand {
    let feature = |(at, text): (usize, &str)| OnDemandFeature {
        name: format!("e{at}"),
        expression: text.into(),
        description: String::new(),
    };
    OnDemand {
        inputs: vec![RequestInput { name: INPUT.into(), ty: FeatureType::Float64 }],
        features: EXPRESSIONS.into_iter().enumerate().map(feature).collect(),
    }
}
