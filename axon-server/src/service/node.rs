//! What all routes share: the replica, the options, the memory budgets and the counters.

use crate::Options;
use crate::api::etcd::Etcd;
use crate::auth::passwords::Passwords;
use crate::net::receive::PageBudget;
use crate::net::stream_permits::StreamPermits;
use crate::service::metrics::Requests;
use axon_core::store::ReadConsistency;
use axon_core::{Cluster, Error, Store};
use tokio::sync::Semaphore;
use tokio::sync::watch::Sender;

/// Bytes of pages that are built at once.
const PAGES_BYTES_MAX: usize = 64 << 20;
/// Bytes of values that transactions read at once: one with as many and as large values as possible.
const TXNS_BYTES_MAX: usize = 256 << 20;

/// The state of one server.
pub(crate) struct Shared {
    pub(crate) cluster: Cluster,
    /// Reads are linearizable.
    pub(crate) store: Store,
    /// Reads return what this node has applied.
    pub(crate) local: Store,
    pub(crate) options: Options,
    /// A permit for each byte of the request bodies that may be held at once.
    pub(crate) bodies: Semaphore,
    pub(crate) pages: PageBudget,
    pub(crate) txns: PageBudget,
    pub(crate) backups: StreamPermits,
    /// For listings that do not fit into one chunk.
    pub(crate) lists: StreamPermits,
    pub(crate) passwords: Passwords,
    pub(crate) requests: Requests,
    pub(crate) etcd: Etcd,
    /// `true` from the start of a shutdown.
    pub(crate) draining: Sender<bool>,
}

impl Shared {
    /// `paths`: the patterns of all routes.
    pub(crate) fn new(
        cluster: Cluster,
        options: Options,
        paths: impl Iterator<Item = String>,
    ) -> Self {
        let store = cluster.store();
        Self {
            local: store.with_consistency(ReadConsistency::Local),
            store,
            cluster,
            bodies: Semaphore::new(options.body_bytes_in_flight_max),
            pages: PageBudget::new(PAGES_BYTES_MAX),
            txns: PageBudget::new(TXNS_BYTES_MAX),
            backups: StreamPermits::default(),
            lists: StreamPermits::default(),
            passwords: Passwords::default(),
            requests: Requests::new(paths),
            etcd: Etcd::default(),
            draining: Sender::new(false),
            options,
        }
    }

    /// Reports whether linearizable reads can be served.
    pub(crate) fn readiness(&self) -> Result<(), Error> {
        if *self.draining.borrow() {
            return Err(shutting_down());
        }
        self.cluster.readiness()
    }
}

/// The error of a request that a shutdown interrupts: another node may serve it.
pub(crate) fn shutting_down() -> Error {
    Error::NotReady { reason: "the server is shutting down".into() }
}
