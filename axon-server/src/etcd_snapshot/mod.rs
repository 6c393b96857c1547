//! Reads and writes a snapshot of etcd, as `etcdctl snapshot save` stores it.
//!
//! The file is etcd's database, followed by its SHA-256. These buckets matter:
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision, `_`, position in it, and `t` for a delete | a key-value |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev` | a revision |
//! | `lease` | id | the lease |
//! | `auth` | `authEnabled`, `authRevision` | a flag, a number |
//! | `authUsers`, `authRoles` | name | the user, the role |
//!
//! All calls block on the disk. Reading needs memory for a few values only.

mod bolt;
mod writer;

pub use writer::SnapshotWriter;

use crate::api::etcd::auth::{ROOT, root_permissions};
use crate::api::etcd::convert;
use crate::api::etcd::messages::{KeyPermission, KeyValue, UserOptions};
use axon_core::access::{Account, Accounts};
use axon_core::migration::SourceChange;
use axon_core::{LeaseId, Revision};
use bolt::{BoltDb, BoltEntry};
use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const DIGEST_BYTES: u64 = 32;
/// The size of a database is a multiple of this.
const ALIGNMENT: u64 = 512;
/// The keys of the bucket `meta` that have a compacted revision, in ascending order.
const COMPACTION_KEYS: [&str; 2] = ["finishedCompactRev", "scheduledCompactRev"];

/// Why a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The file is something else.
    #[error("this is not an etcd snapshot")]
    OtherFormat,
    /// The file does not end with a checksum.
    #[error(
        "the etcd snapshot has no checksum: it is truncated, or was copied from a data directory"
    )]
    NoChecksum,
    /// The file is not what etcd has written.
    #[error("the etcd snapshot is damaged: {0}")]
    Damaged(&'static str),
    /// The operating system returned an error.
    #[error("cannot read the etcd snapshot: {0}")]
    Io(#[from] io::Error),
}

impl From<prost::DecodeError> for SnapshotError {
    fn from(_: prost::DecodeError) -> Self {
        Self::Damaged("a record cannot be decoded")
    }
}

/// A snapshot whose checksum is verified.
#[derive(Debug)]
pub struct EtcdSnapshot {
    database: BoltDb,
    bytes: u64,
    compacted_revision: Revision,
    revision: Revision,
}

/// Reports whether `file` begins like a snapshot. A pipe never does.
#[must_use]
pub fn is_snapshot(file: &File) -> bool {
    let mut head = [0; bolt::MAGIC_END];
    file.read_exact_at(&mut head, 0).is_ok() && is_snapshot_head(&head)
}

/// Reports whether a file that begins with `head` is a snapshot.
pub(crate) fn is_snapshot_head(head: &[u8]) -> bool {
    bolt::has_magic(head)
}

impl EtcdSnapshot {
    /// Reads the whole file, and verifies it.
    ///
    /// # Errors
    /// If it is no snapshot, or is truncated or damaged.
    pub fn open(file: File) -> Result<Self, SnapshotError> {
        if !is_snapshot(&file) {
            return Err(SnapshotError::OtherFormat);
        }
        let bytes = verify(&file)?;
        let database = BoltDb::open(file, bytes)?;

        // A compaction counts from when it is scheduled.
        let mut compacted_revision = Revision::INITIAL;
        for entry in database.bucket("meta")? {
            let BoltEntry { key: name, value } = entry?;
            if COMPACTION_KEYS.iter().any(|key| name == *key) {
                compacted_revision = compacted_revision.max(Revision(leading_number(&value)?));
            }
        }

        // A compaction may have removed the newest changes, if they were deletes.
        let mut revision = compacted_revision;
        for entry in database.bucket("key")? {
            revision = revision.max(Revision(leading_number(&entry?.key)?));
        }
        Ok(Self { database, bytes, compacted_revision, revision })
    }

    /// Returns the size of the database in bytes, including its free pages.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the revision of the snapshot.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the revision after which the snapshot has every change.
    #[must_use]
    pub const fn compacted_revision(&self) -> Revision {
        self.compacted_revision
    }

    /// Returns the changes that are not compacted, in the order of their revisions.
    pub fn changes(
        &self,
    ) -> Result<impl Iterator<Item = Result<SourceChange, SnapshotError>>, SnapshotError> {
        let changes = self.database.bucket("key")?.map(|entry| {
            let BoltEntry { key, value } = entry?;
            decode_change(&key, &value)
        });
        Ok(changes.filter_map(Result::transpose))
    }

    /// Returns the leases, each with its time to live in milliseconds.
    pub fn leases(&self) -> Result<BTreeMap<LeaseId, u64>, SnapshotError> {
        let mut leases = BTreeMap::new();
        for entry in self.database.bucket("lease")? {
            let Lease { id, ttl_seconds } = Lease::decode(entry?.value)?;
            leases.insert(LeaseId(id), ttl_seconds.saturating_mul(1_000));
        }
        Ok(leases)
    }

    /// Returns the number that etcd raises with each change of its users and roles.
    pub fn auth_revision(&self) -> Result<u64, SnapshotError> {
        self.auth_setting("authRevision")?.map_or(Ok(0), |value| leading_number(&value))
    }

    /// Returns the users and the roles: none if authentication is disabled.
    pub fn accounts(&self) -> Result<Accounts, SnapshotError> {
        let mut accounts = Accounts::default();
        let is_enabled = self.auth_setting("authEnabled")?.is_some_and(|flag| flag == [1][..]);
        if !is_enabled {
            return Ok(accounts);
        }

        for entry in self.database.bucket("authRoles")? {
            let Role { name, granted } = Role::decode(entry?.value)?;

            // etcd 3.4 stores a permission that begins with the empty key, but it allows nothing.
            let granted = granted.iter().filter(|granted| !granted.key.is_empty());
            let permissions = granted.filter_map(convert::permissions).flatten();
            accounts.roles.insert(text(&name), permissions.collect());
        }

        // In etcd this role may do everything, and need not exist.
        accounts.roles.insert(ROOT.into(), root_permissions());

        for entry in self.database.bucket("authUsers")? {
            let User { name, password_hash, roles, options } = User::decode(entry?.value)?;
            let has_password =
                !password_hash.is_empty() && !options.unwrap_or_default().no_password;

            let password = has_password.then(|| text(&password_hash));
            let roles = roles.into_iter().filter(|role| accounts.roles.contains_key(role));
            accounts.users.insert(text(&name), Account { password, roles: roles.collect() });
        }
        Ok(accounts)
    }

    fn auth_setting(&self, name: &str) -> Result<Option<Bytes>, SnapshotError> {
        for entry in self.database.bucket("auth")? {
            let BoltEntry { key, value } = entry?;
            if key == name {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }
}

/// Compares the digest at the end of `file` with the database before it, and returns the size of
/// the database.
fn verify(file: &File) -> Result<u64, SnapshotError> {
    let file_bytes = file.metadata()?.len();
    if file_bytes % ALIGNMENT != DIGEST_BYTES {
        return Err(SnapshotError::NoChecksum);
    }
    let bytes = file_bytes - DIGEST_BYTES;

    let mut expected = [0; DIGEST_BYTES as usize];
    file.read_exact_at(&mut expected, bytes)?;
    if digest(file, bytes)? != expected {
        return Err(SnapshotError::Damaged("checksum mismatch"));
    }
    Ok(bytes)
}

/// Returns the SHA-256 of the first `bytes` of `file`.
fn digest(file: &File, bytes: u64) -> io::Result<[u8; DIGEST_BYTES as usize]> {
    let mut digest = Sha256::new();
    let mut buffer = vec![0; 1 << 20];
    for offset in (0..bytes).step_by(buffer.len()) {
        // Only the last part can be shorter than the buffer.
        buffer.truncate((bytes - offset) as usize);
        file.read_exact_at(&mut buffer, offset)?;
        digest.update(&buffer);
    }
    Ok(digest.finalize().into())
}

/// Decodes an entry of the bucket `key`. Returns `None` for the empty one with which `etcdutl`
/// raises the revision.
fn decode_change(position: &[u8], record: &[u8]) -> Result<Option<SourceChange>, SnapshotError> {
    /// The revision, `_`, and the position in the revision.
    const POSITION_BYTES: usize = 17;

    // Decoding from a slice copies, so that the key-value does not keep its page in memory.
    let stored = KeyValue::decode(record)?;
    if stored.key.is_empty() {
        return Ok(None);
    }

    let revision = Revision(leading_number(position)?);
    if position.get(POSITION_BYTES) == Some(&b't') {
        return Ok(Some(SourceChange::Delete { key: stored.key, revision }));
    }
    Ok(Some(SourceChange::Put(stored.into())))
}

/// Reads the number that `bytes` begin with.
fn leading_number(bytes: &[u8]) -> Result<u64, SnapshotError> {
    let number = bytes.first_chunk().ok_or(SnapshotError::Damaged("a number is truncated"))?;
    Ok(u64::from_be_bytes(*number))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[derive(Message)]
struct Lease {
    #[prost(uint64, tag = 1)]
    id: u64,
    #[prost(uint64, tag = 2)]
    ttl_seconds: u64,
}

#[derive(Message)]
struct User {
    #[prost(bytes, tag = 1)]
    name: Vec<u8>,
    #[prost(bytes, tag = 2)]
    password_hash: Vec<u8>,
    #[prost(string, repeated, tag = 3)]
    roles: Vec<String>,
    #[prost(message, optional, tag = 4)]
    options: Option<UserOptions>,
}

#[derive(Message)]
struct Role {
    #[prost(bytes, tag = 1)]
    name: Vec<u8>,
    #[prost(message, repeated, tag = 2)]
    granted: Vec<KeyPermission>,
}
