//! Converts the definitions of other feature stores. `hopsworks` and `feast` read their exports. `draft` adapts the
//! results to Stoa's rules, and notes everything that is omitted or changed. Export formats vary between releases, so
//! JSON members are looked up individually, and unknown ones are ignored.

mod draft;
mod expectations;
pub mod feast;
pub mod hopsworks;

use serde_json::Value as Json;

/// The string, or an empty one for any other JSON value.
fn text(json: &Json) -> &str {
    json.as_str().unwrap_or_default()
}

/// The items of an array, or none for any other JSON value.
fn list(json: &Json) -> &[Json] {
    json.as_array().map_or(&[], Vec::as_slice)
}

/// Whether a value is something other than null, false or empty.
fn is_set(json: &Json) -> bool {
    match json {
        Json::Null | Json::Bool(false) => false,
        Json::String(text) => !text.is_empty(),
        Json::Array(all) => !all.is_empty(),
        Json::Object(all) => !all.is_empty(),
        _ => true,
    }
}

/// Converts a name to the characters that Stoa allows.
fn sanitize(name: &str) -> String {
    let name = name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    if name.starts_with(|first: char| !first.is_ascii_lowercase()) { format!("x{name}") } else { name }
}
