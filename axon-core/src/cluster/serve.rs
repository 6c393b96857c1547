//! What a server needs from its replica besides a [`Store`](crate::Store): snapshots whose reads
//! block, and writes in the sessions of its clients.

use super::Cluster;
use crate::access::{Author, Authorization, Permission};
use crate::admission::Tenant;
use crate::error::{Error, Limit, check_len};
use crate::local::{LocalSnapshot, ReadKeys};
use crate::machine::commands::{
    OpenClientSession, RangeItem, check_bound_len, check_key_value, check_range,
};
use crate::sizes::RETURNED_BYTES_MAX;
use crate::storage::space::DiskPressure;
use crate::store::{
    Deadline, LIMIT_MAX, ReadConsistency, ReadOptions, TxnResult, WriteRequest, WriteResult,
};
use crate::txn::{RawOp, Txn};
use crate::types::{KeyRange, KeyValue, Limits, Revision, SessionId};
use bytes::Bytes;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long an estimate waits for the disk. A write that is forwarded does not need this disk.
const ESTIMATE_TIMEOUT: Duration = Duration::from_millis(100);

impl Cluster {
    /// Returns how long a call may take by default.
    #[must_use]
    pub fn request_timeout(&self) -> Duration {
        self.inner.config.request_timeout
    }

    /// Returns a snapshot of this replica, as fresh as `consistency` says. Keys other than `keys`
    /// may have expired.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::snapshot`](crate::Store::snapshot).
    pub async fn snapshot(
        &self,
        consistency: ReadConsistency,
        keys: ReadKeys<'_>,
    ) -> Result<LocalSnapshot, Error> {
        let options = ReadOptions::current(consistency, self.request_timeout());
        self.inner.runtime.run(self.local.snapshot(options, keys)).await
    }

    /// Returns a linearizable snapshot for a read of `keys`, given the `latest` one for other keys.
    /// So several reads can share one round trip to the leader.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::snapshot`](crate::Store::snapshot).
    pub async fn snapshot_from(
        &self,
        latest: LocalSnapshot,
        keys: ReadKeys<'_>,
    ) -> Result<LocalSnapshot, Error> {
        let consistency = ReadConsistency::Linearizable;
        let taking = self.local.without_expired(latest, consistency, keys, self.request_timeout());
        self.inner.runtime.run(taking).await
    }

    /// Waits until this replica has applied every write that the cluster has acknowledged, so that
    /// local reads see them. Unlike a linearizable read, it also works during a
    /// [migration](crate::migration).
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::snapshot`](crate::Store::snapshot).
    pub async fn read_barrier(&self) -> Result<(), Error> {
        self.catch_up().await
    }

    /// Runs a transaction that only reads on what this replica has applied. It needs no quorum, and
    /// may miss acknowledged writes. Its cost is charged to `user`, or else to `address`. The
    /// caller must check the permissions.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::InvalidRequest`] if the transaction writes; and as
    /// [`TxnRequest::commit`](crate::TxnRequest::commit).
    pub async fn local_txn(
        &self,
        txn: Txn,
        user: Option<Arc<str>>,
        address: Option<IpAddr>,
    ) -> Result<TxnResult, Error> {
        let tenant = Tenant::of(user, address);
        self.inner.runtime.run(self.local.local_txn(txn, tenant, self.request_timeout())).await
    }

    /// Returns a snapshot of this replica at `revision`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::snapshot_at`](crate::Store::snapshot_at).
    pub async fn snapshot_at(&self, revision: Revision) -> Result<LocalSnapshot, Error> {
        let options = ReadOptions {
            consistency: ReadConsistency::default(),
            at: Some(revision),
            expired_upto: 0,
            timeout: self.request_timeout(),
        };
        self.inner.runtime.run(self.local.snapshot(options, ReadKeys::All)).await
    }

    /// Like [`snapshot_at`](Self::snapshot_at), for the current state as a transaction has just seen
    /// or left it. It lacks the keys whose deletes are overdue.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::snapshot_at`](crate::Store::snapshot_at).
    pub async fn snapshot_of_txn(&self, revision: Revision) -> Result<LocalSnapshot, Error> {
        let snapshot = self.snapshot_at(revision).await?;
        self.inner.runtime.run(self.local.without_overdue(snapshot, self.request_timeout())).await
    }

    /// Reads `key` from `snapshot` without blocking this thread. Unlike
    /// [`Store::get`](crate::Store::get), it lets the caller know the revision that was read.
    ///
    /// Only a few such reads go to the disk at a time, and each counts until its result is taken.
    /// Otherwise values would pile up in memory: threads read them faster than a busy server takes
    /// them.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`LocalSnapshot::get`], and [`Error::Timeout`].
    pub async fn read_key(
        &self,
        snapshot: &LocalSnapshot,
        key: &[u8],
    ) -> Result<Option<KeyValue>, Error> {
        // Most keys are cached, and need neither the clock nor the runtime.
        if let Some(found) = snapshot.cached(key) {
            return found;
        }

        let disk_permits = Some(&self.inner.server_reads);
        let reading = self.local.read_key(snapshot, key, disk_permits, self.deadline());
        self.inner.runtime.run(reading).await
    }

    /// Runs `read`, which reads a few rows of a [`LocalSnapshot`], on a thread that may block. It
    /// does not wait for [scans](Self::scan).
    ///
    /// Cancel safe: a read that has begun ends by itself.
    ///
    /// # Errors
    /// That of `read`, and [`Error::Timeout`].
    pub async fn lookup<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        self.inner.runtime.run(self.local.lookup(self.deadline(), read)).await
    }

    /// Returns the deadline of a call that begins now, on the replica's clock.
    fn deadline(&self) -> Deadline {
        self.inner.runtime.poll(|| Deadline::after(self.request_timeout()))
    }

    /// Runs `read`, a long read of a [`LocalSnapshot`], on a thread that may block. A few such
    /// reads run at a time, and the others are queued.
    ///
    /// Cancel safe: a read that has begun ends by itself.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::serve::ReadKeys;
    /// use axon_core::{KeyRange, ReadConsistency};
    ///
    /// let snapshot = cluster.snapshot(ReadConsistency::Linearizable, ReadKeys::All).await?;
    /// let keys = cluster.scan(move || snapshot.count(&KeyRange::all())).await?;
    /// assert_eq!(keys, 0);
    /// # Ok(()) }
    /// ```
    pub async fn scan<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.inner.runtime.run(self.local.scan(read)).await
    }

    /// Like [`scan`](Self::scan), for the [pages](LocalSnapshot::page) of a range after the first
    /// one, and for other work that keeps a core busy. Fewer of these run at a time, so that long
    /// ranges leave CPU time for other requests.
    ///
    /// Cancel safe: a read that has begun ends by itself.
    pub async fn bulk_scan<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.inner.runtime.run(self.inner.bulk_scans.run(read)).await
    }

    /// Opens a session in which a client numbers its writes. It is charged to `author`, or to
    /// `address` if that is no user. The caller makes sure that no other client can name `id`.
    ///
    /// Not cancel safe: if the future is dropped, the session may be open until it expires.
    ///
    /// # Errors
    /// [`Error::InvalidRequest`] unless `id` is [that of a client](SessionId::of_client); and as
    /// [`write`](Self::write).
    pub async fn open_session(
        &self,
        id: SessionId,
        author: Author,
        address: Option<IpAddr>,
    ) -> Result<(), Error> {
        let needed_permissions = Vec::new();
        let authorization = Authorization::new(author, needed_permissions);
        let command = OpenClientSession { id }.into();

        let opening =
            self.local.propose_for(authorization, address, command, self.request_timeout());
        self.inner.runtime.run(opening).await.map(drop)
    }

    /// Returns the highest size limits that the cluster has ever had. No stored key or value is
    /// larger, and no larger one was accepted by an earlier attempt. So a server may reject
    /// requests, and size its buffers, by these.
    #[must_use]
    pub fn highest_limits(&self) -> Limits {
        self.local.highest_limits()
    }

    /// Returns whether the versions that a write replaces are kept for a while. They are not if the
    /// history is turned off, or the disks are nearly full.
    #[must_use]
    pub fn keeps_history(&self) -> bool {
        let Ok(replica) = self.inner.replica() else { return false };
        let has_space = replica.context.disk_guard.policy().majority.level < DiskPressure::Moderate;
        has_space && self.settings().is_ok_and(|settings| !settings.history_age.is_zero())
    }

    /// Checks that a put of `key` and `value` is within the present size limits.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Rejection::TooLarge`](crate::Rejection::TooLarge); and as
    /// [`settings`](Self::settings).
    pub fn check_put(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        check_key_value(key, value, &self.settings()?.limits)
    }

    /// Checks that a bound of a range with `bytes` is no longer than the successor of the longest
    /// key. Each page of a read copies its bounds.
    ///
    /// # Errors
    /// [`Rejection::TooLarge`](crate::Rejection::TooLarge).
    pub fn check_bound_len(&self, bytes: usize) -> Result<(), Error> {
        check_bound_len(bytes, &self.highest_limits())
    }

    /// Checks the keys and ranges in the permissions `needed` against the
    /// [highest limits](Self::highest_limits).
    ///
    /// # Errors
    /// [`Rejection::TooLarge`](crate::Rejection::TooLarge).
    pub fn check_key_lengths(&self, needed: &[Permission]) -> Result<(), Error> {
        if needed.is_empty() {
            return Ok(());
        }

        let limits = self.highest_limits();
        for range in needed.iter().filter_map(Permission::keys) {
            match range.as_key() {
                Some(key) => check_len(Limit::Key, key.len(), limits.key_bytes_max)?,
                None => check_range(range, &limits)?,
            }
        }
        Ok(())
    }

    /// Estimates how many bytes of values `txn` returns, from the values that its keys have on this
    /// replica now. If their sizes cannot be read quickly, returns the most that it can return.
    ///
    /// Cancel safe.
    pub async fn estimate_returned_bytes(&self, txn: &Txn) -> usize {
        let mut reads = TxnReads::default();
        reads.collect(txn);
        let items_max =
            reads.keys.len() + reads.ranges.iter().map(|(_, limit)| limit).sum::<usize>();
        if items_max == 0 {
            return 0;
        }

        let bytes_max = items_max.saturating_mul(self.highest_limits().value_bytes_max);
        let bytes = Box::pin(self.inner.runtime.run(self.returned_bytes(reads))).await;
        bytes.unwrap_or(bytes_max).min(RETURNED_BYTES_MAX)
    }

    /// Returns the total size of the current values of `reads`.
    async fn returned_bytes(&self, reads: TxnReads) -> Result<usize, Error> {
        let TxnReads { keys, ranges } = reads;
        let consistency = ReadConsistency::Local;
        let options = ReadOptions::current(consistency, ESTIMATE_TIMEOUT);
        let snapshot = self.local.snapshot(options, ReadKeys::None).await?;

        let mut bytes = 0;
        let mut uncached = Vec::new();
        for key in keys {
            match snapshot.cached(&key) {
                Some(found) => bytes += found?.map_or(0, |found| found.value.len()),
                None => uncached.push(key),
            }
        }

        if !uncached.is_empty() || !ranges.is_empty() {
            let read = move || {
                let of_keys = uncached.iter().map(|key| snapshot.value_size(key));
                Ok(of_keys.sum::<Result<usize, Error>>()? + range_bytes(&snapshot, &ranges)?)
            };
            bytes += self.local.lookup::<usize>(Deadline::after(ESTIMATE_TIMEOUT), read).await?;
        }
        Ok(bytes)
    }

    /// Applies one write, if `authorization` holds at its position in the log. If it has an id, it
    /// is applied once, whichever replicas it is sent to and however often.
    ///
    /// Not cancel safe: if the future is dropped, the write may still be applied.
    ///
    /// # Errors
    /// [`Error::Unauthenticated`], [`Error::Forbidden`], and as [`Store::put`](crate::Store::put).
    /// They are those of this attempt, and say nothing about earlier ones.
    pub async fn write(
        &self,
        request: WriteRequest,
        authorization: Authorization,
    ) -> Result<WriteResult, Error> {
        let tenant = Tenant::of(request.user.clone(), request.address);
        self.inner.runtime.run(self.local.apply(request, tenant, authorization)).await
    }
}

/// What a transaction reads in any of its branches.
#[derive(Default)]
struct TxnReads {
    keys: Vec<Bytes>,
    /// Each with its limit.
    ranges: Vec<(KeyRange, usize)>,
}

impl TxnReads {
    fn collect(&mut self, txn: &Txn) {
        for op in txn.then.iter().chain(&txn.or_else) {
            match op {
                RawOp::Get { key } => self.keys.push(key.clone()),
                RawOp::Range { range, limit } => {
                    self.ranges.push((range.clone(), (*limit).min(LIMIT_MAX as u64) as usize));
                }
                RawOp::Txn(inner) => self.collect(inner),
                _ => {}
            }
        }
    }
}

/// Returns the size of the first items of `ranges`, until that is more than a write can return.
fn range_bytes(snapshot: &LocalSnapshot, ranges: &[(KeyRange, usize)]) -> Result<usize, Error> {
    let mut bytes = 0;
    for (range, limit) in ranges {
        for found in snapshot.value_sizes(range)?.take(*limit) {
            let (key, value_bytes) = found?;
            bytes += RangeItem::OVERHEAD_BYTES + key.len() + value_bytes;
        }
        if bytes > RETURNED_BYTES_MAX {
            break;
        }
    }
    Ok(bytes)
}
