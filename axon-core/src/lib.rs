//! Axon: a strongly consistent, replicated key-value store that lives inside your process.
//!
//! A service links this crate and runs a replica. Reads use local memory and disk; a write is
//! acknowledged once a majority of the replicas has synced it.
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
//! # Where to start
//!
//! Two types do most of the work, and `docs/guide.md` introduces both.
//!
//! * [`Cluster`] is a running replica. [`Cluster::open`] starts a single durable one, without a
//!   network or configuration. [`Cluster::builder`] starts one that belongs to a cluster.
//! * [`Store`] reads and writes the data. A program without a replica gets the same type from
//!   `Store::connect`.
//!
//! | to | call | and get |
//! |---|---|---|
//! | read a key | [`Store::get`] | [`KeyValue`] |
//! | write or delete a key | [`Store::put`], [`Store::delete`] | [`Written`], [`Deleted`] |
//! | read or write many keys | [`Store::get_many`], [`Store::put_many`] | [`Fetched`], [`WrittenMany`] |
//! | list, count or watch keys | [`Store::prefix`], [`Store::range`] | [`Page`], [`Counted`], [`Watcher`] |
//! | change several keys atomically | [`Store::transact`] | [`Transacted`] |
//! | store your own types | [`Store::typed`] | [`Typed`] |
//! | let keys expire | [`PutRequest::ttl`], [`Store::lease`] | [`Lease`] |
//! | tell others that this process runs | [`Store::register`] | [`Registration`] |
//! | exclude other processes | [`Store::lock`], [`Store::election`] | [`LockGuard`], [`Election`] |
//! | do a job in one process at a time | [`Election::run`] | [`Leadership`] |
//! | know that no older build runs | [`Store::minimum_version`] | a number |
//!
//! Every call fails with the one type [`Error`].
//!
//! # Guarantees
//!
//! * **Linearizable**: a read sees every write that was acknowledged before it began, on any
//!   replica. [`ReadConsistency`] trades that for speed.
//! * **Durable**: an acknowledged write is synced on a majority. No crash, power cut or `kill -9`
//!   of any number of replicas loses it, as long as their disks survive.
//! * **Exactly once**: a write is applied once, however often it is sent on its way to the log.
//! * **One cluster**: a replica that lost its disk rejoins the others and does not create a second
//!   cluster ([`Builder::members`]). Ids are never reused.
//! * **Fail-stop**: a failed write or sync, or damage that cannot be repaired, halts the replica,
//!   and [`Cluster::stopped`] returns the cause.
//! * **Checked**: members compare the hashes of their states and reread them from disk. One that
//!   differs from a majority halts, and rejoins as a new node with the others' state
//!   ([`Config::compare_revisions`], [`Config::scrub_interval`]).
//! * **Bounded**: every queue, buffer and wait has a limit. Beyond it, the error says what to do
//!   ([`Error::kind`], [`Error::is_retryable`], [`Error::outcome`]).
//!
//! # Limits
//!
//! * Keys have 1 B to 4 KiB, values up to 1.5 MiB by default, commands at most 16 MiB.
//! * History is retained for 24 h and up to 1 GiB by default ([`settings::Settings`]). Older
//!   revisions cannot be read or watched ([`Error::Compacted`]).
//! * Replicas authenticate each other and encrypt their traffic with a shared secret
//!   ([`Builder::secret`]). Whoever has the secret is trusted.
//! * A replica that starts from an old copy of its directory is detected only by members that have
//!   run since before it was replaced.
//!
//! # Features
//!
//! | feature | adds | needs a C compiler |
//! |---|---|---|
//! | `replica` (default) | a replica in this process; a single one needs nothing else | no |
//! | `tcp` | the built-in transport between replicas, always encrypted | yes |
//! | `discovery` | gossip, which finds members that have moved to new addresses | no |
//! | `archive` | continuous backup to a directory or an S3 bucket, and encrypted backups | yes |
//! | `client` | `Store::connect`; without `replica`, neither openraft nor redb is built | yes |
//! | `testing` | a cluster in memory, for the tests of a service | no |
//!
//! The feature `serve` exposes internals to `axon-server` and its tools. They may change in any
//! release, and a service needs none of them. The compiler reports their methods as deprecated.
//!
//! # Modules
//!
//! What a service names is here at the root. The modules are for particular tasks:
//!
//! * **Configuring and observing**: [`config`] for a replica, [`settings`] for the cluster,
//!   [`limits`] for the bounds of calls, and [`status`] for what a replica reports.
//! * **Typed keys**: [`key`].
//! * **Backups and repairs**: [`backup`], `archive` and [`recovery`].
//! * **Plug-ins**: the traits of [`storage`] and [`transport`].
//!
//! `ARCHITECTURE.md` follows a write and a read through the private modules.

#![deny(missing_docs, missing_debug_implementations)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Private code that only the server calls is not marked item by item.
#![cfg_attr(
    not(feature = "serve"),
    allow(dead_code, unused_imports, reason = "only the server calls it")
)]
// Without `serve`, all that is public is the stable API. It must be able to grow.
#![cfg_attr(
    not(feature = "serve"),
    warn(
        unnameable_types,
        clippy::exhaustive_enums,
        clippy::exhaustive_structs,
        clippy::return_self_not_must_use
    )
)]

use cfg_if::cfg_if;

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

/// Declares a function for each variant of an enum. Other crates cannot create a variant that may
/// gain fields in any other way. A field after a semicolon has a fixed value.
macro_rules! constructors {
    (impl $type:ty {$(
        $name:ident => $variant:ident {
            $($field:ident: $argument:ty),* $(; $fixed:ident = $value:expr)*
        }
    )*}) => {
        impl $type {$(
            #[doc = concat!("Creates [`Self::", stringify!($variant), "`].")]
            #[must_use]
            pub fn $name($($field: $argument),*) -> Self {
                Self::$variant { $($field: $field.into(),)* $($fixed: $value,)* }
            }
        )*}
    };
}

// `Store` and its types, which a replica and a client share.
mod error;
#[cfg_attr(
    not(all(feature = "client", feature = "serve")),
    allow(unused, reason = "the programs use the rest")
)]
mod input;
pub mod key;
#[cfg_attr(not(feature = "serve"), allow(dead_code, reason = "the programs use the rest"))]
mod names;
#[allow(clippy::disallowed_methods, reason = "the one place that calls them")]
#[cfg_attr(not(feature = "replica"), allow(unused, reason = "a client uses a part"))]
mod runtime;
mod session;
#[cfg_attr(not(feature = "replica"), allow(dead_code, reason = "a client uses a part"))]
mod sizes;
mod store;
mod txn;
mod types;
#[cfg_attr(not(feature = "replica"), allow(dead_code, reason = "a client uses a part"))]
mod watch;

pub use bytes::Bytes;
pub use error::{Error, ErrorKind, ErrorOutcome, Limit, Rejection, Stage, ValueSource};
pub use runtime::block_on;
pub use store::{
    Applied, Child, Codec, Compare, Counted, Cursor, Deleted, DeletedRange, Election, Entries,
    Expect, Expiry, Fetched, Index, IndexEntries, Json, KeyValueStream, KeyVersion, Leadership,
    Lease, LeaseStatus, Leases, Listing, Live, LiveStatus, LockGuard, LockRequest, Op, OpResult,
    Page, PendingPut, PutRequest, Query, ReadConsistency, ReadOnly, Registration,
    RegistrationEvent, Restore, Selection, SkipReason, Skipped, Snapshot, Store, Swap, Transacted,
    Transaction, TxnRequest, TxnResult, Typed, TypedEvent, TypedQuery, TypedTransaction,
    TypedWatch, Undo, UndoPlan, UnknownFields, Watch, Watcher, WholeRange, Written, WrittenMany,
};
pub use txn::Relation;
pub use types::{ClusterId, KeyRange, KeyValue, LeaseId, LogIndex, NodeId, ParseError, Revision};
pub use watch::{WatchChange, WatchEvent};

/// The fixed limits of calls. Those of keys and values are settings: [`config::Limits`].
pub mod limits {
    pub use crate::sizes::{COST_MAX, RETURNED_BYTES_MAX};
    pub use crate::store::{
        IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_KEY_LIFETIME, LEASE_LIMIT_MAX, LIMIT_DEFAULT,
        LIMIT_MAX, PAGE_BYTES_MAX, RESULT_BYTES_MAX, RETRY_KEY_LIFETIME, RETRY_KEY_PREFIX,
        UNDO_BYTES_MAX,
    };
    pub use crate::txn::{COMPARES_MAX, DEPTH_MAX, OPERATIONS_MAX};
}

/// What a server needs besides [`Cluster`] and [`Store`]. A service that embeds a replica does not.
///
/// * Writes as data, for a server that applies those of its clients with [`Cluster::write`].
/// * Snapshots whose reads block, for responses that are encoded straight from the state.
/// * Bounds on the memory of a client's watches, and the id of a request in the logs.
/// * The backoff, the fair queues, the rate limit for logs and the TCP connector that core uses
///   itself.
/// * The readers of text files, secrets, PEM, durations and times.
/// * The names of the commands in messages.
/// * The request to create a cluster, for a program that runs no replica.
#[cfg(feature = "serve")]
pub mod serve {
    pub use crate::names::{Names, renamed, run_flag};
    pub use crate::runtime::trace::Trace;
    pub use crate::runtime::{Backoff, KeyedGuard, KeyedMutex, LogRateLimiter};
    pub use crate::store::{
        IdempotencyKey, QueuePart, StoredCommit, Write, WriteRequest, WriteResult,
    };
    pub use crate::txn::{AdvisoryLock, Commit, RawCompare, RawExpiry, RawOp, Read, Target, Txn};
    pub use crate::types::{RequestId, SessionId};
    pub use crate::watch::{ProgressPrompt, ProgressRequester, Reservation, WatchBudget};

    #[cfg(feature = "client")]
    pub use crate::client::{
        ca_bundle::{CaBundle, CertificatePurpose},
        tcp::connect_tcp,
    };
    #[cfg(feature = "client")]
    pub use crate::input::{
        decode_text,
        pem_file::PemFile,
        secret::{SecretFile, only_secret},
    };

    #[cfg(feature = "archive")]
    pub use crate::input::time::{parse_duration, parse_time};

    #[cfg(feature = "replica")]
    pub use crate::{
        deadlines::{SHUTDOWN_DEADLINE, SHUTDOWN_GRACE},
        local::{LocalSnapshot, PageOptions, ReadKeys, ScanPage},
        machine::commands::CLUSTER_VERSION,
        mvcc::{KeyCounter, KeyValueRef, StoredValue},
    };

    #[cfg(all(feature = "replica", feature = "tcp"))]
    pub use crate::lifecycle::create::{Creation, create_cluster};
}

// Public items have attributes of their own, from which rustdoc labels them with their feature.
#[cfg(feature = "replica")]
pub mod backup;
#[cfg(feature = "replica")]
pub mod config;
#[cfg(feature = "replica")]
pub mod settings;
#[cfg(feature = "replica")]
pub mod status;
#[cfg(feature = "replica")]
pub mod storage;
#[cfg(feature = "replica")]
pub mod transport;

#[cfg(feature = "replica")]
pub use {
    cluster::{Builder, Cluster},
    config::Config,
    lifecycle::recovery,
};

#[cfg(feature = "archive")]
pub mod archive;

#[cfg(feature = "client")]
pub mod client;

#[cfg(feature = "testing")]
#[allow(clippy::disallowed_methods, reason = "for tests, which run on real time")]
pub mod testing;

#[cfg(all(feature = "serve", feature = "testing"))]
#[doc(hidden)]
pub use testing::internals;

// Unlike `cfg_select!`, rustfmt finds the modules in `cfg_if!`.
cfg_if! {
    if #[cfg(feature = "replica")] {
        mod admission;
        mod cluster;
        mod deadlines;
        mod fencing;
        mod lifecycle;
        mod local;
        #[allow(missing_debug_implementations, reason = "public only through `internals`")]
        mod machine;
        #[allow(missing_debug_implementations, reason = "public only through `internals`")]
        mod mvcc;
        mod raft;
        mod replica;
    }
}

cfg_if! {
    if #[cfg(feature = "serve")] {
        #[cfg(feature = "replica")]
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        pub mod access;
        #[cfg(feature = "replica")]
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        pub mod migration;
        #[cfg(feature = "client")]
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        pub mod wire;
    } else {
        #[cfg(feature = "replica")]
        mod access;
        #[cfg(feature = "replica")]
        mod migration;
        #[cfg(feature = "client")]
        mod wire;
    }
}
