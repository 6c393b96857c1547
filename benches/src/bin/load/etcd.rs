//! A client of etcd's v3 API over gRPC.

use crate::Check;
use crate::client::{check_count, check_value};
use crate::grpc::{Channel, Requests, Responses};
use crate::work::{PREFIX, PREFIX_END, Request};
use axon_server::etcd::{
    LeaseGrantRequest, LeaseRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, WatchCreateRequest, WatchRequest,
};
use bytes::Bytes;
use hyper::http::uri::PathAndQuery;

const PUT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Put");
const RANGE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Range");
const TXN: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Txn");
const WATCH: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
const GRANT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseGrant");
const KEEP_ALIVE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");

/// A client of one member.
#[derive(Clone)]
pub struct Etcd(pub Channel);

impl Etcd {
    /// Sends a request.
    pub async fn send(&self, request: Request) -> Check {
        match request {
            Request::Put(key, value) => self.put(key, value, 0).await,
            Request::Get { key, local, value_bytes } => {
                let message = RangeRequest {
                    key: key.into(),
                    serializable: local,
                    ..RangeRequest::default()
                };
                let found: RangeResponse = self.0.unary(RANGE, message).await?;
                check_value(found.kvs.first().map(|pair| pair.value.len()), value_bytes)
            }
            Request::List(keys) => {
                let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
                let message = RangeRequest { key, range_end, ..RangeRequest::default() };
                let found: RangeResponse = self.0.unary(RANGE, message).await?;
                check_count(found.kvs.len(), keys)
            }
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

    /// Creates a lease that lasts `ttl` seconds.
    pub async fn grant(&self, id: i64, ttl: i64) -> Check {
        self.0.unary(GRANT, LeaseGrantRequest { ttl, id }).await
    }

    /// Opens a stream of keepalives, and waits for the answer to the first one.
    pub async fn keep_alive(&self, id: i64) -> Check<(Requests, Responses)> {
        let (requests, mut responses) = self.0.stream(KEEP_ALIVE, LeaseRequest { id }).await?;
        responses.next::<()>().await?;
        Ok((requests, responses))
    }

    /// Watches the keys from `start` to before `end`. Returns once the watch is created.
    pub async fn watch(&self, start: &'static str, end: &'static str) -> Check<Responses> {
        let create = Some(WatchCreateRequest {
            key: start.into(),
            range_end: end.into(),
            ..Default::default()
        });
        let (_, mut responses) = self
            .0
            .stream(WATCH, WatchRequest { create_request: create, ..WatchRequest::default() })
            .await?;
        responses.next::<()>().await?;
        Ok(responses)
    }
}
