//! The extensions that this release supports.

use super::set::Known;
use super::{Extension, Extensions};
use crate::model::catalog::Definition;
use crate::model::item_kind::ItemKind;
use crate::options::freshness::{FeatureFreshness, FreshnessShare};
use crate::options::memory_quota::MemoryQuota;
use crate::options::source_shape::{AbsentIsNull, Computed, Explode, SourceFilter};
use crate::wire::codec::DecodeError;
use crate::wire::limits::DESCRIPTION_BYTES_MAX;
use crate::wire::versions::{EXTENSIONS_VERSION, LOADS_VERSION, STREAMS_VERSION};

/// Sorted by tag.
pub(super) const KNOWN: &[Known] = &[
    Known::of::<Documentation>(),
    Known::of::<OfflineOnly>(),
    Known::of::<SourceFilter>(),
    Known::of::<Explode>(),
    Known::of::<Computed>(),
    Known::of::<AbsentIsNull>(),
    Known::of::<StreamName>(),
    Known::of::<AllowOverlap>(),
    Known::of::<MemoryQuota>(),
    Known::of::<crate::options::checks::Checks>(),
    Known::of::<FreshnessShare>(),
    Known::of::<FeatureFreshness>(),
    Known::of::<crate::options::drift::IgnoreDrift>(),
    Known::of::<crate::options::drift::DriftInterval>(),
    Known::of::<crate::options::logging::Logging>(),
];

/// A link to a definition's documentation or runbook.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Documentation {
    /// An HTTP or HTTPS URL.
    pub url: String,
}
crate::wire_struct!(Documentation { url });

impl Documentation {
    /// A link to this URL.
    pub fn new(url: &str) -> Self {
        Self { url: url.to_owned() }
    }
}

impl Extension for Documentation {
    const TAG: u16 = 1;
    const NAME: &str = "documentation";
    const VERSION: u32 = EXTENSIONS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Project, ItemKind::Group, ItemKind::View, ItemKind::Source];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        let has_scheme = matches!(self.url.split_once("://"), Some(("http" | "https", rest)) if !rest.is_empty());
        if has_scheme && self.url.len() <= DESCRIPTION_BYTES_MAX && self.url.bytes().all(|b| b.is_ascii_graphic()) {
            return Ok(());
        }
        let allowed = format!("an http or https URL of up to {DESCRIPTION_BYTES_MAX} ASCII characters, without spaces");
        Err(DecodeError::invalid("the documentation link", format!("{:?}", self.url), allowed))
    }

    fn to_json(&self) -> String {
        // Rust and JSON escape printable ASCII alike.
        format!("{:?}", self.url)
    }
}

/// `online: false`: the feature group has rows only in its history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OfflineOnly {}

crate::wire_struct!(OfflineOnly {});

impl Extension for OfflineOnly {
    const TAG: u16 = 2;
    const NAME: &str = "online";
    const VERSION: u32 = LOADS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Group];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        Ok(())
    }

    fn to_json(&self) -> String {
        false.to_string()
    }
}

/// `stream`: names the sequence of offsets that a source reads. Another name starts the source over.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamName {
    /// The name.
    pub name: String,
}
crate::wire_struct!(StreamName { name });

impl StreamName {
    /// The stream of a source without this option.
    pub const DEFAULT: &str = "default";

    /// The option with this value.
    pub fn new(name: &str) -> Self {
        Self { name: name.to_owned() }
    }

    /// The stream of a source with these options.
    pub fn of(options: &Extensions) -> String {
        options.value::<Self>().ok().flatten().map_or_else(|| Self::DEFAULT.to_owned(), |stream| stream.name)
    }
}

impl Extension for StreamName {
    const TAG: u16 = 29;
    const NAME: &str = "stream";
    const VERSION: u32 = STREAMS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Source];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        crate::wire::codec::check_name("the name of a stream", &self.name)
    }

    fn to_json(&self) -> String {
        format!("{:?}", self.name)
    }
}

/// `allow_overlap: true`: a source may add events to a period that its aggregates have counted from another source.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AllowOverlap {}

crate::wire_struct!(AllowOverlap {});

impl Extension for AllowOverlap {
    const TAG: u16 = 30;
    const NAME: &str = "allow_overlap";
    const VERSION: u32 = STREAMS_VERSION;
    const KINDS: &[ItemKind] = &[ItemKind::Source];

    fn check(&self, _: &Definition) -> Result<(), DecodeError> {
        Ok(())
    }

    fn to_json(&self) -> String {
        true.to_string()
    }
}
