//! A client of etcd's v3 API over gRPC.
//!
//! The messages are defined here, so that the build needs no protocol compiler. Their tags are those of
//! etcd's `rpc.proto` and `kv.proto`; other fields are skipped.

use crate::Check;
use crate::client::{check_count, check_value};
use crate::grpc::{Channel, Requests, Responses};
use crate::work::{PREFIX, PREFIX_END, Request};
use bytes::Bytes;
use hyper::http::uri::PathAndQuery;

const PUT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Put");
const RANGE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.KV/Range");
const WATCH: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
const GRANT: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseGrant");
const KEEP_ALIVE: PathAndQuery = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
    #[prost(int64, tag = "3")]
    lease: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    /// Whether the member answers from its own state; otherwise the read is linearizable.
    #[prost(bool, tag = "7")]
    serializable: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchRequest {
    #[prost(message, tag = "1")]
    create: Option<WatchCreateRequest>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct WatchCreateRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct WatchResponse {
    #[prost(message, repeated, tag = "11")]
    pub events: Vec<()>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct GrantRequest {
    #[prost(int64, tag = "1")]
    ttl: i64,
    #[prost(int64, tag = "2")]
    id: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct KeepAliveRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct KeepAliveResponse {
    #[prost(int64, tag = "3")]
    pub ttl: i64,
}

/// A client of one member.
#[derive(Clone)]
pub struct Etcd(pub Channel);

impl Etcd {
    /// Sends a request.
    pub async fn send(&self, request: Request) -> Check {
        match request {
            Request::Put(key, value) => self.put(key, value, 0).await,
            Request::Get { key, local, value_bytes } => {
                let message =
                    RangeRequest { key: key.into(), range_end: Bytes::new(), serializable: local };
                let found: RangeResponse = self.0.unary(RANGE, message).await?;
                check_value(found.kvs.first().map(|pair| pair.value.len()), value_bytes)
            }
            Request::List(keys) => {
                let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
                let message = RangeRequest { key, range_end, serializable: false };
                let found: RangeResponse = self.0.unary(RANGE, message).await?;
                check_count(found.kvs.len(), keys)
            }
        }
    }

    /// Stores a value, with a lease unless that is 0.
    pub async fn put(&self, key: String, value: Bytes, lease: i64) -> Check {
        self.0.unary(PUT, PutRequest { key: key.into(), value, lease }).await
    }

    /// Creates a lease that lasts `ttl` seconds.
    pub async fn grant(&self, id: i64, ttl: i64) -> Check {
        self.0.unary(GRANT, GrantRequest { ttl, id }).await
    }

    /// Opens a stream of keepalives, and waits for the answer to the first one.
    pub async fn keep_alive(&self, id: i64) -> Check<(Requests, Responses)> {
        let (requests, mut responses) = self.0.stream(KEEP_ALIVE, KeepAliveRequest { id }).await?;
        responses.next::<()>().await?;
        Ok((requests, responses))
    }

    /// Watches the keys from `start` to before `end`. Returns once the watch is created.
    pub async fn watch(&self, start: &'static str, end: &'static str) -> Check<Responses> {
        let create = Some(WatchCreateRequest { key: start.into(), range_end: end.into() });
        let (_, mut responses) = self.0.stream(WATCH, WatchRequest { create }).await?;
        responses.next::<()>().await?;
        Ok(responses)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use prost::Message;

    #[test]
    fn messages_are_encoded_like_etcds() {
        let put = PutRequest { key: "k".into(), value: "v".into(), lease: 0 };
        assert_eq!(put.encode_to_vec(), [0x0a, 1, b'k', 0x12, 1, b'v']);
        let range = RangeRequest { key: "k".into(), range_end: "l".into(), serializable: true };
        assert_eq!(range.encode_to_vec(), [0x0a, 1, b'k', 0x12, 1, b'l', 0x38, 1]);
    }

    #[test]
    fn skips_other_fields() {
        // header { revision: 9 }, kvs { key: "k", value: "v" }, count: 1
        let answer = [0x0a, 2, 0x18, 9, 0x12, 6, 0x0a, 1, b'k', 0x2a, 1, b'v', 0x20, 1];
        let answer = RangeResponse::decode(&answer[..]).unwrap();
        assert_eq!(answer.kvs, [KeyValue { value: "v".into() }]);
    }
}
