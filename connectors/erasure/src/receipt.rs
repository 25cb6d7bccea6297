//! The receipt of an erasure, as JSON and as text. It has no keys or values.

use std::fmt;

use serde::{Deserialize, Serialize, Serializer};
use stoa_env::Transport;
use stoa_protocol::erasure_status::ErasureId;
use stoa_protocol::escape;
use stoa_protocol::text::timestamp;

use crate::clusters::Erased;
use crate::{ErasureError, HistoryResult, Remaining, Status};

/// Items of one kind that the text lists. The file has all.
const LISTED_MAX: usize = 20;

/// What an erasure removed, and what it could not reach.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Receipt {
    /// The ID of the cluster that received the request.
    pub cluster: String,
    /// The entity whose keys were erased.
    pub entity: String,
    /// The time of the erasure, in RFC 3339 format.
    pub erased_at: String,
    /// The same key has the same hash in every receipt for its entity.
    pub key_hashes: Vec<String>,
    /// The feature groups of the online store, in each cluster.
    pub groups: Vec<GroupRows>,
    /// The history tables.
    pub history: Vec<TableRows>,
    /// The backup and history destinations where a restore will find the erasure, even if the cluster is lost.
    pub recorded_in: Vec<String>,
    /// Why it could not be recorded at other backup destinations of the cluster.
    pub warnings: Vec<String>,
    /// What may still hold the keys or values.
    pub remaining: Vec<Remaining>,
    /// What failed or was out of reach.
    pub problems: Vec<String>,
    /// The ID of the cluster's record, from cluster version 18 on.
    #[serde(serialize_with = "as_text")]
    pub id: Option<ErasureId>,
    /// The state of that record when the receipt was written.
    pub status: Option<Status>,
    /// The history destinations that were searched.
    #[serde(skip)]
    pub(crate) searched: Vec<String>,
    /// The directories of named training sets under them.
    #[serde(skip)]
    pub(crate) saved_sets: Vec<String>,
    /// Those whose labels have the key columns.
    #[serde(skip)]
    pub(crate) keyed_sets: Vec<String>,
}

/// The erasure in one feature group of one cluster.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct GroupRows {
    /// The feature group's full name.
    pub group: String,
    /// The number of rows deleted.
    pub rows: u64,
    /// The cluster's name, in a federation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Whether the rows were in a mirror.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mirror: bool,
}

/// The erasure in one history table.
#[derive(Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TableRows {
    /// The table's location.
    pub table: String,
    /// The full name of its feature group.
    pub group: String,
    /// The number of stored rows erased. It includes deletes and repeated writes, which reads do not return.
    pub rows: u64,
    /// The number of data files that held them.
    pub files_rewritten: u64,
    /// The number of data files deleted, including those that the table no longer used.
    pub files_deleted: u64,
}

impl Receipt {
    /// Adds the result of a [`Purge`](crate::Purge) of this erasure.
    pub fn add_purge(&mut self, result: Result<Vec<Status>, ErasureError>) {
        let status = match result.map(|all| all.into_iter().find(|of| of.id.parse().ok() == self.id)) {
            Ok(Some(status)) => self.status.insert(status),
            Ok(None) => return self.problems.push("the cluster has no record of this erasure to purge".to_owned()),
            Err(error) => return self.problems.push(format!("the purge was not confirmed: {error}")),
        };
        let new = Vec::from_iter(status.problems.iter().filter(|of| !self.problems.contains(of)).cloned());
        self.problems.extend(new);
        if status.is_complete() {
            self.remaining.retain(|remaining| remaining.kind != "nodes");
        } else if status.finished_at.is_none() {
            self.problems.push(format!(
                "the purge timed out, and continues; wait for it with `stoa forget purge {}`",
                status.id
            ));
            self.problems.extend(status.waiting_for.iter().map(|wait| format!("still waiting for {wait}")));
        }
    }

    /// The part about the online store. The first cluster is the one that received the request.
    pub(crate) fn of(entity: &str, clusters: &[Erased<impl Transport>]) -> Self {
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
        let mismatched = mismatched.iter().map(|name| mismatch(name));
        Self {
            cluster: client.map().cluster.to_string(),
            entity: entity.to_owned(),
            erased_at: timestamp(forgotten.erased_us),
            key_hashes: forgotten.keys.iter().map(|(hash, _)| hash.to_string()).collect(),
            groups,
            id: forgotten.id,
            problems: problems.into_iter().chain(mismatched).collect(),
            ..Self::default()
        }
    }

    /// Adds the problems that only the cluster knows of.
    pub(crate) fn add_recorded_problems(&mut self) {
        let recorded = self.status.iter().flat_map(|status| &status.problems);
        let new = Vec::from_iter(recorded.filter(|of| !self.problems.contains(of)).cloned());
        self.problems.extend(new);
    }

    pub(crate) fn add_history(&mut self, result: HistoryResult) {
        match result {
            HistoryResult::Erased(table) => self.history.push(table),
            HistoryResult::Failed { problem } => self.problems.push(problem),
            HistoryResult::Searched { searched, training_sets, keyed_sets } => {
                self.searched.push(searched);
                self.saved_sets.extend(training_sets);
                self.keyed_sets.extend(keyed_sets);
            }
        }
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
        let tables = self.history.iter().map(|of| format!("{}: {}", of.table, count(of.rows, "stored row")));
        if !self.history.is_empty() {
            section(f, "\nHistory:", tables.collect())?;
        }
        for (title, lines) in [("\nRecorded for restores in:", &self.recorded_in), ("\nWarnings:", &self.warnings)] {
            if !lines.is_empty() {
                section(f, title, lines.clone())?;
            }
        }
        f.write_str("\n\nWhat may still hold the keys or values:")?;
        for remaining in &self.remaining {
            section(f, &format!("- {}", remaining.note), remaining.items.iter().map(ToString::to_string).collect())?;
        }
        if let Some(status) = &self.status {
            write!(f, "\n\n{status}")?;
        }
        if let Some(id) = self.id.filter(|_| self.status.as_ref().is_none_or(|status| status.finished_at.is_none())) {
            write!(f, "\nCheck it with `stoa forget status {id}`.")?;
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

pub(crate) fn mismatch(name: &str) -> String {
    format!(
        "entity {name} has these key columns with another type, and was not erased; run `stoa forget {name}` \
         if it identifies the same people, and pass --exclude {name} here"
    )
}

fn as_text<S: Serializer>(id: &Option<ErasureId>, serializer: S) -> Result<S::Ok, S::Error> {
    id.map(|id| id.to_string()).serialize(serializer)
}

fn section(f: &mut fmt::Formatter<'_>, title: &str, lines: Vec<String>) -> fmt::Result {
    write!(f, "\n{title}")?;
    lines.iter().take(LISTED_MAX).try_for_each(|line| write!(f, "\n    {}", escape::line(line)))?;
    match lines.len().saturating_sub(LISTED_MAX) {
        0 => Ok(()),
        more => write!(f, "\n    and {more} more"),
    }
}

/// A number with its noun, such as "1 key" or "2 keys".
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
