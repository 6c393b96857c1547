//! Streams over gRPC: the progress and the permissions of watches, and streamed ranges.

use super::grpc::{connect, framed, request};
use crate::permissions::AuthServer;
use axon_server::Options;
use axon_server::etcd::{
    Empty, RangeRequest, RangeResponse, RangeStreamResponse, SortOrder, SortTarget,
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use axon_testkit::server::{Server, WAIT_MAX};
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::{BodyExt, StreamBody};
use hyper::HeaderMap;
use hyper::body::{Frame, Incoming};
use prost::Message;
use std::convert::Infallible;
use tokio::sync::mpsc;
use tokio::time::timeout;

const WATCH: &str = "etcdserverpb.Watch/Watch";
const UNAVAILABLE: &str = "14";
const UNIMPLEMENTED: &str = "12";

/// A call with streams of messages.
struct StreamingCall {
    requests: mpsc::UnboundedSender<Bytes>,
    headers: HeaderMap,
    body: Incoming,
    received: BytesMut,
}

impl StreamingCall {
    /// Sends `first`, and with `is_only` ends the request.
    async fn open(
        server: &Server,
        method: &str,
        token: Option<&str>,
        first: &impl Message,
        is_only: bool,
    ) -> Self {
        let (requests, mut queue) = mpsc::unbounded_channel::<Bytes>();
        requests.send(framed(&first.encode_to_vec())).unwrap();
        if is_only {
            queue.close();
        }

        let frames = futures_util::stream::poll_fn(move |context| {
            let next = queue.poll_recv(context);
            next.map(|bytes| bytes.map(|bytes| Ok::<_, Infallible>(Frame::data(bytes))))
        });
        let mut call = request(method, StreamBody::new(frames));
        if let Some(token) = token {
            call.headers_mut().insert("token", token.parse().unwrap());
        }

        let response = connect(server.address).await.send_request(call).await.unwrap();
        let (head, body) = response.into_parts();
        Self { requests, headers: head.headers, body, received: BytesMut::new() }
    }

    async fn watch(server: &Server, token: Option<&str>, first: &WatchRequest) -> Self {
        Self::open(server, WATCH, token, first, false).await
    }

    fn send(&self, request: &WatchRequest) {
        self.requests.send(framed(&request.encode_to_vec())).unwrap();
    }

    /// Returns the next message, or the status that ends the stream.
    async fn next<M: Message + Default>(&mut self) -> Result<M, String> {
        loop {
            if let Some([_, length @ ..]) = self.received.first_chunk::<5>() {
                let bytes = u32::from_be_bytes(*length) as usize;
                if self.received.len() >= 5 + bytes {
                    self.received.advance(5);
                    return Ok(M::decode(self.received.split_to(bytes)).unwrap());
                }
            }

            let Some(frame) = timeout(WAIT_MAX, self.body.frame()).await.unwrap() else {
                return Err(self.headers["grpc-status"].to_str().unwrap().to_owned());
            };
            match frame.unwrap().into_data() {
                Ok(data) => self.received.extend_from_slice(&data),
                Err(frame) => self.headers = frame.into_trailers().unwrap(),
            }
        }
    }

    async fn response(&mut self) -> WatchResponse {
        self.next().await.expect("the stream goes on")
    }
}

fn create(key: &'static str, start_revision: i64) -> WatchRequest {
    let request = WatchCreateRequest {
        key: key.into(),
        start_revision,
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    WatchRequest { create_request: Some(request), ..WatchRequest::default() }
}

fn progress() -> WatchRequest {
    WatchRequest { progress_request: Some(Empty {}), ..WatchRequest::default() }
}

fn revision(response: &WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

/// A client resumes all watches of a stream after the revision of its progress.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_is_neither_behind_nor_ahead_of_the_events_of_a_stream() {
    // Far more than the connection buffers.
    const OLD_EVENTS: usize = 100;

    let server = Server::start().await;
    let store = server.cluster.store();
    for _ in 0..OLD_EVENTS {
        store.put("old", vec![0; 100 << 10]).await.unwrap();
    }

    let mut stream = StreamingCall::watch(&server, None, &create("new", 0)).await;
    stream.send(&create("old", 1));
    stream.send(&progress());

    let mut old_events = 0;
    let mut newest_event = 0;
    let answer = loop {
        let response = stream.response().await;
        if response.watch_id == -1 {
            break revision(&response);
        }
        for event in response.events {
            let changed = event.kv.unwrap();
            newest_event = newest_event.max(changed.mod_revision);
            if changed.key == "old" {
                old_events += 1;
                store.put("new", "v").await.unwrap();
            }
        }
    };

    assert_eq!(old_events, OLD_EVENTS);
    assert!(answer >= newest_event, "progress at {answer} after an event at {newest_event}");
    store.put("new", "v").await.unwrap();
    assert_eq!(stream.response().await.events[0].kv.as_ref().unwrap().mod_revision, answer + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_for_progress_gets_one_answer_under_writes() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let mut stream = StreamingCall::watch(&server, None, &create("hot", 0)).await;
    stream.send(&create("idle", 0));
    assert!(stream.response().await.created && stream.response().await.created);

    let writing = async {
        loop {
            store.put("hot", "v").await.unwrap();
        }
    };
    let asking = async {
        for _ in 0..200 {
            stream.send(&progress());
            let mut response = stream.response().await;
            while !response.events.is_empty() {
                response = stream.response().await;
            }
            assert_eq!(response.watch_id, -1, "{response:?}");
        }
    };
    tokio::select! {
        () = writing => {}
        () = asking => {}
    }
}

/// jetcd signs in again only if it finds the reason in the response to its watch.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_with_an_expired_token_is_cancelled_with_the_reason() {
    let guarded = AuthServer::start().await;
    let token = guarded.token("reader");
    assert_eq!(guarded.call("reader", "POST", "/v1/logout", "").await.status, 200);

    let mut stream = StreamingCall::watch(&guarded.server, Some(token), &create("a/1", 0)).await;
    let response = stream.response().await;

    assert!(response.created && response.canceled, "{response:?}");
    assert!(response.cancel_reason.ends_with("etcdserver: invalid auth token"), "{response:?}");
    assert_eq!(stream.next::<WatchResponse>().await.unwrap_err(), UNAVAILABLE);
}

/// Clients resume the watches of a stream that ends as unavailable, and of no other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_access_ends_for_good_only_what_is_no_longer_allowed() {
    let guarded = AuthServer::start().await;
    let server = &guarded.server;
    let token = Some(guarded.token("reader"));

    let mut stream = StreamingCall::watch(server, token, &create("a/kept", 0)).await;
    stream.send(&create("a/revoked", 0));
    let cancel_request = Some(WatchCancelRequest { watch_id: 1 });
    stream.send(&WatchRequest { cancel_request, ..WatchRequest::default() });
    while !stream.response().await.canceled {}

    let role = r#"{"permissions":[{"allow":"read","key":"a/kept"}]}"#;
    assert_eq!(guarded.call("root", "PUT", "/v1/roles/reader", role).await.status, 200);
    assert_eq!(stream.next::<WatchResponse>().await.unwrap_err(), UNAVAILABLE);

    let mut resumed = StreamingCall::watch(server, token, &create("a/revoked", 0)).await;
    resumed.send(&create("a/kept", 0));
    assert!(resumed.response().await.cancel_reason.ends_with("permission denied"));
    assert!(!resumed.response().await.canceled);

    assert_eq!(guarded.call("root", "POST", "/v3/auth/disable", "{}").await.status, 200);
    let mut anonymous = StreamingCall::watch(server, None, &create("a/kept", 0)).await;
    assert!(anonymous.response().await.created);
    assert_eq!(guarded.call("root", "POST", "/v3/auth/enable", "{}").await.status, 200);
    assert_eq!(anonymous.next::<WatchResponse>().await.unwrap_err(), UNAVAILABLE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_keeps_nothing_of_a_watch_whose_key_is_too_long() {
    let guarded = AuthServer::start().await;
    let token = Some(guarded.token("reader"));
    let mut stream = StreamingCall::watch(&guarded.server, token, &create("a/kept", 0)).await;
    assert!(stream.response().await.created);

    for range_end in ["", "a0"] {
        let key = format!("a/{:05000}", 0).into();
        let long = WatchCreateRequest { key, range_end: range_end.into(), ..Default::default() };
        stream.send(&WatchRequest { create_request: Some(long), ..WatchRequest::default() });
        assert!(stream.response().await.cancel_reason.ends_with("request is too large"));
    }

    // The stream would end if it depended on the permission for those keys.
    let role = r#"{"permissions":[{"allow":"read","key":"a/kept"}]}"#;
    assert_eq!(guarded.call("root", "PUT", "/v1/roles/reader", role).await.status, 200);
    guarded.server.cluster.store().put("a/kept", "v").await.unwrap();
    while stream.response().await.events.is_empty() {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_chunks_of_a_streamed_range_add_up_to_the_range() {
    let server = Server::start().await;
    let store = server.cluster.store();
    for number in 0..40 {
        store.put(format!("k/{number:02}"), vec![number; 50 << 10]).await.unwrap();
    }
    let call = async |method: &str, request: &RangeRequest| {
        StreamingCall::open(&server, &format!("etcdserverpb.KV/{method}"), None, request, true)
            .await
    };

    let all = RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() };
    for request in [
        RangeRequest { limit: 25, ..all.clone() },
        RangeRequest { revision: 20, ..all.clone() },
        RangeRequest { count_only: true, ..all.clone() },
        RangeRequest { keys_only: true, ..all.clone() },
        RangeRequest { sort_target: SortTarget::VALUE, ..all.clone() },
        RangeRequest { key: "k/07".into(), ..RangeRequest::default() },
        RangeRequest { key: "missing".into(), ..RangeRequest::default() },
        all.clone(),
    ] {
        let expected: RangeResponse = call("Range", &request).await.next().await.unwrap();

        let mut stream = call("RangeStream", &request).await;
        let mut merged = RangeResponse::default();
        while merged.header.is_none() {
            let chunk = stream
                .next::<RangeStreamResponse>()
                .await
                .unwrap()
                .range_response
                .unwrap()
                .encode_to_vec();
            assert!(chunk.len() < 1 << 20);
            merged.merge(&chunk[..]).unwrap();
            store.put("k/39", vec![0; 9]).await.unwrap();
        }

        assert!(merged == expected, "{request:?}");
        assert_eq!(stream.next::<RangeStreamResponse>().await.unwrap_err(), "0");
    }

    for request in [
        RangeRequest { sort_order: SortOrder::DESCEND, ..all.clone() },
        RangeRequest { min_mod_revision: 1, ..all.clone() },
    ] {
        let ended = call("RangeStream", &request).await.next::<RangeStreamResponse>().await;
        assert_eq!(ended.unwrap_err(), UNIMPLEMENTED);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streamed_ranges_that_wait_for_a_permit_do_not_block_those_that_have_one() {
    let options = Options { client_memory_bytes: 256 << 20, ..Options::default() };
    let server = Server::with(options).await;
    for key in ["k/1", "k/2"] {
        server.cluster.store().put(key, vec![0; 1 << 20]).await.unwrap();
    }

    let all = RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() };
    let read_all = async |_| {
        let mut stream =
            StreamingCall::open(&server, "etcdserverpb.KV/RangeStream", None, &all, true).await;
        while stream.next::<RangeStreamResponse>().await.is_ok() {}
        assert_eq!(stream.headers["grpc-status"], "0");
    };
    futures_util::future::join_all((0..60).map(read_all)).await;
}
