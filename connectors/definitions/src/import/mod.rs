//! The definitions of other feature stores as Stoa's. `hopsworks` and `feast` read exports; `draft` fits what they find to Stoa's rules,
//! and notes all that is left out or changed. Exports differ from release to release, so members are looked up, and others passed over.

mod draft;
mod expectations;
pub mod feast;
pub mod hopsworks;

use serde_json::Value as Json;

/// Empty where there is none.
fn text(json: &Json) -> &str {
    json.as_str().unwrap_or_default()
}

/// Empty where there is none.
fn list(json: &Json) -> &[Json] {
    json.as_array().map_or(&[], Vec::as_slice)
}

/// Whether a member says anything.
fn is_set(json: &Json) -> bool {
    match json {
        Json::Null | Json::Bool(false) => false,
        Json::String(text) => !text.is_empty(),
        Json::Array(all) => !all.is_empty(),
        Json::Object(all) => !all.is_empty(),
        _ => true,
    }
}

/// A name of the letters that Stoa allows.
fn fit(name: &str) -> String {
    let name = name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
    if name.starts_with(|first: char| !first.is_ascii_lowercase()) { format!("x{name}") } else { name }
}
