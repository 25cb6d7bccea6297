//! The entries of a receipt for copies that an erasure does not reach.

use std::fmt;

use serde::{Serialize, Serializer};
use serde_json::json;

/// One kind of copy that an erasure does not reach.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Remaining {
    /// A stable name, such as `backups`.
    pub kind: &'static str,
    /// What it is, and when or how it goes.
    pub note: &'static str,
    /// The copies.
    pub items: Vec<RemainingItem>,
}

/// One copy.
#[derive(Debug)]
#[non_exhaustive]
pub struct RemainingItem {
    /// What holds it.
    pub holder: Holder,
    /// The cluster that reported it, in a federation.
    pub cluster: Option<String>,
}

/// Something that may still hold erased keys or their values. Times are in RFC 3339 format.
#[derive(Debug, Serialize)]
#[serde(untagged)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Holder {
    /// A node's logs and snapshots of these partitions.
    Node { node: u64, partitions: Vec<u64> },
    /// The tombstones of a feature group, and when they expire.
    Tombstones { group: String, until: String },
    /// Old object versions of a history table.
    StorageVersions { table: String },
    /// History outside the destinations that were searched.
    OtherHistory { searched: Vec<String> },
    /// A backup, by number. Its start time is unknown if its manifest is damaged.
    Backup { destination: String, backup: u64, started: Option<String> },
    /// Backups at unknown destinations, and when the last one of the whole cluster started.
    UnlistedBackups { destination: (), started: Option<String> },
    /// The directory of a named training set. A dropped, hidden or moved one has no name or view.
    TrainingSet { name: Option<String>, view: Option<String>, location: String },
    /// An exported training set.
    Export { path: String, view: String, created: String, created_by: String },
    /// The number of exports whose records were discarded.
    UnrecordedExports { path: (), unrecorded: u64 },
    /// A change stream consumer of a feature group.
    Consumer { group: String, name: String, owner: String },
    /// A feature whose values are keys of the erased entity.
    KeyFeature { feature: String },
    /// The Kafka topics of a source.
    Topic { source: String, topic: String, dead_letter_topic: String },
}

impl From<Holder> for RemainingItem {
    fn from(holder: Holder) -> Self {
        Self { holder, cluster: None }
    }
}

impl Serialize for RemainingItem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut item = json!(self.holder);
        if let Some(cluster) = &self.cluster {
            item["cluster"] = cluster.as_str().into();
        }
        item.serialize(serializer)
    }
}

impl fmt::Display for RemainingItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(cluster) = &self.cluster {
            write!(f, "cluster {cluster}: ")?;
        }
        match &self.holder {
            Holder::Node { node, partitions } => {
                write!(
                    f,
                    "node {node}: partitions {}",
                    Vec::from_iter(partitions.iter().map(u64::to_string)).join(", ")
                )
            }
            Holder::Tombstones { group, until } => write!(f, "{group}: {until}"),
            Holder::StorageVersions { table } => f.write_str(table),
            Holder::OtherHistory { searched } if searched.is_empty() => f.write_str("no destination was searched"),
            Holder::OtherHistory { searched } => write!(f, "searched only {}", searched.join(", ")),
            Holder::Backup { destination, backup, started } => {
                write!(f, "{destination}: backup {backup} of {}", started.as_deref().unwrap_or("an unknown date"))
            }
            Holder::UnlistedBackups { started, .. } => {
                let known = started.as_ref().map(|last| format!(" (the last of the whole cluster began at {last})"));
                write!(f, "backups were not searched{}; pass --backups DEST to list them", known.unwrap_or_default())
            }
            Holder::TrainingSet { name: Some(name), location, .. } => write!(f, "{name}: {location}"),
            Holder::TrainingSet { location, .. } => write!(f, "{location}, of a dropped, hidden or moved training set"),
            Holder::Export { path, created, created_by, .. } => write!(f, "{path}, by {created_by} at {created}"),
            Holder::UnrecordedExports { unrecorded, .. } => {
                write!(f, "{unrecorded} older exports of any view, whose records were discarded")
            }
            Holder::Consumer { group, name, owner } => write!(f, "{name} of {group}, registered by {owner}"),
            Holder::KeyFeature { feature } => f.write_str(feature),
            Holder::Topic { source, topic, dead_letter_topic } => {
                write!(f, "{topic} and {dead_letter_topic}, of source {source}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_has_null_for_what_is_unknown_and_names_its_cluster() {
        let backups = RemainingItem::from(Holder::UnlistedBackups { destination: (), started: None });
        assert_eq!(json!(backups), json!({"destination": null, "started": null}));
        let holder = Holder::UnrecordedExports { path: (), unrecorded: 2 };
        let exports = RemainingItem { holder, cluster: Some("eu".into()) };
        assert_eq!(json!(exports), json!({"cluster": "eu", "path": null, "unrecorded": 2}));
        assert_eq!(exports.to_string(), "cluster eu: 2 older exports of any view, whose records were discarded");
    }
}
