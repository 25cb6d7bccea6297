//! Chooses the replica that serves one partition's changes, and decides when entries that no replica has are a gap. It
//! reads no clock.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::{LogIndex, NodeId};

/// The pause after every replica has failed.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a fallback replica is used before a nearer one is tried again.
const FALLBACK_PERIOD: Duration = Duration::from_secs(10);
/// How long to wait for a silent replica when the others have compacted the needed entries. It lets a node restart.
const GAP_WAIT: Duration = Duration::from_secs(10);

/// The next action for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Ask(NodeId),
    Pause(BootTime),
    /// Report that the entries from the first index to the second are lost.
    Gap(LogIndex, LogIndex),
}

/// The state of reading one partition's changes.
#[derive(Debug, Default)]
pub(crate) struct ChangeSource {
    /// All entries up to this index have arrived. `None` until the current end of the log is known.
    pub(crate) after: Option<LogIndex>,
    /// Whether a request is in flight.
    pub(crate) is_requested: bool,
    /// Whether every replica has failed since the last successful response.
    pub(crate) is_stalled: bool,
    pub(crate) paused_until: BootTime,
    /// The time of the last successful response.
    pub(crate) found_at: Option<BootTime>,
    /// The replicas that have failed. If the cause was log compaction, the value is the index after which the log
    /// begins.
    failed_replicas: BTreeMap<NodeId, Option<LogIndex>>,
    failed_at: BootTime,
    gap_suspected_since: Option<BootTime>,
}

impl ChangeSource {
    pub(crate) fn new(after: Option<LogIndex>) -> Self {
        Self { after, ..Self::default() }
    }

    /// The next step. `replicas` is in order of preference.
    pub(crate) fn step(&mut self, replicas: &[NodeId], now: BootTime) -> Step {
        if now < self.paused_until {
            return Step::Pause(self.paused_until);
        }
        if let Some(node) = replicas.iter().find(|node| !self.failed_replicas.contains_key(node)) {
            return Step::Ask(*node);
        }
        let begins =
            replicas.iter().filter_map(|node| self.failed_replicas[node]).filter(|begin| Some(*begin) > self.after);
        let all_lack = begins.clone().count() == replicas.len();
        if let Some((after, last)) = self.after.zip(begins.min())
            && (all_lack || now.since(*self.gap_suspected_since.get_or_insert(now)) >= GAP_WAIT)
        {
            // Do not wait for the silent replicas again, because the others would compact more of their logs meanwhile.
            self.failed_replicas.retain(|_, begin| begin.is_none());
            self.after = Some(last);
            return Step::Gap(LogIndex(after.0 + 1), last);
        }
        self.failed_replicas.clear();
        (self.is_stalled, self.paused_until) = (true, now.plus(PAUSE));
        Step::Pause(self.paused_until)
    }

    pub(crate) fn on_found(&mut self, through: LogIndex, now: BootTime) {
        (self.after, self.is_stalled, self.gap_suspected_since) = (Some(through), false, None);
        self.found_at = Some(now);
        if now.since(self.failed_at) >= FALLBACK_PERIOD {
            self.failed_replicas.clear();
        }
    }

    pub(crate) fn on_missed(&mut self, node: NodeId, begin: Option<LogIndex>, now: BootTime) {
        self.failed_replicas.insert(node, begin);
        self.failed_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn round(source: &mut ChangeSource, begins: [Option<u64>; 3], now: BootTime) -> Step {
        for (node, begin) in NODES.into_iter().zip(begins) {
            assert_eq!(source.step(&NODES, now), Step::Ask(node));
            source.on_missed(node, begin.map(LogIndex), now);
        }
        source.step(&NODES, now)
    }

    #[test]
    fn a_gap_is_what_no_replica_has() {
        let mut source = ChangeSource::new(Some(LogIndex(4)));
        assert_eq!(round(&mut source, [Some(30), Some(9), Some(20)], BootTime(0)), Step::Gap(LogIndex(5), LogIndex(9)));
    }

    #[test]
    fn a_silent_replica_is_waited_for_and_silence_alone_is_no_gap() {
        let (mut source, at) = (ChangeSource::new(Some(LogIndex(4))), |n| BootTime(0).plus(GAP_WAIT * n));
        assert!(matches!(round(&mut source, [Some(30), None, Some(20)], at(0)), Step::Pause(_)));
        assert!(matches!(round(&mut source, [None; 3], at(1)), Step::Pause(_)));
        assert_eq!(round(&mut source, [Some(30), None, Some(20)], at(2)), Step::Gap(LogIndex(5), LogIndex(20)));
    }

    #[test]
    fn the_nearest_replica_is_tried_again_after_a_while() {
        let mut source = ChangeSource::new(None);
        source.on_missed(NODES[0], None, BootTime(0));
        for (now, node) in [(BootTime(1), NODES[1]), (BootTime(0).plus(FALLBACK_PERIOD), NODES[0])] {
            source.on_found(LogIndex(1), now);
            assert_eq!(source.step(&NODES, now), Step::Ask(node));
        }
    }
}
