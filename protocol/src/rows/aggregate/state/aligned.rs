//! Aligned lists are ordinary sections of `last` that insert each event at the same position.

use super::{Entry, EventBatch, State};

impl State<'_> {
    /// Adds an event to these sections, unless one of them skips it.
    pub(super) fn add_aligned(&mut self, sections: &[usize], events: &EventBatch<'_>, row: usize, now_us: i64) {
        let new: Option<Vec<_>> = sections.iter().map(|number| self.entry_of(*number, events, row)).collect();
        new.into_iter().for_each(|new| self.insert_aligned(sections, &new));
        sections.iter().for_each(|number| self.trim_entries(*number, now_us));
    }

    pub(super) fn combine_aligned(&mut self, sections: &[usize], other: &Self, now_us: i64) {
        other.aligned_events(sections).for_each(|event| self.insert_aligned(sections, &event));
        sections.iter().for_each(|number| self.trim_entries(*number, now_us));
    }

    fn insert_aligned(&mut self, sections: &[usize], new: &[Entry<'_>]) {
        let position = self.aligned_events(sections).take_while(|event| event.as_slice() > new).count();
        for (&number, &entry) in sections.iter().zip(new) {
            let next = self.entries(number).nth(position).map(|(words, _)| words.start);
            self.insert_before(number, next, entry);
        }
    }

    /// For each position, its entry in every section.
    fn aligned_events(&self, sections: &[usize]) -> impl Iterator<Item = Vec<Entry<'_>>> {
        let mut lists = Vec::from_iter(sections.iter().map(|number| self.entries(*number)));
        std::iter::from_fn(move || lists.iter_mut().map(|list| Some(list.next()?.1)).collect())
    }
}
