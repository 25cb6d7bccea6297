//! Chooses the order in which columns are packed into column groups, based on the views that read them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use stoa_protocol::FeatureGroupId;

/// The packing order of each feature group's columns. Columns that no known view reads come last, in schema order. The
/// order is local to a replica and affects no query result, digest or snapshot, so two replicas of a partition may
/// differ.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ColumnOrders(BTreeMap<FeatureGroupId, Vec<u16>>);

impl ColumnOrders {
    /// Derives the orders from views. Each item lists the feature numbers that one view reads from one feature group.
    /// The order of the views, and of the features within a view, does not matter.
    ///
    /// 1. The narrowest views come first. They gain most from touching few cache lines, and a wider view finds their
    ///    features next to the row header, which every read loads. Ties go to the feature set that more views share.
    /// 2. Each view places its features that are not placed yet. Those read by more views come first, and those read by
    ///    the same views are adjacent.
    ///
    /// The cost is that of sorting all features of all views.
    pub fn by_views(views: impl IntoIterator<Item = (FeatureGroupId, Vec<u16>)>) -> Self {
        let mut groups: BTreeMap<FeatureGroupId, BTreeMap<Vec<u16>, usize>> = BTreeMap::new();
        for (group, mut features) in views {
            features.sort_unstable();
            features.dedup();
            *groups.entry(group).or_default().entry(features).or_default() += 1;
        }
        Self(groups.into_iter().map(|(group, sets)| (group, order(sets))).collect())
    }

    /// Returns the packing order of all `features` features of a feature group.
    pub(crate) fn of(&self, group: FeatureGroupId, features: usize) -> Vec<usize> {
        let preferred = self.0.get(&group).into_iter().flatten().map(|feature| usize::from(*feature));
        // The partition's schema may not have all the features that a view reads yet.
        let mut order: Vec<usize> = preferred.filter(|feature| *feature < features).collect();
        let mut is_placed = vec![false; features];
        order.iter().for_each(|feature| is_placed[*feature] = true);
        order.extend((0..features).filter(|feature| !is_placed[*feature]));
        order
    }
}

/// The views that read one feature.
#[derive(Default)]
struct Readers {
    views: usize,
    /// The feature sets that contain it, numbered from the narrowest.
    sets: Vec<u32>,
    is_placed: bool,
}

/// Orders the features of all sets. Each set maps to the number of views that read it.
fn order(sets: BTreeMap<Vec<u16>, usize>) -> Vec<u16> {
    let mut sets: Vec<(Vec<u16>, usize)> = sets.into_iter().collect();
    // The sort is stable, so remaining ties go to the set with lower feature numbers.
    sets.sort_by_key(|(features, views)| (features.len(), Reverse(*views)));
    let mut readers: BTreeMap<u16, Readers> = BTreeMap::new();
    for (at, (features, views)) in (0..).zip(&sets) {
        for feature in features {
            let readers = readers.entry(*feature).or_default();
            readers.views += views;
            readers.sets.push(at);
        }
    }
    let mut order = Vec::with_capacity(readers.len());
    for (features, _) in &sets {
        let mut left: Vec<u16> = features.iter().copied().filter(|feature| !readers[feature].is_placed).collect();
        left.sort_by_key(|feature| (Reverse(readers[feature].views), &readers[feature].sets));
        left.iter().for_each(|feature| readers.get_mut(feature).expect("it is read").is_placed = true);
        order.extend(left);
    }
    order
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const GROUP: FeatureGroupId = FeatureGroupId(1);

    fn ordered(views: &[&[u16]], features: usize) -> Vec<usize> {
        ColumnOrders::by_views(views.iter().map(|view| (GROUP, view.to_vec()))).of(GROUP, features)
    }

    #[test]
    fn without_views_the_order_is_that_of_the_schema() {
        assert_eq!(ordered(&[], 5), [0, 1, 2, 3, 4]);
        assert_eq!(ordered(&[&[]], 3), [0, 1, 2], "a view that reads nothing of the group");
        let other = ColumnOrders::by_views([(FeatureGroupId(2), vec![4, 3])]);
        assert_eq!(other.of(GROUP, 5), [0, 1, 2, 3, 4], "a view of another group");
    }

    #[test]
    fn the_narrowest_view_comes_first_and_what_no_view_reads_comes_last() {
        assert_eq!(ordered(&[&[7, 1, 3, 5], &[6, 2]], 9), [2, 6, 1, 3, 5, 7, 0, 4, 8]);
    }

    #[test]
    fn features_shared_by_views_are_placed_once() {
        assert_eq!(ordered(&[&[0, 1, 2, 3, 4, 5], &[5, 3], &[9, 3]], 10), [3, 5, 9, 0, 1, 2, 4, 6, 7, 8]);
    }

    #[test]
    fn ties_between_views_go_to_the_more_common_feature_set() {
        assert_eq!(ordered(&[&[0, 1], &[2, 3], &[3, 2]], 4), [2, 3, 0, 1]);
    }

    #[test]
    fn within_a_view_popular_features_come_first_and_are_grouped_by_readers() {
        let wide = [0, 1, 2, 3, 4, 5, 6, 7];
        let (one, other) = ([1, 3, 5, 7, 8, 9, 10, 11], [0, 3, 4, 7, 12, 13, 14, 15]);
        // All views read 3 and 7. Two read 1 and 5, another two read 0 and 4, and only the first reads 2 and 6.
        assert_eq!(ordered(&[&wide, &one, &other], 16)[..8], [3, 7, 0, 4, 1, 5, 2, 6]);
    }

    #[test]
    fn features_missing_from_the_schema_are_left_out() {
        assert_eq!(ordered(&[&[9, 2], &[7, 8]], 4), [2, 0, 1, 3]);
    }

    fn any_views() -> impl Strategy<Value = Vec<Vec<u16>>> {
        prop::collection::vec(prop::collection::vec(0..24_u16, 0..12), 0..8)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]
        #[test]
        fn an_order_is_a_permutation_and_is_independent_of_view_order(
            views in any_views(),
            features in 0..32_usize,
        ) {
            let of = |views: &[Vec<u16>]| {
                ColumnOrders::by_views(views.iter().map(|view| (GROUP, view.clone()))).of(GROUP, features)
            };
            let order = of(&views);
            let mut sorted = order.clone();
            sorted.sort_unstable();
            prop_assert!(sorted.into_iter().eq(0..features));
            let turned: Vec<Vec<u16>> = views.iter().rev().map(|view| view.iter().rev().copied().collect()).collect();
            prop_assert_eq!(of(&turned), order);
        }

        #[test]
        fn features_that_the_same_views_read_are_neighbours(views in any_views()) {
            let order = ColumnOrders::by_views(views.iter().map(|view| (GROUP, view.clone()))).of(GROUP, 24);
            let readers = |feature: usize| -> Vec<bool> {
                views.iter().map(|view| view.contains(&(feature as u16))).collect()
            };
            let mut seen: Vec<Vec<bool>> = order.into_iter().map(readers).collect();
            seen.dedup();
            let runs = seen.len();
            seen.sort_unstable();
            seen.dedup();
            prop_assert_eq!(seen.len(), runs, "each set of readers has one run of features");
        }
    }
}
