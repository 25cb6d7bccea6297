//! Feature groups that serve no reads because of `online: false`. See `docs/internals/offline-groups.md`.

use crate::model::about::FullName;

/// The [`Fill::input`](crate::generation::Fill::input) of the empty generation that frees an offline-only group's
/// memory.
pub const EMPTY_INPUT: u64 = u64::from_be_bytes(*b"offline\0");

/// Why a feature group serves no reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unserved {
    /// It is offline-only.
    Offline,
    /// It is offline-only, and its online rows are kept until they have been archived.
    Emptying,
    /// It was offline-only, and has not been refilled since.
    Unfilled,
}
crate::wire_enum!(Unserved { 1 => Offline, 2 => Emptying, 3 => Unfilled });

impl Unserved {
    /// Its name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Offline => "offline",
            Self::Emptying => "emptying",
            Self::Unfilled => "unfilled",
        }
    }

    /// Whether the feature group has `online: false`.
    pub fn is_offline(self) -> bool {
        self != Self::Unfilled
    }

    /// The error message of a read, with the remedy.
    pub fn explain(self, group: &str) -> String {
        let why = match self {
            Self::Offline | Self::Emptying => "is offline-only; to serve it, set `online: true` and",
            Self::Unfilled => "was offline-only and has not been refilled yet;",
        };
        format!("feature group {group} {why} run `stoa history refill {group}`")
    }
}

/// The response to a request for unserved feature groups.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UnservedList {
    /// The feature groups, each with its reason.
    pub groups: Vec<(FullName, Unserved)>,
}
crate::wire_struct!(UnservedList { groups: list });
