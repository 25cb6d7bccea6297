//! Generates API keys, and the records that the cluster stores for them.

use ring::digest::{SHA256, SHA512, digest};
use stoa_env::{Clock, Entropy, OsEntropy, RealClock};
use stoa_protocol::access::{ApiKey, KEY_MARK, KEY_PREFIX_BYTES, Role};
use stoa_protocol::calendar::DAY_US;

/// The number of secret characters in a key. Each is one of 62, so 33 of them carry more than 192 bits of entropy.
const SECRET_BYTES: usize = 33;
const ALPHABET: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// The number of characters before the dot in a Hopsworks API key.
const HOPSWORKS_PREFIX_BYTES: usize = 16;

/// Generates an API key. Returns the full key for its owner, and the record for the cluster to store.
pub fn make(project: String, name: String, role: Role, days: Option<u32>) -> (String, ApiKey) {
    let full_key = format!("{KEY_MARK}{}", letters(KEY_PREFIX_BYTES + SECRET_BYTES));
    let key = record(&full_key, project, name, role, days);
    (full_key, key)
}

/// Derives a Stoa key from a Hopsworks key, or returns `None` if the format is wrong. Stored keys depend on this
/// derivation, so it must not change.
pub fn of_hopsworks(hopsworks_key: &str) -> Option<String> {
    let (prefix, secret) = hopsworks_key.split_once('.')?;
    let hash = digest(&SHA512, hopsworks_key.as_bytes());
    let letters = hash.as_ref().iter().map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()]));
    let fits = prefix.len() == HOPSWORKS_PREFIX_BYTES && !secret.is_empty() && !secret.contains('.');
    fits.then(|| KEY_MARK.chars().chain(letters.take(KEY_PREFIX_BYTES + SECRET_BYTES)).collect())
}

/// Builds the record that the cluster stores for a key from [`make`] or [`of_hopsworks`]. It holds a hash, not the
/// secret.
pub fn record(full_key: &str, project: String, name: String, role: Role, days: Option<u32>) -> ApiKey {
    let prefix = full_key[KEY_MARK.len()..][..KEY_PREFIX_BYTES].to_owned();
    let expires_us = days.map(|days| RealClock.wall().0.saturating_add(DAY_US.saturating_mul(days.into())));
    let hash = digest(&SHA256, full_key.as_bytes()).as_ref().to_vec();
    ApiKey { prefix, name, project, role, hash, expires_us }
}

/// Returns `count` uniformly random alphanumeric characters.
pub fn letters(count: usize) -> String {
    let mut out = String::with_capacity(count);
    while out.len() < count {
        let is_unbiased = |byte: &u8| usize::from(*byte) < 256 / ALPHABET.len() * ALPHABET.len();
        let bytes = OsEntropy.next_u64().to_le_bytes();
        out.extend(
            bytes
                .iter()
                .filter(|byte| is_unbiased(byte))
                .map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])),
        );
    }
    out.truncate(count);
    out
}

/// Returns `name`, or only its prefix if it is a full API key. A key passed in place of its name must not reach the
/// audit log.
pub fn without_secret(name: String) -> String {
    let full_key = name.strip_prefix(KEY_MARK).filter(|rest| {
        rest.len() == KEY_PREFIX_BYTES + SECRET_BYTES && rest.bytes().all(|byte| ALPHABET.contains(&byte))
    });
    full_key.map_or(&*name, |rest| &rest[..KEY_PREFIX_BYTES]).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_alphanumeric_and_distinct() {
        let [one, two] = [letters(45), letters(45)];
        assert_ne!(one, two);
        assert!(one.len() == 45 && one.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    }
}
