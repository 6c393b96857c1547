//! The simple routes under `/kv`: text keys and values, in JSON.
//!
//! A key that is not UTF-8 is rejected (400), and so is the read of a value that is not (406): `/v1/kv`
//! serves them. The query is ignored. `Idempotency-Key` works as under `/v1`. `X-Axon-Revision` is the
//! revision that a write created, or the one that a read saw, even if the key does not exist.

use crate::api::rest::chunks::{Chunks, Encoder};
use crate::api::rest::conditions;
use crate::api::rest::openapi::responses::{BODY, QUORUM, REPLICA, WRITE, problems};
use crate::api::rest::{APPLIED_INDEX, check_key, json, require_json, with_revision};
use crate::auth::caller::Caller;
use crate::net::RequestBody;
use crate::net::receive;
use crate::service::node::Shared;
use crate::wire;
use crate::wire::key;
use crate::wire::problem::{Code, Problem};
use axon_core::types::{KeyRange, KeyValue};
use axum::body::Body;
use axum::http::header::{CONTENT_TYPE, TRAILER};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use axum::response::IntoResponse;
use bytes::Bytes;
use std::borrow::Cow;
use std::sync::Arc;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;

pub(crate) const PAIRS: &str = "/kv/";
const SKIPPED: HeaderName = HeaderName::from_static("x-axon-skipped");

problems! {
    GetProblems = [Code::NotFound, Code::NotAcceptable, Code::TooLarge], QUORUM;
    PutProblems = BODY, WRITE, QUORUM;
    DeleteProblems = [Code::TooLarge], WRITE, QUORUM;
    AllProblems = [Code::Overloaded], REPLICA;
}

/// `GET, HEAD, PUT, DELETE /kv/{key}`
pub(crate) async fn pair(
    shared: &Shared,
    caller: &Caller,
    request: Request<RequestBody>,
) -> Result<Response<Body>, Problem> {
    let encoded = &request.uri().path()[PAIRS.len()..];
    match *request.method() {
        Method::GET | Method::HEAD => get_pair(shared, caller, &key::text(encoded)?).await,
        Method::PUT => {
            // Not borrowed from the path: it would keep the connection's read buffer alive.
            let key = Bytes::from(key::text(encoded)?.into_owned());
            put_pair(shared, caller, key, request).await
        }
        Method::DELETE => {
            delete_pair(shared, caller, &key::text(encoded)?, request.headers()).await
        }
        _ => Err(Problem::method_not_allowed("GET, HEAD, PUT, DELETE")),
    }
}

#[derive(OpenApi)]
#[openapi(paths(get_pair, put_pair, delete_pair, all_pairs))]
struct Operations;

/// The simple routes of keys. Only described here: they are dispatched before the router.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::with_openapi(Operations::openapi())
}

/// Reads a pair.
///
/// Linearizable. A value that is not text is answered 406; `/v1/kv/{key}` returns its bytes.
#[utoipa::path(
    get, path = "/kv/{key}", tag = "simple",
    params(("key" = String, Path, min_length = 1, description = "Text; may contain slashes.")),
    responses(
        (status = 200, description = "The pair.", body = wire::Pair<'_>,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store that was read."))),
        GetProblems,
    ),
)]
async fn get_pair(shared: &Shared, caller: &Caller, key: &str) -> Result<Response<Body>, Problem> {
    check_key(shared, key.as_bytes())?;
    caller.may_read_key(key.as_bytes()).await?;
    let snapshot = shared.store.snapshot().await?;
    let found = snapshot.get(key.as_bytes())?;
    let response = match found.as_ref().map(|pair| std::str::from_utf8(&pair.value)) {
        Some(Ok(value)) => json(&wire::Pair { key, value }),
        Some(Err(_)) => Problem::new(
            Code::NotAcceptable,
            "the value is not UTF-8 text; GET /v1/kv/{key} returns its bytes",
        )
        .into_response(),
        None => Problem::new(Code::NotFound, "the key does not exist").into_response(),
    };
    Ok(with_revision(snapshot.revision(), response))
}

/// Stores a value.
///
/// Acknowledged once a majority has it on disk. The value may be empty.
#[utoipa::path(
    put, path = "/kv/{key}", tag = "simple",
    params(("key" = String, Path, min_length = 1, description = "Text; may contain slashes.")),
    request_body(content = wire::PutRequest<'_>, example = json!({"value": "hello"})),
    responses(
        (status = 200, description = "The value is stored.", body = wire::Success,
            headers(("X-Axon-Revision" = u64, description = "The revision that stored it."))),
        PutProblems,
    ),
)]
async fn put_pair(
    shared: &Shared,
    caller: &Caller,
    key: Bytes,
    request: Request<RequestBody>,
) -> Result<Response<Body>, Problem> {
    require_json(request.headers())?;
    caller.may_write_key(&key, false).await?;
    let store = caller.sign(conditions::idempotent(&shared.store, request.headers())?);
    // JSON may write each byte of a value as `\u0001`.
    let limit = shared.options.limits.value_bytes_max * 6 + 1024;
    let timeout = shared.options.body_timeout;
    let received = receive::receive(request.into_body(), limit, timeout, &shared.bodies).await?;
    let parsed = wire::PutRequest::parse(received.bytes()).map_err(Problem::bad_request)?;
    let value = match parsed.value {
        Cow::Borrowed(text) => received.keep(text.as_bytes()),
        Cow::Owned(text) => Bytes::from(text),
    };
    let written = store.put(key, value).await?;
    let success = wire::Success { revision: Some(written.revision), ..wire::Success::PLAIN };
    Ok(with_revision(written.revision, json(&success)))
}

/// Deletes a key, if it exists.
#[utoipa::path(
    delete, path = "/kv/{key}", tag = "simple",
    params(("key" = String, Path, min_length = 1, description = "Text; may contain slashes.")),
    responses(
        (status = 200, description = "The key does not exist any more.", body = wire::Success,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the delete."))),
        DeleteProblems,
    ),
)]
async fn delete_pair(
    shared: &Shared,
    caller: &Caller,
    key: &str,
    headers: &HeaderMap,
) -> Result<Response<Body>, Problem> {
    let key = Bytes::copy_from_slice(key.as_bytes());
    caller.may_write_key(&key, false).await?;
    let store = caller.sign(conditions::idempotent(&shared.store, headers)?);
    let deleted = store.delete(key).await?;
    Ok(with_revision(deleted.revision, json(&wire::Success::PLAIN)))
}

/// Reads all pairs that are text from this node.
///
/// The response is one flat object, streamed in bounded memory. It shows what this node has applied,
/// which may lag behind acknowledged writes.
#[utoipa::path(
    get, path = "/kv", tag = "simple",
    responses(
        (status = 200, description = "All pairs that are text.", body = BTreeMap<String, String>,
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the store that was read."),
                ("X-Axon-Applied-Index" = u64, description = "The last log index that this node has applied."),
                ("X-Axon-Skipped" = u64, description = "The number of omitted pairs, which are not text: \
                    a header of a short response, a trailer of a long one."),
            )),
        AllProblems,
    ),
)]
pub(crate) async fn all_pairs(
    shared: &Shared,
    caller: &Caller,
    request: &Request<RequestBody>,
) -> Result<Response<Body>, Problem> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed("GET, HEAD"));
    }
    caller.may_read(&KeyRange::all()).await?;
    let page = shared.pages.acquire().await?;
    let snapshot = shared.local.snapshot().await?;
    let (applied_index, revision) = (snapshot.applied_index(), snapshot.revision());
    let object = FlatObject { empty: true, skipped: 0 };
    let (first, chunks) = Chunks::new(snapshot, KeyRange::all(), false, object).next().await?;
    // Of a response with several chunks, the number of omitted pairs is known only at the end. Then it is a
    // trailer, for clients that send `TE: trailers`.
    let (name, value) = if chunks.finished {
        (SKIPPED, HeaderValue::from(chunks.encoder.skipped))
    } else {
        (TRAILER, HeaderValue::from_static("x-axon-skipped"))
    };
    let mut response = chunks.into_response(first, page, shared, caller)?;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(name, value);
    headers.insert(APPLIED_INDEX, HeaderValue::from(applied_index.0));
    Ok(with_revision(revision, response))
}

/// Encodes pairs as the members of one JSON object.
struct FlatObject {
    empty: bool,
    skipped: u64,
}

impl Encoder for FlatObject {
    fn begin(&mut self, chunk: &mut Vec<u8>) {
        chunk.push(b'{');
    }

    fn append(&mut self, pair: &KeyValue, chunk: &mut Vec<u8>) {
        let text = (std::str::from_utf8(&pair.key), std::str::from_utf8(&pair.value));
        let (Ok(key), Ok(value)) = text else {
            self.skipped += 1;
            return;
        };
        if !std::mem::replace(&mut self.empty, false) {
            chunk.push(b',');
        }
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
