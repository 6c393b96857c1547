//! The [`Backend`] of a client.
//!
//! Gets, writes and keepalives are calls in batches. What may be large has a route of its own, with the node's budget for
//! it: pages, histories, plans and watches.

use super::failover::{CallAttempt, Effect, Nodes, Retried};
use super::http::Request;
use super::target::{Target, encoded};
use super::watch::Subscription;
use crate::error::{Error, ErrorOutcome};
use crate::runtime::TaskRuntime;
use crate::session::Session;
use crate::store::undo::Start;
use crate::store::{
    Backend, Contention, Counted, Deadline, KeyValueStream, KeyVersion, LeaseStatus, Listing, Page,
    RangeRead, ReadConsistency, Reading, Restore, Skipped, Undo, WatchStart, Watcher, Write,
    WriteRequest, WriteResult,
};
use crate::types::{KeyValue, LeaseId, Revision, SessionId, key_bytes};
use crate::watch::{Interest, WatchEvent};
use crate::wire;
use crate::wire::batch::{Action, Call, NewSession, Reply};
use crate::wire::kv::{self, Envelope, Folder, HistoryEntry};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use hyper::Method;
use serde::de::DeserializeOwned;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

type Result<T> = std::result::Result<T, Error>;

/// Key-values in a page of a stream.
const STREAM_PAGE_ITEMS: usize = 5_000;
/// Its bytes. Each page must arrive within the timeout, also over a slow link.
const STREAM_PAGE_BYTES: usize = 1 << 20;
/// The most versions, and the most leases, in a response.
const VERSIONS_MAX: usize = 1_000;
const LEASES_MAX: usize = 200;
/// Three characters for each byte of such a key fit into a URL. Nodes have their own, lower limit.
const URL_KEY_BYTES_MAX: usize = 16 << 10;

/// A connection to a cluster as a backend.
pub(super) struct Remote {
    pub(super) nodes: Arc<Nodes>,
    session: Session,
    contention: Contention,
    pub(super) runtime: TaskRuntime,
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client({})", self.nodes.choose(Effect::None).endpoint)
    }
}

impl Remote {
    pub(super) fn new(runtime: TaskRuntime, nodes: Arc<Nodes>) -> Self {
        Self { nodes, session: Session::default(), contention: Contention::default(), runtime }
    }

    fn saw(&self, revision: Revision) -> Revision {
        self.nodes.link.saw(revision)
    }

    /// Returns the lowest revision that `reading` may see, unless it is linearizable or of one revision.
    fn min_revision(&self, reading: Reading) -> Option<Revision> {
        // No local read sees less than this client has read or written.
        let seen = self.nodes.link.seen();
        match reading.consistency {
            _ if reading.at.is_some() => None,
            ReadConsistency::Linearizable => None,
            ReadConsistency::AtLeast(revision) => Some(revision.max(seen)),
            ReadConsistency::Local => Some(seen),
        }
    }

    /// Sends `call` in a batch, and returns what `convert` makes of the reply.
    async fn call<T>(
        &self,
        call: &Call,
        timeout: Duration,
        convert: impl Fn(Reply<'static>) -> std::result::Result<T, String>,
    ) -> Retried<T> {
        let effect = if call.id.is_some() { Effect::Once } else { Effect::None };
        let convert = &convert;
        let attempt = |CallAttempt { node, timeout, activity }| {
            let call = Call { timeout: Some(timeout), ..call.clone() };
            async move {
                let reply = node.batcher.call(&call, activity).await?;
                convert(reply).map_err(|reason| node.endpoint.malformed(reason))
            }
        };
        self.nodes.retry(effect, timeout, attempt).await
    }

    fn read_call(&self, reading: Reading, action: Action) -> Call {
        let consistency = self.min_revision(reading).map(ReadConsistency::AtLeast);
        Call { consistency: consistency.unwrap_or_default(), at: reading.at, ..Call::new(action) }
    }

    async fn revision(&self, reading: Reading) -> Result<Revision> {
        let convert = |reply| match reply {
            Reply::Snapshot { revision } => Ok(self.saw(Revision(revision))),
            _ => Err("not a revision".into()),
        };
        self.call(&self.read_call(reading, Action::Snapshot), reading.timeout, convert).await.result
    }

    /// Sends a request that may be repeated, and returns what `convert` makes of the response.
    async fn fetch<D: DeserializeOwned, T>(
        &self,
        request: Request,
        timeout: Duration,
        convert: impl Fn(D) -> std::result::Result<T, String>,
    ) -> Result<T> {
        let (request, convert) = (&request, &convert);
        let attempt = |attempt: CallAttempt| async move {
            let document = self.nodes.send(&attempt, request).await?.json().await?;
            convert(document).map_err(|reason| attempt.node.endpoint.malformed(reason))
        };
        self.nodes.retry(Effect::None, timeout, attempt).await.result
    }

    fn fresh(&self, path: impl Display, reading: Reading) -> Target {
        let target = Target::new(path).with_some("revision", reading.at);
        target.with_some("min_revision", self.min_revision(reading))
    }

    async fn open_session(&self, timeout: Duration) -> Result<SessionId> {
        let convert = |NewSession { session }| {
            u64::from_str_radix(&session, 16).map(SessionId).map_err(|error| error.to_string())
        };
        let request = Request::to(Method::POST, "/v1/sessions", Bytes::new());
        self.fetch(request, timeout, convert).await.map_err(|mut error| {
            // The write that needs the session was not sent.
            if let Error::NoLeader { outcome }
            | Error::NoQuorum { outcome, .. }
            | Error::Timeout { outcome, .. } = &mut error
            {
                *outcome = ErrorOutcome::NotApplied;
            }
            error
        })
    }
}

fn revision_of(result: &WriteResult) -> Option<Revision> {
    match result {
        WriteResult::Put(written) => Some(written.revision),
        WriteResult::Deleted(deleted) => Some(deleted.revision),
        WriteResult::Txn(done) => Some(done.revision),
        WriteResult::Committed(revision) => Some(*revision),
        WriteResult::Step { done, .. } => Some(done.revision),
        _ => None,
    }
}

fn all<D, T>(
    documents: Vec<D>,
    convert: impl Fn(D) -> std::result::Result<T, String>,
) -> std::result::Result<Vec<T>, String> {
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
        self.nodes.link.followed.notified().await;
    }

    fn key_bytes_max(&self) -> usize {
        URL_KEY_BYTES_MAX
    }

    async fn write(&self, request: WriteRequest) -> Result<WriteResult> {
        let WriteRequest { write, idempotency_key, turn, timeout, .. } = request;
        let numbers = if let Write::Txn(txn) = &write { txn.operations().max(1) } else { 1 };
        let revokes = matches!(write, Write::RevokeLease(_));
        let mut call = Call { idempotency_key, turn, ..Call::new(Action::Write(write)) };

        let deadline = Deadline::after(timeout);
        let _permit = self.session.admit(timeout).await?;

        for _ in 0..2 {
            let open = || self.open_session(deadline.left());
            let ticket = self.session.ticket(numbers as u64, deadline.left(), open).await?;
            deadline.check()?;
            call.id = Some(ticket.id);
            let Retried { result, was_repeated } =
                self.call(&call, deadline.left(), Reply::into_written).await;
            match result {
                Ok(WriteResult::SessionExpired) if !was_repeated => {}
                Ok(WriteResult::SessionExpired) | Err(Error::RequestExpired) => {
                    self.session.forget(ticket.id.session);
                    break;
                }
                // A node cannot authorize the repetition of a revoke that was applied. The lease is gone either way.
                Err(Error::Indeterminate { cause })
                    if revokes && matches!(*cause, Error::LeaseNotFound { .. }) =>
                {
                    return Err(*cause);
                }
                result => {
                    result.as_ref().ok().and_then(revision_of).map(|it| self.saw(it));
                    return result;
                }
            }
            self.session.forget(ticket.id.session);
        }
        Err(Error::RequestExpired)
    }

    async fn compact(&self, reading: Reading, revision: Revision) -> Result<()> {
        let request = Target::new("/v1/compact").with("revision", revision).request("POST")?;
        self.nodes.fetch(&request, reading.timeout).await.map(drop)
    }

    async fn pin(self: Arc<Self>, reading: Reading) -> Result<(Revision, Arc<dyn Backend>)> {
        Ok((self.revision(reading).await?, self))
    }

    async fn get(&self, reading: Reading, key: &[u8]) -> Result<Option<KeyValue>> {
        let convert = |reply| {
            let Reply::Get { kv, revision } = reply else { return Err("not a key-value".into()) };
            self.saw(Revision(revision));
            kv.map(Envelope::into_key_value).transpose()
        };
        let call = self.read_call(reading, Action::Get(key_bytes(key)));
        self.call(&call, reading.timeout, convert).await.result
    }

    async fn list(&self, reading: Reading, read: &RangeRead, delimiter: Bytes) -> Result<Listing> {
        let target = self.fresh("/v1/kv", reading).with_range(&read.range);
        let target = (target.with("limit", read.limit).with("limit_bytes", read.bytes_max))
            .with("reverse", read.reverse)
            .with("keys_only", read.keys_only)
            .with_some("cursor", read.cursor.as_ref())
            .with_some("delimiter", (!delimiter.is_empty()).then(|| encoded(&delimiter)));
        let convert = |page: kv::Page| {
            let next = page.next.map(|next| next.parse()).transpose();
            Ok(Listing {
                items: all(page.items, Envelope::into_key_value)?,
                children: all(page.prefixes.unwrap_or_default(), Folder::into_child)?,
                next: next.map_err(|error: Error| error.to_string())?,
                revision: self.saw(page.revision),
            })
        };
        self.fetch(target.request("GET")?, reading.timeout, convert).await
    }

    async fn places(&self, reading: Reading, name: Bytes) -> Result<Page> {
        let convert = |reply| {
            let Reply::Places { items, revision } = reply else { return Err("not a queue".into()) };
            let items = all(items, Envelope::into_key_value)?;
            Ok(Page { items, next: None, revision: self.saw(Revision(revision)) })
        };
        let call = self.read_call(reading, Action::Places(name));
        self.call(&call, reading.timeout, convert).await.result
    }

    async fn count(&self, mut reading: Reading, read: &RangeRead) -> Result<Counted> {
        let mut range = read.range.clone();
        if let Some(cursor) = &read.cursor {
            // The node checks the cursor.
            let first = RangeRead { limit: 1, ..read.clone() };
            let revision = self.list(reading, &first, Bytes::new()).await?.revision;
            let Some(rest) = cursor.place.rest(&range, read.reverse) else {
                return Ok(Counted { count: 0, revision });
            };
            (range, reading.at) = (rest, Some(revision));
        }
        let target = self.fresh("/v1/kv", reading).with_range(&range).with("count_only", true);
        let convert = |page: kv::Page| {
            Ok(Counted { count: page.count.ok_or("no count")?, revision: self.saw(page.revision) })
        };
        self.fetch(target.request("GET")?, reading.timeout, convert).await
    }

    async fn stream(self: Arc<Self>, reading: Reading, read: RangeRead) -> Result<KeyValueStream> {
        let read = RangeRead { limit: STREAM_PAGE_ITEMS, bytes_max: STREAM_PAGE_BYTES, ..read };
        let Listing { items, next, revision, .. } = self.list(reading, &read, Bytes::new()).await?;
        let runtime = self.runtime.clone();
        let rest = stream::try_unfold(next, move |cursor| {
            let (remote, read) = (self.clone(), RangeRead { cursor, ..read.clone() });
            async move {
                if read.cursor.is_none() {
                    return Ok(None);
                }
                let page = remote.list(reading, &read, Bytes::new()).await?;
                Ok(Some((page.items, page.next)))
            }
        });
        Ok(KeyValueStream::new(revision, stream::iter([Ok(items)]).chain(rest), runtime))
    }

    async fn watch(
        self: Arc<Self>,
        reading: Reading,
        interest: Interest,
        start: WatchStart,
    ) -> Result<Watcher> {
        let next = match start {
            WatchStart::NextChange => Some(self.revision(reading).await?.next()),
            WatchStart::From(from) => Some(from),
            WatchStart::InitialState => None,
        };
        let mut subscription =
            Subscription::new(self.nodes.clone(), interest, next, reading.timeout);
        match subscription.open().await {
            // The first event says what was missed.
            Err(Error::Compacted { .. }) if start == WatchStart::NextChange => {}
            opened => opened?,
        }
        let (progress, runtime) = (subscription.progress.clone(), self.runtime.clone());
        let events = stream::try_unfold((subscription, self), |(mut subscription, remote)| async {
            let event = subscription.next().await?;
            if let WatchEvent::Batch { revision, .. } | WatchEvent::Progress(revision) = event {
                remote.saw(revision);
            }
            Ok(Some((event, (subscription, remote))))
        });
        Ok(Watcher { events: events.boxed(), progress, runtime })
    }

    async fn history(
        &self,
        reading: Reading,
        key: Bytes,
        below: Revision,
        limit: usize,
    ) -> Result<Vec<KeyVersion>> {
        let target = Target::new(format_args!("/v1/history/{}", encoded(&key)));
        let target = target.with_some("min_revision", reading.at);
        let (mut versions, mut below) = (Vec::new(), Some(below));
        while below.is_some() && versions.len() < limit {
            let target = target.clone().with_some("before", below);
            let target = target.with("limit", VERSIONS_MAX.min(limit - versions.len()));
            let convert = |page: kv::History| {
                Ok((all(page.versions, HistoryEntry::into_version)?, page.next))
            };
            let (page, next) = self.fetch(target.request("GET")?, reading.timeout, convert).await?;
            versions.extend(page);
            below = next;
        }
        Ok(versions)
    }

    async fn revision_at(&self, reading: Reading, time: SystemTime) -> Result<Revision> {
        let target = self.fresh("/v1/revision", reading).with("time", time_parameter(time));
        let convert = |found: kv::RevisionTime| Ok(found.revision);
        self.fetch(target.request("GET")?, reading.timeout, convert).await
    }

    async fn time(&self, reading: Reading) -> Result<Option<SystemTime>> {
        let convert = |found: kv::RevisionTime| Ok(found.time.map(kv::time));
        self.fetch(self.fresh("/v1/revision", reading).request("GET")?, reading.timeout, convert)
            .await
    }

    async fn plan_undo(
        &self,
        reading: Reading,
        undo: Undo,
    ) -> Result<(Revision, Vec<Restore>, Vec<Skipped>)> {
        let target = match undo.start {
            Start::Revision(revision) => Target::new("/v1/undo").with("revision", revision),
            Start::Time(time) => Target::new("/v1/undo").with("since", time_parameter(time)),
        };
        let target = (target.with_some("until", undo.until).with_range(&undo.range))
            .with_some("user", undo.user.as_ref().map(|user| encoded(user.as_bytes())))
            .with("partial", undo.is_partial)
            .with("limit", u32::MAX);
        self.fetch(target.request("GET")?, reading.timeout, wire::undo::Undo::into_parts).await
    }

    async fn committed(
        &self,
        reading: Reading,
        _: Option<&str>,
        key: &Bytes,
    ) -> Result<Option<(Revision, Bytes)>> {
        let convert = |reply| {
            let Reply::Committed { revision, memo, encoding } = reply else {
                return Err("not a commit".into());
            };
            Ok(revision.map(Revision).zip(Some(memo.decode("memo", encoding)?)))
        };
        let call = Call { idempotency_key: Some((key.clone(), 0)), ..Call::new(Action::Committed) };
        self.call(&call, reading.timeout, convert).await.result
    }

    async fn lease_times(
        &self,
        timeout: Duration,
        ids: &[LeaseId],
        renew: bool,
    ) -> Result<Vec<Option<LeaseStatus>>> {
        let ask = |&id| async move {
            let convert = |reply| {
                let Reply::Lease { ttl_ms, remaining_ms } = reply else {
                    return Err("not a lease".into());
                };
                let [ttl, remaining] = [ttl_ms, remaining_ms].map(Duration::from_millis);
                Ok(Some(LeaseStatus { id, ttl, remaining }))
            };
            match self.call(&Call::new(Action::Lease(id, renew)), timeout, convert).await.result {
                Err(Error::LeaseNotFound { .. }) => Ok(None),
                status => status,
            }
        };
        try_join_all(ids.iter().map(ask).collect::<Vec<_>>()).await
    }

    async fn lease_ids(
        &self,
        reading: Reading,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseId>> {
        let (mut ids, mut more) = (Vec::new(), true);
        while more && ids.len() < limit {
            let target =
                Target::new("/v1/leases").with_some("after", ids.last().or(after.as_ref()));
            let target = target.with("limit", LEASES_MAX.min(limit - ids.len()));
            let convert = |page: wire::lease::Leases| {
                Ok((all(page.leases, |lease| lease.id.parse::<LeaseId>())?, page.next.is_some()))
            };
            let page;
            (page, more) = self.fetch(target.request("GET")?, reading.timeout, convert).await?;
            ids.extend(page);
        }
        Ok(ids)
    }

    async fn lease_keys(
        &self,
        reading: Reading,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>> {
        let (mut keys, mut more) = (Vec::<Bytes>::new(), true);
        while more && keys.len() < limit {
            let after = keys.last().map(AsRef::as_ref).or(after).map(encoded);
            let target = Target::new(format_args!("/v1/leases/{id}")).with_some("after", after);
            let convert = |lease: wire::lease::Lease| {
                Ok((all(lease.keys, |it| it.key.decode("key", it.key_encoding))?, lease.more))
            };
            let page;
            (page, more) = match self.fetch(target.request("GET")?, reading.timeout, convert).await
            {
                Err(Error::LeaseNotFound { .. }) => break,
                fetched => fetched?,
            };
            keys.extend(page);
        }
        keys.truncate(limit);
        Ok(keys)
    }
}

/// A node takes a small number of milliseconds for seconds by mistake, and rejects it. No revision is that old.
fn time_parameter(time: SystemTime) -> u64 {
    Some(kv::millis(time)).filter(|millis| *millis >= 100_000_000_000).unwrap_or(0)
}
