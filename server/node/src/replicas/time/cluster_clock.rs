//! Cluster time: follows the median of the nodes' wall clocks, but ignores large steps of that median.
//!
//! Every time here is an offset from this node's boot clock, in microseconds, so it is constant while nothing jumps.
//!
//! 1. A starting node adopts a peer's cluster time. If no peer has one, the cluster was down for an unknown time, and
//!    the node uses the median wall clock. That is provisional until a majority agrees with it, and then *settled*.
//! 2. From then on it slews toward the median, but ignores one that is more than [`SKEW_US_MAX`] away.
//! 3. It adopts a peer's cluster time if that is closer to the median, as after a pause that stopped its boot clock.
//! 4. A time before the newest timestamp in the node's logs is wrong, so the node returns to step 1.

use stoa_env::BootTime;

/// The largest tolerated clock skew. It exceeds leap seconds and routine NTP steps.
pub(crate) const SKEW_US_MAX: i64 = 5_000_000;

/// Slewing changes the rate by one part in this many.
const SLEW_DIVISOR: i64 = 20;

/// Bounds on a clock's offset.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Offset {
    low: i64,
    high: i64,
}

impl Offset {
    /// The offset of a clock that showed `time_us` at some point between two boot times.
    pub fn between(time_us: i64, [before, after]: [BootTime; 2]) -> Self {
        Self { low: time_us.saturating_sub(micros(after)), high: time_us.saturating_sub(micros(before)) }
    }

    fn nearest(self, to: i64) -> i64 {
        to.clamp(self.low, self.high)
    }

    fn distance(self, to: i64) -> i64 {
        self.nearest(to).saturating_sub(to).saturating_abs()
    }
}

/// One round of samples.
pub(crate) struct Samples {
    pub own_wall: Offset,
    pub peer_walls: Vec<Offset>,
    /// The cluster time of the peers that have settled on one.
    pub peer_times: Vec<Offset>,
}

impl Samples {
    fn walls(&self) -> impl Iterator<Item = &Offset> {
        self.peer_walls.iter().chain([&self.own_wall])
    }

    /// With an even number of clocks, it spans the two in the middle.
    fn median(&self) -> Offset {
        let (mut lows, mut highs): (Vec<_>, Vec<_>) = self.walls().map(|wall| (wall.low, wall.high)).unzip();
        lows.sort_unstable();
        highs.sort_unstable();
        Offset { low: lows[(lows.len() - 1) / 2], high: highs[highs.len() / 2] }
    }

    /// The median, if most of several wall clocks agree with it.
    fn majority(&self) -> Option<i64> {
        let median = self.median().nearest(self.own_wall.low);
        let agreeing = self.walls().filter(|wall| wall.distance(median) <= SKEW_US_MAX).count();
        (agreeing > 1 && 2 * agreeing > self.walls().count()).then_some(median)
    }
}

/// One node's estimate of cluster time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterClock {
    /// The offset at `since`, from which it slews to `target`.
    offset: i64,
    target: i64,
    since: BootTime,
    median: Offset,
    is_settled: bool,
}

impl ClusterClock {
    /// The estimate after a round in which a peer responded. `logged_us` is the newest timestamp in the node's logs.
    pub fn next(previous: Option<Self>, samples: &Samples, logged_us: i64, now: BootTime) -> Self {
        let (median, floor) = (samples.median(), logged_us.saturating_sub(micros(now) + SKEW_US_MAX));
        let own = previous.filter(|clock| clock.is_settled).map(|clock| clock.offset_at(now));
        let own = own.filter(|offset| *offset >= floor);
        let is_near_median = |offset: i64| median.distance(offset) <= SKEW_US_MAX;
        let peers = samples.peer_times.iter().map(|time| time.nearest(own.unwrap_or(samples.own_wall.low)));
        let peers = peers.filter(|offset| *offset >= floor && (own.is_none() || is_near_median(*offset)));
        let closest = own.into_iter().chain(peers).min_by_key(|offset| median.distance(*offset));
        let settled = closest.or_else(|| samples.majority().filter(|offset| *offset >= floor));
        // While the time is provisional, the lower bound is safer, because it expires no rows early.
        let offset = settled.unwrap_or(median.low);
        let target = if is_near_median(offset) { median.nearest(offset) } else { offset };
        Self { offset, target, since: now, median, is_settled: settled.is_some() }
    }

    /// Adopts the median wall clock, however far it has jumped. Returns `None` unless a majority agrees with it.
    pub fn from_wall_clocks(samples: &Samples, now: BootTime) -> Option<Self> {
        let offset = samples.majority()?;
        Some(Self { offset, target: offset, since: now, median: samples.median(), is_settled: true })
    }

    /// Microseconds since 1970.
    pub fn time_us(&self, now: BootTime) -> i64 {
        self.offset_at(now).saturating_add(micros(now))
    }

    /// The time, unless it is provisional.
    pub fn settled_us(&self, now: BootTime) -> Option<i64> {
        self.is_settled.then(|| self.time_us(now))
    }

    /// The latest that the time may be. A slow clock must not reject current events while the time is provisional.
    pub fn latest_us(&self, now: BootTime) -> i64 {
        self.settled_us(now).unwrap_or(self.median.high.saturating_add(micros(now)))
    }

    /// The jump of the median wall clock that is being ignored, or 0.
    pub fn ignored_jump_us(&self) -> i64 {
        self.median.nearest(self.target).saturating_sub(self.target)
    }

    fn offset_at(&self, now: BootTime) -> i64 {
        let slewed = (micros(now) - micros(self.since)).max(0) / SLEW_DIVISOR;
        self.offset + (self.target - self.offset).clamp(-slewed, slewed)
    }
}

fn micros(time: BootTime) -> i64 {
    (time.0 / 1_000) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;
    const HOUR: i64 = 3_600 * SECOND;
    const START: BootTime = BootTime(0);

    /// The node's own wall clock comes first.
    fn samples(walls: &[i64], times: &[i64]) -> Samples {
        let exact = |us: &i64| Offset::between(*us, [START; 2]);
        let (peer_walls, peer_times) = (walls[1..].iter().map(exact).collect(), times.iter().map(exact).collect());
        Samples { own_wall: exact(&walls[0]), peer_walls, peer_times }
    }

    fn started(walls: &[i64], times: &[i64]) -> ClusterClock {
        ClusterClock::next(None, &samples(walls, times), i64::MIN, START)
    }

    /// A node whose cluster time was 0.
    fn running(walls: &[i64], times: &[i64]) -> ClusterClock {
        ClusterClock::next(Some(started(&[0; 3], &[])), &samples(walls, times), i64::MIN, START)
    }

    #[test]
    fn a_minority_of_wrong_clocks_has_no_effect() {
        for wrong in [HOUR, -HOUR, 3 * SECOND, -3 * SECOND, i64::MAX, i64::MIN] {
            for walls in [&[wrong, 0, 0][..], &[0, wrong, 0], &[wrong, 0, 0, 0], &[wrong, wrong, 0, 0, 0]] {
                for clock in [started(walls, &[]), running(walls, &[0])] {
                    assert_eq!((clock.settled_us(START), clock.target, clock.latest_us(START)), (Some(0), 0, 0));
                }
            }
            assert_eq!((running(&[wrong, 0], &[0]).target, running(&[0, wrong], &[0]).target), (0, 0));
        }
    }

    #[test]
    fn a_jump_of_all_clocks_is_ignored_also_by_a_node_that_restarts() {
        for jump in [HOUR, -HOUR] {
            for clock in [running(&[jump; 3], &[0, 0]), running(&[jump; 3], &[]), started(&[jump; 3], &[0])] {
                assert_eq!((clock.time_us(BootTime(1_000_000_000)), clock.ignored_jump_us()), (SECOND, jump));
            }
        }
    }

    #[test]
    fn a_small_step_is_followed_without_going_backwards() {
        let clock = running(&[-2 * SECOND; 3], &[0, 0]);
        let times = [0, 20, 40, 60].map(|seconds| clock.time_us(BootTime(seconds * 1_000_000_000)) / SECOND);
        assert_eq!((times, clock.ignored_jump_us()), ([0, 19, 38, 58], 0));
    }

    #[test]
    fn a_node_whose_boot_clock_was_paused_takes_the_time_of_a_peer() {
        assert_eq!(running(&[0, HOUR, HOUR], &[HOUR, HOUR]).time_us(START), HOUR);
        assert_eq!(running(&[HOUR; 3], &[0, HOUR]).time_us(START), HOUR);
        assert_eq!(running(&[2 * HOUR; 3], &[0, HOUR]).time_us(START), 0, "no wall clock supports that peer");
    }

    #[test]
    fn of_two_clocks_that_disagree_the_earlier_expires_rows_and_the_later_admits_events() {
        for walls in [[0, HOUR], [HOUR, 0]] {
            let clock = started(&walls, &[]);
            assert_eq!((clock.settled_us(START), clock.time_us(START), clock.latest_us(START)), (None, 0, HOUR));
            assert!(ClusterClock::from_wall_clocks(&samples(&walls, &[]), START).is_none());
        }
        assert!(ClusterClock::from_wall_clocks(&samples(&[0], &[]), START).is_none());
    }

    #[test]
    fn clocks_that_started_behind_the_logs_are_followed_when_they_are_corrected() {
        let behind = ClusterClock::next(Some(started(&[-HOUR; 3], &[])), &samples(&[-HOUR; 3], &[-HOUR]), 0, START);
        assert_eq!(behind.settled_us(START), None);
        assert_eq!(ClusterClock::next(Some(behind), &samples(&[0; 3], &[-HOUR]), 0, START).settled_us(START), Some(0));
    }

    #[test]
    fn network_delay_does_not_move_a_correct_clock() {
        let slow = vec![Offset::between(100_000, [START, BootTime(400_000_000)]); 2];
        let samples = Samples { peer_walls: slow.clone(), peer_times: slow, ..samples(&[0], &[]) };
        let clock = ClusterClock::next(None, &samples, i64::MIN, START);
        assert_eq!((clock.offset, clock.target), (0, 0));
    }
}
