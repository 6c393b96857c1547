//! The layout of the small files in a data directory, each of which holds one value.

use crate::error::StorageError;
use crate::runtime::codec::{self, DecodeError};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The format of data directories and archives. Axon 0.1.0 writes format 12, and every later
/// version must read it.
///
/// An older binary relies on this number in the identity file to tell newer data from corruption.
/// Before you raise it, read "Changing a format or a command" in `CONTRIBUTING.md`.
pub(crate) const FORMAT: u32 = 12;

/// The layout of each file: these fields, and a checksum of all of them.
pub(super) struct FileEnvelope<'a> {
    magic: [u8; 8],
    pub(super) format: u32,
    /// The encoded value.
    body: &'a [u8],
}

impl<'a> FileEnvelope<'a> {
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, &'static str> {
        let truncated = "file is truncated";
        let (checked, checksum) = bytes.split_last_chunk().ok_or(truncated)?;
        let (magic, rest) = checked.split_first_chunk().ok_or(truncated)?;
        let (format, body) = rest.split_first_chunk().ok_or(truncated)?;

        if crc32c::crc32c(checked) != u32::from_le_bytes(*checksum) {
            return Err("checksum mismatch");
        }
        Ok(Self { magic: *magic, format: u32::from_le_bytes(*format), body })
    }
}

/// Returns the contents of a file that holds `value`.
pub(crate) fn encode<T: Serialize>(magic: [u8; 8], value: &T) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    bytes.extend_from_slice(&FORMAT.to_le_bytes());
    bytes.extend_from_slice(&codec::encode(value));
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// Decodes the value in a file.
pub(crate) fn decode<T>(bytes: &[u8], magic: [u8; 8], path: &Path) -> Result<T, StorageError>
where
    T: for<'de> Deserialize<'de>,
{
    let corrupt = |reason: &str| StorageError::corrupt(path, reason);
    let newer = |found: u32| StorageError::NewerFormat {
        path: path.display().to_string(),
        found,
        supported: FORMAT,
    };

    let file = FileEnvelope::parse(bytes).map_err(corrupt)?;
    if file.magic != magic {
        return Err(corrupt("wrong magic number"));
    }
    if file.format > FORMAT {
        return Err(newer(file.format));
    }

    codec::decode(file.body).map_err(|error| match error {
        DecodeError::Newer { found } => newer(u32::from(found)),
        DecodeError::Malformed(reason) => corrupt(&reason),
    })
}
