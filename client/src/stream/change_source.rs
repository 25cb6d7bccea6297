//! Which replica is asked for the changes of one partition, and when what none of them has is a gap. No clock in here.

use std::collections::BTreeMap;
use std::time::Duration;

use stoa_env::BootTime;
use stoa_protocol::{LogIndex, NodeId};

/// After all replicas were asked in vain.
const PAUSE: Duration = Duration::from_millis(200);
/// For how long another replica serves before a nearer one is tried again.
const DETOUR: Duration = Duration::from_secs(10);
/// How long a replica that does not answer is waited for when the others lack something: time for its node to start again.
const GAP_PATIENCE: Duration = Duration::from_secs(10);

/// What to do for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Ask(NodeId),
    Pause(BootTime),
    /// Tell that these entries are lost, the first and the last.
    Gap(LogIndex, LogIndex),
}

/// The search for one partition's changes.
#[derive(Debug, Default)]
pub(crate) struct ChangeSource {
    /// All up to here has come; `None` until it is known where the log is now.
    pub(crate) after: Option<LogIndex>,
    /// Whether a request is under way.
    pub(crate) is_asked: bool,
    /// Whether all replicas were asked in vain since the last answer.
    pub(crate) is_stalled: bool,
    pub(crate) paused_until: BootTime,
    pub(crate) found_at: Option<BootTime>,
    /// Who was asked in vain, with the index after which its log begins if that was why.
    missed: BTreeMap<NodeId, Option<LogIndex>>,
    missed_at: BootTime,
    lacking_since: Option<BootTime>,
}

impl ChangeSource {
    pub(crate) fn new(after: Option<LogIndex>) -> Self {
        Self { after, ..Self::default() }
    }

    /// The next step, with the replicas in the order in which they are preferred.
    pub(crate) fn step(&mut self, replicas: &[NodeId], now: BootTime) -> Step {
        if now < self.paused_until {
            return Step::Pause(self.paused_until);
        }
        if let Some(node) = replicas.iter().find(|node| !self.missed.contains_key(node)) {
            return Step::Ask(*node);
        }
        let begins = replicas.iter().filter_map(|node| self.missed[node]).filter(|begin| Some(*begin) > self.after);
        let all_lack = begins.clone().count() == replicas.len();
        if let Some((after, last)) = self.after.zip(begins.min())
            && (all_lack || now.since(*self.lacking_since.get_or_insert(now)) >= GAP_PATIENCE)
        {
            // The silent ones are not waited for again: meanwhile the others would cut more.
            self.missed.retain(|_, begin| begin.is_none());
            self.after = Some(last);
            return Step::Gap(LogIndex(after.0 + 1), last);
        }
        self.missed.clear();
        (self.is_stalled, self.paused_until) = (true, now.plus(PAUSE));
        Step::Pause(self.paused_until)
    }

    pub(crate) fn on_found(&mut self, through: LogIndex, now: BootTime) {
        (self.after, self.is_stalled, self.lacking_since) = (Some(through), false, None);
        self.found_at = Some(now);
        if now.since(self.missed_at) >= DETOUR {
            self.missed.clear();
        }
    }

    pub(crate) fn on_missed(&mut self, node: NodeId, begin: Option<LogIndex>, now: BootTime) {
        self.missed.insert(node, begin);
        self.missed_at = now;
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
        let (mut source, at) = (ChangeSource::new(Some(LogIndex(4))), |n| BootTime(0).plus(GAP_PATIENCE * n));
        assert!(matches!(round(&mut source, [Some(30), None, Some(20)], at(0)), Step::Pause(_)));
        assert!(matches!(round(&mut source, [None; 3], at(1)), Step::Pause(_)));
        assert_eq!(round(&mut source, [Some(30), None, Some(20)], at(2)), Step::Gap(LogIndex(5), LogIndex(20)));
    }

    #[test]
    fn the_nearest_replica_is_tried_again_after_a_while() {
        let mut source = ChangeSource::new(None);
        source.on_missed(NODES[0], None, BootTime(0));
        for (now, node) in [(BootTime(1), NODES[1]), (BootTime(0).plus(DETOUR), NODES[0])] {
            source.on_found(LogIndex(1), now);
            assert_eq!(source.step(&NODES, now), Step::Ask(node));
        }
    }
}
