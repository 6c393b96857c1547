//! The [`Backend`] of a client.
//!
//! Gets, writes and keepalives are calls in batches. Whatever may be large has a route of its own,
//! so that the node's budget for that route applies: pages, histories, undo plans and watches.
//!
//! Each read passes a function that converts the response. It runs within the attempt, so a
//! malformed response counts as a failure of that node, and the next one is tried.

mod writes;

use super::attempts::{Idempotence, Retried};
use super::failover::{CallAttempt, NodePool};
use super::http::HttpRequest;
use super::target::{RequestTarget, encoded, time_parameter};
use super::watch::Subscription;
use crate::error::{Error, Rejection};
use crate::runtime::TaskRuntime;
use crate::session::Session;
use crate::store::undo::Start;
use crate::store::{
    Backend, Contention, Counted, Fetched, IdempotencyKey, KeyValueStream, KeyVersion, LeaseOp,
    LeaseStatus, Listing, Page, PinnedState, PlannedUndo, QueuePart, RangeRead, ReadConsistency,
    ReadOptions, StoredCommit, Undo, WatchStart, Watcher, WriteRequest, WriteResult,
};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, SessionId, key_bytes};
use crate::watch::{Interest, WatchEvent};
use crate::wire;
use crate::wire::batch::{BatchAction, BatchCall, KEYS_MAX, Reply};
use crate::wire::kv::{self, Envelope, Folder, HistoryEntry};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use std::fmt::{self, Display};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Semaphore;

type Result<T> = std::result::Result<T, Error>;

/// The result of converting a response. The error says what is malformed.
type Converted<T> = std::result::Result<T, String>;

/// Key-values in a page of a stream.
const STREAM_PAGE_ITEMS: usize = 5_000;
/// Bytes in a page of a stream. Each page must arrive within the timeout, even over a slow link.
const STREAM_PAGE_BYTES: usize = 1 << 20;
/// The delimiter of a listing that does not group keys into folders.
const NO_DELIMITER: Bytes = Bytes::new();
/// The most versions in a response.
const VERSIONS_MAX: usize = 1_000;
/// The most leases in a response.
const LEASES_MAX: usize = 200;
/// The longest key that fits into a URL, at three characters a byte. Nodes enforce their own limit.
const URL_KEY_BYTES_MAX: usize = 16 << 10;

/// A connection to a cluster as a backend.
pub(super) struct Remote {
    pub(super) nodes: Arc<NodePool>,
    session: Session,
    /// One permit for each write in flight. Further writes wait here, in order.
    writes: Semaphore,
    contention: Contention,
    pub(super) runtime: TaskRuntime,
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client({})", self.nodes.choose(Idempotence::None).endpoint)
    }
}

impl Remote {
    pub(super) fn new(runtime: TaskRuntime, nodes: Arc<NodePool>) -> Self {
        let session = Session::new(SessionId::CLIENT_WINDOW);
        let writes = Semaphore::new(SessionId::CLIENT_WINDOW as usize);
        Self { nodes, session, writes, contention: Contention::default(), runtime }
    }

    /// Records that the client has seen `revision`, and returns it.
    fn observe(&self, revision: Revision) -> Revision {
        self.nodes.link.observe(revision)
    }

    /// Returns the lowest revision that a read may see, or `None` if it is linearizable or reads
    /// one revision.
    fn min_revision(&self, options: ReadOptions) -> Option<Revision> {
        if options.at.is_some() {
            return None;
        }

        // A read never sees less than this client has read or written, even after a failover.
        let seen = self.nodes.link.highest_seen();
        match options.consistency {
            ReadConsistency::Linearizable => None,
            ReadConsistency::AtLeast(revision) => Some(revision.max(seen)),
            ReadConsistency::Local => Some(seen),
        }
    }

    /// Sends `call` in a batch, and returns what `convert` makes of the reply.
    async fn call<T>(
        &self,
        call: &BatchCall,
        timeout: Duration,
        convert: impl Fn(Reply<'static>) -> Converted<T>,
    ) -> Retried<T> {
        // Only writes have an id, by which the cluster applies them once.
        let effect = if call.id.is_some() { Idempotence::Once } else { Idempotence::None };

        let convert = &convert;
        let attempt = |CallAttempt { node, timeout, activity }| {
            let call = BatchCall { timeout: Some(timeout), ..call.clone() };
            async move {
                let reply = node.batcher.call(&call, activity).await?;
                convert(reply).map_err(|reason| node.endpoint.malformed(reason))
            }
        };
        self.nodes.retry(effect, timeout, attempt).await
    }

    /// Returns the call for `action`, as fresh as `options` require.
    fn read_call(&self, options: ReadOptions, action: BatchAction) -> BatchCall {
        let consistency = self.min_revision(options).map(ReadConsistency::AtLeast);
        BatchCall {
            consistency: consistency.unwrap_or_default(),
            at: options.at,
            expired_upto: options.expired_upto,
            ..BatchCall::new(action)
        }
    }

    /// Sends a request that may be repeated, and returns what `convert` makes of the response.
    async fn fetch<D: DeserializeOwned, T>(
        &self,
        request: HttpRequest,
        timeout: Duration,
        convert: impl Fn(D) -> Converted<T>,
    ) -> Result<T> {
        let request = &request;
        let convert = &convert;
        let attempt = |attempt: CallAttempt| async move {
            let document = self.nodes.send(&attempt, request).await?.json().await?;
            convert(document).map_err(|reason| attempt.node.endpoint.malformed(reason))
        };
        self.nodes.retry(Idempotence::None, timeout, attempt).await.result
    }

    /// Returns the target for `path`, as fresh as `options` require.
    fn read_target(&self, path: impl Display, options: ReadOptions) -> RequestTarget {
        let target = RequestTarget::new(path).with_some("revision", options.at);
        target.with_some("min_revision", self.min_revision(options))
    }

    /// Returns the target for a read of the keys in `range`.
    fn range_target(&self, range: &KeyRange, options: ReadOptions) -> RequestTarget {
        let target = self.read_target("/v1/kv", options).with_range(range);
        target.with_some("expired_upto", NonZeroU64::new(options.expired_upto))
    }

    /// Applies `op` to one lease, and returns its status: `None` if it has ended.
    async fn lease_status(
        &self,
        id: LeaseId,
        op: LeaseOp,
        timeout: Duration,
    ) -> Result<Option<LeaseStatus>> {
        let convert = |reply| {
            let Reply::Lease { ttl_ms, remaining_ms } = reply else {
                return Err("not a lease".into());
            };
            let ttl = Duration::from_millis(ttl_ms);
            let remaining = Duration::from_millis(remaining_ms);
            Ok(Some(LeaseStatus { id, ttl, remaining }))
        };

        let call = BatchCall::new(match op {
            LeaseOp::KeepAlive => BatchAction::KeepAlive(id),
            LeaseOp::TimeToLive => BatchAction::Lease(id),
        });
        match self.call(&call, timeout, convert).await.result {
            Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => Ok(None),
            status => status,
        }
    }
}

fn convert_all<D, T>(documents: Vec<D>, convert: impl Fn(D) -> Converted<T>) -> Converted<Vec<T>> {
    documents.into_iter().map(convert).collect()
}

#[async_trait]
impl Backend for Remote {
    fn runtime(&self) -> &TaskRuntime {
        &self.runtime
    }

    fn contention(&self) -> &Contention {
        &self.contention
    }

    async fn restored(&self) {
        self.nodes.link.restore_followed.notified().await;
    }

    fn key_bytes_max(&self) -> usize {
        URL_KEY_BYTES_MAX
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteResult> {
        self.write_once(request).await
    }

    async fn compact(&self, options: ReadOptions, revision: Revision) -> Result<()> {
        let request =
            RequestTarget::new("/v1/compact").with("revision", revision).request("POST")?;
        self.nodes.fetch(&request, options.timeout).await.map(drop)
    }

    async fn pin(self: Arc<Self>, options: ReadOptions) -> Result<PinnedState> {
        // Nodes hold nothing for a client. Each later read names the revision instead.
        let convert = |reply| {
            let Reply::Snapshot { revision, expired_upto, minimum_version } = reply else {
                return Err("not a revision".into());
            };
            let revision = self.observe(Revision(revision));
            Ok(PinnedState {
                revision,
                expired_upto: expired_upto.unwrap_or(0),
                minimum_version,
                backend: self.clone(),
            })
        };
        let call = self.read_call(options, BatchAction::Snapshot);
        self.call(&call, options.timeout, convert).await.result
    }

    async fn get(&self, options: ReadOptions, key: &[u8]) -> Result<Option<KeyValue>> {
        let convert = |reply| {
            let Reply::Get { kv, revision } = reply else { return Err("not a key-value".into()) };
            self.observe(Revision(revision));
            kv.map(Envelope::into_key_value).transpose()
        };
        let call = self.read_call(options, BatchAction::Get(key_bytes(key)));
        self.call(&call, options.timeout, convert).await.result
    }

    async fn get_many(&self, mut options: ReadOptions, keys: &[Bytes]) -> Result<Fetched> {
        let mut items = Vec::with_capacity(keys.len());
        loop {
            let rest = &keys[items.len()..];
            let asked = &rest[..rest.len().min(KEYS_MAX)];
            let convert = |reply| match reply {
                Reply::GetMany { items, revision, expired_upto }
                    if (asked.len().min(1)..=asked.len()).contains(&items.len()) =>
                {
                    let items =
                        convert_all(items, |kv| kv.map(Envelope::into_key_value).transpose())?;
                    Ok((
                        Fetched { items, revision: self.observe(Revision(revision)) },
                        expired_upto,
                    ))
                }
                _ => Err("not the key-values of the request".into()),
            };
            let call = self.read_call(options, BatchAction::GetMany(asked.to_vec()));
            let (part, expired_upto) = self.call(&call, options.timeout, convert).await.result?;

            items.extend(part.items);
            if items.len() == keys.len() {
                return Ok(Fetched { items, revision: part.revision });
            }

            // The later parts read the same state as the first one.
            options.at = Some(part.revision);
            options.expired_upto = expired_upto.unwrap_or(0);
        }
    }

    async fn list(
        &self,
        options: ReadOptions,
        read: &RangeRead,
        delimiter: Bytes,
    ) -> Result<Listing> {
        let delimiter = if delimiter.is_empty() { None } else { Some(encoded(&delimiter)) };
        let target = self
            .range_target(&read.range, options)
            .with("limit", read.limit)
            .with("limit_bytes", read.bytes_max)
            .with("reverse", read.reverse)
            .with("keys_only", read.keys_only)
            .with("skip_locks", read.skip_locks)
            .with_some("cursor", read.cursor.as_ref())
            .with_some("delimiter", delimiter);

        let convert = |page: kv::Page| {
            let next = page.next.map(|next| next.parse()).transpose();
            Ok(Listing {
                items: convert_all(page.items, Envelope::into_key_value)?,
                children: convert_all(page.prefixes.unwrap_or_default(), Folder::into_child)?,
                next: next.map_err(|error: Error| error.to_string())?,
                revision: self.observe(page.revision),
            })
        };
        self.fetch(target.request("GET")?, options.timeout, convert).await
    }

    async fn lock_keys(&self, options: ReadOptions, name: Bytes, part: QueuePart) -> Result<Page> {
        let convert = |reply| {
            let Reply::LockKeys { items, revision } = reply else {
                return Err("not a queue".into());
            };
            let items = convert_all(items, Envelope::into_key_value)?;
            Ok(Page { items, next: None, revision: self.observe(Revision(revision)) })
        };
        let call = self.read_call(options, BatchAction::LockKeys(name, part));
        self.call(&call, options.timeout, convert).await.result
    }

    async fn count(&self, mut options: ReadOptions, read: &RangeRead) -> Result<Counted> {
        let mut range = read.range.clone();

        // Only a node can check a cursor. Let it do so for a page of one key, and then count the
        // rest of the range at that page's revision.
        if let Some(cursor) = &read.cursor {
            let first = RangeRead { limit: 1, ..read.clone() };
            let revision = self.list(options, &first, NO_DELIMITER).await?.revision;
            let Some(rest) = cursor.position.rest(&range, read.reverse) else {
                return Ok(Counted { count: 0, revision });
            };
            range = rest;
            options.at = Some(revision);
            options.expired_upto = cursor.expired_upto;
        }

        let target = self
            .range_target(&range, options)
            .with("count_only", true)
            .with("skip_locks", read.skip_locks);
        let convert = |page: kv::Page| {
            let count = page.count.ok_or("no count")?;
            Ok(Counted { count, revision: self.observe(page.revision) })
        };
        self.fetch(target.request("GET")?, options.timeout, convert).await
    }

    async fn stream(
        self: Arc<Self>,
        options: ReadOptions,
        read: RangeRead,
    ) -> Result<KeyValueStream> {
        // The first page is read now, because it decides the revision. Cursors carry that on.
        let read = RangeRead { limit: STREAM_PAGE_ITEMS, bytes_max: STREAM_PAGE_BYTES, ..read };
        let Listing { items, next, revision, .. } = self.list(options, &read, NO_DELIMITER).await?;

        let runtime = self.runtime.clone();
        let later_pages = stream::try_unfold(next, move |cursor| {
            let remote = self.clone();
            let read = RangeRead { cursor, ..read.clone() };
            async move {
                if read.cursor.is_none() {
                    return Ok(None);
                }
                let page = remote.list(options, &read, NO_DELIMITER).await?;
                Ok(Some((page.items, page.next)))
            }
        });

        let pages = stream::iter([Ok(items)]).chain(later_pages);
        Ok(KeyValueStream::new(revision, pages, runtime))
    }

    async fn watch(
        self: Arc<Self>,
        options: ReadOptions,
        interest: Interest,
        start: WatchStart,
    ) -> Result<Watcher> {
        let mut start_revision = None;
        let first_revision = match start {
            WatchStart::NextChange => {
                Some(start_revision.insert(self.clone().pin(options).await?.revision).next())
            }
            WatchStart::From(from) => Some(from),
            WatchStart::InitialState => None,
            WatchStart::RestOfState { .. } => {
                return Err(Error::invalid_request("a client cannot continue an initial state"));
            }
        };

        let mut subscription =
            Subscription::new(self.nodes.clone(), interest, first_revision, options.timeout);
        match subscription.open().await {
            // The revision that was just read is compacted already. The caller did not name it, so
            // that is no error: the watch connects again when it is polled, and its first event is
            // a `Resync`.
            Err(Error::Compacted { .. }) if start == WatchStart::NextChange => {}
            opened => opened?,
        }

        let progress = subscription.progress.clone();
        let prompt = subscription.progress_prompt();
        let runtime = self.runtime.clone();
        let events = stream::try_unfold((subscription, self), |(mut subscription, remote)| async {
            let event = subscription.next().await?;
            if let WatchEvent::Batch { revision, .. } | WatchEvent::Progress { revision, .. } =
                event
            {
                remote.observe(revision);
            }
            Ok(Some((event, (subscription, remote))))
        });
        Ok(Watcher::new(events.boxed(), start_revision, progress, prompt, runtime))
    }

    async fn history(
        &self,
        options: ReadOptions,
        key: Bytes,
        below: Revision,
        limit: usize,
    ) -> Result<Vec<KeyVersion>> {
        // `below` already excludes the versions after the snapshot's revision, so any node that has
        // reached that revision can answer.
        let target = RequestTarget::new(format_args!("/v1/history/{}", encoded(&key)));
        let target = target.with_some("min_revision", options.at);

        let mut versions = Vec::new();
        let mut below = Some(below);
        while below.is_some() && versions.len() < limit {
            let page_limit = VERSIONS_MAX.min(limit - versions.len());
            let target = target.clone().with_some("before", below).with("limit", page_limit);
            let convert = |page: kv::History| {
                let versions = convert_all(page.versions, HistoryEntry::into_version)?;
                Ok((versions, page.next))
            };

            let (page, next) = self.fetch(target.request("GET")?, options.timeout, convert).await?;
            versions.extend(page);
            below = next;
        }
        Ok(versions)
    }

    async fn revision_at(&self, options: ReadOptions, time: SystemTime) -> Result<Revision> {
        let target = self.read_target("/v1/revision", options).with("time", time_parameter(time));
        let convert = |found: kv::RevisionTime| Ok(found.revision);
        self.fetch(target.request("GET")?, options.timeout, convert).await
    }

    async fn time(&self, options: ReadOptions) -> Result<Option<SystemTime>> {
        let target = self.read_target("/v1/revision", options);
        let convert = |found: kv::RevisionTime| Ok(found.time.map(kv::time));
        self.fetch(target.request("GET")?, options.timeout, convert).await
    }

    async fn plan_undo(&self, options: ReadOptions, undo: Undo) -> Result<PlannedUndo> {
        let target = match undo.start {
            Start::Revision(revision) => RequestTarget::new("/v1/undo").with("revision", revision),
            Start::Time(time) => RequestTarget::new("/v1/undo").with("since", time_parameter(time)),
        };

        // By default the response lists only the first keys, but applying the plan needs all.
        let target = target
            .with_some("until", undo.until)
            .with_range(&undo.range)
            .with_some("user", undo.user.as_ref().map(|user| encoded(user.as_bytes())))
            .with("partial", undo.is_partial)
            .with("limit", u32::MAX);
        self.fetch(target.request("GET")?, options.timeout, wire::undo::Undo::into_planned).await
    }

    async fn committed(
        &self,
        options: ReadOptions,
        _: Option<&str>,
        key: &Bytes,
    ) -> Result<Option<StoredCommit>> {
        let convert = |reply| {
            let Reply::Committed { revision, stored_result, encoding } = reply else {
                return Err("not a commit".into());
            };
            let stored_result = stored_result.decode("stored_result", encoding)?;
            Ok(revision
                .map(|revision| StoredCommit { revision: Revision(revision), stored_result }))
        };

        // The node looks the key up for the user of the client's credentials.
        let idempotency_key = Some(IdempotencyKey { key: key.clone(), batch_index: 0 });
        let call = BatchCall { idempotency_key, ..BatchCall::new(BatchAction::Committed) };
        self.call(&call, options.timeout, convert).await.result
    }

    async fn lease_times(
        &self,
        timeout: Duration,
        ids: &[LeaseId],
        op: LeaseOp,
    ) -> Result<Vec<Option<LeaseStatus>>> {
        // The calls run concurrently, so they share batches.
        let calls: Vec<_> = ids.iter().map(|&id| self.lease_status(id, op, timeout)).collect();
        try_join_all(calls).await
    }

    async fn lease_ids(
        &self,
        options: ReadOptions,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseId>> {
        let mut ids = Vec::<LeaseId>::new();
        while ids.len() < limit {
            let after = ids.last().copied().or(after);
            let page_limit = LEASES_MAX.min(limit - ids.len());
            let target = RequestTarget::new("/v1/leases")
                .with_some("after", after)
                .with("limit", page_limit);
            let convert = |page: wire::lease::Leases| {
                let ids = convert_all(page.leases, |lease| Ok(lease.id.parse::<LeaseId>()?))?;
                Ok((ids, page.next.is_some()))
            };

            let (page, has_more) =
                self.fetch(target.request("GET")?, options.timeout, convert).await?;
            ids.extend(page);
            if !has_more {
                break;
            }
        }
        Ok(ids)
    }

    async fn lease_keys(
        &self,
        options: ReadOptions,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>> {
        let mut keys = Vec::<Bytes>::new();
        while keys.len() < limit {
            let after = keys.last().map(AsRef::as_ref).or(after).map(encoded);
            let target =
                RequestTarget::new(format_args!("/v1/leases/{id}")).with_some("after", after);
            let convert = |lease: wire::lease::Lease| {
                let keys = convert_all(lease.keys, wire::lease::LeasedKey::into_bytes)?;
                Ok((keys, lease.more))
            };

            let fetched = self.fetch(target.request("GET")?, options.timeout, convert).await;
            let (page, has_more) = match fetched {
                // As on a replica, an unknown lease has no keys.
                Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => break,
                fetched => fetched?,
            };
            keys.extend(page);
            if !has_more {
                break;
            }
        }

        // The requests name no limit, so the last page may have too many keys.
        keys.truncate(limit);
        Ok(keys)
    }
}
