//! The simple routes under `/kv`: text keys and values, in JSON.
//!
//! A key that is not UTF-8 is rejected (400), and so is the read of a value that is not (406):
//! `/v1/kv` serves them. The query is ignored. `Idempotency-Key` and `X-Axon-Revision` work as
//! under `/v1`.

use super::chunks::{Chunks, Encoder};
use super::conditions;
use super::openapi::responses::{BODY, IDEMPOTENT, QUORUM, REPLICA, WRITE, problems};
use super::{
    APPLIED_INDEX, Answer, Request, encode_key_value, json, json_value_limit, path_key,
    path_parameter, require_json, with_revision,
};
use crate::net::receive::ReceivedBody;
use crate::service::Call;
use crate::wire;
use crate::wire::key;
use crate::wire::problem::{Code, Problem};
use axon_core::serve::{PageOptions, ReadKeys};
use axon_core::{KeyRange, KeyValue, ReadConsistency};
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, TRAILER};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use axum::response::IntoResponse;
use bytes::Bytes;
use std::borrow::Cow;
use std::sync::Arc;

const SKIPPED: HeaderName = HeaderName::from_static("x-axon-skipped");

problems! {
    GetProblems = [Code::NotFound, Code::NotAcceptable, Code::TooLarge], QUORUM;
    PutProblems = BODY, IDEMPOTENT, WRITE, QUORUM;
    DeleteProblems = [Code::TooLarge], IDEMPOTENT, WRITE, QUORUM;
    AllProblems = [Code::Overloaded], REPLICA;
}

/// Reads a key.
///
/// The read is linearizable. If the value is not text, the request fails with 406; use
/// `/v1/kv/{key}` to read the raw bytes.
#[utoipa::path(
    get, path = "/kv/{*key}", tag = "simple",
    params(("key" = String, Path, min_length = 1, description = "Text; may contain slashes.")),
    responses(
        (status = 200, description = "The key and its value.", body = wire::Pair<'_>,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store that was read."))),
        GetProblems,
    ),
)]
pub(crate) async fn get_text(call: Arc<Call>, request: Request) -> Answer {
    // Rejects a key that is too long. The key is then decoded again, as text.
    path_key(&call, &request)?;
    let key = &*key::text(path_parameter(&call, &request))?;
    call.authorize_read(KeyRange::key(key)).await?;

    let snapshot = call.latest_snapshot(ReadKeys::One(key.as_bytes())).await?;
    let revision = snapshot.revision();

    let response = match call.cluster.read_key(&snapshot, key.as_bytes()).await? {
        Some(key_value) => encode_key_value(&call, snapshot, key_value, encode).await?,
        None => Problem::new(Code::NotFound, "the key does not exist").into_response(),
    };
    Ok(with_revision(revision, response))
}

fn encode(key_value: &KeyValue) -> Response<Body> {
    if let Some(pair) = as_text(key_value) {
        return json(&pair);
    }

    let error = "the value is not UTF-8 text; GET /v1/kv/{key} returns its bytes";
    Problem::new(Code::NotAcceptable, error).into_response()
}

/// Returns the key and the value as text, if both are UTF-8.
fn as_text(key_value: &KeyValue) -> Option<wire::Pair<'_>> {
    let key = str::from_utf8(&key_value.key).ok()?;
    let value = str::from_utf8(&key_value.value).ok()?;
    Some(wire::Pair { key, value })
}

/// Stores a value.
///
/// The write is acknowledged once a majority has it on disk. The value may be empty.
#[utoipa::path(
    put, path = "/kv/{*key}", tag = "simple",
    params(
        ("key" = String, Path, min_length = 1, description = "Text; may contain slashes."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    request_body(content = wire::PutRequest<'_>, example = json!({"value": "hello"})),
    responses(
        (status = 200, description = "The value was stored.", body = wire::Success,
            headers(("X-Axon-Revision" = u64, description = "The revision of the write."))),
        PutProblems,
    ),
)]
pub(crate) async fn put_text(call: Arc<Call>, request: Request) -> Answer {
    // Not borrowed from the path: it would keep the connection's read buffer alive.
    let key = Bytes::from(key::text(path_parameter(&call, &request))?.into_owned());
    require_json(request.headers())?;
    call.authorize_write(KeyRange::key(&key)).await?;
    let store = conditions::idempotent(&call.store, request.headers())?;

    let value =
        call.receive_json(request.into_body(), json_value_limit(&call), parse_value).await?;

    let written = store.put(key, value).await?;
    let success = wire::Success { revision: Some(written.revision), ..wire::Success::PLAIN };
    Ok(with_revision(written.revision, json(&success)))
}

/// Returns the value in the body of a put.
fn parse_value(body: &ReceivedBody) -> Result<Bytes, Problem> {
    let parsed = wire::PutRequest::parse(body.bytes()).map_err(Problem::bad_request)?;

    // `keep` copies a part of the body if sharing it would keep the read buffer alive.
    Ok(match parsed.value {
        Cow::Borrowed(text) => body.keep(text.as_bytes()),
        Cow::Owned(text) => Bytes::from(text),
    })
}

/// Deletes a key, if it exists.
#[utoipa::path(
    delete, path = "/kv/{*key}", tag = "simple",
    params(
        ("key" = String, Path, min_length = 1, description = "Text; may contain slashes."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    responses(
        (status = 200, description = "The key no longer exists.", body = wire::Success,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the delete."))),
        DeleteProblems,
    ),
)]
pub(crate) async fn delete_text(call: Arc<Call>, request: Request) -> Answer {
    let key = Bytes::from(key::text(path_parameter(&call, &request))?.into_owned());
    call.authorize_write(KeyRange::key(&key)).await?;
    let store = conditions::idempotent(&call.store, request.headers())?;

    let deleted = store.delete(key).await?;
    Ok(with_revision(deleted.revision, json(&wire::Success::PLAIN)))
}

/// Reads all text keys and values from this node.
///
/// The response is one flat object, streamed in bounded memory. It shows what this node has
/// applied, which may lag behind acknowledged writes.
#[utoipa::path(
    get, path = "/kv", tag = "simple",
    responses(
        (status = 200, description = "All keys with their values, if both are text.", body = BTreeMap<String, String>,
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the store that was read."),
                ("X-Axon-Applied-Index" = u64, description = "The last log index that this node has applied."),
                ("X-Axon-Skipped" = u64, description = "The number of keys skipped because the key or value is not text. Sent as a header in a short response, and as a trailer in a long one."),
            )),
        AllProblems,
    ),
)]
pub(crate) async fn list_text(call: Arc<Call>, _: Request) -> Answer {
    call.reserve_page().await?;
    let snapshot = call.cluster.snapshot(ReadConsistency::Local, ReadKeys::All).await?;
    let revision = snapshot.revision();
    let applied_index = snapshot.applied_index();

    let object = FlatObject { is_empty: true, skipped: 0 };
    let chunks = Chunks::new(snapshot, KeyRange::all(), PageOptions::default(), object);
    let (first, chunks) = chunks.first(&call).await?;

    // In a response with several chunks, the number of skipped keys is known only at the end. Then
    // it is a trailer, for clients that send `TE: trailers`.
    let (name, value) = if chunks.is_finished {
        (SKIPPED, HeaderValue::from(chunks.encoder.skipped))
    } else {
        (TRAILER, HeaderValue::from_static("x-axon-skipped"))
    };

    let mut response = chunks.into_response(first, &call).await?;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(name, value);
    headers.insert(APPLIED_INDEX, HeaderValue::from(applied_index.0));
    Ok(with_revision(revision, response))
}

/// Encodes key-values as the members of one JSON object.
struct FlatObject {
    is_empty: bool,
    /// The key-values that were left out, because they are not text.
    skipped: u64,
}

impl Encoder for FlatObject {
    fn begin(&mut self, chunk: &mut Vec<u8>) {
        chunk.push(b'{');
    }

    fn append(&mut self, key_value: &KeyValue, chunk: &mut Vec<u8>) {
        let Some(wire::Pair { key, value }) = as_text(key_value) else {
            self.skipped += 1;
            return;
        };

        if !self.is_empty {
            chunk.push(b',');
        }
        self.is_empty = false;

        wire::append(chunk, &key);
        chunk.push(b':');
        wire::append(chunk, &value);
    }

    fn end(&mut self, chunk: &mut Vec<u8>) {
        chunk.push(b'}');
    }

    fn trailers(&self) -> Option<HeaderMap> {
        let mut trailers = HeaderMap::new();
        trailers.insert(SKIPPED, HeaderValue::from(self.skipped));
        Some(trailers)
    }
}
