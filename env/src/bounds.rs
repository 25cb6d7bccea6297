//! High-water marks for a node's bounded resources. Every bounded queue, map and buffer reports its size to a named
//! [`Gauge`], so that tests can check that no limit was exceeded. Each node has its own registry; nothing is global.
//!
//! An update costs two relaxed atomic operations. A resource that enforces its own limit, such as a semaphore, only
//! reports here. Any other resource can enforce its limit with [`Gauge::try_reserve`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

#[doc(hidden)]
pub use crate::compat::bounds::*;

/// The registry of one node's gauges. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Bounds {
    entries: Arc<Mutex<BTreeMap<&'static str, Entry>>>,
}

#[derive(Debug)]
struct Entry {
    watermark: Arc<Watermark>,
    /// The gauge that [`Bounds::node_gauge`] returns for this name.
    shared: Gauge,
}

#[derive(Debug)]
struct Watermark {
    bound: u64,
    high: AtomicU64,
}

/// A resource's limit and its high-water mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BoundStats {
    /// The name of the resource.
    pub name: &'static str,
    /// The limit.
    pub bound: u64,
    /// The highest value that any gauge with this name has reached.
    pub high: u64,
}

impl Bounds {
    /// Creates a gauge with its own value, for a resource that has many instances, such as a queue per connection. The
    /// limit applies to each instance. Gauges with the same name share a high-water mark, and must have the same
    /// `bound`.
    pub fn gauge(&self, name: &'static str, bound: u64) -> Gauge {
        let watermark = self.with_entry(name, bound, |entry| entry.watermark.clone());
        Gauge { watermark, value: Arc::default() }
    }

    /// Returns the node-wide gauge with this name. All callers share its value.
    pub fn node_gauge(&self, name: &'static str, bound: u64) -> Gauge {
        self.with_entry(name, bound, |entry| entry.shared.clone())
    }

    /// The limits and high-water marks of all resources, sorted by name.
    pub fn table(&self) -> Vec<BoundStats> {
        let stats = |(name, entry): (&&'static str, &Entry)| {
            let Watermark { bound, high } = &*entry.watermark;
            BoundStats { name, bound: *bound, high: high.load(Ordering::Relaxed) }
        };
        self.lock().iter().map(stats).collect()
    }

    /// The current values of the node-wide gauges that are in use.
    pub fn current_values(&self) -> Vec<(&'static str, u64)> {
        let entries = self.lock();
        let in_use = entries.iter().filter(|(_, entry)| Arc::strong_count(&entry.shared.value) > 1);
        in_use.map(|(name, entry)| (*name, entry.shared.value())).collect()
    }

    fn with_entry<V>(&self, name: &'static str, bound: u64, pick: impl FnOnce(&Entry) -> V) -> V {
        let mut entries = self.lock();
        let entry = entries.entry(name).or_insert_with(|| {
            let watermark = Arc::new(Watermark { bound, high: AtomicU64::new(0) });
            Entry { shared: Gauge { watermark: watermark.clone(), value: Arc::default() }, watermark }
        });
        assert_eq!(entry.watermark.bound, bound, "{name} has one bound");
        pick(entry)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Entry>> {
        self.entries.lock().unwrap_or_else(|e| e.into_inner())
    }
}

/// Measures the usage of one bounded resource. Clones share the value.
#[derive(Debug, Clone)]
pub struct Gauge {
    watermark: Arc<Watermark>,
    value: Arc<AtomicU64>,
}

impl Gauge {
    /// Adds `amount` until the guard is dropped, without checking the limit.
    pub fn track(&self, amount: u64) -> GaugeGuard {
        self.add(amount);
        GaugeGuard { gauge: self.clone(), counted: amount }
    }

    /// Adds `amount` until the reservation is dropped. If that would exceed the limit, adds nothing and returns `None`.
    #[must_use = "dropping the reservation releases it"]
    pub fn try_reserve(&self, amount: u64) -> Option<Reservation<'_>> {
        let fits = |value: u64| value.checked_add(amount).filter(|total| *total <= self.watermark.bound);
        let before = self.value.try_update(Ordering::Relaxed, Ordering::Relaxed, fits).ok()?;
        self.observe(before + amount);
        Some(Reservation { gauge: self, counted: amount })
    }

    /// Adds `amount`, without checking the limit. The caller must [subtract](Self::sub) it later.
    pub fn add(&self, amount: u64) {
        self.observe(self.value.fetch_add(amount, Ordering::Relaxed) + amount);
    }

    /// Subtracts `amount`.
    pub fn sub(&self, amount: u64) {
        self.value.fetch_sub(amount, Ordering::Relaxed);
    }

    /// Updates only the high-water mark, for a resource that tracks its own size.
    pub fn observe(&self, value: u64) {
        // Load first: many threads pass here, and a write would invalidate the cache line for all of them.
        if value > self.watermark.high.load(Ordering::Relaxed) {
            self.watermark.high.fetch_max(value, Ordering::Relaxed);
        }
    }

    /// As [`observe`](Self::observe), for the length of a collection.
    pub fn observe_len(&self, value: usize) {
        self.observe(value as u64);
    }

    /// The current value.
    pub fn value(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    /// The limit and the high-water mark.
    pub fn bound_and_high(&self) -> (u64, u64) {
        (self.watermark.bound, self.watermark.high.load(Ordering::Relaxed))
    }
}

/// An amount that [`Gauge::try_reserve`] has reserved. Dropping it releases the amount.
#[derive(Debug)]
pub struct Reservation<'a> {
    gauge: &'a Gauge,
    counted: u64,
}

impl Reservation<'_> {
    /// Reserves an additional `amount`. Returns false, and changes nothing, if that would exceed the limit.
    #[must_use = "nothing is reserved if this returns false"]
    pub fn grow(&mut self, amount: u64) -> bool {
        let Some(mut extra) = self.gauge.try_reserve(amount) else { return false };
        self.counted += std::mem::take(&mut extra.counted);
        true
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.gauge.sub(self.counted);
    }
}

/// An amount that [`Gauge::track`] has added. Dropping the guard subtracts it.
#[derive(Debug)]
pub struct GaugeGuard {
    gauge: Gauge,
    counted: u64,
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.gauge.sub(self.counted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_share_a_high_water_mark_by_name_and_node_gauges_share_their_value() {
        let bounds = Bounds::default();
        let (first, second) = (bounds.gauge("proposals", 8), bounds.gauge("proposals", 8));
        let guards = [first.track(3), first.track(2), second.track(4)];
        drop(guards);
        drop(first.track(1));
        let (one, other) = (bounds.node_gauge("bytes", 9), bounds.clone().node_gauge("bytes", 9));
        let _guards = (one.track(5), other.track(5));
        let table =
            [BoundStats { name: "bytes", bound: 9, high: 10 }, BoundStats { name: "proposals", bound: 8, high: 5 }];
        assert_eq!(bounds.table(), table);
    }

    #[test]
    fn reservations_stay_within_the_bound_and_failed_ones_are_not_counted() {
        let bounds = Bounds::default();
        let gauge = bounds.node_gauge("requests", 4);
        let first = gauge.try_reserve(3);
        assert!(first.is_some() && gauge.try_reserve(2).is_none());
        let second = gauge.try_reserve(1);
        assert!(second.is_some() && gauge.try_reserve(1).is_none());
        drop(first);
        let mut third = gauge.try_reserve(1).expect("what was refused has been given back");
        assert!(!third.grow(3) && third.grow(2) && gauge.try_reserve(1).is_none(), "with the second there are four");
        drop(third);
        assert!(gauge.try_reserve(3).is_some(), "all of it has been given back");
        assert_eq!(bounds.table(), [BoundStats { name: "requests", bound: 4, high: 4 }]);
    }
}
