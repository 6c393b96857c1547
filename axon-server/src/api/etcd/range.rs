//! Reads of keys and ranges, alone or in a transaction.

use super::convert::{self, header};
use super::format::Format;
use super::lister::Lister;
use super::listing::{RangeListing, ReadSource};
use super::messages::{RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget};
use super::reply::{GrpcReply, MessageField};
use super::status::GrpcStatus;
use crate::service::Call;
use axon_core::serve::{LocalSnapshot, ReadKeys};
use axon_core::{KeyValue, Revision};
use prost::Message;
use std::sync::Arc;

/// Reads a key or a range.
pub(crate) async fn range(call: Arc<Call>, request: RangeRequest) -> Result<GrpcReply, GrpcStatus> {
    request.check()?;

    // A single key needs no listing, unless its value is too large to send without waiting.
    if request.range_end.is_empty() {
        let RangeSnapshot { snapshot, newest } = snapshot(&call, &request).await?;
        let found = call.cluster.read_key(&snapshot, &request.key).await?;

        let response = request.respond(found, header(&call, newest));
        if call.try_reserve(response.encoded_len()) {
            return Ok(GrpcReply::of(Format::of(&call), &response));
        }
    }

    // Boxed, so that the future of a single key stays small.
    Box::pin(list_range(&call, &request)).await
}

async fn list_range(call: &Call, request: &RangeRequest) -> Result<GrpcReply, GrpcStatus> {
    call.cluster.check_bound_len(request.bound_bytes())?;

    // The snapshot may have to wait for the leader, so it is taken before any memory is held.
    let RangeSnapshot { snapshot, newest } = snapshot(call, request).await?;
    call.reserve_page().await?;

    let held_bytes = 0;
    let mut lister = Lister::new(call, held_bytes);
    request.list(&mut lister, snapshot.into(), header(call, newest)).await
}

/// What a range request reads.
pub(super) struct RangeSnapshot {
    pub(super) snapshot: LocalSnapshot,
    /// The revision of the store, which the header reports even if an older one is read.
    pub(super) newest: Revision,
}

/// Takes the snapshot that `request` reads.
pub(super) async fn snapshot(
    call: &Call,
    request: &RangeRequest,
) -> Result<RangeSnapshot, GrpcStatus> {
    // A serializable read is local, but first waits briefly for the revisions that this server has
    // already reported, so that a client sees its own writes.
    let mut snapshot = if request.serializable {
        call.reported_snapshot(ReadKeys::All).await?
    } else if request.range_end.is_empty() {
        call.latest_snapshot(ReadKeys::One(&request.key)).await?
    } else {
        let range = convert::range(&request.key, &request.range_end);
        call.latest_snapshot(ReadKeys::In(&range)).await?
    };
    let mut newest = snapshot.revision();

    if let Some(revision) = convert::requested_revision(request.revision) {
        snapshot = Box::pin(call.cluster.snapshot_at(revision)).await?;

        // A follower may have had to catch up with that revision.
        newest = newest.max(revision);
    }
    Ok(RangeSnapshot { snapshot, newest })
}

impl RangeRequest {
    /// Rejects what etcd rejects, with its errors.
    pub(super) fn check(&self) -> Result<(), GrpcStatus> {
        if self.key.is_empty() {
            return Err(GrpcStatus::EMPTY_KEY);
        }

        let is_known_sort = (0..=SortOrder::DESCEND).contains(&self.sort_order)
            && (0..=SortTarget::VALUE).contains(&self.sort_target);
        if is_known_sort { Ok(()) } else { Err(GrpcStatus::INVALID_SORT) }
    }

    /// Returns the length of its longer bound.
    pub(super) fn bound_bytes(&self) -> usize {
        self.key.len().max(self.range_end.len())
    }

    /// Answers a request for one key.
    pub(super) fn respond(
        &self,
        found: Option<KeyValue>,
        header: Option<ResponseHeader>,
    ) -> RangeResponse {
        // The count ignores the filters.
        let count = found.is_some().into();
        let mut kvs = Vec::new();
        if let Some(mut found) = found
            && !self.count_only
            && self.selects(&found)
        {
            if self.keys_only {
                found.value.clear();
            }
            kvs.push(convert::key_value(found));
        }
        RangeResponse { header, kvs, more: false, count }
    }

    /// Answers a request for any range.
    pub(super) async fn list(
        &self,
        lister: &mut Lister<'_>,
        source: ReadSource,
        header: Option<ResponseHeader>,
    ) -> Result<GrpcReply, GrpcStatus> {
        let respond = |done: &RangeListing| {
            let count = done.count.unwrap_or_default().cast_signed();
            RangeResponse { header, kvs: Vec::new(), more: done.more && !self.count_only, count }
        };
        lister.list(source, self.clone(), MessageField::KVS, respond).await
    }
}
