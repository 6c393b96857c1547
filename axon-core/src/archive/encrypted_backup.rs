//! Encrypts a snapshot [backup](crate::backup) with the key of an archive.
//!
//! ```text
//! "AXONBENC" | file id u128 | (bytes u32 | encrypted block)*            little endian
//! ```
//!
//! Each block is [encrypted](super::encryption) with the file id and its number, so blocks cannot
//! be reordered or taken from another file. The backup inside marks its own end, which detects a
//! truncation.

use super::encryption::{Encryption, Key};
use super::error::ArchiveError;
use crate::backup::ENCRYPTED;
use crate::runtime;
use bytes::{BufMut, Bytes};
use std::io::{self, BufRead, Read};

const BLOCK_BYTES_MAX: usize = 1 << 20;
/// Unlike an archive, a snapshot backup stays readable when the format is raised.
const FORMAT_MIN: u32 = 1;

/// The position in a sequence of blocks.
#[derive(Debug)]
struct Blocks {
    encryption: Encryption,
    file_id: [u8; 16],
    count: u64,
}

impl Blocks {
    /// Advances to the next block, and returns the name that it is encrypted with.
    fn next_name(&mut self) -> String {
        self.count += 1;
        format!("block {} of {:032x}", self.count, u128::from_le_bytes(self.file_id))
    }
}

/// Encrypts one backup.
#[derive(Debug)]
pub struct Encryptor(Blocks);

impl Encryptor {
    /// Starts a file.
    pub fn new(key: Key) -> Self {
        Self(Blocks {
            encryption: key.into(),
            file_id: runtime::random_u128().to_le_bytes(),
            count: 0,
        })
    }

    /// Takes the next bytes of the backup, and returns the next bytes of the file.
    pub fn encrypt(&mut self, part: &[u8]) -> Bytes {
        let Self(blocks) = self;
        let mut out = Vec::new();

        for block in part.chunks(BLOCK_BYTES_MAX) {
            if blocks.count == 0 {
                out.extend(ENCRYPTED.iter().chain(&blocks.file_id));
            }

            let name = blocks.next_name();
            let encrypted = blocks.encryption.encrypt(&name, block);
            out.put_u32_le(encrypted.len() as u32);
            out.put(encrypted);
        }
        out.into()
    }
}

/// Reads an encrypted backup, for [`restore`](crate::Builder::restore) and
/// [`inspect`](crate::backup::inspect). It returns only authenticated bytes.
#[derive(Debug)]
pub struct Decryptor<R> {
    source: R,
    blocks: Blocks,
    unread: Bytes,
}

impl<R: BufRead> Decryptor<R> {
    /// Wraps the file `source`.
    pub fn new(key: Key, source: R) -> Self {
        let blocks = Blocks { encryption: key.into(), file_id: [0; 16], count: 0 };
        Self { source, blocks, unread: Bytes::new() }
    }

    fn read_array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.source.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn next_block(&mut self) -> io::Result<Bytes> {
        if self.blocks.count == 0 {
            if self.read_array()? != *ENCRYPTED {
                return Err(io::Error::other(ArchiveError::NotEncrypted));
            }
            self.blocks.file_id = self.read_array()?;
        }

        let name = self.blocks.next_name();
        let bytes = u32::from_le_bytes(self.read_array()?) as usize;

        // The length is not authenticated yet, so it is bounded before it sizes a buffer. An
        // encrypted block is slightly larger than its content.
        if bytes > 2 * BLOCK_BYTES_MAX {
            return Err(io::Error::other(ArchiveError::damaged(&name, "invalid length")));
        }

        let mut encrypted = vec![0; bytes];
        self.source.read_exact(&mut encrypted)?;
        let content = self.blocks.encryption.decrypt_since(FORMAT_MIN, &name, encrypted.into());
        content.map_err(io::Error::other)
    }
}

impl<R: BufRead> Read for Decryptor<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.source.fill_buf()?.is_empty() {
            self.unread = self.next_block()?;
        }

        let bytes = out.len().min(self.unread.len());
        out[..bytes].copy_from_slice(&self.unread.split_to(bytes));
        Ok(bytes)
    }
}
