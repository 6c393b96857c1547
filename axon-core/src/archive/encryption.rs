//! The envelope of every object: its path, encryption, and a checksum.
//!
//! ```text
//! "AXAR" | format u8 | key id [8] | salt [32] | length u8, path
//!        | content | tag [16] | crc32c u32, little endian
//! ```
//!
//! The content is encrypted with AES-256-GCM, and the header is authenticated with it. Each object
//! has a key of its own, the HMAC-SHA256 of its random salt, so the nonce can be constant. Plain
//! text has zeros as key id and salt, and no tag.
//!
//! The checksum detects a damaged object, the key id a wrong key, and the path a swapped object.

use super::error::{ArchiveError, Result};
use crate::error::{ConfigError, StorageError};
use crate::storage::identity::FORMAT;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{BufMut, Bytes};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};

const MAGIC: &[u8; 4] = b"AXAR";
const KEY_DIGITS: usize = 64;
const NO_KEY: [u8; 8] = [0; 8];
/// More than the envelope adds.
const OVERHEAD_BYTES: usize = 512;

/// The key of an archive, and of encrypted backups. Without it, nothing can be restored.
#[derive(Clone)]
pub struct Key(Box<hmac::Key>);

opaque_debug!(Key);

impl Key {
    /// Parses 64 hexadecimal digits, as `openssl rand -hex 32` prints them.
    ///
    /// # Errors
    /// If `text` is anything else.
    pub fn new(text: impl AsRef<[u8]>) -> Result<Self, ConfigError> {
        let text = text.as_ref().trim_ascii();
        if let Some(defect) = defect_of_key(text) {
            // This may be the only copy of the key, so never suggest a new one.
            let reason = format!("{defect}, but must be {KEY_DIGITS} hexadecimal digits");
            return Err(ConfigError::new("archive key", reason));
        }

        let digits = text.to_ascii_lowercase();
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &digits).into()))
    }

    fn id(&self) -> [u8; 8] {
        *hmac::sign(&self.0, b"key id").as_ref().first_chunk().expect("a digest has 32 bytes")
    }

    /// Derives the key of the object with this `salt`.
    fn cipher(&self, salt: &[u8; 32]) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, hmac::sign(&self.0, salt).as_ref());
        let key = key.expect("a digest has 32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

/// Returns why `text` is not a key, without quoting it.
fn defect_of_key(text: &[u8]) -> Option<String> {
    let is_key = |text: &[u8]| text.len() == KEY_DIGITS && text.iter().all(u8::is_ascii_hexdigit);
    if is_key(text) {
        return None;
    }
    if text.is_empty() {
        return Some("is empty".into());
    }

    let Some(other) = text.iter().position(|byte| !byte.is_ascii_hexdigit()) else {
        return Some(format!("has {} digits", text.len()));
    };
    let unwrapped: Vec<u8> =
        text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    if BASE64_STANDARD.decode(unwrapped).is_ok_and(|decoded| is_key(decoded.trim_ascii())) {
        return Some("is base64 (decode it with base64 -d)".into());
    }
    Some(format!("has another character at position {}", other + 1))
}

/// Whether the objects of an archive are encrypted.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Encryption {
    /// They are encrypted and authenticated with this key.
    Key(Key),
    /// Whoever has access to the bucket can read and forge all data.
    Plaintext,
}

impl From<Key> for Encryption {
    fn from(key: Key) -> Self {
        Self::Key(key)
    }
}

impl Encryption {
    /// Returns the object for `path`.
    pub(super) fn encrypt(&self, path: &str, content: &[u8]) -> Bytes {
        let mut id = NO_KEY;
        let mut salt = [0; 32];
        if let Self::Key(key) = self {
            id = key.id();
            SystemRandom::new().fill(&mut salt).expect("the system has random numbers");
        }

        let length = u8::try_from(path.len()).expect("paths are short");
        let header = [&MAGIC[..], &[FORMAT as u8], &id, &salt, &[length], path.as_bytes()].concat();

        let mut object = Vec::with_capacity(content.len() + OVERHEAD_BYTES);
        object.put_slice(&header);
        object.put_slice(content);
        if let Self::Key(key) = self {
            let (cipher, nonce) = key.cipher(&salt);
            let content = &mut object[header.len()..];
            let tag = cipher.seal_in_place_separate_tag(nonce, Aad::from(&header), content);
            object.put_slice(tag.expect("objects are far below the limit of GCM").as_ref());
        }

        object.put_u32_le(crc32c::crc32c(&object));
        object.into()
    }

    /// Verifies the object that was found at `path`, and returns its content.
    pub(super) fn decrypt(&self, path: &str, object: Bytes) -> Result<Bytes> {
        self.decrypt_since(FORMAT, path, object)
    }

    /// Like [`decrypt`](Self::decrypt), but also accepts older formats, from `format_min` on.
    pub(super) fn decrypt_since(
        &self,
        format_min: u32,
        path: &str,
        object: Bytes,
    ) -> Result<Bytes> {
        let damaged = |reason| ArchiveError::damaged(path, reason);
        let mut object = Vec::from(object);
        let checked = match object.split_last_chunk_mut() {
            Some((rest, crc)) if crc32c::crc32c(rest).to_le_bytes() == *crc => rest,
            _ => return Err(damaged("checksum mismatch")),
        };

        let header = EncryptionHeader::parse(checked).ok_or_else(|| damaged("invalid header"))?;
        check_format(path, header.format.into(), format_min)?;

        let (authenticated, content) = checked.split_at_mut(header.bytes);
        let content_bytes = match (self, header.key_id) {
            (Self::Plaintext, NO_KEY) => content.len(),
            (Self::Plaintext, _) => return Err(ArchiveError::KeyRequired),
            (Self::Key(_), NO_KEY) => return Err(ArchiveError::NotEncrypted),
            (Self::Key(key), id) if id != key.id() => return Err(ArchiveError::WrongKey),
            (Self::Key(key), _) => {
                let (cipher, nonce) = key.cipher(&header.salt);
                let opened = cipher.open_in_place(nonce, Aad::from(authenticated), content);
                opened.map_err(|_| damaged("authentication failed"))?.len()
            }
        };

        if header.path != path {
            return Err(ArchiveError::Swapped { path: path.into(), found: header.path });
        }
        Ok(Bytes::from(object).slice(header.bytes..header.bytes + content_bytes))
    }
}

fn check_format(path: &str, found: u32, format_min: u32) -> Result<(), StorageError> {
    if found < format_min {
        return Err(StorageError::OlderFormat { path: path.into() });
    }
    if found > FORMAT {
        return Err(StorageError::NewerFormat { path: path.into(), found, supported: FORMAT });
    }
    Ok(())
}

struct EncryptionHeader {
    format: u8,
    key_id: [u8; 8],
    salt: [u8; 32],
    path: String,
    /// Its length.
    bytes: usize,
}

impl EncryptionHeader {
    fn parse(object: &[u8]) -> Option<Self> {
        let (&format, rest) = object.strip_prefix(MAGIC)?.split_first()?;
        let (&key_id, rest) = rest.split_first_chunk()?;
        let (&salt, rest) = rest.split_first_chunk()?;
        let (&length, rest) = rest.split_first()?;
        let (path, rest) = rest.split_at_checked(length.into())?;
        let path = path.escape_ascii().to_string();
        Some(Self { format, key_id, salt, path, bytes: object.len() - rest.len() })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn no_byte_can_be_forged_without_the_key() {
        let key = Encryption::from(Key::new("5e1b09c4d7a2f386".repeat(4)).unwrap());
        let object = key.encrypt("a/b", b"secret");
        assert_eq!(key.decrypt("a/b", object.clone()).unwrap(), "secret");
        assert!(!object.windows(6).any(|bytes| bytes == b"secret"));
        assert_ne!(object, key.encrypt("a/b", b"secret"));

        for at in 0..object.len() - 4 {
            let mut flipped = object[..object.len() - 4].to_vec();
            flipped[at] ^= 1;
            for mut forged in [flipped, object[..at].to_vec()] {
                forged.put_u32_le(crc32c::crc32c(&forged));
                assert!(key.decrypt("a/b", forged.into()).is_err(), "byte {at}");
            }
        }

        let plain = Encryption::Plaintext.encrypt("a/b", b"forged");
        assert_eq!(key.decrypt("a/b", plain), Err(ArchiveError::NotEncrypted));
    }
}
