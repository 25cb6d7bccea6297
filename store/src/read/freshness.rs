//! Samples the event times of stored rows and values, to evaluate freshness targets.

use stoa_protocol::freshness::{GroupProbe, GroupTimes, TimeSample};

use super::reader::PartitionReader;
use crate::layout::row::RowBuffer;
use crate::layout::times::visit_times;
use crate::table::Table;

impl PartitionReader {
    /// Samples the event times that `probe` asks for. Each is capped at the partition time of the feature group's last
    /// write or, if that is unknown, at `now_us`. Without rows, it returns the newest time of appended ones.
    pub fn event_times(&self, probe: &GroupProbe, now_us: i64) -> GroupTimes {
        let mut found = GroupTimes::default();
        let published = self.shared.published().groups.get(&probe.group).copied();
        let Some(published) = published else { return found };
        found.targets.resize_with(probe.targets.len(), TimeSample::default);
        if published.memory.rows == 0 {
            found.targets.iter_mut().for_each(|sample| sample.newest_us = published.latest.appended_us);
            return found;
        }
        found.has_rows = true;
        let (latest, mut times) = (published.latest, Vec::new());
        let limit_us = latest.written_us.unwrap_or(now_us);
        let mut visit = |table: &Table, row: &RowBuffer, record: fn(&mut TimeSample, i64)| {
            times.clear();
            row.times(&table.plan).into_iter().for_each(|reference| self.shared.arena.read(reference, &mut times));
            for (sample, (feature, _)) in found.targets.iter_mut().zip(&probe.targets) {
                let time_us = match *feature {
                    None => Some(row.event_time()),
                    Some(at) if times.is_empty() => (at < published.known_features).then(|| row.event_time()),
                    Some(at) => value_time(&times, at, row.event_time()),
                };
                if let Some(time_us) = time_us.map(|us| us.min(limit_us)) {
                    sample.newest_us = sample.newest_us.max(Some(time_us));
                    record(sample, time_us);
                }
            }
        };
        self.visit_sample(probe.group, probe.rows as usize, |table, row| {
            visit(table, row, |sample, time_us| {
                sample.sampled += 1;
                sample.times_us.push(time_us);
            });
        });

        // Also examine the most recently written rows, because a stream may update too few rows to show in a sample.
        let guard = self.shared.epochs.pin(self.preferred_slot);
        let Some(table) = self.shared.tables.load(&guard).get(&probe.group) else { return found };
        let (index, mut row) = (table.index.view(&guard), RowBuffer::default());
        for (_, number) in latest.hashes.into_iter().filter_map(|hash| index.segment(hash).find(hash, |_| true)) {
            table.load(number, &mut row);
            if row.tombstone(&table.plan).is_none() {
                visit(table, &row, |_, _| {});
            }
        }
        for (sample, (feature, _)) in found.targets.iter_mut().zip(&probe.targets) {
            if feature.is_none_or(|at| table.plan.times.is_none() && at < published.known_features) {
                sample.newest_us = sample.newest_us.max(latest.event_us.map(|us| us.min(limit_us)));
            }
        }
        found
    }
}

/// The event time of a value, unless it was never written.
fn value_time(times: &[u8], feature: u16, row_us: i64) -> Option<i64> {
    let mut found = Some(row_us);
    let known_features = visit_times(times, usize::from(u16::MAX), |event, run| {
        if run.contains(&feature) {
            found = event.map(|(time_us, _)| time_us);
        }
    });
    found.filter(|_| known_features.is_ok_and(|known_features| feature < known_features))
}
