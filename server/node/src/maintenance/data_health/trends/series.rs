//! Merges and thins trends. Periods are aligned to the clock, so that all nodes keep the same points.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use stoa_protocol::trends::{Trend, TrendPoint, ViewTrends, level};

const HOUR_US: i64 = 3_600_000_000;
const DAY_US: i64 = 24 * HOUR_US;
const AGE_US_MAX: i64 = 90 * DAY_US;
/// The newest points are all kept: 6 hours at the default interval.
const RECENT_POINTS: usize = 36;
/// Up to each age, one older point is kept per period. With the recent ones, a feature has about 210.
const PERIODS_US: [(i64, i64); 3] = [(2 * DAY_US, HOUR_US), (14 * DAY_US, 6 * HOUR_US), (AGE_US_MAX, DAY_US)];
/// To save space, the periods are doubled up to this many times. They then exceed the ages that they are for.
const DOUBLINGS_MAX: u32 = 7;
/// The largest encoding of a point.
const POINT_BYTES_MAX: usize = 37;

pub(super) fn merge(trends: &mut ViewTrends, added: ViewTrends) {
    let mut all = BTreeMap::<String, BTreeMap<i64, TrendPoint>>::new();
    for Trend { name, points, .. } in added.features.into_iter().chain(std::mem::take(&mut trends.features)) {
        all.entry(name).or_default().extend(points.into_iter().map(|point| (point.at_us, point)));
    }
    trends.features = all.into_iter().map(|(name, points)| Trend::new(name, points.into_values().collect())).collect();
}

pub(super) fn expire(trends: &mut ViewTrends, now_us: i64) {
    for trend in &mut trends.features {
        trend.points.retain(|point| now_us.saturating_sub(point.at_us) < AGE_US_MAX);
    }
}

/// Removes points until they fit `bytes_max`, but keeps the newest of each feature.
pub(super) fn thin(trends: &mut ViewTrends, now_us: i64, bytes_max: usize) {
    expire(trends, now_us);
    let points_max = (bytes_max / POINT_BYTES_MAX / trends.features.len().max(1)).max(1);
    for Trend { points, .. } in &mut trends.features {
        for doublings in 0..=DOUBLINGS_MAX {
            keep_one_per_period(points, now_us, doublings);
            if points.len() <= points_max {
                break;
            }
        }
        points.drain(..points.len().saturating_sub(points_max));
    }
}

/// Keeps the first point with a period's highest level, so that a short incident stays visible.
fn keep_one_per_period(points: &mut Vec<TrendPoint>, now_us: i64, doublings: u32) {
    let recent = points.split_off(points.len().saturating_sub((RECENT_POINTS >> doublings).max(1)));
    let period = |point: &TrendPoint| {
        let tier = PERIODS_US.iter().find(|(age_us, _)| now_us.saturating_sub(point.at_us) < *age_us);
        tier.map(|&(_, length_us)| (length_us, point.at_us.div_euclid(length_us << doublings)))
    };
    let periods = points.chunk_by(|one, other| period(one) == period(other));
    let kept = periods.filter_map(|of| of.iter().min_by_key(|point| Reverse(severity(point))).copied());
    *points = kept.chain(recent).collect();
}

fn severity(point: &TrendPoint) -> (u8, u8) {
    (if point.is_ignored { level::NONE } else { point.level }, point.level)
}

#[cfg(test)]
mod tests {
    use stoa_protocol::about::FullName;
    use stoa_protocol::{ViewId, Wire};

    use super::*;

    const INTERVAL_US: i64 = HOUR_US / 6;
    const INCIDENT_US: i64 = 50 * DAY_US + 7 * INTERVAL_US;
    const END_US: i64 = 100 * DAY_US;

    fn check(at_us: i64) -> ViewTrends {
        let mut point = TrendPoint::default();
        (point.at_us, point.level) = (at_us, if at_us == INCIDENT_US { level::MAJOR } else { level::NONE });
        (point.psi, point.null_share, point.mean) = (Some(0.0), Some(0.0), Some(0.0));
        assert_eq!(point.to_bytes().len(), POINT_BYTES_MAX);
        let view = FullName::parse("a view", "shop/rank@1").unwrap();
        ViewTrends::new(ViewId(1), view, vec![Trend::new("price".into(), vec![point])])
    }

    fn after_100_days(bytes_max: usize) -> Vec<i64> {
        let mut trends = check(0);
        for now_us in (1..=END_US / INTERVAL_US).map(|step| step * INTERVAL_US) {
            merge(&mut trends, check(now_us));
            thin(&mut trends, now_us, bytes_max);
        }
        trends.features[0].points.iter().map(|point| point.at_us).collect()
    }

    #[test]
    fn old_points_are_thinned_and_a_short_incident_remains() {
        let times = after_100_days(1 << 20);
        assert!((200..215).contains(&times.len()), "{}", times.len());
        assert!(times.is_sorted() && times.contains(&INCIDENT_US));
        assert!((10 * DAY_US + 1..=11 * DAY_US).contains(&times[0]));
        assert_eq!(times[times.len() - RECENT_POINTS], END_US - 35 * INTERVAL_US);
    }

    #[test]
    fn a_small_share_has_fewer_points_over_the_same_time() {
        let times = after_100_days(30 * POINT_BYTES_MAX);
        assert!(times.len() <= 30 && times[0] < 30 * DAY_US && times.contains(&INCIDENT_US), "{times:?}");
        assert_eq!(after_100_days(0), [END_US]);
    }

    #[test]
    fn merging_is_a_union() {
        let (mut one, mut other) = (check(1), check(3));
        merge(&mut one, check(2));
        merge(&mut other, one.clone());
        merge(&mut one, other.clone());
        assert_eq!((one.features[0].points.len(), &one), (3, &other));
    }
}
