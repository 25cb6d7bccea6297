//! Support for chained reads: access to responses before the read ends, and adding sub-requests after it has started.

use stoa_protocol::PartitionId;
use stoa_protocol::row_block::SectionRows;

use super::{MultiGet, Section, State};
use crate::read::split::SectionWeight;

impl MultiGet {
    /// Declares that later rounds depend on the responses. A response is then never replaced by another.
    pub(crate) fn expect_rounds(&mut self) {
        self.is_chained = true;
    }

    /// Adds sub-requests, which [`MultiGet::start_from`] then sends.
    pub(crate) fn extend(&mut self, sections: impl ExactSizeIterator<Item = (PartitionId, SectionWeight)>) {
        self.open += sections.len();
        self.sections.extend(sections.map(Section::new));
    }

    /// The response to a section, if it has arrived.
    #[inline]
    pub(crate) fn answer(&self, section: usize) -> Option<&SectionRows> {
        if let State::Answered(rows) = &self.sections.get(section)?.state { Some(rows) } else { None }
    }

    /// The sections that still wait for a response.
    pub(crate) fn open_sections(&self) -> impl Iterator<Item = usize> {
        (0..self.sections.len()).filter(|at| matches!(self.sections[*at].state, State::Open))
    }

    pub(crate) fn is_rejected(&self) -> bool {
        self.rejection.is_some()
    }
}
