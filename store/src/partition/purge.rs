//! Applies a purge command, after which new snapshots contain no erased values.

use stoa_protocol::{FeatureGroupId, LogIndex, MapVersion};

use super::Partition;

impl Partition {
    pub(super) fn mark_purge(&mut self, index: LogIndex, round: MapVersion, groups: &[FeatureGroupId]) {
        if std::mem::replace(&mut self.purge.round, round) == round || groups.is_empty() {
            return;
        }
        self.purge.index = index;
        for group in groups {
            self.tables.get_mut(group).into_iter().for_each(|writer| writer.reset_dirty_tracking(index));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use stoa_protocol::key::encode_number;
    use stoa_protocol::{FeatureGroup, FeatureType, KeyType, RowBatchBuilder, Value};

    use super::*;
    use crate::{Command, PurgeMark, SnapshotBase, SnapshotPart, StoreOptions};

    const SECRETS: [i64; 2] = [0x1122_3344_5566_7788, 0x2233_4455_6677_8899];

    fn apply(partition: &mut Partition, command: Command) {
        partition.apply(LogIndex(partition.applied.0 + 1), &Command::decode(&command.encode()).unwrap());
    }

    fn write(partition: &mut Partition, group: &FeatureGroup, keys: std::ops::Range<i64>, value: i64) {
        let (mut batch, at_us) = (RowBatchBuilder::new(group, &[0]), partition.applied.0 as i64);
        for key in keys {
            batch.upsert(&encode_number(KeyType::Int64, key).unwrap(), at_us, 0, &[Value::Int(value)]).unwrap();
        }
        apply(partition, Command::Write { stamp_us: 0, step: None, batch: batch.finish().unwrap() });
    }

    fn snapshot(partition: &Partition, before: &[Bytes]) -> Vec<Bytes> {
        let base = before.first().zip(before.last()).and_then(|(first, last)| SnapshotBase::read(first, last));
        let chunk = |part| match part {
            SnapshotPart::Kept(at) => Some(before[at as usize].clone()),
            part => part.into_chunk(),
        };
        partition.snapshot_with_deltas(base.as_ref()).map(Result::unwrap).filter_map(chunk).collect()
    }

    #[test]
    fn a_mark_rewrites_only_its_groups_even_before_hydration_and_survives_a_restart() {
        let groups =
            [1, 2].map(|id| FeatureGroup::simple(id, "g", &[("k", KeyType::Int64)], &[("x", FeatureType::Int64)]));
        let mut warm = Partition::new(StoreOptions::default()).0;
        for (group, secret) in groups.iter().zip(SECRETS) {
            apply(&mut warm, Command::Define(group.clone()));
            write(&mut warm, group, 1..1_000, 0);
            write(&mut warm, group, 0..1, secret);
        }
        let base = snapshot(&warm, &[]);
        groups.iter().for_each(|group| write(&mut warm, group, 0..1, 0));
        let before = snapshot(&warm, &base);
        let mapped = Partition::restore(StoreOptions::default(), before.clone()).unwrap().0;
        for mut partition in [warm, mapped] {
            apply(&mut partition, Command::Purge { round: MapVersion(7), groups: vec![groups[0].id] });
            let (after, index) = (snapshot(&partition, &before), partition.applied);
            let holds = |secret: i64| after.concat().windows(8).any(|bytes| bytes == secret.to_le_bytes());
            assert_eq!(SECRETS.map(holds), [false, true]);
            let (mut restored, reader) = Partition::restore(StoreOptions::default(), after).unwrap();
            assert_eq!(reader.purge_mark(), PurgeMark { round: MapVersion(7), index });
            for of in [&mut partition, &mut restored] {
                assert!(!of.hydrate(usize::MAX).unwrap());
                of.check();
            }
        }
    }
}
