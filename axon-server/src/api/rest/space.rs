//! `GET /v1/space`: which prefixes take the space.

use super::openapi::responses::{REPLICA, problems};
use super::params::Params;
use super::{Answer, Request, json};
use crate::service::Call;
use crate::wire::problem::Code;
use crate::wire::text::Text;
use crate::wire::usage::{FolderSpace, Space};
use axon_core::serve::LocalSnapshot;
use axon_core::{Error, KeyRange};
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
    SpaceProblems = [Code::TooLarge], REPLICA;
}

/// Reports space usage under a prefix, grouped by the next `/`-separated key segment.
///
/// Reads this node's local state one page at a time. Repeat the request with `cursor` until `next`
/// is null, and add up the results for each folder. Keys with no further `/` are counted under the
/// prefix itself.
#[utoipa::path(
    get, path = "/v1/space", tag = "data",
    params(
        ("prefix" = Option<String>, Query, description = "Counts the keys that begin with this prefix. Default: all keys."),
        ("cursor" = Option<String>, Query, description = "Where to continue. Pass `next` from the previous response."),
    ),
    responses((status = 200, description = "The folders in this page.", body = Space<'_>), SpaceProblems),
)]
pub(crate) async fn space(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let prefix = params.bytes("prefix")?.unwrap_or_default();
    let decode = |cursor: &str| BASE64_URL_SAFE_NO_PAD.decode(cursor);
    let after = params.parsed("cursor", decode, "the `next` value from the previous response")?;
    params.finish()?;

    let mut range = KeyRange::prefix(&prefix);
    call.authorize_read(range.clone()).await?;

    // A cursor must not lead out of the range that was authorized.
    if let Some(after) = after.filter(|after| after.starts_with(&prefix)) {
        range.start = Bound::Excluded(after.into());
    }

    call.reserve_page().await?;
    let snapshot = call.local_snapshot().await?;
    let respond = move || {
        let sums = sum_by_folder(&snapshot, &range, prefix.len())?;
        let folders = sums.folders.iter().map(FolderSum::document).collect();
        let next = sums.resume_after.map(|key| BASE64_URL_SAFE_NO_PAD.encode(key));
        Ok(json(&Space { folders, next }))
    };
    call.cluster.bulk_scan(respond).await
}

/// The sums of the first keys of a range.
struct Sums {
    folders: Vec<FolderSum>,
    /// The last key that was counted, if the range has more.
    resume_after: Option<Bytes>,
}

struct FolderSum {
    prefix: Vec<u8>,
    keys: u64,
    /// The size of the keys and their values.
    bytes: u64,
}

impl FolderSum {
    fn document(&self) -> FolderSpace<'_> {
        let prefix = Text::new(&self.prefix);
        FolderSpace { key_encoding: prefix.encoding(), prefix, keys: self.keys, bytes: self.bytes }
    }
}

/// Sums up the first keys of `range` by the segment that follows their common prefix, which has
/// `prefix_len` bytes. Blocks on the disk.
fn sum_by_folder(
    snapshot: &LocalSnapshot,
    range: &KeyRange,
    prefix_len: usize,
) -> Result<Sums, Error> {
    let mut folders: Vec<FolderSum> = Vec::new();
    let mut last_key = None;
    let mut key_bytes = 0;

    for (counted, found) in snapshot.value_sizes(range)?.enumerate() {
        if counted == KEYS_MAX || key_bytes >= READ_BYTES_MAX {
            return Ok(Sums { folders, resume_after: last_key });
        }
        let (key, value_bytes) = found?;
        key_bytes += key.len();

        let prefix = match memchr::memchr(b'/', &key[prefix_len..]) {
            Some(slash) => &key[..=prefix_len + slash],
            None => &key[..prefix_len],
        };
        let bytes = (key.len() + value_bytes) as u64;

        // Keys are in order, so the folder is usually the last one.
        if let Some(folder) = folders.iter_mut().rfind(|folder| folder.prefix == prefix) {
            folder.keys += 1;
            folder.bytes += bytes;
        } else if folders.len() == FOLDERS_MAX {
            return Ok(Sums { folders, resume_after: last_key });
        } else {
            folders.push(FolderSum { prefix: prefix.to_vec(), keys: 1, bytes });
        }
        last_key = Some(key);
    }
    Ok(Sums { folders, resume_after: None })
}
