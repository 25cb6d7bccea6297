//! Runs [`stoa_cluster::diff`] without blocking the runtime on a large catalog.

use stoa_cluster::ClusterMetadata;
pub use stoa_cluster::diff::History;
use stoa_cluster::diff::{Patch, pieces};
use stoa_protocol::codec::DecodeError;

/// The bytes that turn `before` into `after`.
pub async fn encode_diff(before: &ClusterMetadata, after: &ClusterMetadata) -> Vec<u8> {
    let mut pieces = pieces(before, after);
    let mut out = pieces.next().unwrap_or_default();
    for piece in pieces {
        out.extend(piece);
        tokio::task::yield_now().await;
    }
    out
}

/// The state that these bytes turn `before` into.
///
/// # Errors
/// If this release cannot decode them.
pub async fn apply_diff(before: &ClusterMetadata, bytes: &[u8]) -> Result<ClusterMetadata, DecodeError> {
    let mut patch = Patch::new(before, bytes)?;
    loop {
        match patch.step()? {
            Some(state) => return Ok(state),
            None => tokio::task::yield_now().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use stoa_cluster::diff::HISTORY_MAX;
    use stoa_protocol::catalog::{Definition, ProjectDefinition};
    use stoa_protocol::map::NodeInfo;
    use stoa_protocol::{ClusterId, MapVersion, NodeId};

    use super::*;
    use crate::machine::metadata::MetadataCommand;
    use crate::machine::metadata::command::{Definitions, Join};

    #[tokio::test]
    async fn a_diff_updates_a_copy_and_an_evicted_version_gets_the_full_state() {
        let mut state = ClusterMetadata::new(ClusterId(1));
        let mut history = History::new(ClusterId(1));
        let mut all = vec![Arc::new(state.clone())];
        for at in 1..=HISTORY_MAX as u64 + 3 {
            let command = match at % 70 {
                0 => {
                    let addr = ([127, 0, 0, 1], at as u16).into();
                    let node = NodeInfo { id: NodeId(at), zone: "a".into(), addr, incarnation: at };
                    MetadataCommand::Join(Join { node, version_min: 1, version_max: 1 })
                }
                _ => {
                    let project = ProjectDefinition { name: format!("p{}", at % 50), description: at.to_string() };
                    MetadataCommand::Define(Definitions { definitions: vec![Definition::Project(project)] })
                }
            };
            state.apply(&command).unwrap();
            state.raise_version();
            all.push(Arc::new(state.clone()));
            history.push(&all[at as usize]);
        }
        let newest = all.last().unwrap();
        assert!(history.get(MapVersion(3)).is_none() && history.get(MapVersion(4)).is_some());
        for known in &all {
            let before = history.get_or_empty(known.map.version);
            assert!(before == known || (before.map.version.0 == 0 && known.map.version.0 < 4));
            let bytes = encode_diff(before, newest).await;
            assert_eq!(apply_diff(before, &bytes).await.as_ref(), Ok(newest.as_ref()));
            assert!(apply_diff(before, &bytes[..bytes.len() - 1]).await.is_err() || before == newest);
        }
        let [full, last] = [&all[0], &all[all.len() - 2]].map(Arc::as_ref);
        let [full, last] = [encode_diff(full, newest).await.len(), encode_diff(last, newest).await.len()];
        assert!(last * 3 < full, "{last} bytes for one change, and {full} for all");
    }
}
