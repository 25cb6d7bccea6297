//! The list of microbenchmark cases, which `micro time` and `micro count` share.

use std::path::Path;

use super::{access, apply, codec, events, log, reads, snapshot, view};

/// A repeatable operation. Its inputs come from fixed seeds, so they are the same in every run.
pub trait Work {
    /// Prepares the next `count` operations, and frees what earlier ones left behind. This is not measured.
    fn prepare(&mut self, _count: u64) {}

    /// Runs `count` operations. This is measured.
    fn run(&mut self, count: u64);
}

/// An operation that needs no preparation.
pub struct Repeat<F>(pub F);

impl<F: FnMut()> Work for Repeat<F> {
    fn run(&mut self, count: u64) {
        (0..count).for_each(|_| (self.0)());
    }
}

/// One microbenchmark.
pub struct Case {
    /// The name, in the form `group/case`.
    pub name: &'static str,
    /// The rows or log entries per operation, for the per-row result.
    pub rows: u64,
    /// The number of operations to count under callgrind. `None` if the case is not on a hot path, or is dominated by
    /// disk or memory latency, which instruction counts do not show.
    pub counted: Option<u64>,
    /// The maximum operations to prepare at once. Their memory is held until the next preparation.
    pub prepared_max: u64,
    /// Sets up the operation, given a directory for its files.
    pub make: fn(&Path) -> Box<dyn Work>,
}

impl Case {
    /// A case that is timed but not counted.
    pub const fn new(name: &'static str, rows: u64, make: fn(&Path) -> Box<dyn Work>) -> Self {
        Self { name, rows, counted: None, prepared_max: u64::MAX, make }
    }

    /// Also counts this many operations under callgrind.
    pub const fn counted(self, operations: u64) -> Self {
        Self { counted: Some(operations), ..self }
    }

    /// Limits the number of operations that are prepared at once.
    pub const fn prepare_at_most(self, operations: u64) -> Self {
        Self { prepared_max: operations, ..self }
    }
}

/// All cases, in output order.
pub fn all() -> Vec<Case> {
    let lists = [
        reads::cases(),
        access::cases(),
        view::cases(),
        apply::cases(),
        events::cases(),
        codec::cases(),
        log::cases(),
        snapshot::cases(),
    ];
    lists.into_iter().flatten().collect()
}

pub fn named(name: &str) -> Option<Case> {
    all().into_iter().find(|case| case.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_have_a_group_and_a_case() {
        let mut names: Vec<_> = all().iter().map(|case| case.name).collect();
        assert!(names.iter().all(|name| name.split('/').count() == 2), "{names:?}");
        names.sort_unstable();
        let count = names.len();
        names.dedup();
        assert_eq!(names.len(), count);
    }

    #[test]
    fn what_is_counted_can_be_prepared_at_once() {
        assert!(all().iter().all(|case| case.counted.is_none_or(|count| count <= case.prepared_max)));
    }
}
