//! Releases interoperate. The cluster version never exceeds what a running node supports, and no node finds a command
//! in its log that it cannot decode.

/// Checks that `node`, which supports cluster versions up to `max_version`, supports the version `cluster`.
pub fn check(node: u64, max_version: u32, cluster: u32) -> Option<String> {
    (cluster > max_version).then(|| {
        format!("the cluster is at version {cluster}, and node {node} runs a program that speaks up to {max_version}")
    })
}

/// Checks that a replica on `node` has not failed because of a command that it cannot decode.
pub fn check_failure(node: u64, failure: &str) -> Option<String> {
    failure
        .contains("cannot decode the command")
        .then(|| format!("node {node} has found a command in its log that it does not understand: {failure}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_runs_ahead_of_a_node_is_seen() {
        assert_eq!((check(1, 1, 1), check(1, 2, 1)), (None, None));
        assert!(check(1, 1, 2).is_some());
        let unreadable =
            stoa_raft::ApplyError::Unreadable(stoa_protocol::codec::DecodeError::invalid("a version", 2, 1));
        assert!(check_failure(1, &unreadable.to_string()).is_some());
        assert_eq!(check_failure(1, "an answer of the log is missing"), None);
    }
}
