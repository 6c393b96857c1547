//! Axon: a strongly consistent, replicated key-value store that lives inside your process.
//!
//! A service links this crate and runs a replica: reads use local memory and disk, writes are agreed on by a
//! majority of replicas. Start with [`Cluster::open`] (one durable replica, without a network or
//! configuration) or [`Cluster::builder`] (a replica of a cluster). [`Store`] reads and writes data.
//! A program without a replica gets the same [`Store`] from `Store::connect`. `docs/guide.md` is an introduction.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
//! # let dir = tempfile::tempdir().expect("a directory");
//! let cluster = axon_core::Cluster::open(dir.path()).await?;
//! let store = cluster.store();
//! let written = store.put("greeting", "hello").await?;
//! let found = store.get("greeting").await?.expect("just written");
//! assert_eq!(found.mod_revision, written.revision);
//! cluster.shutdown().await
//! # }
//! ```
//!
//! # Guarantees
//!
//! * **Linearizable**: a read sees every write that was acknowledged before it began, on any replica.
//!   [`ReadConsistency`] trades that for speed.
//! * **Durable**: an acknowledged write is synced on a majority. No crash, power cut or `kill -9` of any
//!   number of replicas loses it, as long as their disks survive.
//! * **Exactly once**: a write is applied once, however often it is sent on its way to the log.
//! * **One cluster**: a replica that lost its disk rejoins the others and does not create a second cluster
//!   ([`Builder::members`]). Ids are never reused.
//! * **Fail-stop**: a failed sync, a checksum mismatch or an unreadable state halts the replica, and
//!   [`Cluster::stopped`] returns the cause.
//! * **Checked**: members compare the hashes of their states and reread them from disk. One that differs from
//!   a majority halts, and rejoins as a new node with the others' state ([`Config::compare_revisions`],
//!   [`Config::scrub_interval`]).
//! * **Bounded**: every queue, buffer and wait has a limit. Beyond it, the error says what to do
//!   ([`Error::kind`], [`Error::is_retryable`], [`Error::outcome`]).
//!
//! # Limits
//!
//! * Keys have 1 B to 4 KiB, values up to 1.5 MiB by default, commands at most 16 MiB.
//! * History is retained for 24 h and up to 1 GiB by default ([`settings::Settings`]). Older
//!   revisions cannot be read or watched ([`Error::Compacted`]).
//! * Replicas authenticate each other and encrypt their traffic with a shared secret ([`Builder::secret`]).
//!   Whoever has it is trusted.
//! * A replica that starts from an old copy of its directory is detected only by members that have
//!   run since before it was replaced.
//!
//! # Features
//!
//! * `replica` (default): a replica in this process. A single one needs nothing else.
//! * `client`: `Store::connect`. Needs a C compiler. Without `replica`, neither openraft nor redb is built.
//! * `tcp`: the built-in transport between replicas, always encrypted. Needs a C compiler.
//! * `discovery`: finds members that have moved to new addresses, by gossip.
//! * `archive`: continuous backup to a directory or an S3 bucket, and encrypted backups. Needs a C compiler.
//! * `testing`: a cluster in memory, for the tests of a service.
//!
//! # Modules
//!
//! What a service names is here at the root, and [`key`] has the types of keys. [`config`] has the settings of a replica, [`settings`]
//! those of the cluster and its quotas, [`status`] what a replica reports, and [`limits`] the
//! bounds of calls. [`access`] has the users and roles, which servers of a replica enforce.
//! [`backup`] and [`recovery`] work on data directories offline, and [`migration`] takes over from etcd.
//! `client` connects to servers, which use [`serve`] and `wire`. Plug-ins implement the traits of [`storage`] and [`transport`].
//! `ARCHITECTURE.md` follows a write and a read through the rest.

#![deny(missing_docs, missing_debug_implementations)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
#![cfg_attr(
    not(feature = "replica"),
    allow(
        dead_code,
        unused_imports,
        reason = "the lower modules also have what only a replica uses"
    )
)]
#![cfg_attr(not(feature = "archive"), allow(dead_code, reason = "and what only the archive uses"))]

/// Implements `Debug` for types that have nothing to show but their name.
macro_rules! opaque_debug {
    ($name:ident) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name)).finish_non_exhaustive()
            }
        }
    };
}

#[cfg(feature = "archive")]
pub mod archive;
#[cfg(feature = "client")]
pub mod client;
#[cfg(feature = "testing")]
#[allow(clippy::disallowed_methods, reason = "for tests, which run on real time")]
pub mod testing;
#[cfg(feature = "client")]
pub mod wire;

#[cfg(feature = "discovery")]
mod discovery;
mod error;
pub mod key;
#[allow(clippy::disallowed_methods, reason = "the one place that calls them")]
mod runtime;
mod session;
mod sizes;
mod store;
mod txn;
mod types;
mod watch;

#[cfg(feature = "replica")]
pub mod access;
#[cfg(feature = "replica")]
pub mod backup;
#[cfg(feature = "replica")]
mod cluster;
#[cfg(feature = "replica")]
pub mod config;
#[cfg(feature = "replica")]
mod lifecycle;
#[cfg(feature = "replica")]
mod limiter;
#[cfg(feature = "replica")]
mod local;
#[cfg(feature = "replica")]
#[allow(missing_debug_implementations, reason = "public only through `internals`")]
mod machine;
#[cfg(feature = "replica")]
pub mod migration;
#[cfg(feature = "replica")]
#[allow(missing_debug_implementations, reason = "public only through `internals`")]
mod mvcc;
#[cfg(feature = "replica")]
mod raft;
#[cfg(feature = "replica")]
pub mod settings;
#[cfg(feature = "replica")]
pub mod status;
#[cfg(feature = "replica")]
pub mod storage;
#[cfg(feature = "replica")]
mod tasks;
#[cfg(feature = "replica")]
pub mod transport;

#[cfg(feature = "replica")]
pub use {
    cluster::{Builder, Cluster},
    config::Config,
    lifecycle::recovery,
    local::{LocalSnapshot, PageOptions},
    machine::commands::CLUSTER_VERSION,
    mvcc::KeyCounter,
};

pub use bytes::Bytes;
pub use error::{Error, ErrorKind, ErrorOutcome, Stage};
pub use runtime::block_on;
pub use runtime::trace::Trace;
pub use store::{
    Child, Codec, Counted, Cursor, Deleted, DeletedRange, Election, Expect, Index, Json,
    KeyValueStream, KeyVersion, Leadership, Lease, LeaseStatus, Leases, Listing, Live, LockGuard,
    LockRequest, OpResult, Page, PendingPut, PutRequest, Query, ReadConsistency, ReadOnly, Restore,
    SkipReason, Skipped, Snapshot, Store, Swap, Transacted, Transaction, TxnRequest, TxnResult,
    Typed, TypedEvent, TypedQuery, TypedTransaction, TypedWatch, Undo, UndoPlan, Watch, Watcher,
    WholeRange, Written,
};
pub use txn::{Compare, KeyLease, Op, Relation, Target, Txn};
pub use types::{ClusterId, KeyRange, KeyValue, LeaseId, LogIndex, NodeId, Revision};
pub use watch::{ProgressRequester, Reservation, WatchBudget, WatchChange, WatchEvent};

/// The fixed limits of calls. Those of keys and values are settings: [`config::Limits`].
pub mod limits {
    pub use crate::sizes::{COST_MAX, RETURNED_BYTES_MAX};
    pub use crate::store::{
        IDEMPOTENCY_KEY_BYTES_MAX, LEASE_LIMIT_MAX, LIMIT_DEFAULT, LIMIT_MAX, PAGE_BYTES_MAX,
        RESULT_BYTES_MAX, UNDO_BYTES_MAX,
    };
    pub use crate::txn::{COMPARES_MAX, DEPTH_MAX, OPERATIONS_MAX};
}

/// Writes as data, for a server that applies those of its clients with [`Cluster::write`].
pub mod serve {
    pub use crate::store::{Write, WriteRequest, WriteResult};
    pub use crate::txn::{Commit, KeyTurn, Read};
    pub use crate::types::{RequestId, SessionId};
}

#[cfg(feature = "testing")]
#[doc(hidden)]
pub use testing::internals;
