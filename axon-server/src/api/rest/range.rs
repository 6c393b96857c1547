//! Ranges of keys: pages, counts, folders, NDJSON streams and deletes.

use super::chunks::{Chunks, Encoder};
use super::conditions;
use super::freshness::Freshness;
use super::openapi::responses::{IDEMPOTENT, QUORUM, WRITE, problems};
use super::params::{Params, invalid};
use super::{Answer, NDJSON, Request, json, json_document, with_revision};
use crate::service::Call;
use crate::wire::key;
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, kv};
use axon_core::limits::LIMIT_MAX;
use axon_core::serve::{PageOptions, ReadKeys};
use axon_core::{Counted, Cursor, KeyRange, KeyValue, Query};
use axum::http::HeaderValue;
use axum::http::header::{CONTENT_TYPE, VARY};
use bytes::Bytes;
use std::sync::Arc;
use utoipa::{IntoParams, ToSchema};

problems! {
    ListProblems = [Code::FutureRevision, Code::BadCursor, Code::Compacted, Code::TooLarge], QUORUM;
    DeleteProblems = [Code::TooLarge], IDEMPOTENT, WRITE, QUORUM;
}

/// Lists the keys of a range.
///
/// All pages show the revision of the first page. With `count_only` the response has only their
/// number, with `delimiter` it groups them into folders. With `Accept: application/x-ndjson` it
/// streams all key-values, one envelope per line.
#[utoipa::path(
    get, path = "/v1/kv", tag = "data", operation_id = "list",
    params(RangeParams, ListParams, Freshness),
    responses(
        (status = 200, description = "A page, or a stream of all key-values.",
            content((kv::Page<'_> = "application/json"), (kv::Envelope<'_> = "application/x-ndjson")),
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the store that was read."),
                ("X-Axon-Applied-Index" = u64, description = "For a local read: the last applied log index."),
            )),
        ListProblems,
    ),
)]
pub(crate) async fn list(call: Arc<Call>, request: Request) -> Answer {
    let params = ListParams::parse(request.uri().query())?;
    call.authorize_read(params.keys.range()?).await?;

    let mut response = if conditions::accepts(request.headers(), NDJSON, "application/json") {
        ndjson(&call, params).await?
    } else if params.count_only {
        count(&call, params).await?
    } else {
        page(&call, params).await?
    };

    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    Ok(response)
}

/// A range of keys: those that begin with `prefix`, or those from `start` to before `end`.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct RangeParams {
    /// Selects the keys with this prefix. Cannot be combined with `start` and `end`.
    #[param(value_type = Option<String>)]
    prefix: Option<Bytes>,
    /// The first key.
    #[param(value_type = Option<String>)]
    start: Option<Bytes>,
    /// The end of the range, which is not part of it.
    #[param(value_type = Option<String>)]
    end: Option<Bytes>,
}

impl RangeParams {
    /// Parses `prefix`, `start` and `end`.
    pub(crate) fn take(params: &mut Params<'_>) -> Result<Self, Problem> {
        Ok(Self {
            prefix: params.bytes("prefix")?,
            start: params.bytes("start")?,
            end: params.bytes("end")?,
        })
    }

    /// Reports whether any of them is present.
    pub(crate) fn is_given(&self) -> bool {
        [&self.prefix, &self.start, &self.end].into_iter().any(Option::is_some)
    }

    /// Reports whether `start` or `end` restricts the range.
    fn has_bounds(&self) -> bool {
        [&self.start, &self.end].into_iter().flatten().any(|bound| !bound.is_empty())
    }

    pub(crate) fn range(&self) -> Result<KeyRange, Problem> {
        let Self { prefix, start, end } = self;
        key::range(prefix.clone(), start.clone(), end.clone())
            .map_err(|(name, reason)| Problem::bad_request(reason).detail("parameter", name))
    }
}

/// The parameters of `GET /v1/kv`.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(clippy::struct_excessive_bools, reason = "independent query parameters")]
struct ListParams {
    #[param(ignore)]
    keys: RangeParams,
    /// The maximum number of items in a page: 1 to 10,000, default 100. A page of large items has
    /// fewer.
    #[param(minimum = 1, maximum = 10_000)]
    limit: Option<usize>,
    /// Ends a page before its keys and values exceed this many bytes, but not before its first
    /// item. At most 4 MiB.
    limit_bytes: Option<usize>,
    /// The start of the page: `next` of the previous page.
    #[param(value_type = Option<String>)]
    cursor: Option<Cursor>,
    /// Lists the keys in descending order.
    #[param(required = false)]
    reverse: bool,
    /// Omits the values.
    #[param(required = false)]
    keys_only: bool,
    /// Skips the keys of locks and elections, as a range delete does.
    #[param(required = false)]
    skip_locks: bool,
    /// Returns only the number of keys.
    #[param(required = false)]
    count_only: bool,
    /// Groups keys that contain this after the prefix into folders.
    #[param(value_type = Option<String>, min_length = 1)]
    delimiter: Option<Bytes>,
    /// Truncates each value to this many bytes and adds its size.
    preview: Option<usize>,
    /// With `revision`: what a `snapshot` of `/v1/batch` has returned, so that the read leaves out
    /// the same expired keys.
    expired_upto: Option<u64>,
    #[param(ignore)]
    freshness: Freshness,
}

impl ListParams {
    fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let mut params = Params::parse(query)?;
        let parsed = Self {
            keys: RangeParams::take(&mut params)?,
            limit: params.count("limit", LIMIT_MAX)?,
            limit_bytes: params.number("limit_bytes")?.map(|bytes| bytes as usize),
            cursor: params.bytes("cursor")?.map(|text| parse_cursor(&text)).transpose()?,
            reverse: params.flag("reverse")?,
            keys_only: params.flag("keys_only")?,
            skip_locks: params.flag("skip_locks")?,
            count_only: params.flag("count_only")?,
            delimiter: params.bytes("delimiter")?,
            preview: params.number("preview")?.map(|bytes| bytes as usize),
            expired_upto: params.number("expired_upto")?,
            freshness: Freshness::take(&mut params)?,
        };
        params.finish()?;

        parsed.reject_conflicts()?;
        Ok(parsed)
    }

    /// Rejects parameters that cannot be combined.
    fn reject_conflicts(&self) -> Result<(), Problem> {
        if self.preview.is_some() && self.keys_only {
            return Err(invalid("preview", "cannot be combined with `keys_only`"));
        }

        if self.expired_upto.is_some() && self.freshness.revision.is_none() {
            return Err(invalid("expired_upto", "needs `revision`"));
        }

        if self.delimiter.as_ref().is_some_and(Bytes::is_empty) {
            return Err(invalid("delimiter", "must not be empty"));
        }
        if self.delimiter.is_some() && self.keys.has_bounds() {
            let reason = "can be combined with `prefix`, not with `start` and `end`";
            return Err(invalid("delimiter", reason));
        }

        if self.count_only {
            let reason = "cannot be combined with `count_only`";
            self.reject_paging(reason)?;

            let about_items = [
                ("reverse", self.reverse),
                ("keys_only", self.keys_only),
                ("preview", self.preview.is_some()),
            ];
            reject_given(&about_items, reason)?;
        }
        Ok(())
    }

    /// Rejects parameters that only pages support.
    fn reject_paging(&self, reason: &str) -> Result<(), Problem> {
        let paging = [
            ("limit", self.limit.is_some()),
            ("limit_bytes", self.limit_bytes.is_some()),
            ("cursor", self.cursor.is_some()),
            ("delimiter", self.delimiter.is_some()),
        ];
        reject_given(&paging, reason)
    }

    /// Returns how much of each value the response contains.
    fn values(&self) -> kv::ValueMode {
        match self.preview {
            Some(bytes) => kv::ValueMode::Preview(bytes),
            None if self.keys_only => kv::ValueMode::Omitted,
            None => kv::ValueMode::Full,
        }
    }

    fn query(&self, call: &Call) -> Result<Query, Problem> {
        let store = call.store.with_consistency(self.freshness.consistency());

        let range = self.keys.range()?;
        let mut query = match self.freshness.revision {
            Some(revision) => {
                store.hiding(revision, self.expired_upto.unwrap_or(0)).range(range).at(revision)
            }
            None => store.range(range).read_only(),
        };

        if let Some(items) = self.limit {
            query = query.limit(items);
        }
        if let Some(bytes) = self.limit_bytes {
            query = query.bytes_max(bytes);
        }
        if let Some(cursor) = &self.cursor {
            query = query.cursor(cursor.clone());
        }
        if self.reverse {
            query = query.reverse();
        }
        if self.keys_only {
            query = query.keys_only();
        }
        if self.skip_locks {
            query = query.skip_locks();
        }
        Ok(query)
    }
}

fn parse_cursor(text: &[u8]) -> Result<Cursor, Problem> {
    let not_text = "the cursor is not valid UTF-8: restart the listing without a cursor";
    let text = std::str::from_utf8(text).map_err(|_| Problem::new(Code::BadCursor, not_text))?;
    Ok(text.parse()?)
}

/// Rejects the first parameter that is given. Each has its name, and whether it is given.
fn reject_given(given: &[(&str, bool)], reason: &str) -> Result<(), Problem> {
    match given.iter().find(|(_, is_given)| *is_given) {
        None => Ok(()),
        Some((name, _)) => Err(invalid(name, reason)),
    }
}

/// Responds with one page of key-values, and of folders if there is a delimiter.
async fn page(call: &Call, params: ListParams) -> Answer {
    let values = params.values();
    let query = params.query(call)?;
    call.reserve_page().await?;

    let (items, folders, next, revision) = match params.delimiter {
        None => {
            let page = query.page().await?;
            (page.items, None, page.next, page.revision)
        }
        Some(delimiter) => {
            let listing = query.list(delimiter).await?;
            (listing.items, Some(listing.children), listing.next, listing.revision)
        }
    };

    // Encoding megabytes would block the runtime like a slow disk.
    let encode = move || {
        wire::encode(&kv::Page {
            items: items.iter().map(|key_value| kv::Envelope::with(key_value, values)).collect(),
            prefixes: folders.as_ref().map(|all| all.iter().map(kv::Folder::from).collect()),
            next: next.map(|cursor| cursor.to_string()),
            revision,
            count: None,
        })
    };
    let response = json_document(call.cluster.scan(encode).await);

    let applied_index = call.local_snapshot().await?.applied_index();
    Ok(params.freshness.add_headers(revision, applied_index, response))
}

/// Responds with the number of keys.
async fn count(call: &Call, params: ListParams) -> Answer {
    let query = params.query(call)?;

    // A count needs little memory but reads as much as many pages, so it is limited like a page.
    call.reserve_page().await?;
    let Counted { count, revision, .. } = query.count().await?;

    let applied_index = call.local_snapshot().await?.applied_index();
    let page = kv::Page { items: vec![], prefixes: None, next: None, revision, count: Some(count) };
    Ok(params.freshness.add_headers(revision, applied_index, json(&page)))
}

/// Streams all key-values, one envelope per line.
async fn ndjson(call: &Arc<Call>, params: ListParams) -> Answer {
    let reason = "is not supported for NDJSON, which streams all items";
    params.reject_paging(reason)?;
    reject_given(
        &[("count_only", params.count_only), ("expired_upto", params.expired_upto.is_some())],
        reason,
    )?;
    let range = params.keys.range()?;

    call.reserve_page().await?;
    let snapshot = params.freshness.snapshot(call, ReadKeys::In(&range)).await?;
    let revision = snapshot.revision();
    let applied_index = snapshot.applied_index();

    let ListParams { reverse, keys_only, skip_locks, .. } = params;
    let options = PageOptions { reverse, keys_only, skip_locks, ..PageOptions::default() };
    let chunks = Chunks::new(snapshot, range, options, NdJson { values: params.values() });
    let (first, chunks) = chunks.first(call).await?;

    let mut response = chunks.into_response(first, call).await?;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    Ok(params.freshness.add_headers(revision, applied_index, response))
}

/// Encodes key-values as lines.
struct NdJson {
    values: kv::ValueMode,
}

impl Encoder for NdJson {
    fn append(&mut self, key_value: &KeyValue, chunk: &mut Vec<u8>) {
        wire::append(chunk, &kv::Envelope::with(key_value, self.values));
        chunk.push(b'\n');
    }
}

/// The values of `confirm`.
#[derive(Clone, Copy, ToSchema)]
#[schema(rename_all = "lowercase")]
enum Confirm {
    All,
}

/// Deletes the keys of a range.
///
/// The keys are deleted atomically, under one revision. A range with more than about 40,000 short
/// keys may be rejected unless you set `in_batches`. The size of the values hardly matters.
///
/// The keys of locks and elections are skipped, so the locks in the range stay held.
#[utoipa::path(
    delete, path = "/v1/kv", tag = "data", operation_id = "delete_range",
    params(
        RangeParams,
        ("confirm" = inline(Option<Confirm>), Query, description = "Must be `all` to delete every key."),
        ("in_batches" = Option<bool>, Query, description = "Deletes any number of keys, up to 1,000 under each revision. Not atomic: after an error, some may be deleted."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    responses(
        (status = 200, description = "The keys are deleted.", body = kv::Delete,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the delete."))),
        DeleteProblems,
    ),
)]
pub(crate) async fn delete(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let keys = RangeParams::take(&mut params)?;
    let confirm = params.choice("confirm", &[("all", Confirm::All)])?;
    let in_batches = params.flag("in_batches")?;
    params.finish()?;

    let store = conditions::idempotent(&call.store, request.headers())?;
    let range = keys.range()?;
    check_confirmation(&range, confirm)?;
    call.authorize_write(range.clone()).await?;

    let deleted = if in_batches {
        store.delete_range_in_batches(range).await?
    } else {
        store.delete_range(range).await?
    };

    let document = kv::Delete { deleted: deleted.deleted, revision: deleted.revision };
    Ok(with_revision(deleted.revision, json(&document)))
}

/// Requires `confirm` to delete every key, because the client may have forgotten a `prefix`.
fn check_confirmation(range: &KeyRange, confirm: Option<Confirm>) -> Result<(), Problem> {
    let is_all = *range == KeyRange::all();
    let reason = match confirm {
        None if is_all => {
            "must be `all` to delete every key; to delete some, give `prefix`, or `start` and `end`"
        }
        Some(Confirm::All) if !is_all => "is only allowed without `prefix`, `start` and `end`",
        _ => return Ok(()),
    };
    Err(invalid("confirm", reason))
}
