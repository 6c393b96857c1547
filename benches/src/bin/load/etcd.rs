//! A client of etcd's v3 API over gRPC.

use crate::Check;
use crate::grpc::{GrpcChannel, RequestSender, ResponseReceiver};
use crate::revisions::Revisions;
use crate::work::{BenchRequest, PREFIX, PREFIX_END, RequestSettings, check_count, check_value};
use axon_server::etcd::{
    CompactionRequest, Compare, CompareResult, CompareTarget, DeleteRangeRequest,
    LeaseGrantRequest, LeaseRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
};
use bytes::Bytes;
use hyper::http::uri::PathAndQuery;
use std::ops::Range;

const PUT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Put");
const RANGE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Range");
const DELETE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/DeleteRange");
const TXN: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Txn");
const COMPACT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Compact");
const WATCH: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
const GRANT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseGrant");
const KEEP_ALIVE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");

/// How many keys a request for their revisions lists.
const REVISIONS_PAGE_KEYS: u64 = 10_000;

/// A client of one member.
#[derive(Clone)]
pub struct EtcdClient(pub GrpcChannel);

impl EtcdClient {
    /// Sends a request.
    pub async fn send(&self, request: BenchRequest) -> Check {
        match request {
            BenchRequest::Put(key, value) => self.put(key, value, 0).await,
            BenchRequest::Get { key, local, value_bytes } => {
                let message = RangeRequest {
                    key: key.into(),
                    serializable: local,
                    ..RangeRequest::default()
                };
                let found = self.range(message).await?;
                check_value(found.kvs.first().map(|pair| pair.value.len()), value_bytes)
            }
            BenchRequest::List(keys) => {
                let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
                let message = RangeRequest { key, range_end, ..RangeRequest::default() };
                let found = self.range(message).await?;
                check_count(found.kvs.len(), keys)
            }
            BenchRequest::Page { first, keys } => {
                let found = self.range(page(first, keys)).await?;
                check_count(found.kvs.len(), keys)
            }
            BenchRequest::CompareAndPut { number, value, revisions } => {
                // Boxed: the futures of puts and gets stay small.
                Box::pin(self.compare_and_put(number, value, &revisions)).await
            }
        }
    }

    /// Reads a key or a range.
    pub async fn range(&self, request: RangeRequest) -> Check<RangeResponse> {
        self.0.unary(RANGE, request).await
    }

    /// Makes `reads` in one transaction, and returns how many key-values they have found.
    pub async fn read_in_txn(&self, reads: Vec<RangeRequest>) -> Check<usize> {
        let op = |read| RequestOp { request_range: Some(read), ..RequestOp::default() };
        let success = reads.into_iter().map(op).collect();
        let request = TxnRequest { success, ..TxnRequest::default() };
        let response: TxnResponse = self.0.unary(TXN, request).await?;

        let ranges = response.responses.iter().filter_map(|op| op.response_range.as_ref());
        Ok(ranges.map(|range| range.kvs.len()).sum())
    }

    /// Updates a key as Kubernetes does: a conflict returns the key, and the update is repeated.
    async fn compare_and_put(&self, number: u64, value: Bytes, revisions: &Revisions) -> Check {
        let key = Bytes::from(RequestSettings::key(number));
        loop {
            let request = update(&key, &value, revisions.of(number));
            let response: TxnResponse = self.0.unary(TXN, request).await?;
            if response.succeeded {
                revisions.observe(number, response.header.ok_or("no header")?.revision);
                return Ok(());
            }

            let range = response.responses.first().and_then(|op| op.response_range.as_ref());
            let current = range.and_then(|range| range.kvs.first()).ok_or("absent key")?;
            revisions.observe(number, current.mod_revision);
        }
    }

    /// Lists the revisions of the first `keys` keys.
    pub async fn revisions(&self, keys: u64) -> Check<Revisions> {
        let mut revisions = Vec::new();
        for first in (0..keys).step_by(REVISIONS_PAGE_KEYS as usize) {
            let page_keys = REVISIONS_PAGE_KEYS.min(keys - first);
            let request = RangeRequest { keys_only: true, ..page(first, page_keys) };
            let found = self.range(request).await?;

            check_count(found.kvs.len(), page_keys)?;
            revisions.extend(found.kvs.iter().map(|pair| pair.mod_revision));
        }
        Ok(Revisions::new(revisions))
    }

    /// Returns the revision of the store, by a linearizable read.
    pub async fn revision(&self) -> Check<i64> {
        let request = RangeRequest { key: PREFIX.into(), ..RangeRequest::default() };
        let found = self.range(request).await?;
        Ok(found.header.ok_or("no header")?.revision)
    }

    /// Compacts the history before `revision`. Succeeds also if it is compacted already.
    pub async fn compact(&self, revision: i64) -> Check {
        match self.0.unary(COMPACT, CompactionRequest { revision, physical: false }).await {
            Err(kind) if kind.ends_with("has been compacted") => Ok(()),
            outcome => outcome,
        }
    }

    /// Lists all keys of the workload, and returns only the size of the response.
    pub async fn skim(self) -> Check<usize> {
        let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
        self.0.unary_len(RANGE, RangeRequest { key, range_end, ..RangeRequest::default() }).await
    }

    /// Stores a value, with a lease unless that is 0.
    pub async fn put(&self, key: String, value: Bytes, lease: i64) -> Check {
        self.0
            .unary(PUT, PutRequest { key: key.into(), value, lease, ..PutRequest::default() })
            .await
    }

    /// Stores values in one transaction.
    pub async fn put_all(&self, pairs: impl Iterator<Item = (String, Bytes)>) -> Check {
        let puts = pairs.map(|(key, value)| PutRequest {
            key: key.into(),
            value,
            ..PutRequest::default()
        });
        let success = puts.map(|put| RequestOp { request_put: Some(put), ..RequestOp::default() });
        self.0.unary(TXN, TxnRequest { success: success.collect(), ..TxnRequest::default() }).await
    }

    /// Deletes the keys with these numbers.
    pub async fn delete(&self, numbers: Range<u64>) -> Check {
        let key = RequestSettings::key(numbers.start).into();
        let range_end = RequestSettings::key(numbers.end).into();
        self.0.unary(DELETE, DeleteRangeRequest { key, range_end, prev_kv: false }).await
    }

    /// Creates a lease that lasts `ttl` seconds.
    pub async fn grant(&self, id: i64, ttl: i64) -> Check {
        self.0.unary(GRANT, LeaseGrantRequest { ttl, id }).await
    }

    /// Opens a stream of keepalives, and waits for the answer to the first one.
    pub async fn keep_alive(&self, id: i64) -> Check<(RequestSender, ResponseReceiver)> {
        let (requests, mut responses) = self.0.stream(KEEP_ALIVE, LeaseRequest { id }).await?;
        responses.next::<()>().await?;
        Ok((requests, responses))
    }

    /// Watches the keys from `start` to before `end`. Returns once the watch is created.
    pub async fn watch(&self, start: &'static str, end: &'static str) -> Check<ResponseReceiver> {
        let create =
            WatchCreateRequest { key: start.into(), range_end: end.into(), ..Default::default() };
        self.create_watch(create).await
    }

    /// Returns the responses of a watch, once it is created.
    pub async fn create_watch(&self, create: WatchCreateRequest) -> Check<ResponseReceiver> {
        let (_, mut responses) = self
            .0
            .stream(WATCH, WatchRequest { create_request: Some(create), ..WatchRequest::default() })
            .await?;
        responses.next::<()>().await?;
        Ok(responses)
    }
}

/// Returns the request for so many keys from key `first`. As in Kubernetes' lists, the range goes on
/// to the end of the prefix, and a server counts all of its keys.
pub fn page(first: u64, keys: u64) -> RangeRequest {
    RangeRequest {
        key: RequestSettings::key(first).into(),
        range_end: PREFIX_END.into(),
        limit: keys.cast_signed(),
        ..RangeRequest::default()
    }
}

/// Returns a transaction that puts `key` if it has `mod_revision`, and gets it otherwise.
fn update(key: &Bytes, value: &Bytes, mod_revision: i64) -> TxnRequest {
    let is_unchanged = Compare {
        result: CompareResult::EQUAL,
        target: CompareTarget::MOD,
        key: key.clone(),
        mod_revision,
        ..Compare::default()
    };
    let put = PutRequest { key: key.clone(), value: value.clone(), ..PutRequest::default() };
    let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };

    TxnRequest {
        compare: vec![is_unchanged],
        success: vec![RequestOp { request_put: Some(put), ..RequestOp::default() }],
        failure: vec![RequestOp { request_range: Some(get), ..RequestOp::default() }],
    }
}
