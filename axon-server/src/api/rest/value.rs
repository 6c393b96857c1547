//! One key. The value is the raw body; the entity tag is the revision of its last change.

use super::conditions::{self, ReadDecision, Representation};
use super::freshness::Freshness;
use super::openapi::responses::{IDEMPOTENT, QUORUM, WRITE, problems};
use super::params::{Params, invalid};
use super::{Answer, REVISION, Request, encode_key_value, json, path_key, typed, with_revision};
use crate::service::Call;
use crate::wire::kv;
use crate::wire::lease::TTL_SECONDS_MAX;
use crate::wire::problem::{Code, Problem};
use axon_core::serve::ReadKeys;
use axon_core::{Compare, Expiry, KeyRange, KeyValue, Op, OpResult, Revision, Store, Written};
use axum::body::Body;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_ENCODING, CONTENT_RANGE, ETAG, VARY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, Response, StatusCode};
use axum::response::IntoResponse;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

const RAW: &str = "application/octet-stream";

problems! {
    GetProblems = [
        Code::NotFound, Code::FutureRevision, Code::Compacted, Code::PreconditionFailed, Code::TooLarge,
    ], QUORUM;
    PutProblems = [
        Code::PreconditionFailed, Code::TooLarge, Code::UnsupportedMediaType, Code::LeaseNotFound,
    ], IDEMPOTENT, WRITE, QUORUM;
    AddProblems = [Code::NotANumber, Code::Overflow, Code::TooLarge], IDEMPOTENT, WRITE, QUORUM;
    DeleteProblems = [Code::PreconditionFailed, Code::TooLarge], IDEMPOTENT, WRITE, QUORUM;
}

/// Reads a value.
///
/// With `Accept: application/json`, the response is an `Envelope` with the value and its revisions.
/// Its entity tag ends with `-json`.
// The envelope is not listed as a media type. Generated clients would expect it, but send no
// `Accept`.
#[utoipa::path(
    get, path = "/v1/kv/{*key}", tag = "data", operation_id = "get_value",
    params(
        ("key" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        Freshness,
        ("If-Match" = Option<String>, Header, description = "Entity tags, one of which the key must have, or `*`."),
        ("If-None-Match" = Option<String>, Header, description = "Entity tags of values that the client has, or `*`."),
    ),
    responses(
        (status = 200, description = "The value.",
            content(("application/octet-stream")),
            headers(
                ("ETag" = String, description = "The revision of the key's last change, in quotes."),
                ("X-Axon-Revision" = u64, description = "The revision of the store that was read."),
                ("X-Axon-Applied-Index" = u64, description = "For a local read: the last applied log index."),
            )),
        (status = 304, description = "The client already has this value.",
            headers(("ETag" = String, description = "The revision of the key's last change, in quotes."))),
        GetProblems,
    ),
)]
pub(crate) async fn get(call: Arc<Call>, request: Request) -> Answer {
    let key = &*path_key(&call, &request)?;
    let mut params = Params::parse(request.uri().query())?;
    let freshness = Freshness::take(&mut params)?;
    params.finish()?;
    call.authorize_read(KeyRange::key(key)).await?;

    let snapshot = freshness.snapshot(&call, ReadKeys::One(key)).await?;
    let revision = snapshot.revision();
    let applied_index = snapshot.applied_index();
    let found = call.cluster.read_key(&snapshot, key).await?;

    let current = found.as_ref().map(|key_value| key_value.mod_revision);
    let representation = if conditions::accepts(request.headers(), "application/json", RAW) {
        Representation::Envelope
    } else {
        Representation::Value
    };

    let decision = conditions::evaluate(request.headers(), current, representation)?;
    let mut response = match (decision, found) {
        (ReadDecision::Failed, _) => precondition_failed(current).into_response(),
        (ReadDecision::NotModified, _) => StatusCode::NOT_MODIFIED.into_response(),
        (ReadDecision::Met, None) => {
            Problem::new(Code::NotFound, "the key does not exist").into_response()
        }
        (ReadDecision::Met, Some(key_value)) => {
            if representation == Representation::Envelope {
                encode_key_value(&call, snapshot, key_value, envelope).await?
            } else if call.try_reserve(key_value.value.len()) {
                raw(&key_value)
            } else {
                encode_key_value(&call, snapshot, key_value, raw).await?
            }
        }
    };

    if let Some(current) = current {
        let headers = response.headers_mut();
        headers.insert(ETAG, representation.etag(current));
        // Caches may store the value but must revalidate it, which costs only a 304.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.insert(VARY, HeaderValue::from_static("accept"));
    }
    Ok(freshness.add_headers(revision, applied_index, response))
}

fn envelope(key_value: &KeyValue) -> Response<Body> {
    json(&kv::Envelope::new(key_value))
}

fn raw(key_value: &KeyValue) -> Response<Body> {
    let mut response = typed(RAW, Body::from(key_value.value.clone()));
    // A browser must not treat a value as a page with scripts.
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Stores the body as the value.
///
/// The write is acknowledged once a majority has it on disk.
#[utoipa::path(
    put, path = "/v1/kv/{*key}", tag = "data", operation_id = "put_value",
    params(
        ("key" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("ttl" = Option<u64>, Query, minimum = 1, maximum = 31_536_000, description = "Deletes the key after this many seconds, unless it is written again first."),
        ("expires_at" = Option<u64>, Query, description = "Deletes the key at this time, in milliseconds since 1970."),
        ("lease" = Option<String>, Query, description = "Attaches the key to this lease, so that the key is deleted when the lease expires. Pass `keep` to preserve the key's current lease or `ttl`, which a put removes by default."),
        ("If-Match" = Option<String>, Header, description = "The entity tag that the key must have, or `*` if it must exist."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the key must not exist."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    request_body(content(("application/octet-stream")), description = "The value; may be empty."),
    responses(
        (status = 200, description = "The value of an existing key was replaced.", body = kv::Put,
            headers(
                ("ETag" = String, description = "The revision of the write, in quotes."),
                ("X-Axon-Revision" = u64, description = "The revision of the write."),
            )),
        (status = 201, description = "The key was created.", body = kv::Put,
            headers(
                ("ETag" = String, description = "The revision of the write, in quotes."),
                ("X-Axon-Revision" = u64, description = "The revision of the write."),
            )),
        PutProblems,
    ),
)]
pub(crate) async fn put(call: Arc<Call>, request: Request) -> Answer {
    let key = Bytes::from(path_key(&call, &request)?.into_owned());
    let expiry = parse_expiry(request.uri().query())?;
    let condition = conditions::compare_of_write(request.headers(), &key)?;
    authorize_change(&call, &key, condition.as_ref()).await?;

    let store = conditions::idempotent(&call.store, request.headers())?;
    require_complete_value(request.headers())?;

    let limit = call.cluster.highest_limits().value_bytes_max;
    let value = call.receive_value(request.into_body(), limit).await?;

    let written = match condition {
        None => store.put(key, value).expiry(expiry).await?,
        // Boxed, so that the future of a plain put stays small.
        Some(compare) => Box::pin(put_if(&store, &key, compare, value, expiry)).await?,
    };

    let mut response =
        json(&kv::Put { revision: written.revision, previous_revision: written.previous });
    if written.previous.is_none() {
        *response.status_mut() = StatusCode::CREATED;
    }
    response.headers_mut().insert(ETAG, Representation::Value.etag(written.revision));
    Ok(with_revision(written.revision, response))
}

/// Parses the query of a put, which says when the key expires.
fn parse_expiry(query: Option<&str>) -> Result<Expiry, Problem> {
    let mut params = Params::parse(query)?;
    let ttl = params.count("ttl", TTL_SECONDS_MAX as usize)?;
    let expected = "`keep`, or a lease id in hexadecimal";
    let lease = params.parsed("lease", kv::key_lease, expected)?;
    let expires_at = params.number("expires_at")?;
    params.finish()?;

    match (lease, ttl, expires_at) {
        (lease, None, None) => Ok(lease.unwrap_or_default()),
        (None, Some(seconds), None) => Ok(Expiry::after(Duration::from_secs(seconds as u64))),
        (None, None, Some(unix_millis)) => Ok(Expiry::at(kv::time(unix_millis))),
        (_, _, None) => Err(invalid("ttl", "cannot be combined with `lease`")),
        _ => Err(invalid("expires_at", "cannot be combined with `lease` or `ttl`")),
    }
}

/// Stores `value` under `key` if `compare` holds.
async fn put_if(
    store: &Store,
    key: &[u8],
    compare: Compare,
    value: Bytes,
    expiry: Expiry,
) -> Result<Written, Problem> {
    let op = match expiry {
        Expiry::Never => Op::put(key, value),
        expiry => Op::put_expiring(key, value, expiry),
    };

    match apply_if(store, key, compare, op).await? {
        (revision, OpResult::Put { previous, .. }) => Ok(Written::new(revision, previous)),
        (_, other) => unreachable!("{other:?} is not the result of a put"),
    }
}

/// Deletes a key, if it exists.
#[utoipa::path(
    delete, path = "/v1/kv/{*key}", tag = "data", operation_id = "delete_value",
    params(
        ("key" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("If-Match" = Option<String>, Header, description = "The entity tag that the key must have, or `*` if it must exist."),
        ("If-None-Match" = Option<String>, Header, description = "`*` if the key must not exist."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    responses(
        (status = 200, description = "The key no longer exists.", body = kv::Delete,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the delete."))),
        DeleteProblems,
    ),
)]
pub(crate) async fn delete(call: Arc<Call>, request: Request) -> Answer {
    let key = Bytes::from(path_key(&call, &request)?.into_owned());
    let condition = conditions::compare_of_write(request.headers(), &key)?;
    authorize_change(&call, &key, condition.as_ref()).await?;

    let store = conditions::idempotent(&call.store, request.headers())?;
    let (revision, existed) = match condition {
        None => store.delete(key).await.map(|deleted| (deleted.revision, deleted.existed))?,
        Some(compare) => match apply_if(&store, &key, compare, Op::delete(&key)).await? {
            (revision, OpResult::Delete { existed, .. }) => (revision, existed),
            (_, other) => unreachable!("{other:?} is not the result of a delete"),
        },
    };

    let document = kv::Delete { deleted: existed.into(), revision };
    Ok(with_revision(revision, json(&document)))
}

/// Atomically adds to the number stored in a key.
///
/// The number is stored as decimal text, and a missing key counts as 0. The key keeps its expiry.
/// Requires `read` and `write`.
#[utoipa::path(
    post, path = "/v1/add/{*key}", tag = "data", operation_id = "add",
    params(
        ("key" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("amount" = i64, Query, description = "The amount to add; may be negative."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    responses(
        (status = 200, description = "The sum was stored.", body = kv::Added,
            headers(("X-Axon-Revision" = u64, description = "The revision of the write."))),
        AddProblems,
    ),
)]
pub(crate) async fn add(call: Arc<Call>, request: Request) -> Answer {
    let key = path_key(&call, &request)?.into_owned();
    let mut params = Params::parse(request.uri().query())?;
    let amount = params.parsed("amount", str::parse, "a signed 64-bit integer")?;
    params.finish()?;

    let amount = amount.ok_or_else(|| invalid("amount", "is missing"))?;
    call.authorize_write(KeyRange::key(&key)).await?;
    call.authorize_read(KeyRange::key(&key)).await?;

    let store = conditions::idempotent(&call.store, request.headers())?;
    let done = store.txn().then([Op::add(key, amount)]).commit().await?;
    let [OpResult::Add { value, .. }] = done.results[..] else { unreachable!("it has one add") };
    Ok(with_revision(done.revision, json(&kv::Added { value, revision: done.revision })))
}

/// Checks that the caller may write `key`, and read it if the write has a `condition`.
async fn authorize_change(
    call: &Call,
    key: &[u8],
    condition: Option<&Compare>,
) -> Result<(), Problem> {
    call.authorize_write(KeyRange::key(key)).await?;
    if condition.is_some() {
        call.authorize_read(KeyRange::key(key)).await?;
    }
    Ok(())
}

/// Applies `op` if `compare` holds. Returns the revision of the store and the result of `op`.
///
/// If the compare does not hold, the same transaction reads the key, so that the error can name its
/// current revision.
async fn apply_if(
    store: &Store,
    key: &[u8],
    compare: Compare,
    op: Op,
) -> Result<(Revision, OpResult), Problem> {
    let mut done = store.txn().when([compare]).then([op]).or_else([Op::get(key)]).commit().await?;

    match done.results.pop().expect("each branch has one operation") {
        OpResult::Get(found) => {
            let current = found.map(|key_value| key_value.mod_revision);
            let revision = HeaderValue::from(done.revision.0);
            Err(precondition_failed(current).header(REVISION, revision))
        }
        result => Ok((done.revision, result)),
    }
}

/// Returns the error for a key that does not have the expected revision. `current` is the revision
/// of its last change, if it exists.
fn precondition_failed(current: Option<Revision>) -> Problem {
    let Some(revision) = current else {
        return Problem::new(Code::PreconditionFailed, "the key does not exist")
            .detail("current_revision", None::<u64>);
    };

    let error = format!("the key was last changed at revision {revision}");
    Problem::new(Code::PreconditionFailed, error)
        .detail("current_revision", revision.0)
        .header(ETAG, Representation::Value.etag(revision))
}

/// Rejects a partial or encoded body, which would be stored as the value.
fn require_complete_value(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(CONTENT_RANGE) {
        return Err(Problem::bad_request(
            "partial updates are not supported: send the complete value without `Content-Range`",
        )
        .detail("header", "Content-Range"));
    }

    match headers.get(CONTENT_ENCODING) {
        Some(coding) if !coding.as_bytes().eq_ignore_ascii_case(b"identity") => Err(Problem::new(
            Code::UnsupportedMediaType,
            "the body is stored unchanged: send it without `Content-Encoding`",
        )),
        _ => Ok(()),
    }
}
