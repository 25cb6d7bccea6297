//! Compression, encryption and the checksum of every file.
//!
//! ```text
//! 0  7 bytes   "STOABAK"
//! 7  u8        format version
//! 8  u8        cipher: 0 none, 1 AES-256-GCM
//! 9  32 bytes  salt, only with a cipher
//!    ...       a zstd frame, encrypted and followed by a 16-byte tag if there is a cipher
//!    u128      XXH3 of all the above, seeded with the XXH3 of the file's name
//! ```
//!
//! The checksum needs no key, so damage can be told from a wrong key. Later versions must keep it and the first 8 bytes.

use std::io::Read;
use std::num::NonZeroU32;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{hkdf, pbkdf2};
use stoa_protocol::requirements::backup_format;
use stoa_protocol::versions::SUPPORTED_VERSIONS;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::Error;

const MAGIC: &[u8; 7] = b"STOABAK";
/// The format of every file that earlier releases can read.
pub(crate) const FIRST_FORMAT: u8 = 1;
const SALT_BYTES: usize = 32;
const ZSTD_LEVEL: i32 = 1;
/// Limits the memory that a crafted file can claim. Only a catalog near its own limits comes close.
pub(crate) const CONTENT_BYTES_MAX: u64 = 2 << 30;

const SECRET_BYTES_MIN: usize = 16;
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).expect("it is not zero");

/// An encryption key.
#[derive(Clone)]
pub struct Key([u8; 32]);

impl Key {
    /// Derives the key from the contents of a key file. Line endings at its end are ignored.
    ///
    /// # Errors
    /// The secret is shorter than 16 bytes.
    pub fn derive(mut secret: &[u8]) -> Result<Self, Error> {
        while let [rest @ .., b'\r' | b'\n'] = secret {
            secret = rest;
        }
        if secret.len() < SECRET_BYTES_MIN {
            return Err(Error::Refused(format!(
                "the encryption key must have at least {SECRET_BYTES_MIN} bytes; create one with `openssl rand -hex 32`"
            )));
        }
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PBKDF2_ROUNDS, b"stoa backup 1", secret, &mut key);
        Ok(Self(key))
    }

    /// Each file has a key of its own, so the nonce can be constant.
    fn for_file(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[], &AES_256_GCM).expect("32 bytes are within the limit of HKDF");
        (LessSafeKey::new(key.into()), Nonce::assume_unique_for_key([0; 12]))
    }
}

/// Why a file cannot be opened.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Damaged(String),
    Unreadable(String),
}

fn checksum(name: &str, bytes: &[u8]) -> [u8; 16] {
    xxh3_128_with_seed(bytes, xxh3_64(name.as_bytes())).to_le_bytes()
}

pub(crate) fn seal(format: u8, name: &str, content: &[u8], key: Option<&Key>) -> Vec<u8> {
    let mut body = zstd::bulk::compress(content, ZSTD_LEVEL).expect("compressing into memory cannot fail");
    let mut file = Vec::with_capacity(body.len() + 128);
    file.extend_from_slice(MAGIC);
    file.extend([format, key.is_some().into()]);
    if let Some(key) = key {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).expect("the kernel provides random bytes");
        let (key, nonce) = key.for_file(&salt);
        key.seal_in_place_append_tag(nonce, Aad::from(name), &mut body).expect("a file is far below the limit of GCM");
        file.extend_from_slice(&salt);
    }
    file.extend_from_slice(&body);
    file.extend(checksum(name, &file));
    file
}

/// Checks the checksum, and returns the length of what it covers.
pub(crate) fn check(name: &str, file: &[u8]) -> Result<usize, Fault> {
    match file.split_last_chunk() {
        Some((covered, sum)) if checksum(name, covered) == *sum => Ok(covered.len()),
        _ => Err(Fault::Damaged("is damaged: its checksum does not match".into())),
    }
}

pub(crate) fn open(name: &str, mut file: Vec<u8>, key: Option<&Key>) -> Result<Vec<u8>, Fault> {
    let damaged = |why: &str| Fault::Damaged(format!("is damaged: {why}"));
    let unreadable = |problem: &str| Fault::Unreadable(problem.into());
    let length = check(name, &file)?;
    let header = file[..length].split_first_chunk_mut::<9>().filter(|(header, _)| header.starts_with(MAGIC));
    let (&mut [.., version, cipher], rest) = header.ok_or_else(|| damaged("it has no header"))?;
    if !(FIRST_FORMAT..=backup_format(SUPPORTED_VERSIONS.1)).contains(&version) {
        return Err(unreadable(&format!("has format version {version}; read it with a newer release of Stoa")));
    }
    let compressed = match (cipher, key) {
        (0, None) => rest,
        // Accepting it would let anyone who can write to the storage replace an encrypted file.
        (0, Some(_)) => return Err(unreadable("is not encrypted, but an encryption key was given")),
        (1, None) => return Err(unreadable("is encrypted; give its encryption key with --key-file")),
        (1, Some(key)) => {
            let (salt, body) = rest.split_at_mut_checked(SALT_BYTES).ok_or_else(|| damaged("it has no salt"))?;
            let (key, nonce) = key.for_file(salt);
            let opened = key.open_in_place(nonce, Aad::from(name), body);
            opened.map_err(|_| unreadable("cannot be decrypted: wrong encryption key"))?
        }
        _ => return Err(damaged("its cipher is unknown")),
    };
    let size = zstd::zstd_safe::get_frame_content_size(compressed).ok().flatten();
    let size = size.filter(|size| *size <= CONTENT_BYTES_MAX).ok_or_else(|| damaged("its size is invalid"))?;
    let mut content = Vec::with_capacity(size.min(32 << 20) as usize);
    let read = zstd::Decoder::with_buffer(&*compressed).and_then(|frame| frame.take(size).read_to_end(&mut content));
    read.map(|_| content).map_err(|error| damaged(&error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: &[u8] = b"a customer's address";

    #[test]
    fn every_flipped_bit_truncation_and_rename_is_reported_as_damage() {
        for key in [None, Some(&Key([1; 32]))] {
            let file = seal(FIRST_FORMAT, "a", CONTENT, key);
            assert_eq!(open("a", file.clone(), key).unwrap(), CONTENT);
            assert_eq!(file.windows(CONTENT.len()).any(|bytes| bytes == CONTENT), key.is_none());
            assert!(matches!(open("b", file.clone(), key), Err(Fault::Damaged(_))));
            for bit in 0..file.len() * 8 {
                let mut flipped = file.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert!(matches!(open("a", flipped, key), Err(Fault::Damaged(_))));
                assert!(matches!(open("a", file[..bit / 8].to_vec(), key), Err(Fault::Damaged(_))));
            }
        }
    }

    #[test]
    fn a_wrong_key_and_a_newer_format_are_not_reported_as_damage() {
        let problem = |file, key| match open("a", file, key) {
            Err(Fault::Unreadable(problem)) => problem,
            other => panic!("{other:?}"),
        };
        let (key, other) = (Key([1; 32]), Key([2; 32]));
        assert!(problem(seal(FIRST_FORMAT, "a", CONTENT, Some(&key)), Some(&other)).contains("wrong encryption key"));
        assert!(problem(seal(FIRST_FORMAT, "a", CONTENT, Some(&key)), None).contains("--key-file"));
        assert!(problem(seal(FIRST_FORMAT, "a", CONTENT, None), Some(&key)).contains("not encrypted"));
        let mut newer = b"STOABAK\x63\0".to_vec();
        newer.extend(checksum("a", &newer));
        assert!(problem(newer, None).contains("format version 99"));
    }

    proptest::proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn arbitrary_bytes_under_a_valid_checksum_never_panic(edits: Vec<(u8, u8)>, length: u8, is_encrypted: bool) {
            let key = is_encrypted.then_some(&Key([1; 32]));
            let mut file = seal(FIRST_FORMAT, "a", CONTENT, key);
            file.truncate(usize::from(length).clamp(1, file.len() - 16));
            let size = file.len();
            edits.into_iter().take(2).for_each(|(at, byte)| file[usize::from(at) % size] = byte);
            file.extend(checksum("a", &file));
            let opened = open("a", file, key);
            assert!(!is_encrypted || opened.is_err() || opened.unwrap() == CONTENT);
        }
    }

    #[test]
    fn a_key_file_may_end_with_any_line_ending() {
        assert_eq!(Key::derive(b"0123456789abcdef\r\n").unwrap().0, Key::derive(b"0123456789abcdef").unwrap().0);
        assert!(Key::derive(b"0123456789abcde\n").is_err());
    }
}
