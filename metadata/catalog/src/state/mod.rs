//! The catalog's data: its maps and indexes, their encoding, and the differences between two versions.
//!
//! This folder validates nothing and knows no permissions. Start reading at `catalog.rs`.

mod catalog;
mod diff;
mod entries;
mod names;

pub use catalog::Catalog;
pub(crate) use catalog::{chunks, not_found};
pub use diff::{Change, Item, ItemId};
pub use entries::{
    Dropped, DroppedGroup, Federation, HiddenGeneration, KnownGenerations, KnownGroup, KnownHistory, KnownSource,
    KnownView, Mirror,
};
pub(crate) use entries::{DroppedObject, DroppedView};
pub(crate) use names::{name_of, name_of_view, subject_of, subject_of_view};
