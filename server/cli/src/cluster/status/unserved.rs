//! Offline-only and unfilled feature groups in `stoa status`.

use serde_json::{Value, json};
use stoa_protocol::about::FullName;
use stoa_protocol::offline::Unserved;

/// Only a transition needs attention.
pub(crate) fn line((name, why): &(FullName, Unserved)) -> Option<String> {
    match why {
        Unserved::Offline => None,
        Unserved::Emptying => Some(format!("{name} is offline-only; its online rows are kept until they are archived")),
        _ => Some(why.explain(&name.to_string())),
    }
}

pub(crate) fn json((name, why): &(FullName, Unserved)) -> Value {
    json!({"group": name.to_string(), "state": why.name()})
}
