//! Converts the built-in transformations of a Hopsworks view into on-demand features with the same results.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use stoa_catalog::constant_as_json;
use stoa_protocol::Value;
use stoa_protocol::encoders::{ONE_HOT_COLUMNS_MAX, literal};

use super::statistics::Statistics;
use crate::import::draft::free_name;
use crate::import::{list, sanitize, text};

/// The functions that take options from a transformation context, which exports do not have.
const WITH_CONTEXT: [&str; 5] =
    ["equal_width_binner", "winsorize", "top_k_categorical_binner", "impute_constant", "impute_category"];

/// The `on_demand` and `tables` of a transformed view.
#[derive(Default)]
pub(super) struct Transformed {
    pub on_demand: Vec<Json>,
    pub tables: Vec<Json>,
    /// The features that a transformation replaces.
    pub replaced: BTreeSet<String>,
    pub notes: Vec<String>,
    /// The names of all features so far.
    names: BTreeSet<String>,
}

impl Transformed {
    /// Converts all transformations of a view's features or none, because a model cannot use a subset of them.
    pub fn of(view: &Json, stored: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut this = Self { names: stored.collect(), ..Self::default() };
        for function in list(&view["transformationFunctions"]) {
            this.add(view, &function["hopsworksUdf"])?;
        }
        for feature in &mut this.on_demand {
            feature["hidden"] = this.replaced.contains(text(&feature["name"])).into();
        }
        Ok(this)
    }

    fn add(&mut self, view: &Json, udf: &Json) -> Result<(), String> {
        let function = text(&udf["name"]);
        let feature = match list(&udf["transformationFeatures"]) {
            [only] if udf["droppedArgumentNames"] == json!(["feature"]) => text(only),
            _ => return Err(not_built_in(function)),
        };
        if list(&view["features"]).iter().any(|of| of["label"] == true && of["name"] == feature) {
            self.notes.push(format!("{function} of the label {feature} is not imported"));
            return Ok(());
        }
        let source = sanitize(feature);
        if !self.names.contains(&source) {
            return Err(format!("{function} is applied to {feature}, which is not a feature of the imported view"));
        }
        let name = match list(&udf["outputColumnNames"]) {
            [only] => sanitize(text(only)),
            _ => sanitize(&format!("{function}_{feature}_")),
        };
        let name = free_name(&format!("{name:.64}"), |name| !self.names.contains(name));
        let statistics = Statistics::of(feature, text(&view["transformationStatistics"]));
        let expression = self.expression(function, &format!("\"{source}\""), &statistics)?;
        if WITH_CONTEXT.contains(&function) {
            self.notes.push(format!("{name} has the defaults of {function}; edit it if you pass a context"));
        }
        self.on_demand.push(json!({"name": name, "expression": expression}));
        self.replaced.insert(source);
        self.names.insert(name);
        Ok(())
    }

    /// `x` is the feature in SQL.
    fn expression(&mut self, function: &str, x: &str, of: &Statistics<'_>) -> Result<String, String> {
        let quartiles = || of.percentiles().map(|all| [all[24], all[49], all[74]]);
        let scaled =
            |center: f64, scale: f64| format!("({x} - {center:?}) / {:?}", if scale == 0.0 { 1.0 } else { scale });
        Ok(match function {
            "min_max_scaler" => scaled(of.number("min")?, of.number("max")? - of.number("min")?),
            "standard_scaler" => scaled(of.number("mean")?, of.number("stdDev")?),
            "robust_scaler" => quartiles().map(|[low, median, high]| scaled(median, high - low))?,
            "log_transform" => format!("ln({x})"),
            "label_encoder" => format!("ordinal({x}, {})", self.table(&of.unique_values()?)),
            "one_hot_encoder" => match of.unique_values()? {
                values if values.len() > ONE_HOT_COLUMNS_MAX => {
                    return Err(format!("{x} has more than {ONE_HOT_COLUMNS_MAX} values to encode as one-hot columns"));
                }
                values => format!("one_hot({x}, {})", self.table(&values)),
            },
            "equal_frequency_binner" | "quantile_binner" => self.bins(x, quartiles()?.into()),
            "equal_width_binner" => match (of.number("min")?, of.number("max")?) {
                (min, max) if min == max => unless_null(x, "0"),
                (min, max) => self.bins(x, (1..10).map(|at| f64::from(at) * ((max - min) / 10.0) + min).collect()),
            },
            "winsorize" => match of.percentiles().map(|all| (all[1], all[99.min(all.len() - 1)]))? {
                (low, high) if low < high => unless_null(x, &format!("least(greatest({x}, {low:?}), {high:?})")),
                _ => format!("CAST({x} AS Float64)"),
            },
            "quantile_transformer" => self.quantile(x, &of.percentiles()?),
            "rank_normalizer" => self.rank(x, &of.percentiles()?),
            "top_k_categorical_binner" => {
                let kept = self.table(&Vec::from_iter(of.frequent_values()?.into_iter().take(10)));
                format!("CASE WHEN ordinal({x}, {kept}) < 0 THEN 'Other' ELSE {x} END")
            }
            "impute_mean" => format!("coalesce({x}, {:?})", of.number("mean")?),
            "impute_median" => format!("coalesce({x}, {:?})", quartiles()?[1]),
            "impute_constant" => format!("coalesce({x}, 0.0)"),
            "impute_mode" => format!("coalesce({x}, {})", literal(&of.frequent_values()?[0])),
            "impute_category" => format!("coalesce({x}, '__MISSING__')"),
            _ => return Err(not_built_in(function)),
        })
    }

    /// A bin of Hopsworks includes its upper edge, and a bucket its lower one.
    fn bins(&mut self, x: &str, mut edges: Vec<f64>) -> String {
        edges.dedup();
        let count = edges.len();
        format!("{count} - bucket(-{x}, {})", self.numbers(edges.into_iter().rev().map(|edge| -edge)))
    }

    /// Interpolates between the first positions of the distinct percentiles.
    fn quantile(&mut self, x: &str, percentiles: &[f64]) -> String {
        let mut points = Vec::from_iter(percentiles.iter().copied().enumerate());
        points.dedup_by_key(|point| point.1);
        if points.len() == 1 {
            return unless_null(x, "0.5");
        }
        let from = self.numbers(points.iter().map(|point| point.1));
        let to = self.numbers(points.iter().map(|point| point.0 as f64));
        format!("interpolate({x}, {from}, {to}) / {}", percentiles.len() - 1)
    }

    /// The share of the percentiles that are not above the value.
    fn rank(&mut self, x: &str, percentiles: &[f64]) -> String {
        let mut edges = percentiles.to_vec();
        edges.dedup();
        let counts = edges.iter().map(|edge| percentiles.partition_point(|of| of <= edge) as f64);
        let counts = self.numbers([0.0].into_iter().chain(counts));
        let buckets = self.numbers((0..=edges.len()).map(|bucket| bucket as f64));
        let edges = self.numbers(edges.into_iter());
        format!("interpolate(bucket({x}, {edges}), {buckets}, {counts}) / {}", percentiles.len())
    }

    fn numbers(&mut self, numbers: impl Iterator<Item = f64>) -> String {
        self.table(&Vec::from_iter(numbers.map(Value::Float64)))
    }

    /// Adds a table, and returns its name.
    fn table(&mut self, values: &[Value]) -> String {
        let name = free_name("constants", |name| {
            !self.names.contains(name) && self.tables.iter().all(|table| table["name"] != name)
        });
        self.tables.push(json!({"name": name, "values": Json::from_iter(values.iter().map(constant_as_json))}));
        name
    }
}

fn unless_null(x: &str, value: &str) -> String {
    format!("CASE WHEN {x} IS NOT NULL THEN {value} END")
}

fn not_built_in(function: &str) -> String {
    format!("{function} is not a built-in transformation; write it as an on-demand feature")
}
