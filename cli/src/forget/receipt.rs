//! The receipt of an erasure, as JSON and as text. It has no keys or values.

use std::fmt;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};
use stoa_protocol::text::timestamp;
use tempfile::NamedTempFile;

use super::clusters::Erased;
use crate::dump::file::directory_of;

/// Items of one kind that the text lists. The file has all.
const LISTED_MAX: usize = 20;

#[derive(Debug, Serialize)]
pub(super) struct Receipt {
    cluster: String,
    entity: String,
    erased_at: String,
    /// The same key has the same hash in every receipt for its entity.
    key_hashes: Vec<String>,
    groups: Vec<GroupRows>,
    pub history: Vec<TableRows>,
    pub remaining: Vec<Remaining>,
    /// What failed or was out of reach.
    pub problems: Vec<String>,
    /// The history destinations that were searched.
    #[serde(skip)]
    pub searched: Vec<String>,
    /// The directories of named training sets under them.
    #[serde(skip)]
    pub saved_sets: Vec<String>,
}

#[derive(Debug, Serialize)]
struct GroupRows {
    group: String,
    rows: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    mirror: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct TableRows {
    pub table: String,
    group: String,
    rows: u64,
    files_rewritten: u64,
    files_deleted: u64,
}

/// One kind of copy that an erasure does not reach.
#[derive(Debug, Serialize)]
pub(super) struct Remaining {
    pub kind: &'static str,
    /// What it is, and when or how it goes.
    pub note: &'static str,
    pub items: Vec<serde_json::Value>,
    #[serde(skip)]
    pub lines: Vec<String>,
}

impl Receipt {
    /// The part about the online store. The first cluster is the one that the command ran in.
    pub fn of(entity: &str, clusters: &[Erased]) -> Self {
        let (Erased { client, forgotten, .. }, mut groups, mut problems) = (&clusters[0], Vec::new(), Vec::new());
        for of in clusters {
            for (name, erased) in of.forgotten.plan.groups.iter().zip(&of.forgotten.groups) {
                let (cluster, mirror) = (of.cluster().map(str::to_owned), !of.is_primary(name));
                groups.push(GroupRows { group: name.clone(), rows: erased.rows, cluster, mirror });
                let error = erased.error.iter().filter(|_| !(mirror && erased.is_elsewhere()));
                problems.extend(error.map(|error| of.label(format!("{name} may still have rows: {error}"))));
            }
            problems.extend(of.forgotten.unconfirmed.iter().map(|(node, reason)| {
                of.label(format!(
                    "node {node} has not confirmed the erasure, and may serve or accept old rows ({reason})"
                ))
            }));
        }
        let mismatched = std::collections::BTreeSet::from_iter(clusters.iter().flat_map(|of| &of.plan.mismatched));
        let mismatched = mismatched.iter().map(|name| {
            format!(
                "entity {name} has these key columns with another type, and was not erased; run `stoa forget {name}` \
                 if it identifies the same people, and pass --exclude {name} here"
            )
        });
        Self {
            cluster: client.map().cluster.to_string(),
            entity: entity.to_owned(),
            erased_at: timestamp(forgotten.erased_us),
            key_hashes: forgotten.keys.iter().map(|(hash, _)| hash.to_string()).collect(),
            groups,
            history: Vec::new(),
            remaining: Vec::new(),
            searched: Vec::new(),
            saved_sets: Vec::new(),
            problems: problems.into_iter().chain(mismatched).collect(),
        }
    }

    pub fn default_name(&self) -> String {
        format!("erasure-{}.json", self.erased_at.replace(['-', ':'], ""))
    }

    pub fn save(&self, mut draft: NamedTempFile, path: &Path) -> anyhow::Result<()> {
        draft.write_all((serde_json::to_string_pretty(self)? + "\n").as_bytes())?;
        draft.as_file().sync_all()?;
        draft.persist(path)?;
        Ok(File::open(directory_of(path))?.sync_all()?)
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = count(self.key_hashes.len() as u64, "key");
        write!(f, "Erased {keys} of {} at {}.", self.entity, self.erased_at)?;
        let groups = self.groups.iter().map(|of| {
            let place = if of.mirror { ", mirror in" } else { " in" };
            let place = of.cluster.as_ref().map(|cluster| format!("{place} cluster {cluster}")).unwrap_or_default();
            format!("{}{place}: {}", of.group, count(of.rows, "row"))
        });
        section(f, "\nOnline store:", groups.collect())?;
        let tables = self.history.iter().map(|of| format!("{}: {}", of.table, count(of.rows, "row")));
        if !self.history.is_empty() {
            section(f, "\nHistory:", tables.collect())?;
        }
        f.write_str("\n\nWhat may still hold the keys or values:")?;
        for remaining in &self.remaining {
            section(f, &format!("- {}", remaining.note), remaining.lines.clone())?;
        }
        if !self.problems.is_empty() {
            section(
                f,
                "\nThe erasure is incomplete. Fix these problems and run the command again:",
                self.problems.clone(),
            )?;
        }
        Ok(())
    }
}

fn section(f: &mut fmt::Formatter<'_>, title: &str, lines: Vec<String>) -> fmt::Result {
    write!(f, "\n{title}")?;
    lines.iter().take(LISTED_MAX).try_for_each(|line| write!(f, "\n    {line}"))?;
    match lines.len().saturating_sub(LISTED_MAX) {
        0 => Ok(()),
        more => write!(f, "\n    and {more} more"),
    }
}

pub(super) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
