//! No bounded resource of a node or client, such as memory or a queue, ever exceeds its limit.

use std::collections::BTreeMap;

use stoa_env::BoundStats;

/// The limit and high-water mark of each bounded resource, over all node processes and clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HighWater {
    by_name: BTreeMap<&'static str, (u64, u64)>,
}

impl HighWater {
    /// Records the gauges of one node or client, and reports the first that has exceeded its limit.
    pub fn check(&mut self, owner: &str, table: &[BoundStats]) -> Option<String> {
        for BoundStats { name, bound, high } in table {
            let (known, highest) = self.by_name.entry(name).or_insert((*bound, 0));
            (*known, *highest) = ((*known).max(*bound), (*highest).max(*high));
        }
        let over = table.iter().find(|bounded| bounded.high > bounded.bound)?;
        Some(format!("{owner}: {}: {} of at most {}", over.name, over.high, over.bound))
    }

    /// Adds the marks of another run.
    pub fn merge(&mut self, other: &Self) {
        for (name, (bound, high)) in &other.by_name {
            let (known, highest) = self.by_name.entry(name).or_insert((*bound, 0));
            (*known, *highest) = ((*known).max(*bound), (*highest).max(*high));
        }
    }

    /// The name, limit and high-water mark of each resource.
    pub fn table(&self) -> impl Iterator<Item = (&'static str, u64, u64)> {
        self.by_name.iter().map(|(name, (bound, high))| (*name, *bound, *high))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exceeded_bound_is_reported_and_the_high_water_mark_is_kept() {
        let mut marks = HighWater::default();
        let of = |high| [BoundStats { name: "proposals", bound: 8, high }];
        assert_eq!(marks.check("node 1", &of(8)), None);
        assert_eq!(marks.check("node 2", &of(3)), None);
        assert!(marks.check("node 3", &of(9)).unwrap().contains("node 3: proposals: 9 of at most 8"));
        let mut all = HighWater::default();
        all.merge(&marks);
        assert_eq!(all.table().collect::<Vec<_>>(), [("proposals", 8, 9)]);
    }
}
