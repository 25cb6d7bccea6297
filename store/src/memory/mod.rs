//! Memory that one thread writes while others read it without locks: allocation, reclamation and accounting.
//!
//! This module does not know about schemas, row layouts or commands. Start at [`slab`], which holds all row data in
//! arrays that never move, and at [`epochs`], which decides when their slots can be reused.
//!
//! All unsafe code of the store is here. Slab words are relaxed atomics, so a bug in their users can yield a wrong
//! value but no data race.
//!
//! | Unsafe module | Reason |
//! |---|---|
//! | [`words`], [`page_pool`] | Allocate zeroed memory, with huge pages where they pay off |
//! | [`page_size`] | Asks the C library |
//! | [`slab`] | Reaches a slot in a few instructions |
//! | [`copy`] | Loads several words at once, with bounds that were checked in advance |
//! | [`epoch_cell`] | Follows a pointer without a lock, which relies on the safe [`epochs`] and [`garbage`] |
//! | [`prefetch`], [`tags`] | Use CPU intrinsics |
#![allow(unsafe_code)]

#[cfg(all(test, loom))]
pub(crate) mod access_check;
pub(crate) mod arena;
pub(crate) mod copy;
pub(crate) mod dictionary;
pub(crate) mod epoch_cell;
pub(crate) mod epochs;
pub(crate) mod garbage;
mod page_pool;
mod page_size;
pub(crate) mod prefetch;
pub(crate) mod report;
pub(crate) mod segment_addr;
pub(crate) mod slab;
pub(crate) mod slot_allocator;
pub(crate) mod sync;
pub(crate) mod tags;
mod words;
