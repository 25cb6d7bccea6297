//! How a node is now: whether it serves its share, and the gauges that are looked up when somebody asks for metrics.

use std::cmp::Reverse;

use prometheus::proto::MetricFamily;
use prometheus::{Gauge, GaugeVec, Opts, Registry};
use stoa_env::{Disk, Transport};

use crate::Node;
use crate::telemetry::metrics::{NAMED_MAX, OTHER, register};

#[derive(Default)]
struct Gauges(Registry);

impl Gauges {
    fn one(&self, name: &str, help: &str, value: u64) {
        register(&self.0, Gauge::new(name, help)).set(value as f64);
    }

    fn by<'a>(&self, label: &str, name: &str, help: &str, values: impl IntoIterator<Item = (&'a str, u64)>) {
        let gauges = register(&self.0, GaugeVec::new(Opts::new(name, help), &[label]));
        values.into_iter().for_each(|(of, value)| gauges.with_label_values(&[of]).add(value as f64));
    }
}

impl<D: Disk, T: Transport> Node<D, T> {
    /// Why it does not serve its share, if so. One that is cut off from the others does: it says how old its answers are.
    pub fn lack(&self) -> Option<String> {
        let state = self.state();
        if state.map.sets.is_empty() {
            return Some("the cluster has not been formed yet".into());
        }
        if state.map.node(self.info.id).is_none_or(|known| known.incarnation != self.info.incarnation) {
            return Some("it has not joined the cluster".into());
        }
        let all = state.map.partitions_in_use();
        let share = all.filter(|partition| partition.replicas.iter().any(|replica| replica.node == self.info.id));
        let serves =
            |id| self.hosted(id).is_some_and(|hosted| hosted.replica.is_caught_up() && !hosted.replica.is_out());
        let missing = share.clone().filter(|partition| !serves(partition.id)).count();
        (missing > 0).then(|| format!("{missing} of its {} replicas do not serve", share.count()))
    }

    /// All metrics.
    pub fn gather(&self) -> Vec<MetricFamily> {
        let gauges = Gauges::default();
        self.of_replicas(&gauges);
        self.of_memory(&gauges);
        let (log, bounds) = (self.env.wal.stats(), self.bounds());
        gauges.one("stoa_log_bytes", "Bytes of the log's files.", log.live_bytes);
        gauges.one("stoa_log_queued_bytes", "Bytes that wait for the log's device.", log.queue_bytes);
        gauges.one("stoa_log_full", "1 while writes are refused for a full device.", log.full.into());
        gauges.by(
            "queue",
            "stoa_queue_held",
            "What a queue of the whole node holds now; 0 where only its peak is kept.",
            self.env.context.bounds.held(),
        );
        gauges.by(
            "queue",
            "stoa_queue_peak",
            "The most that a queue has held.",
            bounds.iter().map(|of| (of.name, of.high)),
        );
        gauges.by("queue", "stoa_queue_limit", "What a queue may hold.", bounds.iter().map(|of| (of.name, of.bound)));
        [self.metrics.registry.gather(), gauges.0.gather()].concat()
    }

    fn of_replicas(&self, gauges: &Gauges) {
        let (status, hosted) = (self.status(), self.all_hosted());
        let info = Opts::new("stoa_node_info", "Who this node is.")
            .const_label("node", self.info.id.to_string())
            .const_label("zone", &self.info.zone);
        register(&gauges.0, Gauge::with_opts(info.const_label("version", &status.build))).set(1.0);
        let all = || status.replicas.iter();
        let led_by = |leader| all().filter(|replica| replica.leader == leader).count() as u64;
        gauges.one("stoa_replicas", "Replicas on this node.", all().len() as u64);
        gauges.one(
            "stoa_replicas_troubled",
            "Those that are out, catch up, or are cut off.",
            all().filter(|of| !of.trouble.is_empty()).count() as u64,
        );
        gauges.one("stoa_replicas_leading", "Those that lead.", led_by(Some(self.info.id)));
        gauges.one("stoa_replicas_leaderless", "Those that know no leader.", led_by(None));
        gauges.one("stoa_moves", "Replicas of the cluster that are being moved.", status.moves.len() as u64);
        let lacked = hosted.iter().map(|of| of.replica.followers_lack()).max().unwrap_or(0);
        gauges.one("stoa_replication_lag_entries", "The most entries that a follower of this node lacks.", lacked);
        let unapplied = all().map(|of| of.committed.0.saturating_sub(of.applied.0)).max().unwrap_or(0);
        gauges.one("stoa_apply_lag_entries", "The most committed entries that a replica has yet to apply.", unapplied);
        let alone = hosted.iter().map(|of| of.alone_for(self.now())).max().unwrap_or_default();
        gauges.one(
            "stoa_leader_silence_seconds",
            "The longest that a replica has not heard its leader.",
            alone.as_secs(),
        );
    }

    fn of_memory(&self, gauges: &Gauges) {
        let (room, mut groups) = (self.room(), self.memory().groups);
        gauges.one("stoa_memory_used_bytes", "Memory that counts against the limit.", room.used);
        gauges.one("stoa_memory_limit_bytes", "Memory beyond which writes are refused.", room.max);
        groups.sort_by_key(|group| Reverse(group.used.total));
        let named = || {
            groups.iter().enumerate().map(|(at, group)| (if at < NAMED_MAX { &group.name } else { OTHER }, &group.used))
        };
        gauges.by(
            "group",
            "stoa_group_memory_bytes",
            "Memory of a group on this node.",
            named().map(|(name, used)| (name, used.total)),
        );
        gauges.by(
            "group",
            "stoa_group_rows",
            "Rows of a group on this node.",
            named().map(|(name, used)| (name, used.rows)),
        );
    }
}
