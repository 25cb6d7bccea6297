//! Extensions: options of a project, feature group, view or source that are not fields of [`Definition`].
//!
//! The definition types and their encodings are frozen. A new option is an [`Extension`] in [`options`], and travels
//! beside its definition in an [`Extended`] envelope. `docs/internals/extensions.md` explains how to add one.

pub mod options;
mod set;

use std::collections::BTreeMap;

pub use self::set::{EXTENSIONS_BYTES_MAX, Extensions, field_names};
use crate::model::about::{DefinitionId, FullName, Subject};
use crate::model::catalog::Definition;
use crate::model::item_kind::ItemKind;
use crate::wire::codec::{DecodeError, Reader, Wire, get_list, put_list};
use crate::wire::tagged::{Tag, Tagged};

/// The tagged field of a response that lists definitions.
const EXTENSIONS: Tag<ExtensionMap> = Tag::new(1);

/// The value of one option. Its constants and its encoding never change after a release.
pub trait Extension: Wire {
    /// Identifies it on the wire and on disk.
    const TAG: u16;
    /// Its field in a YAML document.
    const NAME: &str;
    /// The cluster version that introduces it.
    const VERSION: u32;
    /// The kinds of definitions that may have it.
    const KINDS: &[ItemKind];

    /// Validates it. This runs whenever the option or its definition changes.
    ///
    /// # Errors
    /// If the value is invalid, or does not fit the definition.
    fn check(&self, definition: &Definition) -> Result<(), DecodeError>;

    /// The value of its YAML field, as one line of JSON.
    fn to_json(&self) -> String;

    /// The cluster version that this value needs.
    fn required_version(&self) -> u32 {
        Self::VERSION
    }

    /// Whether a definition is of one of [`Self::KINDS`].
    fn applies_to(definition: &Definition) -> bool {
        Self::KINDS.contains(&match definition.subject() {
            Some(Subject::Project(_)) => ItemKind::Project,
            Some(Subject::Group(_)) => ItemKind::Group,
            Some(Subject::View(_)) => ItemKind::View,
            Some(Subject::Source(_)) => ItemKind::Source,
            Some(Subject::Entity(_)) | None => return false,
        })
    }
}

/// The extensions of several definitions.
pub type ExtensionMap = BTreeMap<Subject, Extensions>;

impl Wire for ExtensionMap {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(&Vec::from_iter(self.clone()), out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        get_sorted(input, "the list of extended definitions")
    }
}

/// The envelope: anything that holds definitions, with their extensions.
///
/// In a request, an entry replaces all extensions of its definition, and a definition without an entry keeps its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extended<T> {
    /// The definitions, or a message that has them.
    pub base: T,
    /// Their extensions.
    pub extensions: ExtensionMap,
    /// What the documents of its feature groups omit. Only a parser sets this, and it is never sent.
    pub omissions: Vec<(FullName, Omission)>,
}

/// A field that a document may omit only if the catalog already has its default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Omission {
    /// The `event_id` of a feature group with aggregates.
    EventId,
    /// The `among` of the `most_frequent` aggregate with this name.
    Among(String),
}

impl<T> Extended<T> {
    /// Combines the two parts.
    pub fn new(base: T, extensions: ExtensionMap) -> Self {
        Self { base, extensions, omissions: Vec::new() }
    }

    /// Converts the base, and keeps the extensions.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Extended<U> {
        Extended { base: convert(self.base), extensions: self.extensions, omissions: self.omissions }
    }

    /// The form of a response. Without extensions it has the encoding of `T`.
    pub fn into_response(self) -> Tagged<T> {
        let mut response = Tagged::from(self.base);
        response.fields.set(EXTENSIONS, Some(&self.extensions).filter(|all| !all.is_empty()));
        response
    }

    /// The reverse of [`Self::into_response`].
    ///
    /// # Errors
    /// If the field is malformed.
    pub fn from_response(response: Tagged<T>) -> Result<Self, DecodeError> {
        Ok(Self::new(response.message, response.fields.value(EXTENSIONS)?.unwrap_or_default()))
    }
}

impl<T> From<T> for Extended<T> {
    fn from(base: T) -> Self {
        Self::new(base, ExtensionMap::new())
    }
}

impl<T: Wire> Wire for Extended<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.base.put(out);
        self.extensions.put(out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self::new(Wire::get(input)?, Wire::get(input)?))
    }
}

impl Definition {
    /// Its key in an [`ExtensionMap`]. Grants, annotations, history settings and locations have none.
    pub fn subject(&self) -> Option<Subject> {
        if let DefinitionId::Of(subject) = self.id() { Some(subject) } else { None }
    }
}

/// The entries of a request that replaces the current extensions of definitions. `lookup` returns the current and the
/// wanted ones. A definition that has neither gets no entry, so that older clusters still accept the request.
pub fn replacements<'d, 'e>(
    definitions: impl IntoIterator<Item = &'d Definition>,
    lookup: impl Fn(&Subject) -> [Option<&'e Extensions>; 2],
) -> ExtensionMap {
    let entry = |subject| {
        let [current, wanted] = lookup(&subject).map(|found| found.filter(|found| !found.is_empty()));
        current.or(wanted).map(|_| (subject, wanted.cloned().unwrap_or_default()))
    };
    definitions.into_iter().filter_map(Definition::subject).filter_map(entry).collect()
}

/// Decodes a map. Duplicate keys are rejected, because one of their values would be lost.
fn get_sorted<K: Wire + Ord, V: Wire>(
    input: &mut Reader<'_>,
    field: &'static str,
) -> Result<BTreeMap<K, V>, DecodeError> {
    let entries: Vec<(K, V)> = get_list(input, field)?;
    match entries.is_sorted_by(|one, next| one.0 < next.0) {
        true => Ok(entries.into_iter().collect()),
        false => Err(DecodeError::invalid(field, "not sorted", "distinct keys in ascending order")),
    }
}
