//! Limits on counts that all projects of a cluster share.
//!
//! Each limit has a maximum for one project, and the cluster holds twice that. A project can also take at most two
//! thirds of what the others leave, so that even several projects together leave room. Before cluster version 22, the
//! maximum of a project is that of the whole cluster.
//!
//! What has no project, such as an entity, counts for the [tenant](crate::Principal::tenant) that created it. Restores
//! and federation members check only the cluster's total, because they add a valid state in another order.

use std::collections::BTreeMap;
use std::fmt::Display;

use stoa_protocol::versions::ISOLATION_VERSION;
use stoa_protocol::{ErrorBody, ErrorCode, access, change_stream, erasure, erasure_status, training};

use crate::error::reject;

/// The limit on each of feature groups, views, entities, projects and grants. At 50 features per feature group, that is
/// 5 million features, which take about 2 GiB of memory on every node.
pub const CATALOG_ITEMS_MAX: usize = 100_000;
/// History tables that a cluster tracks for one project, including those of dropped feature groups.
const HISTORY_TABLES_MAX: usize = 200_000;

/// A count that all projects share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SharedLimit {
    what: &'static str,
    project_max: usize,
    remedy: &'static str,
}

const DROP: &str = "drop unused ones";
const ASK_ADMIN: &str = "only admin may add more";
const DELETE: &str = "`stoa delete` still removes rows, but does not block replays after the late horizon";

#[expect(missing_docs, reason = "each names what it counts")]
impl SharedLimit {
    pub const PROJECTS: Self = Self::new("projects", CATALOG_ITEMS_MAX, ASK_ADMIN);
    pub const ENTITIES: Self = Self::new("entities", CATALOG_ITEMS_MAX, ASK_ADMIN);
    pub const GROUPS: Self = Self::new("feature groups", CATALOG_ITEMS_MAX, DROP);
    pub const VIEWS: Self = Self::new("feature views", CATALOG_ITEMS_MAX, DROP);
    pub const GRANTS: Self = Self::new("grants", CATALOG_ITEMS_MAX, DROP);
    pub const HOLDS: Self =
        Self::new("feature groups that are being restored", CATALOG_ITEMS_MAX, "wait until some have finished");
    pub const API_KEYS: Self = Self::new("API keys", access::KEYS_MAX, "revoke unused keys");
    pub const SOURCES: Self = Self::new("sources", stoa_protocol::source::SOURCES_MAX, DROP);
    pub const KAFKA_PARTITIONS: Self =
        Self::new("Kafka partitions", stoa_protocol::source_status::CHECKPOINTS_MAX, "drop a source");
    pub const CONSUMERS: Self = Self::new(
        "histories and change stream consumers",
        change_stream::CONSUMERS_MAX,
        "turn off a history or remove a consumer",
    );
    pub const MIRRORS: Self = Self::new(
        "mirrored feature groups",
        stoa_protocol::federation::MIRRORS_MAX,
        "drop a mirrored feature group or the views that read it",
    );
    pub const TRAINING_SETS: Self =
        Self::new("named training sets", training::TRAINING_SETS_MAX, "remove some with `stoa drop training-set`");
    pub const PROFILE_BYTES: Self =
        Self::new("bytes of training set profiles", training::PROFILES_BYTES_MAX, Self::TRAINING_SETS.remedy);
    pub const REVOCATIONS: Self =
        Self::new("revocation records", stoa_protocol::revocation::REVOCATIONS_MAX, "they cannot be removed");
    pub const ERASED_KEYS: Self = Self::new("erased keys", erasure::ERASURES_MAX as usize, DELETE);
    pub const ERASURE_LISTS: Self = Self::new("erasure lists", erasure::ERASURE_LISTS_MAX, DELETE);
    pub const PENDING_ERASURES: Self =
        Self::new("pending erasures", erasure_status::ERASURE_RECORDS_MAX, "finish them with `stoa forget purge`");
    pub const HISTORY_TABLES: Self =
        Self::new("history tables", HISTORY_TABLES_MAX, "remove deleted ones with `stoa forget untrack-history DEST`");
}

impl SharedLimit {
    const fn new(what: &'static str, project_max: usize, remedy: &'static str) -> Self {
        Self { what, project_max, remedy }
    }

    /// The three quarters of an erasure limit that are not reserved for operators.
    #[must_use]
    pub const fn without_reserve(self) -> Self {
        Self::new(self.what, self.project_max / 4 * 3, ASK_ADMIN)
    }

    /// The most that one project may have.
    pub const fn project_max(self) -> usize {
        self.project_max
    }

    /// The most that a cluster may have.
    pub const fn cluster_max(self, cluster_version: u32) -> usize {
        if cluster_version >= ISOLATION_VERSION { 2 * self.project_max } else { self.project_max }
    }

    /// The most that one project may have while the others have this many.
    pub fn share(self, others: usize, cluster_version: u32) -> usize {
        let left = self.cluster_max(cluster_version).saturating_sub(others);
        if cluster_version >= ISOLATION_VERSION { self.project_max.min(2 * left / 3) } else { left }
    }

    /// Checks that the cluster may have this many.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`].
    pub fn check_total(self, total: usize, cluster_version: u32) -> Result<(), ErrorBody> {
        let (Self { what, remedy, .. }, max) = (self, self.cluster_max(cluster_version));
        if total <= max {
            return Ok(());
        }
        let remedy = if remedy == ASK_ADMIN { DROP } else { remedy };
        reject(ErrorCode::TooLarge, format!("a cluster is limited to {max} {what}; {remedy}"))
    }

    /// Checks that `tenant` may grow to `own` of the cluster's `total`. It calls `own` only if the total is high, so
    /// that function may count one by one.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`].
    pub fn check(
        self,
        tenant: impl Display,
        (own, total): (impl FnOnce() -> usize, usize),
        cluster_version: u32,
    ) -> Result<(), ErrorBody> {
        if total <= self.project_max || cluster_version < ISOLATION_VERSION {
            return self.check_total(total, cluster_version);
        }
        let (Self { what, remedy, .. }, own) = (self, own().min(total));
        let (others, cluster_max) = (total - own, self.cluster_max(cluster_version));
        let share = self.share(others, cluster_version);
        let reason = match share {
            _ if own <= share => return Ok(()),
            _ if share == self.project_max => String::new(),
            _ => format!(" while others have {others} of the cluster's {cluster_max}"),
        };
        reject(ErrorCode::TooLarge, format!("{tenant} is limited to {share} {what}{reason}; {remedy}"))
    }

    /// Checks each project that has more items than before. The iterators give the project of each item.
    ///
    /// # Errors
    /// [`ErrorCode::TooLarge`].
    pub fn check_growth<'a>(
        self,
        [before, after]: [impl ExactSizeIterator<Item = &'a str>; 2],
        cluster_version: u32,
    ) -> Result<(), ErrorBody> {
        let total = after.len();
        self.grown([before, after]).try_for_each(|(project, own)| {
            self.check(format_args!("project {project}"), (|| own, total), cluster_version)
        })
    }

    /// The projects that have more items than before, each with its count. There are none while the total is low.
    pub(crate) fn grown<'a>(
        self,
        items: [impl ExactSizeIterator<Item = &'a str>; 2],
    ) -> impl Iterator<Item = (&'a str, usize)> {
        let is_high = items[1].len() > self.project_max;
        let [before, after] = items.map(|projects| {
            let mut counts = BTreeMap::<&str, usize>::new();
            projects.take_while(|_| is_high).for_each(|project| *counts.entry(project).or_default() += 1);
            counts
        });
        after.into_iter().filter(move |(project, own)| before.get(project).is_none_or(|had| had < own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: SharedLimit = SharedLimit::SOURCES;

    fn allows(own: usize, others: usize, cluster_version: u32) -> bool {
        LIMIT.check("lab", (|| own, own + others), cluster_version).is_ok()
    }

    #[test]
    fn a_project_keeps_all_that_it_could_have_before_and_never_takes_the_last() {
        for others in 0..=2_100 {
            let [old, new] = [ISOLATION_VERSION - 1, ISOLATION_VERSION].map(|version| {
                let share = LIMIT.share(others, version);
                assert!(share == 0 || allows(share, others, version), "{share} beside {others}");
                assert!(!allows(share + 1, others, version), "{share} beside {others}");
                share
            });
            assert_eq!(old, 1_000_usize.saturating_sub(others));
            assert!(old <= new && new <= 1_000 && (new == 0 || new + others < 2_000), "{new} beside {others}");
        }
        assert_eq!(
            [0, 500, 1_000, 1_666].map(|others| LIMIT.share(others, ISOLATION_VERSION)),
            [1_000, 1_000, 666, 222]
        );
    }

    #[test]
    fn only_a_project_that_grows_is_refused() {
        let items = |lab, shop| [vec!["lab"; lab], vec!["shop"; shop]].concat().into_iter();
        let check = |before, after| LIMIT.check_growth([before, after], ISOLATION_VERSION).map_err(|of| of.message);
        assert_eq!(check(items(1_000, 0), items(1_000, 666)), Ok(()));
        assert_eq!(check(items(1_000, 666), items(999, 666)), Ok(()));
        assert_eq!(
            check(items(1_000, 666), items(1_000, 667)).unwrap_err(),
            "project shop is limited to 666 sources while others have 1000 of the cluster's 2000; drop unused ones"
        );
    }
}
