//! History tables, training sets and offline-only feature groups. Start at [`history`].

pub mod backlog;
pub mod history;
pub mod offline;
pub mod training;
