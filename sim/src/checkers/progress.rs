//! Progress is monotonic. While a process runs, a replica's term and its commit, applied, snapshot and purge positions
//! never decrease. At all times, purged <= snapshot <= applied <= committed <= last.

use std::collections::BTreeMap;

use stoa_raft::RaftStatus;

/// The last status of each replica and the start count of its process, by node and Raft group.
#[derive(Debug, Default)]
pub struct Progress {
    last: BTreeMap<(u64, u64), (u64, RaftStatus)>,
}

impl Progress {
    /// Checks the status of a replica on `node`, whose process has started `start_count` times.
    pub fn check(&mut self, node: u64, start_count: u64, standing: &RaftStatus) -> Option<String> {
        let group = standing.partition.0;
        let before = self.last.insert((node, group), (start_count, *standing));
        let describe = |message: String| Some(format!("node {node}, group {group}: {message}: {standing:?}"));
        let index = |place: Option<stoa_raft::LogPosition>| place.map(|place| place.index);
        let order = [
            ("purged", index(standing.purged)),
            ("snapshot", index(standing.snapshot)),
            ("applied", index(standing.applied)),
            ("committed", index(standing.committed)),
            ("last", standing.last),
        ];
        if let Some(pair) = order.windows(2).find(|pair| pair[0].1 > pair[1].1) {
            return describe(format!("{} is beyond {}", pair[0].0, pair[1].0));
        }
        let (_, before) = before.filter(|(earlier_start_count, before)| {
            *earlier_start_count == start_count && before.replica == standing.replica
        })?;
        let falls = [
            ("the term", before.term > standing.term),
            ("committed", before.committed > standing.committed),
            ("applied", before.applied > standing.applied),
            ("snapshot", before.snapshot > standing.snapshot),
            ("purged", before.purged > standing.purged),
        ];
        let (message, _) = falls.iter().find(|(_, falls)| *falls)?;
        describe(format!("{message} falls, from {before:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_protocol::{PartitionId, ReplicaId};
    use stoa_raft::LogPosition;

    #[test]
    fn a_decrease_within_a_process_and_positions_out_of_order_are_reported() {
        let place = |index| Some(LogPosition { index, term: 2 });
        let good = RaftStatus {
            partition: PartitionId(2),
            replica: ReplicaId(1),
            term: 2,
            leads: false,
            quorum_age: None,
            last: Some(9),
            committed: place(8),
            applied: place(8),
            snapshot: place(5),
            purged: place(4),
        };
        let mut progress = Progress::default();
        assert_eq!(progress.check(1, 1, &good), None);
        let falls: [(&str, RaftStatus); 5] = [
            ("the term", RaftStatus { term: 1, ..good }),
            ("committed", RaftStatus { committed: place(7), applied: place(7), ..good }),
            ("applied", RaftStatus { applied: place(7), ..good }),
            ("snapshot", RaftStatus { snapshot: place(4), ..good }),
            ("purged", RaftStatus { purged: None, ..good }),
        ];
        for (message, standing) in falls {
            let mut progress = Progress::default();
            assert_eq!(progress.check(1, 1, &good), None);
            let violation = progress.check(1, 1, &standing).unwrap();
            assert!(violation.contains(&format!("{message} falls")), "{violation}");
            let mut progress = Progress::default();
            assert_eq!(progress.check(1, 1, &good), None);
            assert_eq!(progress.check(1, 2, &standing), None, "another life begins where its disk ends");
        }
        let orders = [
            RaftStatus { purged: place(6), ..good },
            RaftStatus { snapshot: place(9), ..good },
            RaftStatus { applied: place(9), ..good },
            RaftStatus { committed: place(10), ..good },
        ];
        for standing in orders {
            assert!(Progress::default().check(1, 1, &standing).unwrap().contains("is beyond"));
        }
    }
}
