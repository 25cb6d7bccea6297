//! The encoded extensions of one definition.
//!
//! ```text
//! u32 count, then for each:   u16 tag (ascending)   u32 minimum cluster version   u32 length   value
//! ```

use std::collections::BTreeMap;

use super::options::KNOWN;
use super::{Extension, get_sorted};
use crate::model::catalog::Definition;
use crate::model::item_kind::ItemKind;
use crate::wire::codec::{DecodeError, Reader, Wire, put_list};
use crate::wire::versions::EXTENSIONS_VERSION;

/// Maximum encoded size of one definition's extensions. Every node keeps them in memory.
pub const EXTENSIONS_BYTES_MAX: usize = 64 << 10;

/// The extensions of one definition. Those of a newer release are kept and written back unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extensions(BTreeMap<u16, Entry>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    version: u32,
    value: Vec<u8>,
}
crate::wire_struct!(Entry { version, value });

impl Extensions {
    /// The value of an option, if it is set.
    ///
    /// # Errors
    /// If its bytes are not an `E`, which cannot happen after [`Self::check`].
    pub fn value<E: Extension>(&self) -> Result<Option<E>, DecodeError> {
        self.0.get(&E::TAG).map(|entry| E::from_bytes(&entry.value)).transpose()
    }

    /// Whether an option is set.
    pub fn has<E: Extension>(&self) -> bool {
        self.0.contains_key(&E::TAG)
    }

    /// Sets an option.
    pub fn set<E: Extension>(&mut self, value: &E) {
        self.0.insert(E::TAG, Entry { version: value.required_version(), value: value.to_bytes() });
    }

    /// Removes an option.
    pub fn remove<E: Extension>(&mut self) {
        self.0.remove(&E::TAG);
    }

    /// Whether no option is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The cluster version that a request with these extensions needs.
    pub fn version(&self) -> u32 {
        self.0.values().map(|entry| entry.version).fold(EXTENSIONS_VERSION, u32::max)
    }

    /// Adds the options of `current` that this release does not know, and so cannot have been asked to remove.
    pub fn keep_unknown(&mut self, current: &Self) {
        self.0.extend(current.0.clone().into_iter().filter(|(tag, _)| Known::find(*tag).is_none()));
    }

    /// Takes an option from `current`, unless it is set.
    pub fn keep<E: Extension>(&mut self, current: &Self) {
        if let Some(entry) = current.0.get(&E::TAG) {
            self.0.entry(E::TAG).or_insert_with(|| entry.clone());
        }
    }

    /// A hash, or 0 if there are none. The precondition of an extended change XORs it into [`Definition::fingerprint`].
    pub fn fingerprint(&self) -> u64 {
        if self.is_empty() { 0 } else { xxhash_rust::xxh3::xxh3_64(&self.to_bytes()) }
    }

    /// Validates the options of a definition.
    ///
    /// # Errors
    /// If one is unknown to this release, is invalid, or does not fit the definition.
    pub fn check(&self, definition: &Definition) -> Result<(), DecodeError> {
        let bytes = self.to_bytes().len();
        if bytes > EXTENSIONS_BYTES_MAX {
            let allowed = format!("at most {EXTENSIONS_BYTES_MAX} bytes");
            return Err(DecodeError::invalid("the size of the options", bytes, allowed));
        }
        for (tag, Entry { version, value }) in &self.0 {
            let Some(known) = Known::find(*tag).filter(|known| (known.version)(value) == *version) else {
                let found = format!("unknown (tag {tag}, cluster version {version})");
                return Err(DecodeError::invalid("an option", found, "one that this release supports; upgrade Stoa"));
            };
            if !(known.applies_to)(definition) {
                return Err(DecodeError::invalid("an option", known.name, "one for this kind of definition"));
            }
            (known.check)(value, definition)?;
        }
        Ok(())
    }

    /// The name and JSON value of each option. An unknown one becomes a field that no parser accepts.
    pub fn fields(&self) -> impl Iterator<Item = (String, String)> {
        self.0.iter().map(|(tag, Entry { version, value })| {
            let field = Known::find(*tag).and_then(|known| Some((known.name.to_owned(), (known.to_json)(value)?)));
            field.unwrap_or_else(|| (format!("unknown_option_{tag}"), format!("\"from cluster version {version}\"")))
        })
    }
}

impl Wire for Extensions {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(&Vec::from_iter(self.0.clone()), out);
    }

    fn get(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        get_sorted(input, "the list of extensions").map(Self)
    }
}

/// The YAML fields that extensions add to a kind of definition, without nested ones.
pub fn field_names(kind: ItemKind) -> Vec<&'static str> {
    KNOWN
        .iter()
        .filter(|known| known.kinds.contains(&kind) && !known.name.contains('.'))
        .map(|known| known.name)
        .collect()
}

/// An [`Extension`] with its type erased.
pub(super) struct Known {
    tag: u16,
    name: &'static str,
    version: fn(&[u8]) -> u32,
    kinds: &'static [ItemKind],
    applies_to: fn(&Definition) -> bool,
    check: fn(&[u8], &Definition) -> Result<(), DecodeError>,
    to_json: fn(&[u8]) -> Option<String>,
}

impl Known {
    pub const fn of<E: Extension>() -> Self {
        Self {
            tag: E::TAG,
            name: E::NAME,
            version: |bytes| E::from_bytes(bytes).map_or(E::VERSION, |value| value.required_version()),
            kinds: E::KINDS,
            applies_to: E::applies_to,
            check: |bytes, definition| E::from_bytes(bytes)?.check(definition),
            to_json: |bytes| E::from_bytes(bytes).ok().map(|value| value.to_json()),
        }
    }

    fn find(tag: u16) -> Option<&'static Self> {
        KNOWN.iter().find(|known| known.tag == tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::extension::options::Documentation;
    use crate::wire::versions::SUPPORTED_VERSIONS;

    const DOCUMENTATION: &[u8] = b"\x01\0\x0e\0\0\0\x0c\0\0\0\x08\0\0\0http://a";
    const UNKNOWN: &[u8] = b"\xff\0\x63\0\0\0\x01\0\0\0x";

    fn list(entries: &[&[u8]]) -> Vec<u8> {
        [(entries.len() as u32).to_bytes(), entries.concat()].concat()
    }

    #[test]
    fn the_table_has_distinct_tags_and_supported_versions_and_kinds() {
        assert!(KNOWN.is_sorted_by(|one, next| one.tag < next.tag));
        assert!(KNOWN.iter().all(|known| (EXTENSIONS_VERSION..=SUPPORTED_VERSIONS.1).contains(&(known.version)(&[]))));
        assert_eq!(field_names(ItemKind::Entity), [""; 0]);
    }

    #[test]
    fn an_unknown_option_survives_the_removal_and_addition_of_a_known_one() {
        let both = list(&[DOCUMENTATION, UNKNOWN]);
        let mut wanted = Extensions::default();
        wanted.keep_unknown(&Extensions::from_bytes(&both).unwrap());
        assert_eq!((wanted.to_bytes(), wanted.version()), (list(&[UNKNOWN]), 99));
        wanted.set(&Documentation::new("http://a"));
        assert_eq!(wanted.to_bytes(), both);
        assert!(wanted.fields().map(|(name, _)| name).eq(["documentation", "unknown_option_255"]));
    }

    #[test]
    fn truncated_repeated_and_unsorted_entries_are_rejected() {
        let both = list(&[DOCUMENTATION, UNKNOWN]);
        assert!((0..both.len()).all(|end| Extensions::from_bytes(&both[..end]).is_err()));
        assert!(Extensions::from_bytes(&list(&[UNKNOWN, UNKNOWN])).is_err());
        assert!(Extensions::from_bytes(&list(&[UNKNOWN, DOCUMENTATION])).is_err());
    }
}
