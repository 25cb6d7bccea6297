//! Stoa names for Feast names, as in `_names.py` of the plugin.

use ring::digest::{SHA256, digest};
use stoa_protocol::codec::check_name;

use crate::import::draft::Draft;
use crate::import::sanitize;

/// Leaves room for `_` and the hash in a name of 64 characters.
const STEM_LENGTH_MAX: usize = 55;

/// The name of a project, feature group, view, key column or feature.
pub(super) fn name_for(name: &str) -> String {
    let simple = sanitize(name);
    if name.is_ascii() && is_valid(&simple) { simple } else { hashed(name, "") }
}

/// A name that no other name or variant gives. A valid name without a variant stays as it is.
pub(super) fn hashed(name: &str, variant: &str) -> String {
    if variant.is_empty() && is_valid(name) {
        return name.to_owned();
    }
    let mut stem = String::new();
    for letter in name.to_lowercase().chars() {
        match letter {
            'a'..='z' => stem.push(letter),
            '0'..='9' if !stem.is_empty() => stem.push(letter),
            _ if stem.is_empty() || stem.ends_with('_') => {}
            _ => stem.push('_'),
        }
    }
    stem.truncate(STEM_LENGTH_MAX);
    let hash = digest(&SHA256, format!("{name}\0{variant}").as_bytes());
    let hash = u32::from_be_bytes(*hash.as_ref().first_chunk().expect("a SHA-256 hash has 32 bytes"));
    format!("{}_{hash:08x}", if stem.is_empty() { "x" } else { &stem })
}

/// [`name_for`], with a note if the name changes.
pub(super) fn noted_name(draft: &mut Draft, of: &str, name: &str) -> String {
    draft.rename(of, name, name_for(name))
}

fn is_valid(name: &str) -> bool {
    check_name("a name", name).is_ok()
}
