//! The read path: multi-gets, consistency levels and staleness.

pub(crate) mod at_once;
pub(crate) mod fates;
pub(crate) mod freshness;
pub(crate) mod mixed;
pub mod reads;
pub(crate) mod rounds;
pub(crate) mod sampling;
pub(crate) mod serving;
pub(crate) mod unwritten;
