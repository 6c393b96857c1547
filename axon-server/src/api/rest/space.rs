//! `GET /v1/space`: which prefixes take the space.

use super::openapi::responses::{REPLICA, problems};
use super::params::Params;
use super::{Answer, Request, json};
use crate::service::Call;
use crate::wire::text::Text;
use crate::wire::usage::{Folder, Space};
use axon_core::{Error, KeyRange, LocalSnapshot};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// One request reads at most this many keys, and this many bytes of them.
const KEYS_MAX: usize = 65_536;
const READ_BYTES_MAX: usize = 64 << 20;
/// The most folders in a response.
const FOLDERS_MAX: usize = 500;

problems! {
    SpaceProblems = REPLICA;
}

/// Sums up the keys below a prefix by their next segment, up to a `/`.
///
/// Reads what this node has applied, a bounded part at a time: repeat the request with `cursor` until `next` is null, and
/// add up the folders. Keys without a further `/` are in the folder that is the prefix itself.
#[utoipa::path(
    get, path = "/v1/space", tag = "data",
    params(
        ("prefix" = Option<String>, Query, description = "Counts the keys that begin with this. Default: all keys."),
        ("cursor" = Option<String>, Query, description = "Where to continue: `next` of the previous response."),
    ),
    responses((status = 200, description = "The folders of this part.", body = Space<'_>), SpaceProblems),
)]
pub(crate) async fn space(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let prefix = params.bytes("prefix")?.unwrap_or_default();
    let decode = |cursor: &str| BASE64_URL_SAFE_NO_PAD.decode(cursor);
    let after = params.parsed("cursor", decode, "`next` of the previous response")?;
    params.finish()?;
    let mut range = KeyRange::prefix(&prefix);
    call.authorize_read(range.clone()).await?;
    if let Some(after) = after.filter(|after| after.starts_with(&prefix)) {
        range.start = Bound::Excluded(after.into());
    }
    call.reserve_page().await?;
    let snapshot = call.local_snapshot().await?;
    let respond = move || {
        let (sums, last) = sum(&snapshot, &range, prefix.len())?;
        let folders = sums.iter().map(|(prefix, keys, bytes)| {
            let prefix = Text::new(prefix);
            Folder { key_encoding: prefix.encoding(), prefix, keys: *keys, bytes: *bytes }
        });
        let next = last.map(|key| BASE64_URL_SAFE_NO_PAD.encode(key));
        Ok(json(&Space { folders: folders.collect(), next }))
    };
    call.continue_scan(respond).await
}

/// The prefix of each folder with its keys and bytes, and the last key that was counted unless that is the last of all.
type Sums = (Vec<(Vec<u8>, u64, u64)>, Option<Bytes>);

/// Sums up the first keys of `range` by their segment after `depth` bytes.
fn sum(snapshot: &LocalSnapshot, range: &KeyRange, depth: usize) -> Result<Sums, Error> {
    let mut sums: Vec<(Vec<u8>, u64, u64)> = Vec::new();
    let mut last = None;
    let mut key_bytes = 0;

    for (counted, found) in snapshot.value_sizes(range)?.enumerate() {
        if counted == KEYS_MAX || key_bytes >= READ_BYTES_MAX {
            return Ok((sums, last));
        }
        let (key, value_bytes) = found?;
        key_bytes += key.len();

        let length = memchr::memchr(b'/', &key[depth..]).map_or(depth, |at| depth + at + 1);
        let folder = &key[..length];
        let bytes = (key.len() + value_bytes) as u64;
        if let Some((_, keys, sum)) = sums.iter_mut().rfind(|(known, ..)| known == folder) {
            *keys += 1;
            *sum += bytes;
        } else if sums.len() == FOLDERS_MAX {
            return Ok((sums, last));
        } else {
            sums.push((folder.to_vec(), 1, bytes));
        }
        last = Some(key);
    }
    Ok((sums, None))
}
