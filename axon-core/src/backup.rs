//! Backups: the whole store at one revision as a stream of bytes, and a new cluster made from one.
//!
//! The format wraps the chunks of [`transfer`](crate::mvcc::transfer), which contain the checksums,
//! the counts and the hash over all rows:
//!
//! ```text
//! "AXONBKUP" | format u16 | (bytes u32 | chunk)* | 0 u32            little endian
//! ```
//!
//! The final zero distinguishes a complete file from a truncated one. After it, a file that
//! `etcdctl` has saved has zeros up to a multiple of 512 bytes, and a SHA-256, which etcd's tools
//! expect.
//!
//! * A backup contains everything except the log and the history: the keys and values, leases,
//!   users, sessions, idempotency keys, the revision and the cluster time.
//! * It is of one revision, and contains every write that was acknowledged before it began.
//! * It needs a view of the last checkpoint and memory for one chunk, and blocks nobody.
//! * A [restore](crate::Builder::restore) changes nothing unless the whole backup was verified.
//! * A restored store is a new cluster with one member. The replicas of the old cluster are
//!   rejected by its id, and neither its node ids nor its revisions are reused.
//! * Restore on one node, and let the others join. Restores on several nodes are not merged into
//!   one cluster: all but one would have to discard a state, and may have taken writes.

mod convert;
mod foreign;

#[cfg(feature = "serve")]
pub use foreign::ForeignStore;
pub(crate) use foreign::restore_foreign;

use crate::access::{Token, TokenTable};
use crate::config;
use crate::error::{Error, StorageError};
use crate::machine::access;
use crate::machine::commands::CLUSTER_VERSION;
use crate::mvcc::Summary;
use crate::mvcc::transfer::{CHUNK_FRAME_BYTES_MAX, SnapshotSink, SnapshotSource};
use crate::raft::engine::offline::{self, NewCluster};
use crate::replica::Replica;
use crate::runtime::{self, TaskRuntime};
use crate::storage::identity::{self, DataDir, Identity};
use crate::storage::memory::MemState;
use crate::storage::{StateStore, StateView, Storage, StorageEngine, Table};
use crate::types::{ClusterId, Member, NodeId, Revision};
use bytes::{BufMut, Bytes, BytesMut};
use std::fmt;
use std::fs;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The magic bytes at the start of a backup.
const MAGIC: &[u8; 8] = b"AXONBKUP";
/// How backups began in builds before format 1, whose data this Axon cannot read.
const EARLIER_BUILD: &[u8; 8] = b"AXONBACK";
/// The newest supported format.
const FORMAT: u16 = 3;
/// The newest format whose rows must be converted when they are loaded.
const CONVERTED_FORMAT_MAX: u16 = 2;
/// The magic bytes at the start of an encrypted backup.
pub(crate) const ENCRYPTED: &[u8; 8] = b"AXONBENC";
/// A backup that `etcdctl` has saved is padded to a multiple of this, before its digest.
pub const PADDING_ALIGNMENT: usize = 512;
/// The length of that digest.
const DIGEST_BYTES: usize = 32;

/// A backup in progress. Created by [`Cluster::backup`](crate::Cluster::backup).
///
/// It holds a view of a checkpoint: until it is dropped, disk space freed by later changes is not
/// reused. If the disk runs short because of that, the backup fails.
pub struct Backup {
    cluster_id: ClusterId,
    /// What precedes the next chunk: the head of the file, until the first part.
    head: BytesMut,
    /// `None` after the last part.
    source: Option<SnapshotSource>,
    revision: Revision,
    /// Dropped last: the backup is read on it.
    runtime: TaskRuntime,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup")
            .field("cluster_id", &self.cluster_id)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

impl Backup {
    /// Starts a backup of `source`, a snapshot of `replica`.
    pub(crate) fn new(replica: &Replica, source: SnapshotSource, runtime: TaskRuntime) -> Self {
        let source = source.without_history();
        let cluster_id = replica.context.identity.cluster_id;
        let revision = source.revision();
        let head = MAGIC.iter().chain(&FORMAT.to_le_bytes()).collect();
        Self { cluster_id, head, source: Some(source), revision, runtime }
    }

    /// Returns the revision of the backup.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the cluster of the backup.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Returns the next part, of about 64 KiB at most unless one key-value is larger; `None` after
    /// the last. The concatenated parts are the backup.
    ///
    /// Not cancel safe: if it is dropped, the backup has ended and is incomplete.
    ///
    /// # Errors
    /// Errors of the disk. After an error there are no more parts.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let Some(mut source) = self.source.take() else { return Ok(None) };
        let reading = runtime::blocking(move || {
            let chunk = source.next_chunk();
            (source, chunk)
        });
        let (source, chunk) = self.runtime.run(reading).await;

        let mut part = std::mem::take(&mut self.head);
        match chunk? {
            Some(chunk) => {
                part.put_u32_le(chunk.len() as u32);
                part.extend_from_slice(&chunk);
                self.source = Some(source);
            }
            None => part.put_u32_le(0),
        }
        Ok(Some(part.freeze()))
    }
}

/// The replica that a restore creates.
pub(crate) struct RestoreTarget {
    pub(crate) data_dir: PathBuf,
    pub(crate) name: String,
    pub(crate) engine: Arc<dyn StorageEngine>,
    pub(crate) options: RestoreOptions,
}

/// The options of [`Builder::restore`](crate::Builder::restore).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The new cluster's id; `None`: a random one.
    pub cluster_id: Option<ClusterId>,
    /// Whether to restore users from a backup, although they may have been removed or have lost
    /// permissions since. Without it, a backup that has users is refused. An archive knows of such
    /// changes, so a restore from there ignores this.
    pub accept_old_users: bool,
    /// Whether to drop all named tokens and login tokens. Otherwise those that were revoked after
    /// the backup are valid again.
    pub drop_tokens: bool,
}

impl RestoreOptions {
    /// Fails if a backup has `users`, and the options do not accept those.
    fn check_users(self, users: usize) -> Result<(), Error> {
        if users == 0 || self.accept_old_users {
            return Ok(());
        }

        let reason = "a restore would revive the users, roles and tokens of the backup, even if \
                      they have been revoked since; nothing was restored: pass --users then \
                      (`accept_old_users`), and to leave out the tokens also --drop-tokens";
        Err(Error::conflict(reason))
    }
}

/// What a backup contains. Returned by [`inspect`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Contents {
    /// Its cluster; `None` if that had no id yet.
    pub cluster_id: Option<ClusterId>,
    /// Its revision.
    pub revision: Revision,
    /// When the leader accepted the last command in it.
    pub time: SystemTime,
    /// The number of keys.
    pub keys: u64,
    /// The names of the users.
    pub users: Vec<String>,
}

impl Contents {
    pub(crate) fn read(view: &dyn StateView) -> Result<Self, StorageError> {
        let Summary { metadata, totals, .. } = Summary::read(view)?.unwrap_or_default();
        Ok(Self {
            cluster_id: metadata.cluster_id,
            revision: metadata.revision,
            time: UNIX_EPOCH + Duration::from_millis(metadata.wall_clock.millis()),
            keys: totals.rows[Table::Kv.index()],
            users: Summary::access(view)?.users.keys().cloned().collect(),
        })
    }
}

/// Verifies a backup as a restore does, without writing anything. Blocks on `source`.
///
/// # Errors
/// The backup is truncated, damaged or not a backup.
pub fn inspect(mut source: impl Read) -> Result<Contents, Error> {
    let format = check_head(&mut source)?;

    // Only the rows that `Contents` needs are kept in memory.
    let state = MemState::new();
    let sink = begin_load(&state, format)?.keeping(|table, key| {
        let is_access = table == Table::System && key.starts_with(&[access::PREFIX]);
        table == Table::Meta || is_access
    });
    load(sink, || next_chunk(&mut source))?;
    Ok(Contents::read(&*state.view()?)?)
}

/// The result of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The new cluster.
    pub cluster_id: ClusterId,
    /// The id of its only member.
    pub node_id: NodeId,
    /// The store's revision: greater than all revisions of the old cluster.
    pub revision: Revision,
    /// What was restored.
    pub contents: Contents,
    /// The named tokens and login tokens that are valid in the new cluster.
    #[cfg(feature = "serve")]
    pub tokens: Vec<Token>,
}

/// See [`Builder::restore`](crate::Builder::restore).
pub(crate) fn restore(mut source: impl Read, target: RestoreTarget) -> Result<Restored, Error> {
    let format = check_head(&mut source)?;
    let restore = PendingRestore::begin(target)?;

    let sink = begin_load(&*restore.storage.state, format)?;
    load(sink, || next_chunk(&mut source))?;
    if format <= CONVERTED_FORMAT_MAX {
        convert::system_rows(&*restore.storage.state, format)?;
    }

    let access = Summary::access(&*restore.storage.state.view()?)?;
    restore.target.options.check_users(access.users.len())?;
    restore.finish()
}

/// Starts to load a backup of `format` into `state`.
fn begin_load(state: &dyn StateStore, format: u16) -> Result<SnapshotSink, StorageError> {
    let any_cluster = None;
    let sink = SnapshotSink::begin(state, any_cluster)?;
    Ok(if format <= CONVERTED_FORMAT_MAX { sink.converting_meta(convert::meta_row) } else { sink })
}

/// Returns the error for an unusable backup. Storage's own errors talk about replicas.
fn unusable(reason: impl std::fmt::Display) -> Error {
    Error::mismatch("the backup", format!("{reason}: use another copy"))
}

/// Blames corruption on the backup, and passes other errors on.
fn backup_error(error: StorageError) -> Error {
    match error {
        StorageError::Corrupt { reason, .. } => unusable(reason),
        error => error.into(),
    }
}

fn read_error(error: &io::Error) -> Error {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return unusable("backup is truncated");
    }
    StorageError::io("cannot read", "the backup", error).into()
}

/// Reads the magic bytes, and returns the format if this Axon can read what follows.
fn check_head(source: &mut impl Read) -> Result<u16, Error> {
    let mut head = [0; MAGIC.len() + 2];
    source.read_exact(&mut head).map_err(|error| read_error(&error))?;
    let [magic @ .., low, high] = head;

    match &magic {
        MAGIC => {}
        EARLIER_BUILD => {
            let reason = "an earlier build of Axon wrote this backup in a format that is not \
                          supported; nothing was restored: use that build";
            return Err(Error::mismatch("the backup", reason));
        }
        ENCRYPTED => {
            let reason = "the file is encrypted: pass its key (--archive-key-file)";
            return Err(Error::mismatch("the backup", reason));
        }
        _ => return Err(unusable("this is not a backup")),
    }

    match u16::from_le_bytes([low, high]) {
        format @ 1..=FORMAT => Ok(format),
        0 => Err(unusable("header is corrupt")),
        found => Err(Error::from(StorageError::NewerFormat {
            path: "the backup".into(),
            found: found.into(),
            supported: FORMAT.into(),
        })),
    }
}

/// Reads the next chunk; `None` at the end, which must be the end of `source`.
fn next_chunk(source: &mut impl Read) -> Result<Option<Vec<u8>>, Error> {
    let mut length = [0; 4];
    source.read_exact(&mut length).map_err(|error| read_error(&error))?;
    let length = u32::from_le_bytes(length) as usize;

    if length == 0 {
        check_end(source)?;
        return Ok(None);
    }
    if length > CHUNK_FRAME_BYTES_MAX {
        return Err(unusable(format_args!("invalid chunk length: {length} bytes")));
    }

    let chunk = read_up_to(source, length)?;
    if chunk.len() < length {
        return Err(unusable("backup is truncated"));
    }
    Ok(Some(chunk))
}

/// Checks that `source` ends here, or has only the padding and the digest for `etcdctl` left.
fn check_end(source: &mut impl Read) -> Result<(), Error> {
    let rest = read_up_to(source, PADDING_ALIGNMENT + DIGEST_BYTES)?;
    if rest.is_empty() {
        return Ok(());
    }

    if let Some((padding, _digest)) = rest.split_last_chunk::<DIGEST_BYTES>()
        && padding.len() < PADDING_ALIGNMENT
        && padding.iter().all(|byte| *byte == 0)
    {
        return Ok(());
    }
    Err(unusable("trailing bytes after the last chunk"))
}

/// Reads `limit` bytes, or fewer at the end of `source`. The buffer grows with the bytes that
/// arrive, so a damaged length allocates nothing.
fn read_up_to(source: &mut impl Read, limit: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    source.take(limit as u64).read_to_end(&mut bytes).map_err(|error| read_error(&error))?;
    Ok(bytes)
}

/// A restore in progress: an empty replica, whose state the caller loads. If it is dropped, it
/// removes everything that it created. Its calls block on the disk.
pub(crate) struct PendingRestore {
    pub(crate) storage: Storage,
    target: RestoreTarget,
    log_id: u128,
    // In this order: the files are closed, then removed, then unlocked.
    cleanup: Cleanup,
    directory: DataDir,
}

impl PendingRestore {
    pub(crate) fn begin(target: RestoreTarget) -> Result<Self, Error> {
        let RestoreTarget { data_dir: path, name, engine, .. } = &target;

        config::validate_name(name)?;
        DataDir::check_format(path)?;
        if DataDir::holds_replica(path) {
            let reason = "the directory already contains a replica; nothing was changed: choose an \
                          empty directory";
            return Err(Error::mismatch(path, reason));
        }
        DataDir::check_fit_for_new_cluster(path, &**engine)?;

        // Locking creates the directory and the lock file.
        let had_directory = path.exists();
        let had_lock_file = path.join("lock").exists();
        let directory = DataDir::lock(path)?;
        let cleanup = Cleanup {
            path: path.clone(),
            engine: engine.clone(),
            had_directory,
            had_lock_file,
            done: false,
        };

        let log_id = runtime::random_u128();
        directory.begin_creation()?;
        engine.create(path, log_id)?;
        let storage = engine.open(path, log_id)?;
        Ok(Self { storage, target, log_id, cleanup, directory })
    }

    /// Creates the new cluster from the loaded state.
    pub(crate) fn finish(mut self) -> Result<Restored, Error> {
        let RestoreTarget { data_dir, name, options, .. } = self.target;
        let RestoreOptions { cluster_id, drop_tokens, .. } = options;
        let state = &*self.storage.state;
        let contents = Contents::read(&*state.view()?)?;

        if Summary::read(&*state.view()?)?.is_some_and(|found| found.metadata.is_copying_source()) {
            let reason = "a migration had copied only a part of the keys by then: restore a later \
                          point, or migrate again";
            return Err(Error::mismatch("the backup", reason));
        }

        let cluster_id = cluster_id.unwrap_or_else(|| ClusterId(runtime::random_u128()));
        if contents.cluster_id == Some(cluster_id) {
            return Err(Error::mismatch(
                data_dir,
                format!(
                    "{cluster_id} is the cluster id of the backup: a restore creates a new \
                     cluster, which needs a new id"
                ),
            ));
        }

        let mut access = Summary::access(&*state.view()?)?;
        if drop_tokens {
            access.tokens = TokenTable::default();
            Summary::replace_access(state, &access)?;
        }

        #[cfg(feature = "serve")]
        let tokens = {
            let now_seconds = runtime::wall_clock_millis() / 1_000;
            access.tokens.values().filter(|token| now_seconds < token.expires).cloned().collect()
        };

        let first = FirstReplica {
            cluster_id,
            member: Member { name, cluster_version: CLUSTER_VERSION, ..Member::default() },
            log_id: self.log_id,
            // Only the state knows the node ids of the old cluster.
            highest_id: NodeId(0),
            certain_revision: contents.revision,
        };
        let NewCluster { node_id, revision, .. } =
            start_new_cluster(&self.directory, self.storage, first)?;

        self.cleanup.done = true;
        Ok(Restored {
            cluster_id,
            node_id,
            revision,
            contents,
            #[cfg(feature = "serve")]
            tokens,
        })
    }
}

/// Removes the files of a restore that is not done.
struct Cleanup {
    path: PathBuf,
    engine: Arc<dyn StorageEngine>,
    /// Whether the directory existed before the restore.
    had_directory: bool,
    had_lock_file: bool,
    done: bool,
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if self.done {
            return;
        }

        let files = identity::engine_files(&self.path, &*self.engine).unwrap_or_default();
        for name in files.iter().map(String::as_str).chain(["making", "identity.new"]) {
            let path = self.path.join(name);
            let _ = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        }

        if !self.had_lock_file {
            let _ = fs::remove_file(self.path.join("lock"));
        }
        if !self.had_directory {
            let _ = fs::remove_dir(&self.path);
        }
    }
}

/// Loads the chunks of a backup, and replaces the state of `sink` by them.
pub(crate) fn load<B: AsRef<[u8]>>(
    mut sink: SnapshotSink,
    mut next: impl FnMut() -> Result<Option<B>, Error>,
) -> Result<(), Error> {
    while let Some(chunk) = next()? {
        sink.take_chunk(chunk.as_ref()).map_err(backup_error)?;
    }
    Ok(sink.verify().map_err(backup_error)?.install()?)
}

/// Describes the only replica of a cluster that is made from the state of another one.
pub(crate) struct FirstReplica {
    pub(crate) cluster_id: ClusterId,
    pub(crate) member: Member,
    pub(crate) log_id: u128,
    /// The highest node id of the old cluster that is known from elsewhere than its state.
    pub(crate) highest_id: NodeId,
    /// The revision up to which the old cluster had certainly committed the state.
    pub(crate) certain_revision: Revision,
}

/// Turns `storage`, in `directory`, into the first replica of a new cluster.
pub(crate) fn start_new_cluster(
    directory: &DataDir,
    storage: Storage,
    first: FirstReplica,
) -> Result<NewCluster, Error> {
    let FirstReplica { cluster_id, member, log_id, highest_id, certain_revision } = first;
    let name = member.name.clone();
    let cluster =
        offline::start_new_cluster(&storage, cluster_id, member, highest_id, certain_revision)?;

    // Close the state as well, so that it can be opened again.
    drop(storage);
    directory.record_minimum_version(cluster.minimum_version)?;

    // The identity is written last: it marks the replica as complete.
    let origin = identity::IdentityOrigin::Init;
    let identity = Identity { cluster_id, node_id: cluster.node_id, name, log_id, origin };
    directory.write_identity(&identity)?;
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;

    /// A backup of format 3.
    const VALID: &[u8] = include_bytes!("../tests/fixtures/0.1.0/backup.axon");

    fn loaded(bytes: &[u8]) -> Result<Option<ClusterId>, Error> {
        Ok(inspect(bytes)?.cluster_id)
    }

    proptest! {
        #[test]
        fn rejects_any_random_bytes(
            bytes in prop::collection::vec(any::<u8>(), 0..300),
            headed in any::<bool>(),
        ) {
            let head = [&MAGIC[..], &FORMAT.to_le_bytes()].concat();
            let bytes = if headed { [head, bytes].concat() } else { bytes };
            prop_assert!(loaded(&bytes).is_err(), "random bytes are not a backup");
        }

        #[test]
        fn rejects_any_damage(
            at in any::<prop::sample::Index>(),
            flip in 1..=u8::MAX,
            cut in any::<prop::sample::Index>(),
            trailing in prop::collection::vec(any::<u8>(), 1..20),
        ) {
            let mut damaged = VALID.to_vec();
            damaged[at.index(VALID.len())] ^= flip;
            prop_assert!(loaded(&damaged).is_err());
            prop_assert!(loaded(&VALID[..cut.index(VALID.len())]).is_err());
            prop_assert!(loaded(&[VALID, &trailing].concat()).is_err());
        }
    }

    #[test]
    fn accepts_the_undamaged_fixture() {
        assert!(loaded(VALID).unwrap().is_some());
    }
}
