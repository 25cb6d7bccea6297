//! High-water marks for a node's bounded resources. Every bounded queue, map and buffer reports its size to a named
//! [`Gauge`], so that tests can check that no limit was exceeded. Each node has its own registry; nothing is global.
//!
//! An update costs two relaxed atomic operations. A resource that enforces its own limit, such as a semaphore, only
//! reports here. Any other resource can enforce its limit with [`Gauge::try_reserve`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// The registry of one node's gauges. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Bounds {
    marks: Arc<Mutex<BTreeMap<&'static str, Named>>>,
}

#[derive(Debug)]
struct Named {
    mark: Arc<Mark>,
    /// The gauge that [`Bounds::node_gauge`] returns for this name.
    shared: Gauge,
}

#[derive(Debug)]
struct Mark {
    bound: u64,
    high: AtomicU64,
}

/// A resource's limit and its high-water mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounded {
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
        let mark = self.named(name, bound, |named| named.mark.clone());
        Gauge { mark, now: Arc::default() }
    }

    /// Returns the node-wide gauge with this name. All callers share its value.
    pub fn node_gauge(&self, name: &'static str, bound: u64) -> Gauge {
        self.named(name, bound, |named| named.shared.clone())
    }

    /// The limits and high-water marks of all resources, sorted by name.
    pub fn table(&self) -> Vec<Bounded> {
        let tell = |(name, named): (&&'static str, &Named)| {
            let Mark { bound, high } = &*named.mark;
            Bounded { name, bound: *bound, high: high.load(Ordering::Relaxed) }
        };
        self.lock().iter().map(tell).collect()
    }

    /// The current values of the node-wide gauges that are in use.
    pub fn held(&self) -> Vec<(&'static str, u64)> {
        let marks = self.lock();
        let in_use = marks.iter().filter(|(_, named)| Arc::strong_count(&named.shared.now) > 1);
        in_use.map(|(name, named)| (*name, named.shared.now())).collect()
    }

    fn named<V>(&self, name: &'static str, bound: u64, pick: impl FnOnce(&Named) -> V) -> V {
        let mut marks = self.lock();
        let named = marks.entry(name).or_insert_with(|| {
            let mark = Arc::new(Mark { bound, high: AtomicU64::new(0) });
            Named { shared: Gauge { mark: mark.clone(), now: Arc::default() }, mark }
        });
        assert_eq!(named.mark.bound, bound, "{name} has one bound");
        pick(named)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, Named>> {
        self.marks.lock().unwrap_or_else(|e| e.into_inner())
    }
}

/// Measures the usage of one bounded resource. Clones share the value.
#[derive(Debug, Clone)]
pub struct Gauge {
    mark: Arc<Mark>,
    now: Arc<AtomicU64>,
}

impl Gauge {
    /// Adds `amount` until the guard is dropped, without checking the limit.
    pub fn hold(&self, more: u64) -> Hold {
        self.add(more);
        Hold { gauge: self.clone(), held: more }
    }

    /// Adds `amount` until the reservation is dropped. If that would exceed the limit, adds nothing and returns `None`.
    #[must_use = "what is taken is given back when this is dropped"]
    pub fn take(&self, more: u64) -> Option<Taken<'_>> {
        let fits = |now: u64| now.checked_add(more).filter(|then| *then <= self.mark.bound);
        let before = self.now.fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits).ok()?;
        self.note(before + more);
        Some(Taken { gauge: self, held: more })
    }

    /// Adds `amount`, without checking the limit. The caller must [subtract](Self::sub) it later.
    pub fn add(&self, more: u64) {
        self.note(self.now.fetch_add(more, Ordering::Relaxed) + more);
    }

    /// Subtracts `amount`.
    pub fn sub(&self, less: u64) {
        self.now.fetch_sub(less, Ordering::Relaxed);
    }

    /// Updates only the high-water mark, for a resource that tracks its own size.
    pub fn note(&self, now: u64) {
        // Load first: many threads pass here, and a write would invalidate the cache line for all of them.
        if now > self.mark.high.load(Ordering::Relaxed) {
            self.mark.high.fetch_max(now, Ordering::Relaxed);
        }
    }

    /// As [`observe`](Self::observe), for the length of a collection.
    pub fn note_len(&self, now: usize) {
        self.note(now as u64);
    }

    /// The current value.
    pub fn now(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    /// The limit and the high-water mark.
    pub fn bound_and_high(&self) -> (u64, u64) {
        (self.mark.bound, self.mark.high.load(Ordering::Relaxed))
    }
}

/// An amount that [`Gauge::try_reserve`] has reserved. Dropping it releases the amount.
#[derive(Debug)]
pub struct Taken<'a> {
    gauge: &'a Gauge,
    held: u64,
}

impl Taken<'_> {
    /// Reserves an additional `amount`. Returns false, and changes nothing, if that would exceed the limit.
    #[must_use = "what was not taken is not there"]
    pub fn grow(&mut self, more: u64) -> bool {
        let Some(mut taken) = self.gauge.take(more) else { return false };
        self.held += std::mem::take(&mut taken.held);
        true
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.gauge.sub(self.held);
    }
}

/// An amount that [`Gauge::track`] has added. Dropping the guard subtracts it.
#[derive(Debug)]
pub struct Hold {
    gauge: Gauge,
    held: u64,
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.gauge.sub(self.held);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_of_all_gauges_of_a_name_is_kept_and_those_of_the_node_count_together() {
        let bounds = Bounds::default();
        let (first, second) = (bounds.gauge("proposals", 8), bounds.gauge("proposals", 8));
        let held = [first.hold(3), first.hold(2), second.hold(4)];
        drop(held);
        drop(first.hold(1));
        let (one, other) = (bounds.node_gauge("bytes", 9), bounds.clone().node_gauge("bytes", 9));
        let _held = (one.hold(5), other.hold(5));
        let table = [Bounded { name: "bytes", bound: 9, high: 10 }, Bounded { name: "proposals", bound: 8, high: 5 }];
        assert_eq!(bounds.table(), table);
    }

    #[test]
    fn no_more_is_taken_than_the_bound_allows_and_what_was_refused_is_not_counted() {
        let bounds = Bounds::default();
        let gauge = bounds.node_gauge("requests", 4);
        let first = gauge.take(3);
        assert!(first.is_some() && gauge.take(2).is_none());
        let second = gauge.take(1);
        assert!(second.is_some() && gauge.take(1).is_none());
        drop(first);
        let mut third = gauge.take(1).expect("what was refused has been given back");
        assert!(!third.grow(3) && third.grow(2) && gauge.take(1).is_none(), "with the second there are four");
        drop(third);
        assert!(gauge.take(3).is_some(), "all of it has been given back");
        assert_eq!(bounds.table(), [Bounded { name: "requests", bound: 4, high: 4 }]);
    }
}
