//! The calls of etcd that a migration needs, in Axon's types.

use super::client::{GrpcClient, Responses, StreamEnd, message_contains};
use super::fence::{self, Fence};
use super::mirror::{LEASE_CALLS, Ttls};
use crate::failure::Result;
use axon_core::migration::SourceChange;
use axon_core::{Bytes, KeyRange, KeyValue, LeaseId, Revision};
use axon_server::etcd::{
    AlarmRequest, AlarmResponse, AlarmType, AuthStatusResponse, CompactionRequest, Empty, Event,
    EventType, HeaderResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, ResponseHeader, SnapshotResponse, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

/// The first key. As the end of a range, it means all keys.
const FIRST_KEY: Bytes = Bytes::from_static(&[0]);
const COMPACTED: &str = "required revision has been compacted";

/// The leases that one stream keeps alive.
const KEEP_ALIVE_LEASES: usize = 32;
/// How long a member may take to keep a lease alive. For one that has just expired, it first waits
/// half a second until that is removed.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// An etcd cluster.
pub struct Etcd {
    pub client: GrpcClient,
    pub fence: Fence,
}

/// Reports whether a call has failed because its revision is compacted.
pub fn is_compacted(status: &Status) -> bool {
    message_contains(status, COMPACTED)
}

/// Returns the request for the keys with `prefix` at a revision, or else at the latest one.
pub fn prefix_request(prefix: &[u8], at: Option<Revision>) -> RangeRequest {
    let key = if prefix.is_empty() { FIRST_KEY } else { Bytes::copy_from_slice(prefix) };
    let range_end = match KeyRange::prefix(prefix).end {
        Bound::Excluded(end) => end,
        _ => FIRST_KEY,
    };

    let revision = at.map_or(0, |at| at.0.cast_signed());
    RangeRequest { key, range_end, revision, ..RangeRequest::default() }
}

/// Returns the revision of a response.
pub fn revision_of(header: Option<&ResponseHeader>) -> Revision {
    Revision(header.map_or(0, |header| header.revision.cast_unsigned()))
}

impl Etcd {
    pub fn new(client: GrpcClient) -> Self {
        Self { fence: Fence::new(client.clone()), client }
    }

    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.client.with_long_timeout().call("KV/Range", request).await
    }

    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        let client = self.client.with_long_timeout();
        self.fence.pass(async || client.call("KV/Txn", request.clone()).await).await
    }

    /// Returns the header of a linearizable read.
    pub async fn header(&self) -> Result<ResponseHeader, Status> {
        let request = RangeRequest { key: FIRST_KEY, count_only: true, ..RangeRequest::default() };
        let response: RangeResponse = self.client.call("KV/Range", request).await?;
        Ok(response.header.unwrap_or_default())
    }

    /// Counts the keys of `range`.
    pub async fn count_range(&self, range: RangeRequest) -> Result<u64, Status> {
        Ok(self.range(RangeRequest { count_only: true, ..range }).await?.count.cast_unsigned())
    }

    /// Watches all keys from a revision on.
    pub async fn watch(&self, from: Revision) -> Result<EtcdWatch, Status> {
        // etcd cancels a watch with an expired token as if a permission were missing. So read
        // first, which replaces such a token.
        self.header().await?;

        let create = WatchCreateRequest {
            key: FIRST_KEY,
            range_end: FIRST_KEY,
            start_revision: from.0.cast_signed(),
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let request = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
        let (first, responses) =
            self.client.open_stream("Watch/Watch", vec![request], StreamEnd::StayOpen).await?;

        let mut watch = EtcdWatch { responses, changes: VecDeque::new(), is_fragment: false };
        watch.push_response(first)?;
        Ok(watch)
    }

    /// Compacts the history, unless that is done already.
    pub async fn compact(&self, revision: Revision) -> Result<(), Status> {
        let request = CompactionRequest { revision: revision.0.cast_signed(), physical: false };
        match self.client.with_long_timeout().call::<_, HeaderResponse>("KV/Compact", request).await
        {
            Err(status) if !is_compacted(&status) => Err(status),
            _ => Ok(()),
        }
    }

    /// Starts a snapshot, and returns its first part with the others.
    pub async fn snapshot(
        &self,
    ) -> Result<(SnapshotResponse, Responses<SnapshotResponse>), Status> {
        // After a linearizable read, the member has applied every earlier write.
        self.header().await?;
        self.client
            .with_long_timeout()
            .open_stream("Maintenance/Snapshot", vec![Empty {}], StreamEnd::End)
            .await
    }

    /// Returns the number that each change of users and roles raises; `None` before etcd 3.5.
    pub async fn auth_revision(&self) -> Result<Option<u64>, Status> {
        match self.client.call::<_, AuthStatusResponse>("Auth/AuthStatus", Empty {}).await {
            Ok(response) => Ok(Some(response.auth_revision)),
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Returns the names of the alarms that are raised, except the fence.
    pub async fn alarms(&self) -> Result<BTreeSet<&'static str>, Status> {
        let response: AlarmResponse =
            self.client.call("Maintenance/Alarm", AlarmRequest::default()).await?;

        let name = |alarm| if alarm == AlarmType::NOSPACE { "NOSPACE" } else { "CORRUPT" };
        let real = response.alarms.iter().filter(|raised| raised.member_id != fence::MEMBER_ID);
        Ok(real.map(|raised| name(raised.alarm)).collect())
    }

    pub async fn list_leases(&self) -> Result<Vec<LeaseId>, Status> {
        let response: LeaseLeasesResponse = self.client.call("Lease/LeaseLeases", Empty {}).await?;
        Ok(response.leases.iter().map(|lease| LeaseId(lease.id.cast_unsigned())).collect())
    }

    /// Returns the time to live that a lease was granted with; `None` if it does not exist.
    pub async fn granted_ttl(&self, lease: LeaseId) -> Result<Option<Duration>, Status> {
        let request = LeaseTimeToLiveRequest { id: lease.0.cast_signed(), keys: false };
        let seconds = self.time_to_live(request).await?.granted_ttl;
        Ok((seconds > 0).then(|| Duration::from_secs(seconds.cast_unsigned())))
    }

    /// Reports whether any key is attached to a lease.
    pub async fn has_keys(&self, lease: LeaseId) -> Result<bool, Status> {
        let request = LeaseTimeToLiveRequest { id: lease.0.cast_signed(), keys: true };
        Ok(!self.time_to_live(request).await?.keys.is_empty())
    }

    async fn time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        self.client.call("Lease/LeaseTimeToLive", request).await
    }

    /// Creates a lease. Returns `false` if it exists.
    pub async fn grant(&self, lease: LeaseId, ttl: Duration) -> Result<bool, Status> {
        let seconds = ttl.as_millis().div_ceil(1_000) as u64;
        let request = LeaseGrantRequest { id: lease.0.cast_signed(), ttl: seconds.cast_signed() };

        let grant = async || self.client.call("Lease/LeaseGrant", request.clone()).await;
        match self.fence.pass::<LeaseGrantResponse>(grant).await {
            Ok(_) => Ok(true),
            Err(status) if message_contains(&status, "lease already exists") => Ok(false),
            Err(status) => Err(status),
        }
    }

    /// Removes a lease and its keys, if it exists.
    pub async fn revoke(&self, lease: LeaseId) -> Result<(), Status> {
        let request = LeaseRequest { id: lease.0.cast_signed() };
        match self.client.call::<_, HeaderResponse>("Lease/LeaseRevoke", request).await {
            Err(status) if !message_contains(&status, "lease not found") => Err(status),
            _ => Ok(()),
        }
    }

    /// Gives `leases` their full time, and returns that of each one that exists.
    pub async fn keep_alive(&self, leases: &BTreeSet<LeaseId>) -> Result<Ttls, Status> {
        // A lease that has just expired blocks its stream until etcd removes it, and those behind
        // it may expire meanwhile. So the streams are short, and run concurrently. Each member of
        // etcd assigns ascending ids, so in descending order a stream tends to wait only once: the
        // leases behind an expired one are older, and are removed with it.
        let descending: Vec<_> = leases.iter().rev().copied().collect();

        let streams = stream::iter(descending.chunks(KEEP_ALIVE_LEASES));
        let renewals = streams.map(|leases| self.keep_alive_on_one_stream(leases));
        renewals.buffer_unordered(LEASE_CALLS).try_concat().await
    }

    async fn keep_alive_on_one_stream(&self, leases: &[LeaseId]) -> Result<Ttls, Status> {
        let requests = leases.iter().map(|lease| LeaseRequest { id: lease.0.cast_signed() });
        let (first, mut rest) = self
            .client
            .open_stream("Lease/LeaseKeepAlive", requests.collect(), StreamEnd::StayOpen)
            .await?;

        let mut responses: Vec<LeaseKeepAliveResponse> = vec![first];
        while responses.len() < leases.len() {
            let Ok(response) = timeout(KEEP_ALIVE_TIMEOUT, rest.next_or_fail()).await else {
                return Err(Status::deadline_exceeded("keepalive timed out"));
            };
            responses.push(response?);
        }

        let mut ttls = Ttls::new();
        for (lease, response) in leases.iter().zip(responses) {
            if response.ttl > 0 {
                ttls.insert(*lease, Duration::from_secs(response.ttl.cast_unsigned()));
            }
        }
        Ok(ttls)
    }
}

/// The revisions of a watch.
pub struct EtcdWatch {
    responses: Responses<WatchResponse>,
    changes: VecDeque<SourceChange>,
    /// Whether the next response may have more changes of the last revision.
    is_fragment: bool,
}

impl EtcdWatch {
    /// Waits for the changes of the next revision. Cancel safe.
    pub async fn next(&mut self) -> Result<Vec<SourceChange>, Status> {
        loop {
            if let Some(revision) = self.changes.front().map(SourceChange::revision) {
                let count = self.changes.partition_point(|change| change.revision() == revision);
                let has_later_revision = count < self.changes.len();
                let is_complete = has_later_revision || !self.is_fragment;
                if is_complete {
                    return Ok(self.changes.drain(..count).collect());
                }
            }

            let response = self.responses.next_or_fail().await?;
            self.push_response(response)?;
        }
    }

    /// Queues the changes of `response`. Fails if etcd has ended the watch.
    fn push_response(&mut self, response: WatchResponse) -> Result<(), Status> {
        if response.compact_revision > 0 {
            return Err(Status::out_of_range(COMPACTED));
        }
        if response.canceled {
            return Err(Status::aborted(format!("watch canceled: {}", response.cancel_reason)));
        }

        self.is_fragment = response.fragment;
        self.changes.extend(response.events.into_iter().map(change));
        Ok(())
    }
}

fn change(event: Event) -> SourceChange {
    let stored = KeyValue::from(event.kv.unwrap_or_default());
    if event.kind == EventType::PUT {
        return SourceChange::Put(stored);
    }
    SourceChange::Delete { key: stored.key, revision: stored.mod_revision }
}
