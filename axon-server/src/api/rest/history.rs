//! The stored history: the versions of one key, the times of revisions, and compaction.

use super::freshness::{Consistency, Freshness};
use super::openapi::responses::{QUORUM, WRITE, problems};
use super::params::{Params, invalid};
use super::{Answer, Request, json, json_document, path_key};
use crate::service::Call;
use crate::wire::problem::Code;
use crate::wire::{self, kv};
use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::serve::{LocalSnapshot, ReadKeys};
use axon_core::{Error, KeyRange, KeyValue, KeyVersion, Revision};
use bytes::Bytes;
use std::sync::Arc;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 1000;

problems! {
    HistoryProblems = [Code::Compacted, Code::FutureRevision, Code::TooLarge], QUORUM;
    RevisionProblems = [Code::Compacted, Code::FutureRevision], QUORUM;
    CompactProblems = [Code::Compacted, Code::FutureRevision], WRITE, QUORUM;
}

/// Lists the versions of a key in the stored history, newest first.
#[utoipa::path(
    get, path = "/v1/history/{*key}", tag = "data", operation_id = "history",
    params(
        ("key" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("limit" = Option<usize>, Query, minimum = 1, maximum = 1000,
            description = "The maximum number of versions: 1 to 1,000, default 100. Fewer are returned if the versions are large."),
        ("before" = Option<u64>, Query, description = "Returns versions older than this revision. Pass `next` from the previous page."),
        ("consistency" = inline(Option<Consistency>), Query, description = "`linearizable` (the default) or `local`."),
        ("min_revision" = Option<u64>, Query, description = "Reads this revision or a later one."),
    ),
    responses(
        (status = 200, description = "The versions; empty if the key never existed.", body = kv::History<'_>,
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the store that was read."),
                ("X-Axon-Applied-Index" = u64, description = "For a local read: the last applied log index."),
            )),
        HistoryProblems,
    ),
)]
pub(crate) async fn history(call: Arc<Call>, request: Request) -> Answer {
    let key = Bytes::from(path_key(&call, &request)?.into_owned());
    let mut params = Params::parse(request.uri().query())?;
    let limit = params.count("limit", LIMIT_MAX)?.unwrap_or(LIMIT_DEFAULT);
    let before = params.revision("before")?;
    let freshness = Freshness::take_without_revision(&mut params)?;
    params.finish()?;

    call.authorize_read(KeyRange::key(&key)).await?;
    call.reserve_page().await?;
    let snapshot = freshness.snapshot(&call, ReadKeys::One(&key)).await?;
    let revision = snapshot.revision();
    let applied_index = snapshot.applied_index();

    // A chunk has as many versions as fit into a page if their values are as large as possible. So
    // a response exceeds the size of a page by at most another page.
    let value_bytes_max = call.cluster.highest_limits().value_bytes_max.max(1);
    let chunk_len = (PAGE_BYTES_MAX / value_bytes_max).clamp(1, limit);

    let read = move || read_versions(&snapshot, &key, before, limit, chunk_len);
    let response = json_document(call.cluster.scan(read).await?);
    Ok(freshness.add_headers(revision, applied_index, response))
}

/// Returns the store's revision at a given time, or the time of a given revision.
///
/// Times come from the leader's wall clock. They never decrease, and are the same on every node.
#[utoipa::path(
    get, path = "/v1/revision", tag = "data", operation_id = "revision",
    params(
        ("time" = Option<String>, Query, description = "Milliseconds since 1970, or RFC 3339. Default: now."),
        Freshness,
    ),
    responses(
        (status = 200, description = "The revision and its timestamp.", body = kv::RevisionTime),
        RevisionProblems,
    ),
)]
pub(crate) async fn revision(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let time = params.time("time")?;
    let freshness = Freshness::take(&mut params)?;
    params.finish()?;
    if time.is_some() && freshness.revision.is_some() {
        return Err(invalid("time", "cannot be combined with `revision`"));
    }

    let snapshot = freshness.snapshot(&call, ReadKeys::None).await?;
    let drops_history = !call.cluster.keeps_history();
    let read = move || {
        let revision = match time {
            Some(time) => snapshot.revision_at(time)?,
            None => snapshot.revision(),
        };
        let time = snapshot.time_of(revision)?.map(kv::millis);
        Ok::<_, Error>(kv::RevisionTime { revision, time, drops_history })
    };
    Ok(json(&call.cluster.scan(read).await?))
}

/// Compacts the history before a revision. Earlier revisions can no longer be read, watched or
/// undone.
#[utoipa::path(
    post, path = "/v1/compact", tag = "data", operation_id = "compact",
    params(("revision" = u64, Query, description = "The oldest revision that stays readable.")),
    responses((status = 200, description = "The history was compacted.", body = wire::Success), CompactProblems),
)]
pub(crate) async fn compact(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let revision = params.revision("revision")?.ok_or_else(|| invalid("revision", "is missing"))?;
    params.finish()?;

    call.set_audit_object(revision.to_string());
    call.store.compact(revision).await?;
    Ok(json(&wire::Success::PLAIN))
}

/// Reads up to `limit` versions of `key`, `chunk_len` at a time, until they have the size of a
/// page. Returns the encoded response. Blocks on the disk.
fn read_versions(
    snapshot: &LocalSnapshot,
    key: &Bytes,
    before: Option<Revision>,
    limit: usize,
    chunk_len: usize,
) -> Result<Bytes, Error> {
    let mut below = before;
    let mut versions: Vec<KeyVersion> = Vec::new();
    let mut bytes = 0;

    while versions.len() < limit && bytes < PAGE_BYTES_MAX {
        let read = snapshot.history(key, below, chunk_len.min(limit - versions.len()))?;
        let Some(last) = read.last() else {
            below = None;
            break;
        };
        below = Some(last.revision);

        let values = read.iter().filter_map(|version| version.key_value.as_ref());
        bytes += values.map(KeyValue::size).sum::<usize>();
        versions.extend(read);
    }

    // The response has a `next` only if there is an older version.
    if below.is_some() && snapshot.history(key, below, 1)?.is_empty() {
        below = None;
    }

    let versions = versions.iter().map(|version| kv::HistoryEntry::new(key, version));
    Ok(wire::encode(&kv::History { versions: versions.collect(), next: below }))
}
