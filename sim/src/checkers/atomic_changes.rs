//! A change to several definitions is atomic on every node. `workload/permissions.rs` tags a project and its feature
//! group with the number of each change, so their tags must always be equal.

use stoa_protocol::about::{FullName, Subject};
use stoa_raft::metadata::ClusterMetadata;

/// The name of the tagged project.
pub const PROJECT: &str = "secret";
/// The name of the tagged feature group.
pub const GROUP: &str = "profile";

/// Checks the catalog of `node`.
pub fn check(node: u64, state: &ClusterMetadata) -> Option<String> {
    let group = Subject::Group(FullName { project: PROJECT.into(), name: GROUP.into(), version: 1 });
    let tags = |subject| state.catalog.about(&subject).map(|about| about.tags.clone()).unwrap_or_default();
    let (project, group) = (tags(Subject::Project(PROJECT.into())), tags(group));
    let version = state.map.version;
    (project != group).then(|| format!("node {node}, version {version}: project {project:?}, and its group {group:?}"))
}

#[cfg(test)]
mod tests {
    use stoa_catalog::{Change, Item};
    use stoa_protocol::about::About;

    use super::*;

    #[test]
    fn half_of_a_change_is_seen() {
        let mut state = ClusterMetadata::new(stoa_protocol::ClusterId(1));
        let group = Subject::Group(FullName { project: PROJECT.into(), name: GROUP.into(), version: 1 });
        for (subject, tag, is_atomic) in [
            (Subject::Project(PROJECT.into()), "change_1", false),
            (group.clone(), "change_1", true),
            (group, "change_2", false),
        ] {
            let about = About { tags: vec![tag.into()], ..About::nothing(subject) };
            state.catalog.apply_difference(Change::Put(Item::About(about.into())));
            assert_eq!(check(1, &state).is_none(), is_atomic, "{tag}");
        }
    }
}
