//! Reads of keys and ranges, alone or in a transaction.

use super::convert::{self, header};
use super::format::Format;
use super::listing::{Listing, Source};
use super::messages::{RangeRequest, RangeResponse, ResponseHeader, SortOrder, SortTarget};
use super::reply::{Field, Lister, Reply};
use super::status::Status;
use crate::service::Call;
use axon_core::{KeyValue, LocalSnapshot, Revision};
use prost::Message;
use std::sync::Arc;

/// Reads a key or a range.
pub(crate) async fn range(call: Arc<Call>, request: RangeRequest) -> Result<Reply, Status> {
    request.check()?;
    if request.range_end.is_empty() {
        let (snapshot, newest) = snapshot(&call, &request).await?;
        let found = call.cluster.read_key(&snapshot, &request.key).await?;
        let response = request.respond(found, header(&call, newest));
        if call.try_reserve(response.encoded_len()) {
            return Ok(Reply::of(Format::of(&call), &response));
        }
    }
    // Boxed: reads of one key stay small.
    Box::pin(async {
        call.cluster.check_bound_len(request.bound_bytes())?;
        call.reserve_page().await?;
        let (snapshot, newest) = snapshot(&call, &request).await?;
        request.list(&mut Lister::new(&call, 0), snapshot.into(), header(&call, newest)).await
    })
    .await
}

/// Returns the snapshot that `request` reads, and the revision of the store.
pub(super) async fn snapshot(
    call: &Call,
    request: &RangeRequest,
) -> Result<(LocalSnapshot, Revision), Status> {
    let mut snapshot = if request.serializable {
        call.reported_snapshot().await?
    } else {
        call.latest_snapshot().await?
    };
    let newest = snapshot.revision();
    if let Some(revision) = convert::requested(request.revision) {
        snapshot = Box::pin(call.cluster.snapshot_at(revision)).await?;
    }
    Ok((snapshot, newest))
}

impl RangeRequest {
    pub(super) fn check(&self) -> Result<(), Status> {
        if self.key.is_empty() {
            return Err(Status::EMPTY_KEY);
        }
        let is_known = (0..=SortOrder::DESCEND).contains(&self.sort_order)
            && (0..=SortTarget::VALUE).contains(&self.sort_target);
        if is_known { Ok(()) } else { Err(Status::INVALID_SORT) }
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
        let count = found.is_some().into();
        let found = found.map(convert::key_value);
        let found = found.filter(|found| !self.count_only && self.selects(found));
        let kvs = found.map(|found| self.project(found)).into_iter().collect();
        RangeResponse { header, kvs, more: false, count }
    }

    /// Answers a request for any range.
    pub(super) async fn list(
        &self,
        lister: &mut Lister<'_>,
        source: Source,
        header: Option<ResponseHeader>,
    ) -> Result<Reply, Status> {
        let respond = |done: &Listing, kvs| {
            let count = done.count.unwrap_or_default().cast_signed();
            RangeResponse { header, kvs, more: done.more && !self.count_only, count }
        };
        lister.list(Listing::new(source, self.clone()), Field(2, "kvs"), respond).await
    }
}
