//! Compatibility with older releases: the cluster version that each definition needs ([`requirements`]), and the former
//! names of public items. No other folder depends on it.

mod methods;
pub mod modules;
pub mod requirements;
