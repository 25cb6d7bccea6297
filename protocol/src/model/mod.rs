//! The data model: the definitions of entities, feature groups, views and sources, and the rules for changing them.
//!
//! It holds expressions only as text, and knows nothing about rows or requests. Start at [`catalog`], then [`view`].

pub mod about;
pub mod catalog;
pub mod evolution;
pub mod feature;
pub mod field_path;
pub mod lookup;
pub mod on_demand;
pub mod quota;
pub mod source;
pub mod view;
