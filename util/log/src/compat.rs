//! Keeps filters that name the log targets of earlier releases working.

/// One line per module that has moved: its former log target, and its current one.
const MOVED: &str = include_str!("moved_targets.txt");

/// Adds a directive for each current target that `filter` selects only by its former name.
pub(crate) fn with_current_targets(filter: &str) -> String {
    let mut filter = filter.replace("stoa::node", "stoa_node").replace("stoa::load", "stoa_load");
    // A target without a level enables all levels.
    let directives = Vec::from_iter(filter.split(',').map(|one| one.split_once('=').unwrap_or((one, "trace"))));
    // The longest target that is a prefix of a module's target decides its level.
    let deciding = |module: &str| {
        directives.iter().filter(|(target, _)| module.starts_with(target)).max_by_key(|(target, _)| target.len())
    };
    let mut added = String::new();
    for (former, current) in MOVED.lines().filter_map(|line| line.split_once(' ')) {
        if let Some((target, level)) = deciding(former)
            && deciding(current).is_none_or(|(other, _)| former.starts_with(other) && other.len() < target.len())
        {
            added += &format!(",{current}={level}");
        }
    }
    filter += &added;
    filter
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_former_module_sets_the_level_of_the_current_one() {
        let current = "stoa_raft::replica::startup_check";
        for given in ["stoa_raft::seam=debug", "warn,stoa=info,stoa_raft::seam=debug"] {
            assert_eq!(with_current_targets(given), format!("{given},{current}=debug"));
        }
        assert!(with_current_targets("stoa::node::write::pace").ends_with(",stoa_node::writes::flow_control=trace"));
    }

    #[test]
    fn filters_without_former_modules_and_directives_for_current_ones_are_kept() {
        for given in ["warn,stoa=info,stoa_node=debug", "stoa_raft::seam=debug,stoa_raft::replica=off", "info"] {
            assert_eq!(with_current_targets(given), given);
        }
    }
}
