//! Converts the Great Expectations suite of a Hopsworks feature group into checks.

use serde_json::{Value as Json, json};
use stoa_protocol::checks::{CHECKS_MAX, Check};
use stoa_protocol::extension::EXTENSIONS_BYTES_MAX;
use stoa_protocol::{Feature, FeatureType};

use super::draft::{Draft, free_name};
use super::{is_set, list, sanitize, text};

/// Leaves room for the names of the checks, and for other options.
const EXPRESSIONS_BYTES_MAX: usize = EXTENSIONS_BYTES_MAX / 4 * 3;

/// The `checks` for a feature group with these `features`.
pub(super) fn checks(draft: &mut Draft, of: &str, suite: &Json, features: &[Json]) -> Vec<Json> {
    let (expectations, mut checks) = (list(&suite["expectations"]), Vec::<Json>::new());
    if suite["runValidation"] == false || (is_set(suite) && !suite["expectations"].is_array()) {
        draft.note(of, "expectationSuite is not imported: it is turned off, or the export lacks its expectations");
        return checks;
    }
    let feature = |json: &Json| Some(Feature::new(text(&json["name"]), FeatureType::parse(text(&json["type"])).ok()?));
    let features = Vec::from_iter(features.iter().filter_map(feature));
    // The default policy, ALWAYS, inserts a frame whatever the result.
    let on_failure =
        if text(&suite["validationIngestionPolicy"]).eq_ignore_ascii_case("strict") { "reject" } else { "warn" };
    for expectation in expectations {
        let (kind, given) = (text(&expectation["expectationType"]), &expectation["kwargs"]);
        let arguments =
            given.as_str().map_or_else(|| given.clone(), |json| serde_json::from_str(json).unwrap_or_default());
        let column = text(arguments.get("column").unwrap_or(&arguments["column_A"]));
        draft.attempt(&format!("{of}, {kind}({column})"), |draft, of| {
            let (suffix, expression) = convert(kind, &identifier(column), &arguments)?;
            Check::new("", &expression).fits(&features).map_err(|error| error.message)?;
            let mostly = &arguments["mostly"];
            if !mostly.is_null() && !mostly.as_f64().is_some_and(|share| share > 0.0 && share <= 1.0) {
                return Err(format!("mostly is {mostly}"));
            }
            let bytes: usize = checks.iter().map(|check| text(&check["expression"]).len()).sum();
            if checks.len() == CHECKS_MAX || bytes + expression.len() > EXPRESSIONS_BYTES_MAX {
                return Err("the feature group has reached the limit on checks".into());
            }
            if mostly.as_f64().is_some_and(|share| share < 1.0) && !suffix.ends_with("null") {
                draft.note(of, "nulls now count as passing rows; raise `mostly` if the feature has many");
            }
            let name = free_name(&format!("{:.50}_{suffix}", sanitize(column)), |name| {
                checks.iter().all(|of| of["name"] != name)
            });
            checks.push(json!({"name": name, "expression": expression, "mostly": mostly, "on_failure": on_failure}));
            Ok(())
        });
    }
    checks
}

/// The end of the check's name, and its expression.
fn convert(kind: &str, column: &str, arguments: &Json) -> Result<(&'static str, String), String> {
    if is_set(&arguments["row_condition"]) {
        return Err("it has a row_condition; write it as a check with OR".into());
    }
    let (length, other) = (format!("length({column})"), identifier(text(&arguments["column_B"])));
    Ok(match kind.strip_prefix("expect_column_").unwrap_or_default() {
        "values_to_be_between" => ("range", between(column, arguments)?),
        // Only these bounds of a minimum or maximum hold for every row.
        "min_to_be_between" if arguments["max_value"].is_null() => ("min", between(column, arguments)?),
        "max_to_be_between" if arguments["min_value"].is_null() => ("max", between(column, arguments)?),
        "values_to_be_in_set" | "distinct_values_to_be_in_set" => {
            ("in_set", format!("{column} IN ({})", set(arguments)?))
        }
        "values_to_not_be_in_set" => ("not_in_set", format!("{column} NOT IN ({})", set(arguments)?)),
        "values_to_not_be_null" => ("not_null", format!("{column} IS NOT NULL")),
        "values_to_be_null" => ("null", format!("{column} IS NULL")),
        "value_lengths_to_be_between" => ("length", between(&length, arguments)?),
        "value_lengths_to_equal" => ("length", format!("{length} = {}", constant(&arguments["value"])?)),
        "pair_values_a_to_be_greater_than_b" | "pair_values_A_to_be_greater_than_B" => {
            ("order", format!("{column} {} {other}", if arguments["or_equal"] == true { ">=" } else { ">" }))
        }
        _ => return Err("no check is equivalent to it".into()),
    })
}

fn between(operand: &str, arguments: &Json) -> Result<String, String> {
    let mut bounds = Vec::new();
    for (bound, strict, operator) in [("min_value", "strict_min", '>'), ("max_value", "strict_max", '<')] {
        if !arguments[bound].is_null() {
            let or_equal = if arguments[strict] == true { "" } else { "=" };
            bounds.push(format!("{operand} {operator}{or_equal} {}", constant(&arguments[bound])?));
        }
    }
    if bounds.is_empty() { Err("it has no bounds".into()) } else { Ok(bounds.join(" AND ")) }
}

/// Nulls pass either way.
fn set(arguments: &Json) -> Result<String, String> {
    let values = list(&arguments["value_set"]).iter().filter(|value| !value.is_null());
    let values: Vec<_> = values.map(constant).collect::<Result<_, _>>()?;
    if values.is_empty() { Err("it has no values".into()) } else { Ok(values.join(", ")) }
}

fn constant(value: &Json) -> Result<String, String> {
    match value {
        Json::String(text) => Ok(format!("'{}'", text.replace('\'', "''"))),
        Json::Number(_) | Json::Bool(_) => Ok(value.to_string()),
        _ => Err(format!("{value} is not a constant")),
    }
}

/// Quotes a name that would be read as a keyword.
fn identifier(column: &str) -> String {
    let name = sanitize(column);
    if Check::new("", &name).fits(&[Feature::new(&name, FeatureType::Bool)]).is_ok() {
        name
    } else {
        format!("\"{name}\"")
    }
}
