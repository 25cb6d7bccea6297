//! The data model: the definitions of entities, feature groups, views and sources, and the rules for changing them.
//!
//! It holds expressions only as text, and knows nothing about rows or requests. Start at [`catalog`], then [`view`].

pub mod about;
pub(crate) mod aggregate;
pub mod catalog;
pub mod encoders;
pub mod evolution;
pub mod feature;
pub mod field_path;
pub(crate) mod history_setting;
pub(crate) mod item_kind;
pub(crate) mod location;
pub mod lookup;
pub mod on_demand;
pub(crate) mod permissions;
pub mod quota;
pub mod source;
pub mod view;
